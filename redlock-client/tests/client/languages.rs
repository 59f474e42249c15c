//! The crate and its packages for other languages keep the same promises, under kills and pauses.
//!
//! Each language has a small program, which gets the URLs of the nodes as arguments. It says
//! `ready`. On standard input it gets `lock NAME TTL_MS WAIT_MS`, `owned` and `release`. It answers
//! each with one line: `token N` or the name of an error, `yes` or `no`, `released` or `lost`.
//!
//! The Rust program is in this file. `REDLOCK_PROGRAMS` has the commands of the others, one per
//! line, for example `python3 python/tests/program.py`. `scripts/languages` builds and names them.

use std::process::Stdio;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use holdfast_tests::process::signal;
use holdfast_tests::skip;
use redlock_client::{Error, Kept, RedLock};
use tokio::io::{AsyncBufReadExt, AsyncWriteExt, BufReader, Lines};
use tokio::process::{Child, ChildStdin, ChildStdout, Command};
use tokio::sync::Mutex;
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};

use crate::common::server::{Server, nowhere, our_binary, ours};
use crate::common::{BOUND, LONG, eventually_async};

const TTL_MS: u64 = 1000;
const NODE_TIMEOUT: Duration = Duration::from_millis(500);

/// The program of this crate. The tests start it in a process of its own, like the others.
#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
#[ignore = "the tests below start it"]
async fn program() {
    let urls: Vec<String> = std::env::args().filter(|arg| arg.starts_with("redis://")).collect();
    if urls.is_empty() {
        return;
    }
    let redlock = RedLock::builder().nodes(urls).node_timeout(NODE_TIMEOUT).build().unwrap();
    let mut held = None;
    println!("ready");
    let mut questions = BufReader::new(tokio::io::stdin()).lines();
    while let Some(question) = questions.next_line().await.unwrap() {
        println!("{}", answer(&redlock, &mut held, &question).await);
    }
}

async fn answer(redlock: &RedLock, held: &mut Option<Kept>, question: &str) -> String {
    let words: Vec<&str> = question.split(' ').collect();
    match words[..] {
        ["lock", name, ttl, wait] => {
            let ms = |text: &str| Duration::from_millis(text.parse().unwrap());
            let lock = redlock.lock(name, ms(ttl));
            let acquired = match ms(wait) {
                Duration::ZERO => lock.try_hold().await,
                wait => lock.hold_for(wait).await,
            };
            match acquired {
                Ok(kept) => format!("token {}", held.insert(kept).token().unwrap()),
                Err(Error::Contended { .. }) => "contended".to_owned(),
                Err(Error::Unreachable { .. }) => "unavailable".to_owned(),
                Err(error) => error.to_string(),
            }
        }
        ["owned"] => match held {
            Some(kept) if kept.is_held() => "yes".to_owned(),
            _ => "no".to_owned(),
        },
        _ => match held.take().unwrap().release().await {
            Ok(()) => "released".to_owned(),
            Err(Error::Lost) => "lost".to_owned(),
            Err(error) => error.to_string(),
        },
    }
}

struct Program {
    process: Child,
    input: ChildStdin,
    output: Lines<BufReader<ChildStdout>>,
}

impl Program {
    async fn start(command: &str, servers: &[Server]) -> Self {
        let mut words = command.split_whitespace();
        let mut process = Command::new(words.next().unwrap())
            .args(words)
            .args(servers.iter().map(Server::url))
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .kill_on_drop(true)
            .spawn()
            .unwrap();
        let input = process.stdin.take().unwrap();
        let mut output = BufReader::new(process.stdout.take().unwrap()).lines();
        // The test harness of the Rust program writes some lines first.
        let ready = async { while output.next_line().await.unwrap().unwrap() != "ready" {} };
        timeout(BOUND, ready).await.unwrap_or_else(|_| panic!("{command} does not start"));
        Self { process, input, output }
    }

    async fn ask(&mut self, question: &str) -> String {
        self.input.write_all(format!("{question}\n").as_bytes()).await.unwrap();
        let answer = timeout(2 * BOUND, self.output.next_line()).await;
        answer.expect("an answer").unwrap().expect("the program runs")
    }

    /// Acquires the lock and returns its token.
    async fn lock(&mut self, ttl_ms: u64, wait_ms: u64) -> u64 {
        let answer = self.ask(&format!("lock k {ttl_ms} {wait_ms}")).await;
        let token = answer.strip_prefix("token ").unwrap_or_else(|| panic!("{answer}"));
        token.parse().unwrap()
    }

    fn signal(&self, name: &str) {
        signal(self.process.id().unwrap(), name);
    }
}

fn programs() -> Vec<String> {
    let given = std::env::var("REDLOCK_PROGRAMS").unwrap_or_default();
    if given.is_empty() {
        skip::missing_tool(
            "REDLOCK_PROGRAMS is not set; the packages for other languages were not tested",
        );
    }
    let own = std::env::current_exe().unwrap();
    let own = format!(
        "{} --exact languages::program --ignored --nocapture --test-threads 2",
        own.display()
    );
    std::iter::once(own).chain(given.lines().map(str::to_owned)).collect()
}

#[tokio::test]
#[cfg_attr(windows, ignore = "pauses a client by a signal")]
async fn every_language_keeps_the_same_promises() {
    for command in programs() {
        let servers = ours(3).await;
        let builder = RedLock::builder().nodes(servers.iter().map(Server::url));
        let redlock = builder.node_timeout(Duration::from_millis(500)).build().unwrap();
        let lock = redlock.lock("k", LONG);
        let mut program = Program::start(&command, &servers).await;

        // They exclude one another, and tokens grow from one to the next.
        let first = program.lock(TTL_MS, 0).await;
        sleep(Duration::from_millis(2 * TTL_MS)).await;
        assert_eq!(program.ask("owned").await, "yes", "{command}: it is renewed");
        assert!(matches!(lock.try_acquire().await, Err(Error::Contended { .. })), "{command}");
        assert_eq!(program.ask("release").await, "released", "{command}");
        let guard = lock.acquire_for(BOUND).await.unwrap();
        assert!(guard.token().unwrap() > first, "{command}");
        assert_eq!(program.ask("lock k 1000 0").await, "contended", "{command}");
        assert_eq!(program.ask("lock k 1000 200").await, "contended", "{command}");
        let second = guard.token().unwrap();
        let (third, ()) = tokio::join!(program.lock(TTL_MS, 20_000), async {
            sleep(Duration::from_millis(200)).await;
            guard.release().await.unwrap();
        });
        assert!(third > second, "{command}");

        // A holder that is paused past its lease knows that it has lost the lock.
        program.signal("STOP");
        let guard = lock.acquire_for(BOUND).await.unwrap();
        assert!(guard.token().unwrap() > third, "{command}");
        program.signal("CONT");
        assert_eq!(program.ask("owned").await, "no", "{command}");
        assert_eq!(program.ask("release").await, "lost", "{command}");
        guard.release().await.unwrap();

        // One silent server of three changes nothing. Two are too many, and that is no contention.
        servers[0].signal("STOP");
        program.lock(TTL_MS, 5000).await;
        assert_eq!(program.ask("release").await, "released", "{command}");
        servers[1].signal("STOP");
        for wait_ms in [0, 200] {
            let answer = program.ask(&format!("lock k 1000 {wait_ms}")).await;
            assert_eq!(answer, "unavailable", "{command}, after {wait_ms} ms");
        }
        servers[..2].iter().for_each(|server| server.signal("CONT"));

        // The lock of a killed program ends with its lease.
        program.lock(TTL_MS, 5000).await;
        program.signal("KILL");
        drop(lock.acquire_for(BOUND).await.unwrap());
        nowhere(&servers, "k").await;
    }
}

/// Whether all servers name the same owner of `k`.
async fn have_one_holder(servers: &[Server]) -> bool {
    let mut owners = Vec::new();
    for server in servers {
        let info = server.call("LOCK.INFO k").await;
        // The line between the name and the value has the value's length.
        owners.push(info.lines().skip_while(|line| *line != "owner").nth(2).map(str::to_owned));
    }
    owners.iter().all(|owner| owner.is_some() && *owner == owners[0])
}

#[tokio::test]
async fn languages_exclude_one_another_while_servers_fail() {
    let binary = our_binary();
    let mut servers = Vec::new();
    for _ in 0..3 {
        // A killed server then still has its locks when it is back.
        let journal = ["--appendonly", "yes", "--appendfsync", "always"];
        servers.push(Server::start(&binary, &journal).await);
    }
    let mut commands = programs();
    // At least two.
    commands.push(commands[0].clone());
    let (inside, over) = (Arc::new(AtomicBool::new(false)), Arc::new(AtomicBool::new(false)));
    let latest = Arc::new(AtomicU64::new(0));
    let releasing = Arc::new(Mutex::new(()));
    let mut running = JoinSet::new();
    for command in commands {
        let mut program = Program::start(&command, &servers).await;
        let (inside, over, latest) = (Arc::clone(&inside), Arc::clone(&over), Arc::clone(&latest));
        let releasing = Arc::clone(&releasing);
        running.spawn(async move {
            let mut rounds = 0;
            while rounds < 5 || !over.load(Ordering::SeqCst) {
                // The TTL is longer than any delay on a busy machine.
                let token = program.lock(60_000, 30_000).await;
                assert!(!inside.swap(true, Ordering::SeqCst), "{command}: two holders");
                let before = latest.swap(token, Ordering::SeqCst);
                assert!(before < token, "{command}: token {token} after {before}");
                sleep(Duration::from_millis(5)).await;
                let _releasing = releasing.lock().await;
                inside.store(false, Ordering::SeqCst);
                assert_eq!(program.ask("release").await, "released", "{command}");
                rounds += 1;
            }
            program
        });
    }
    // One server fails at a time. The clients need up to a second to connect again.
    let (fault, recovery) = (Duration::from_millis(700), Duration::from_millis(1500));
    // A lock that only two servers have cannot be released while one of them fails. So a fault
    // begins while all three have the same holder.
    let held_everywhere = async |servers: &[Server]| {
        let mut held_back = None;
        eventually_async("all servers have the same holder", async || {
            let releases = releasing.lock().await;
            let is_inside = inside.load(Ordering::SeqCst);
            held_back = (is_inside && have_one_holder(servers).await).then_some(releases);
            held_back.is_some()
        })
        .await;
        held_back
    };
    for number in 0..servers.len() {
        let held_back = held_everywhere(&servers).await;
        servers[number].signal("STOP");
        drop(held_back);
        sleep(fault).await;
        servers[number].signal("CONT");
        sleep(recovery).await;
        let held_back = held_everywhere(&servers).await;
        servers[number].kill();
        drop(held_back);
        sleep(fault).await;
        servers[number].start_again().await;
        sleep(recovery).await;
    }
    over.store(true, Ordering::SeqCst);
    // A release is answered once a majority has it. The programs must live on to tell the third server.
    let _programs = running.join_all().await;
    nowhere(&servers, "k").await;
}
