//! `holdfast-lock`: exit codes, the token, and what happens to a command whose lock is lost. Also a
//! client that is paused past its TTL, with and without fencing.
//!
//! Runs against Holdfast. Tests that need no token run against redis-server
//! too.

mod jobs;
mod migration;
#[cfg(target_os = "linux")]
mod names;
mod shell;
mod terminals;
#[cfg(feature = "tls")]
mod tls;

use std::path::Path;
use std::process::{Output, Stdio};
use std::time::{Duration, Instant};

use redlock_client::{RedLock, Retry};
use tokio::io::{AsyncBufReadExt, BufReader};
use tokio::process::Command;

use crate::common::server::{Server, binaries, nowhere, our_binary, ours};
use crate::common::stall::StallingProxy;
use crate::common::{BOUND, LONG, eventually, eventually_async};

fn holdfast_lock(servers: &[Server], args: &[&str]) -> Command {
    let urls: Vec<String> = servers.iter().map(Server::url).collect();
    let mut command = Command::new(env!("CARGO_BIN_EXE_holdfast-lock"));
    // Long enough for a busy machine.
    command.args(["--nodes", &urls.join(","), "--node-timeout", "2s"]).args(args);
    command.stdin(Stdio::null()).kill_on_drop(true);
    command
}

async fn output(servers: &[Server], args: &[&str]) -> (Option<i32>, String, String) {
    let Output { status, stdout, stderr } =
        tokio::time::timeout(3 * BOUND, holdfast_lock(servers, args).output())
            .await
            .unwrap()
            .unwrap();
    (status.code(), String::from_utf8(stdout).unwrap(), String::from_utf8(stderr).unwrap())
}

#[tokio::test]
async fn a_command_runs_under_the_lock_and_its_status_is_returned() {
    for (name, binary) in binaries() {
        let servers = Server::many(&binary, 3).await;
        let script = "echo \"$HOLDFAST_LOCK ${HOLDFAST_TOKEN-none}\"; exit 7";
        let (code, said, errors) = output(&servers, &["job", "--", "sh", "-c", script]).await;
        assert_eq!(code, Some(7), "{errors}");
        let (lock, token) = said.trim().split_once(' ').unwrap();
        assert_eq!(lock, "job");
        match name {
            "holdfast-server" => assert!(token.parse::<u64>().unwrap() > 0),
            _ => assert_eq!(token, "none"),
        }
        nowhere(&servers, "job").await;
        let (code, ..) = output(&servers, &["job", "--", "sh", "-c", "kill -9 $$"]).await;
        assert_eq!(code, Some(128 + 9));
        let (code, ..) = output(&servers, &["job", "--", "/no/such/command"]).await;
        assert_eq!(code, Some(127));
        nowhere(&servers, "job").await;
    }
}

#[tokio::test]
async fn a_job_of_a_hundred_ttls_prints_nothing() {
    let servers = ours(1).await;
    // A busy machine loses a lock with so short a TTL, and then gets a longer one.
    for (ttl, seconds) in [("100ms", "11"), ("300ms", "31"), ("1s", "101")] {
        let mut job = holdfast_lock(&servers, &["--ttl", ttl, "job", "--", "sleep", seconds]);
        let done = job.output().await.unwrap();
        if done.status.success() {
            return assert_eq!(String::from_utf8_lossy(&done.stderr), "");
        }
    }
    panic!("every lock was lost");
}

#[tokio::test]
async fn a_short_job_with_a_shortest_hold_runs_once() {
    for (_, binary) in binaries() {
        let servers = Server::many(&binary, 3).await;
        let args = ["--wait", "0", "--ttl", "5s", "--at-least", "10m", "job", "--", "echo", "ran"];
        for (code, said) in [(0, "ran\n"), (75, ""), (75, "")] {
            let (status, output, errors) = output(&servers, &args).await;
            assert_eq!((status, output.as_str()), (Some(code), said), "{errors}");
        }
    }
}

#[tokio::test]
async fn a_shortest_hold_needs_no_wait_to_run_a_job_once() {
    for (name, binary) in binaries() {
        let servers = Server::many(&binary, 3).await;
        let run = || output(&servers, &["--at-least", "20s", "job", "--", "true"]);
        let mut codes = <[_; 3]>::from(tokio::join!(run(), run(), run())).map(|(code, ..)| code);
        codes.sort_unstable();
        assert_eq!(codes, [0, 75, 75].map(Some), "{name}");
    }
}

#[tokio::test]
async fn a_classic_key_is_a_string_without_a_token() {
    let servers = ours(1).await;
    let args =
        ["--classic", "--at-least", "10m", "job", "--", "sh", "-c", "echo ${HOLDFAST_TOKEN-none}"];
    assert_eq!(output(&servers, &args).await.1, "none\n");
    assert_eq!(servers[0].call("TYPE job").await, "+string\r\n");
    let (code, _, errors) = output(&servers, &["--classic", "--shared", "job", "--", "true"]).await;
    assert_eq!(code, Some(64), "{errors}");
}

#[tokio::test]
async fn a_lock_that_can_be_evicted_needs_an_option() {
    let evicting = ["--maxmemory", "1gb", "--maxmemory-policy", "allkeys-lru"];
    let servers = [Server::start(&our_binary(), &evicting).await];
    let (code, _, errors) = output(&servers, &["--classic", "job", "--", "true"]).await;
    assert!(code == Some(69) && errors.contains("--best-effort"), "{errors}");
    let args = ["--classic", "--best-effort", "job", "--", "true"];
    assert_eq!(output(&servers, &args).await.0, Some(0));
}

#[tokio::test]
async fn a_wait_that_arrives_after_the_program_has_ended_leaves_no_lock() {
    let server = ours(1).await.remove(0);
    server.call("LOCK.ACQUIRE job other 600000").await;
    let mut proxy = StallingProxy::start(server.port, "BLOCK").await;
    let mut command = Command::new(env!("CARGO_BIN_EXE_holdfast-lock"));
    command.args(["--nodes", &format!("redis://127.0.0.1:{}", proxy.port), "--node-timeout", "2s"]);
    let output = command.args(["--wait", "1s", "job", "--", "true"]).output().await.unwrap();
    assert!(!output.status.success());
    server.call("LOCK.RELEASE job other").await;
    proxy.given_up().await.deliver().await;
    assert!(!server.holds("job").await);
}

#[tokio::test]
async fn each_failure_has_its_exit_code() {
    for (_, binary) in binaries() {
        let mut servers = Server::many(&binary, 3).await;
        let redlock = RedLock::builder()
            .nodes(servers.iter().map(Server::url))
            .node_timeout(Duration::from_secs(2))
            .build()
            .unwrap();
        let guard = redlock.lock("job", LONG).acquire().await.unwrap();
        for wait in ["0", "200ms"] {
            let args = ["--wait", wait, "job", "--", "echo", "ran"];
            let (code, said, errors) = output(&servers, &args).await;
            assert_eq!((code, said.as_str()), (Some(75), ""), "{errors}");
            assert!(errors.contains("held by somebody else"), "{errors}");
        }
        guard.release().await.unwrap();
        servers[0].kill();
        servers[1].kill();
        for wait in ["0", "200ms"] {
            let args = ["--wait", wait, "job", "--", "echo"];
            let (code, said, errors) = output(&servers, &args).await;
            assert_eq!((code, said.as_str()), (Some(69), ""), "{errors}");
        }
        let (code, ..) =
            output(&servers, &["--wait", "0", "--ttl", "1ms", "job", "--", "echo"]).await;
        assert_eq!(code, Some(64));
        let (code, ..) = output(&servers, &["job"]).await;
        assert_eq!(code, Some(64));
        let (code, _, errors) = output(&servers, &["", "--", "echo"]).await;
        assert_eq!(code, Some(64), "an empty name: {errors}");
        let (code, help, _) = output(&servers, &["--help"]).await;
        assert_eq!(code, Some(0));
        assert!(help.contains("HOLDFAST_TOKEN") && help.contains("somebody else holds the lock"));
    }
}

#[tokio::test]
async fn a_command_is_stopped_when_the_lock_is_lost() {
    for (_, binary) in binaries() {
        let servers = Server::many(&binary, 3).await;
        let dir = servers[0].dir();
        let (started, after) = (dir.join("started"), dir.join("after"));
        // The command ignores SIGTERM and has a child process.
        let script = format!(
            "trap '' TERM; touch {}; (sleep 60); touch {}",
            started.display(),
            after.display()
        );
        let args = ["--ttl", "1500ms", "--grace", "300ms", "job", "--", "sh", "-c", &script];
        let running = holdfast_lock(&servers, &args).stderr(Stdio::piped()).spawn().unwrap();
        eventually("the command runs", || started.exists()).await;
        let start = Instant::now();
        for server in &servers {
            server.call("DEL job").await;
        }
        let Output { status, stderr, .. } = running.wait_with_output().await.unwrap();
        let errors = String::from_utf8_lossy(&stderr);
        assert_eq!(status.code(), Some(74), "{errors}");
        assert!(errors.contains("warning: \"job\" was lost"), "{errors}");
        assert!(errors.contains("deleted on the servers"), "{errors}");
        assert!(start.elapsed() < BOUND && !after.exists());
    }
}

#[tokio::test]
async fn the_reason_of_a_loss_names_the_servers_that_do_not_answer() {
    for (_, binary) in binaries() {
        let mut servers = Server::many(&binary, 3).await;
        let started = servers[0].dir().join("started");
        let script = format!("touch {}; sleep 60", started.display());
        let args = ["--ttl", "1500ms", "job", "--", "sh", "-c", &script];
        let running = holdfast_lock(&servers, &args).stderr(Stdio::piped()).spawn().unwrap();
        eventually("the command runs", || started.exists()).await;
        servers[1].kill();
        servers[2].kill();
        let Output { status, stderr, .. } = running.wait_with_output().await.unwrap();
        let errors = String::from_utf8_lossy(&stderr);
        assert_eq!(status.code(), Some(74), "{errors}");
        for server in &servers[1..] {
            assert!(errors.contains(&format!("127.0.0.1:{}: ", server.port)), "{errors}");
        }
    }
}

#[tokio::test]
async fn a_killed_program_takes_its_command_along() {
    let binary = our_binary();
    let servers = Server::many(&binary, 1).await;
    let beats = servers[0].dir().join("beats");
    // The command starts a process that writes until it is killed, or for 50 s if the test fails.
    let beat = format!("echo >> {}; sleep 0.05", beats.display());
    let script = format!("for i in $(seq 1000); do {beat}; done & wait");
    let args = ["--ttl", "60s", "job", "--", "sh", "-c", &script];
    let mut running = holdfast_lock(&servers, &args).stderr(Stdio::null()).spawn().unwrap();
    eventually("the command runs", || beats.exists()).await;
    // Sends SIGKILL, which the program cannot pass on.
    running.kill().await.unwrap();
    let len = || std::fs::metadata(&beats).unwrap().len();
    eventually_async("the command's process is gone", async || {
        let before = len();
        tokio::time::sleep(Duration::from_secs(1)).await;
        len() == before
    })
    .await;
    assert!(servers[0].holds("job").await, "it must end while the lock keeps others out");
}

#[tokio::test]
async fn servers_that_do_not_answer_are_waited_for() {
    let binary = our_binary();
    let mut servers = Server::many(&binary, 1).await;
    servers[0].kill();
    let args = ["job", "--", "echo", "ran"];
    let mut waiting = holdfast_lock(&servers, &args);
    let mut waiting = waiting.stdout(Stdio::piped()).stderr(Stdio::piped()).spawn().unwrap();
    let mut errors = BufReader::new(waiting.stderr.take().unwrap());
    let mut warning = String::new();
    errors.read_line(&mut warning).await.unwrap();
    assert!(warning.contains("still waiting") && warning.contains("cannot connect"), "{warning}");
    servers[0].start_again().await;
    let waited = tokio::time::timeout(BOUND, waiting.wait_with_output()).await;
    let Output { status, stdout, .. } = waited.unwrap().unwrap();
    assert_eq!((status.code(), &stdout[..]), (Some(0), &b"ran\n"[..]));
}

#[tokio::test]
async fn a_wait_for_young_servers_says_how_long_it_lasts() {
    let mut servers = Server::young(&our_binary(), 3).await;
    servers[2].kill();
    let mut waiting = holdfast_lock(&servers, &["--ttl", "10m", "job", "--", "true"]);
    let mut waiting = waiting.stderr(Stdio::piped()).spawn().unwrap();
    let mut errors = BufReader::new(waiting.stderr.take().unwrap()).lines();
    let warning = tokio::time::timeout(BOUND, errors.next_line()).await.unwrap().unwrap().unwrap();
    assert!(warning.contains("do not count for another 5"), "{warning}");
}

/// The resource that the paused client writes to, with or without a check of the token.
#[derive(Default)]
struct Register {
    newest: u64,
    value: String,
}

impl Register {
    fn write(&mut self, token: u64, value: &str, is_checked: bool) -> bool {
        if is_checked && token < self.newest {
            return false;
        }
        (self.newest, self.value) = (token.max(self.newest), value.to_owned());
        true
    }
}

async fn read(path: &Path) -> String {
    let mut text = String::new();
    eventually(&path.display().to_string(), || {
        text = std::fs::read_to_string(path).unwrap_or_default();
        text.ends_with('\n')
    })
    .await;
    text.trim().to_owned()
}

/// A client is paused past its TTL, another works under the lock, then a write that the first had
/// sent arrives. Killing the command at the lock's end does not call that write back.
async fn paused_client(servers: &[Server], is_checked: bool) -> (Register, bool) {
    let held = servers[0].dir().join("held");
    let _ = std::fs::remove_file(&held);
    let script =
        format!("echo \"$HOLDFAST_TOKEN $PPID\" > {}; kill -STOP $PPID $$", held.display());
    let args = ["--ttl", "1s", "register", "--", "sh", "-c", &script];
    let mut paused = holdfast_lock(servers, &args).stderr(Stdio::null()).spawn().unwrap();
    let text = read(&held).await;
    let (token, program) = text.split_once(' ').unwrap();

    let redlock = RedLock::builder()
        .nodes(servers.iter().map(Server::url))
        .node_timeout(Duration::from_secs(2))
        .retry(Retry::forever(Duration::from_millis(20)))
        .build()
        .unwrap();
    let lock = redlock.lock("register", LONG);
    let guard = lock.acquire_before(Instant::now() + BOUND).await.unwrap();
    let mut register = Register::default();
    assert!(register.write(guard.token().unwrap(), "successor", is_checked));

    let accepted = register.write(token.parse().unwrap(), "late", is_checked);
    assert!(Command::new("kill").args(["-CONT", program]).status().await.unwrap().success());
    assert_eq!(paused.wait().await.unwrap().code(), Some(74));
    guard.release().await.unwrap();
    (register, accepted)
}

#[tokio::test]
async fn a_paused_client_loses_a_write_unless_tokens_are_checked() {
    let servers = ours(3).await;
    let (register, accepted) = paused_client(&servers, false).await;
    assert!(accepted && register.value == "late", "the control must lose the successor's write");
    let (register, accepted) = paused_client(&servers, true).await;
    assert!(!accepted && register.value == "successor");
}

#[tokio::test]
async fn a_list_of_nodes_may_have_spaces_and_a_stray_url_is_not_repeated() {
    let servers = ours(2).await;
    let run = async |args: &[&str]| {
        let mut command = Command::new(env!("CARGO_BIN_EXE_holdfast-lock"));
        command.args(args).args(["job", "--", "true"]).output().await.unwrap()
    };
    let list = format!("{}, {},", servers[0].url(), servers[1].url());
    let output = run(&["--node-timeout", "10s", "--nodes", &list]).await;
    assert!(output.status.success(), "{output:?}");
    let stray = servers[1].url().replace("//", "//:hunter2@");
    for rest in [&[&stray, "job", "--", "true"][..], &[&stray, "--", "true"]] {
        let mut command = Command::new(env!("CARGO_BIN_EXE_holdfast-lock"));
        let output = command.args(["--nodes", &list]).args(rest).output().await.unwrap();
        let errors = String::from_utf8_lossy(&output.stderr);
        assert_eq!(output.status.code(), Some(64));
        assert!(!errors.contains("hunter2"), "{errors}");
    }
    let output = run(&["--nodes", "redis://a,", "redis://b,", "redis://:hunter2@c"]).await;
    assert_eq!(output.status.code(), Some(64));
    assert!(!String::from_utf8_lossy(&output.stderr).contains("hunter2"), "{output:?}");
}

#[cfg(target_os = "linux")]
#[tokio::test]
async fn the_process_list_and_the_command_see_no_password() {
    let server = Server::start(&our_binary(), &["--requirepass", "hunter2"]).await;
    let (url, query) = (server.url().replace("//", "//:hunter2@"), server.url() + "?pass=hunter2");
    let program = env!("CARGO_BIN_EXE_holdfast-lock");
    let maps = std::fs::read_to_string("/proc/self/maps").unwrap();
    let loader = maps.split_whitespace().find(|path| path.contains("/ld-")).unwrap();
    for nodes in [
        &[program, "--nodes", &url][..],
        &[program, &format!("--nodes={url},")],
        &[program, "--nodes", &query],
        &[loader, program, "--nodes", &url],
    ] {
        let mut command = Command::new(nodes[0]);
        command.args(&nodes[1..]).args(["job", "--", "sh", "-c", "cat /proc/$PPID/cmdline; env"]);
        let output = command.output().await.unwrap();
        let said = String::from_utf8_lossy(&output.stdout);
        assert!(output.status.success() && said.contains("holdfast-lock\0--nodes"), "{output:?}");
        assert!(!said.contains("hunter2"), "{nodes:?}");
    }
}
