//! Clients that run transactions over several keys, and a check that their history is strictly
//! serializable.
//!
//! Between transactions the clients use commands that borrow keys of other groups: MSET, which MGET
//! must see whole, and LMOVE, which must neither lose nor double an element.

use std::net::SocketAddr;
use std::sync::atomic::Ordering::SeqCst;
use std::sync::atomic::{AtomicBool, AtomicUsize};
use std::sync::{Arc, Mutex};
use std::thread::JoinHandle;
use std::time::Duration;

use holdfast_models::serializable::{Failure, Transaction, check};

use crate::client::{Client, Received, encode};
use crate::random::Random;
use crate::wait::wait_until;
use crate::wire::Reply;

const CLIENTS: u64 = 4;
const LISTS: u64 = 12;

/// The lists between which elements move, and the number of those elements.
const PILES: u64 = 4;
const ELEMENTS: usize = 8;

/// A transaction and a command that borrows cost the servers as much as this many single commands.
const ROUND_COST: u32 = 8;

/// How long a client waits for a reply.
const PATIENCE: Duration = Duration::from_secs(15);

#[derive(Default)]
struct Shared {
    ends: AtomicBool,
    ticks: AtomicUsize,
    done: AtomicUsize,
    is_idle: AtomicBool,
    has_scripts: AtomicBool,
    pause: Mutex<Duration>,
}

/// The clients, while they run.
pub struct Appends {
    shared: Arc<Shared>,
    threads: Vec<JoinHandle<Vec<Transaction>>>,
}

/// How many transactions have ended in which way.
#[derive(Debug, Clone, Copy, Default)]
pub struct Counts {
    /// With a reply.
    pub done: usize,
    /// With an error that says that nothing was done.
    pub refused: usize,
    /// With an unknown outcome.
    pub unknown: usize,
}

impl Appends {
    /// Starts clients of these nodes.
    ///
    /// # Panics
    /// If the cluster does not serve.
    #[must_use]
    pub fn begin(nodes: &[SocketAddr], seed: u64) -> Self {
        let fill = format!("MULTI;DEL pile0;RPUSH pile0{};EXEC", " x".repeat(ELEMENTS));
        insist(nodes[0], &fill);
        let shared = Arc::<Shared>::default();
        let threads = (0..CLIENTS).map(|number| {
            let (nodes, shared) = (nodes.to_vec(), Arc::clone(&shared));
            std::thread::spawn(move || work(&nodes, Random::new(seed * CLIENTS + number), &shared))
        });
        Self { threads: threads.collect(), shared }
    }

    /// Lets some transactions be scripts, and some moves block. Protocol 1 refuses both across groups.
    #[must_use]
    pub fn with_scripts(self) -> Self {
        self.shared.has_scripts.store(true, SeqCst);
        self
    }

    /// Paces the clients like others that pause so long between single commands. With `None` they send nothing.
    ///
    /// # Panics
    /// If a client has panicked.
    pub fn set_pause(&self, pause: Option<Duration>) {
        self.shared.is_idle.store(pause.is_none(), SeqCst);
        *self.shared.pause.lock().expect("the pause") = pause.unwrap_or_default();
    }

    /// Waits until some more transactions have been answered.
    ///
    /// # Panics
    /// If they are not.
    #[track_caller]
    pub fn goes_on(&self) {
        let wanted = self.shared.done.load(SeqCst) + 50;
        wait_until("transactions go on", || self.shared.done.load(SeqCst) >= wanted);
    }

    /// Ends the clients, and checks their history by the data that `node` serves.
    ///
    /// # Panics
    /// If the history is wrong.
    #[must_use]
    pub fn end(mut self, node: SocketAddr) -> Counts {
        self.shared.ends.store(true, SeqCst);
        let all: Vec<Transaction> =
            self.threads.drain(..).flat_map(|thread| thread.join().expect("a client")).collect();
        let lists: String = (0..LISTS).map(|list| format!("LRANGE list{list} 0 -1;")).collect();
        let lists = insist(node, &format!("MULTI;{lists}EXEC"));
        check(
            &all,
            &lists.elements().iter().map(numbers).collect::<Vec<_>>(),
            self.shared.ticks.load(SeqCst),
        );
        assert_whole(node);
        let count = |end| all.iter().filter(|one| one.lens.as_ref().err().copied() == end).count();
        Counts {
            done: count(None),
            refused: count(Some(Failure::Refused)),
            unknown: count(Some(Failure::Unknown)),
        }
    }
}

impl Drop for Appends {
    fn drop(&mut self) {
        self.shared.ends.store(true, SeqCst);
    }
}

/// Asserts that a server holds no half of an MSET or LMOVE of these clients.
///
/// # Panics
/// If it does.
pub fn assert_whole(node: SocketAddr) {
    let piles: String = (0..PILES).map(|pile| format!("LLEN pile{pile};")).collect();
    let piles = numbers(&insist(node, &format!("MULTI;{piles}EXEC")));
    assert_eq!(piles.iter().sum::<usize>(), ELEMENTS, "half of an LMOVE");
    assert_equal(&insist(node, "MGET a b c"));
}

fn assert_equal(values: &Reply) {
    assert!(
        values.elements().windows(2).all(|two| two[0] == two[1]),
        "half of an MSET: {values:?}"
    );
}

fn numbers(reply: &Reply) -> Vec<usize> {
    match reply {
        Reply::Int(number) => vec![*number as usize],
        _ => reply.elements().iter().map(|number| number.int() as usize).collect(),
    }
}

/// Sends commands that are separated by `;`. Returns the last reply.
fn send(client: &mut Client, lines: &str) -> Result<Reply, Failure> {
    let commands = lines.split(';').map(|line| encode(&line.split(' ').collect::<Vec<_>>()));
    client.send_raw(&commands.collect::<Vec<_>>().concat()).map_err(|_| Failure::Unknown)?;
    let mut last = Reply::Nil;
    for _ in lines.split(';') {
        let Received::Reply(reply) = client.receive(PATIENCE) else { return Err(Failure::Unknown) };
        last = reply;
    }
    match last {
        _ if last.is_error("UNKNOWN") => Err(Failure::Unknown),
        Reply::Error(_) => {
            let codes = ["CLUSTERDOWN", "TRYAGAIN", "EXECABORT", "LOADING"];
            assert!(codes.iter().any(|code| last.is_error(code)), "{lines}: {last:?}");
            Err(Failure::Refused)
        }
        reply => Ok(reply),
    }
}

/// Repeats commands until they are answered.
fn insist(node: SocketAddr, lines: &str) -> Reply {
    let mut reply = None;
    wait_until(lines, || {
        reply = Client::connect(node).ok().and_then(|mut client| send(&mut client, lines).ok());
        reply.is_some()
    });
    reply.expect("a reply")
}

fn work(nodes: &[SocketAddr], mut random: Random, shared: &Shared) -> Vec<Transaction> {
    let mut all = Vec::new();
    while !shared.ends.load(SeqCst) {
        std::thread::sleep(Duration::from_millis(10));
        if shared.is_idle.load(SeqCst) {
            continue;
        }
        let Ok(mut client) = Client::connect(nodes[random.below(nodes.len() as u64) as usize])
        else {
            continue;
        };
        for _ in (0..10).take_while(|_| !shared.is_idle.load(SeqCst)) {
            let pause = *shared.pause.lock().expect("the pause");
            std::thread::sleep(ROUND_COST * pause);
            let one = transact(&mut client, &mut random, shared);
            let goes_on =
                one.lens.is_ok() && borrow(&mut client, &mut random, shared, one.called).is_ok();
            all.push(one);
            if !goes_on {
                break;
            }
            shared.done.fetch_add(1, SeqCst);
        }
    }
    all
}

fn transact(client: &mut Client, random: &mut Random, shared: &Shared) -> Transaction {
    let called = shared.ticks.fetch_add(1, SeqCst);
    let one = Transaction::random(called, LISTS, |bound| random.below(bound));
    let lines = one.commands();
    let reply = match &lines[..] {
        _ if shared.has_scripts.load(SeqCst) && random.below(4) == 0 => send(client, &one.script()),
        [only] => send(client, only),
        _ => send(client, &format!("MULTI;{};EXEC", lines.join(";"))),
    };
    let returned = shared.ticks.fetch_add(1, SeqCst);
    Transaction { returned, lens: reply.map(|reply| numbers(&reply)), ..one }
}

fn borrow(
    client: &mut Client,
    random: &mut Random,
    shared: &Shared,
    value: usize,
) -> Result<(), Failure> {
    let (from, to) = (random.below(PILES), random.below(PILES));
    match random.below(4) {
        0 => send(client, &format!("MSET a {value} b {value} c {value}")).map(drop),
        1 => send(client, &format!("LMOVE pile{from} pile{to} LEFT RIGHT")).map(drop),
        2 if shared.has_scripts.load(SeqCst) => {
            send(client, &format!("BLMOVE pile{from} pile{to} LEFT RIGHT 0.05")).map(drop)
        }
        _ => send(client, "MGET a b c").map(|values| assert_equal(&values)),
    }
}
