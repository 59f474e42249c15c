//! Runs a cluster of real processes under load and faults, and checks the replies of its clients.
//!
//! Faults are SIGKILL, SIGSTOP, SIGTERM, a move of leadership and slow disks. Where network
//! namespaces can be created, links are cut too: whole nodes, one direction, two halves, two halves
//! with a bridge. Clock changes are tested by the simulation in `holdfast_raft`.

mod faults;

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::Mutex;
use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::Relaxed;
use std::time::{Duration, Instant};

use crate::appends::{Appends, Counts};
use crate::client::{Client, Received};
use faults::Faults;

use crate::cluster::{Cluster, Place};
use crate::history::{Event, Held, Op, Token, shared_locks, tokens_out_of_order, violations};
use crate::netns::Net;
use crate::wire::Reply;
use crate::{skip_loudly, slow_disk};

/// Number of concurrent clients.
const CLIENTS: u64 = 8;
/// How long a key is written before the next ones replace it. Short histories are checked quickly.
const KEY_LIFE: Duration = Duration::from_millis(1_500);
/// TTL of the locks.
const LOCK_TTL: Duration = Duration::from_millis(300);
/// How long some clients wait for a lock.
const LOCK_PATIENCE: Duration = Duration::from_millis(500);
/// How long a client waits for a reply.
const PATIENCE: Duration = Duration::from_secs(6);

/// The options of a run.
#[derive(Clone, Copy, Debug)]
pub struct Plan {
    /// Nodes of the cluster.
    pub nodes: usize,
    /// Duration of the run.
    pub time: Duration,
    /// Seed of the random choices.
    pub seed: u64,
    /// Whether to report progress on standard error.
    pub tell: bool,
}

/// The result of a run.
#[derive(Debug, Default)]
pub struct Report {
    /// Number of faults by kind.
    pub faults: BTreeMap<&'static str, usize>,
    /// Number of operations with a reply.
    pub answered: usize,
    /// Number of refused operations. They had no effect.
    pub refused: usize,
    /// Number of operations with an unknown outcome.
    pub unknown: usize,
    /// Number of locks granted.
    pub locks: usize,
    /// Number of keys checked.
    pub keys: usize,
    /// Keys whose history is not linearizable.
    pub violations: Vec<String>,
    /// Number of pairs of clients that held one lock at the same time.
    pub shared_locks: usize,
    /// Number of fencing tokens granted.
    pub tokens: usize,
    /// Number of tokens that are not greater than an earlier one.
    pub tokens_out_of_order: usize,
    /// Longest time in which no client got a reply.
    pub longest_silence: Duration,
    /// Transactions across groups.
    pub transactions: Counts,
}

/// A generator of random numbers.
pub struct Random(u64);

impl Random {
    /// Creates a generator from `seed`.
    #[must_use]
    pub fn new(seed: u64) -> Self {
        Self(seed)
    }

    /// Returns a number below `bound`.
    pub fn below(&mut self, bound: u64) -> u64 {
        self.0 = self.0.wrapping_add(0x9e37_79b9_7f4a_7c15);
        let mut mixed = self.0;
        mixed = (mixed ^ (mixed >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        mixed = (mixed ^ (mixed >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
        (mixed ^ (mixed >> 31)) % bound
    }
}

#[derive(Default)]
struct Seen {
    events: Vec<Event>,
    /// Locks by SET NX, then locks by LOCK.ACQUIRE.
    held: [Vec<Held>; 2],
    tokens: Vec<Token>,
    refused: usize,
    /// Time of the latest reply.
    last_answer: u64,
    longest_silence: u64,
}

/// Stops the clients when it is dropped, so that a failed run ends.
struct Stop<'a>(&'a AtomicBool);

impl Drop for Stop<'_> {
    fn drop(&mut self) {
        self.0.store(true, Relaxed);
    }
}

/// The outcome of one command.
enum Told {
    Reply(Reply),
    Refused,
    Unknown,
}

struct Worker<'a> {
    addrs: &'a [SocketAddr],
    began: Instant,
    random: Random,
    number: u64,
    client: Option<Client>,
    next: i64,
    seen: &'a Mutex<Seen>,
}

/// Returns the places of the nodes and the possible faults. Reports what this machine does not
/// allow.
fn surroundings(count: usize) -> (Vec<Place>, Faults) {
    let net = Net::new(count).map_err(|why| skip_loudly(&format!("cut links: {why}"))).ok();
    // Two runs may start at once in one process. They have different numbers of nodes.
    let probe = format!("holdfast-torture-{}-{count}", std::process::id());
    let probe = std::env::temp_dir().join(probe);
    let set_delay = std::fs::create_dir_all(&probe)
        .map_err(|error| error.to_string())
        .and_then(|()| slow_disk::environment(&probe))
        .map_err(|why| skip_loudly(&format!("slow disks: {why}")))
        .is_ok();
    let _ = std::fs::remove_dir_all(&probe);
    let place = |place: usize| match &net {
        Some(net) => Place {
            host: net.addr(place),
            prefix: net.prefix(place),
            slow_disk: set_delay,
            ..Place::default()
        },
        None => Place { slow_disk: set_delay, ..Place::default() },
    };
    let places = (0..count).map(place).collect();
    let net = net.map(|net| faults::Cuts((net, Vec::new()).into()));
    (places, Faults { net, set_delay })
}

/// Runs a plan on a new cluster.
///
/// # Panics
/// When the cluster cannot be formed, or does not recover in the end.
#[must_use]
pub fn run(plan: Plan) -> Report {
    run_in_groups(plan, 1)
}

/// As [`run`], with this many Raft groups at first. If they are several, further clients run
/// transactions across them, and groups are split and moved during the faults. From five nodes on,
/// nodes are also removed and join again.
///
/// # Panics
/// As [`run`], and if the history of those transactions is wrong.
#[must_use]
pub fn run_in_groups(plan: Plan, groups: usize) -> Report {
    let (places, faults) = surroundings(plan.nodes);
    let mut cluster = Cluster::with_groups(&places, groups, &[]);
    if groups > 1 {
        let _ = cluster.nodes[0].operate("RAFT.CLUSTER REBALANCE");
    }
    let addrs: Vec<SocketAddr> = cluster.nodes.iter().map(|node| node.addr()).collect();
    let appends = (groups > 1).then(|| Appends::begin(&addrs, plan.seed));
    let (stop, seen) = (AtomicBool::new(false), Mutex::new(Seen::default()));
    let began = Instant::now();
    let mut report = Report::default();
    std::thread::scope(|scope| {
        let _stop = Stop(&stop);
        for number in 0..CLIENTS {
            let random = Random::new(plan.seed.wrapping_mul(1_000_003) + number);
            let (addrs, seen, stop) = (&addrs, &seen, &stop);
            scope.spawn(move || {
                let mut worker =
                    Worker { addrs, began, random, number, client: None, next: 0, seen };
                while !stop.load(Relaxed) {
                    worker.work();
                }
            });
        }
        let mut random = Random::new(plan.seed);
        while began.elapsed() < plan.time {
            std::thread::sleep(Duration::from_millis(200 + random.below(900)));
            if groups > 1 {
                *report
                    .faults
                    .entry(faults::regroup(&mut cluster, &mut random, 2 * groups))
                    .or_default() += 1;
            }
            let fault = match groups > 1 && plan.nodes > 4 && random.below(25) == 0 {
                true => faults.replace(&mut cluster, &mut random),
                false => faults.disturb(&mut cluster, &mut random),
            };
            *report.faults.entry(fault).or_default() += 1;
            if plan.tell {
                let seen = seen.lock().expect("what was seen");
                let (done, events) = (began.elapsed().as_secs(), seen.events.len());
                eprintln!("{done:>6} s  {events:>8} operations  {fault}");
            }
        }
        cluster.start_all();
    });
    match appends {
        Some(appends) => {
            report.transactions = appends.end(addrs[0]);
            cluster.assert_groups_alike();
        }
        None => cluster.assert_alike(),
    }
    let seen = seen.into_inner().expect("what was seen");
    report.unknown = seen.events.iter().filter(|event| event.returned.is_none()).count();
    report.answered = seen.events.len() - report.unknown;
    report.refused = seen.refused;
    report.locks = seen.held.iter().map(Vec::len).sum();
    report.tokens = seen.tokens.len();
    report.tokens_out_of_order = tokens_out_of_order(&seen.tokens);
    let keys: std::collections::BTreeSet<_> = seen.events.iter().map(|event| &event.key).collect();
    report.keys = keys.len();
    report.violations = violations(&seen.events);
    report.shared_locks = seen.held.iter().map(|held| shared_locks(held)).sum();
    report.longest_silence = Duration::from_nanos(seen.longest_silence);
    report
}

impl Worker<'_> {
    fn now(&self) -> u64 {
        self.began.elapsed().as_nanos() as u64
    }

    fn command(&mut self, args: &[String]) -> Told {
        if self.client.is_none() || self.random.below(40) == 0 {
            let place = self.random.below(self.addrs.len() as u64) as usize;
            self.client = Client::connect(self.addrs[place]).ok();
        }
        let Some(client) = &mut self.client else {
            std::thread::sleep(Duration::from_millis(5));
            return Told::Refused;
        };
        if client.send(args).is_err() {
            self.client = None;
            return Told::Unknown;
        }
        match client.receive(PATIENCE) {
            Received::Reply(reply)
                if ["CLUSTERDOWN", "LOADING", "UNBLOCKED", "TRYAGAIN"]
                    .iter()
                    .any(|no| reply.is_error(no)) =>
            {
                self.client = None;
                Told::Refused
            }
            Received::Reply(reply) if reply.is_error("UNKNOWN") => {
                self.client = None;
                Told::Unknown
            }
            Received::Reply(reply) => {
                assert!(!matches!(reply, Reply::Error(_)), "{args:?}: {reply:?}");
                Told::Reply(reply)
            }
            Received::Nothing | Received::Closed => {
                self.client = None;
                Told::Unknown
            }
        }
    }

    fn note(&self, key: &str, op: Op, called: u64, is_known: bool) {
        let now = self.now();
        let mut seen = self.seen.lock().expect("what was seen");
        if is_known {
            seen.longest_silence =
                seen.longest_silence.max(now.saturating_sub(seen.last_answer.max(called.min(now))));
            let silence = now.saturating_sub(seen.last_answer);
            seen.longest_silence = seen.longest_silence.max(silence);
            seen.last_answer = now;
        }
        let returned = is_known.then_some(now);
        seen.events.push(Event { key: key.to_owned(), op, called, returned });
    }

    fn work(&mut self) {
        let life = self.began.elapsed().as_nanos() / KEY_LIFE.as_nanos();
        let kind = self.random.below(12);
        if kind == 11 {
            return self.lock();
        }
        self.next += 1;
        let value = self.next * CLIENTS as i64 + self.number as i64;
        let some = self.random.below(2);
        let (key, args, op) = match kind {
            0..=2 => {
                let key = format!("register:{some}:{life}");
                (key.clone(), vec!["SET".into(), key, value.to_string()], Op::Write(value))
            }
            3 | 4 => {
                let key = format!("register:{some}:{life}");
                (key.clone(), vec!["GET".into(), key], Op::Read(None))
            }
            5 => {
                let key = format!("register:{some}:{life}");
                let Some(from) = self.current(&key) else { return };
                let args = ["SET", &key, &value.to_string(), "IFEQ", &from.to_string()];
                (
                    key.clone(),
                    args.map(str::to_owned).to_vec(),
                    Op::CompareAndSet(from, value, None),
                )
            }
            6 => {
                let key = format!("counter:{some}:{life}");
                (key.clone(), vec!["INCR".into(), key], Op::Increment(None))
            }
            7 => {
                let key = format!("counter:{some}:{life}");
                (key.clone(), vec!["GET".into(), key], Op::Read(None))
            }
            8 => {
                let key = format!("list:{some}:{life}");
                (key.clone(), vec!["RPUSH".into(), key, value.to_string()], Op::Push(value, None))
            }
            9 => {
                let key = format!("list:{some}:{life}");
                (key.clone(), vec!["LPOP".into(), key], Op::Pop(None))
            }
            _ => {
                let key = format!("list:{some}:{life}");
                let args = ["LRANGE", &key, "0", "-1"].map(str::to_owned).to_vec();
                (key.clone(), args, Op::ReadAll(None))
            }
        };
        self.perform(&key, &args, op);
    }

    /// Returns the current value of a register.
    fn current(&mut self, key: &str) -> Option<i64> {
        let told = self.perform(key, &["GET".into(), key.to_owned()], Op::Read(None))?;
        told.text().parse().ok()
    }

    fn perform(&mut self, key: &str, args: &[String], op: Op) -> Option<Reply> {
        let called = self.now();
        let reply = match self.command(args) {
            Told::Refused => {
                self.seen.lock().expect("what was seen").refused += 1;
                return None;
            }
            Told::Unknown => {
                // A read with an unknown outcome gives no information.
                if !matches!(op, Op::Read(_) | Op::ReadAll(_)) {
                    self.note(key, op, called, false);
                }
                return None;
            }
            Told::Reply(reply) => reply,
        };
        let number = |reply: &Reply| reply.text().parse().ok();
        let op = match op {
            Op::Read(_) => Op::Read(Some(number(&reply))),
            Op::Write(value) => Op::Write(value),
            Op::CompareAndSet(from, to, _) => Op::CompareAndSet(from, to, Some(reply.is_ok())),
            Op::Increment(_) => Op::Increment(Some(reply.int())),
            Op::Push(value, _) => Op::Push(value, Some(reply.int() as usize)),
            Op::Pop(_) => Op::Pop(Some(number(&reply))),
            Op::ReadAll(_) => {
                Op::ReadAll(Some(reply.elements().iter().filter_map(number).collect()))
            }
        };
        self.note(key, op, called, true);
        Some(reply)
    }

    /// Takes a lock, holds it for a moment, then releases it or lets it expire.
    fn lock(&mut self) {
        let owner = format!("{}:{}", self.number, self.next);
        self.next += 1;
        let ttl = LOCK_TTL.as_millis().to_string();
        let is_native = self.random.below(2) == 0;
        let mut args = match is_native {
            false => ["SET", "lock", &owner, "NX", "PX", &ttl].map(str::to_owned).to_vec(),
            true => ["LOCK.ACQUIRE", "native", &owner, &ttl].map(str::to_owned).to_vec(),
        };
        if is_native && self.random.below(2) == 0 {
            args.extend(["BLOCK".to_owned(), LOCK_PATIENCE.as_millis().to_string()]);
        }
        let called = self.now();
        let Told::Reply(reply) = self.command(&args) else { return };
        if reply.is_nil() {
            return;
        }
        let returned = self.now();
        if is_native {
            let token = reply.elements()[0].int();
            let token = Token { called, returned, token };
            self.seen.lock().expect("what was seen").tokens.push(token);
        }
        // The servers' clocks may run fast by 1/2000 while they approach wall time.
        let mut until = called + LOCK_TTL.as_nanos() as u64 * 1_999 / 2_000 - 1_000_000;
        if self.random.below(2) == 0 {
            std::thread::sleep(Duration::from_millis(self.random.below(40)));
            until = until.min(self.now());
            let _ = match is_native {
                false => self.command(&["DELIFEQ".to_owned(), "lock".to_owned(), owner]),
                true => self.command(&["LOCK.RELEASE".to_owned(), "native".to_owned(), owner]),
            };
        }
        if until > returned {
            let held = Held { called, returned, until };
            self.seen.lock().expect("what was seen").held[usize::from(is_native)].push(held);
        }
    }
}
