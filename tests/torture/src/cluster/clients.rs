//! The clients of a run, what they have seen, and whether that is possible.

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::Relaxed;
use std::thread::Scope;
use std::time::Duration;

use holdfast_tests::client::{Client, Received};
use holdfast_tests::random::Random;
use holdfast_tests::wire::Reply;
use parking_lot::Mutex;

use super::caller::{Caller, REPLY_TIMEOUT, Told, words};
use super::time::TimeJudge;
use super::{Plan, Report};
use crate::faults::CLOCK_PPM_MAX;
use crate::history::{Event, Held, Op, Token, overlaps, tokens_out_of_order, violations};
use crate::timeline::{Timeline, wall_time};

/// Number of concurrent clients.
const CLIENTS: u64 = 8;
/// How long a key is written before the next ones replace it. Short histories are checked quickly.
const KEY_LIFE: Duration = Duration::from_millis(1_500);
/// TTLs of the locks: one that ends often, and one that outlasts an election.
const LOCK_TTLS_MS: [u64; 2] = [300, 3_000];
/// How long some clients wait for a lock.
const LOCK_WAIT_MS: u64 = 500;
/// How much faster than the fastest node's a cluster's clock may run while it approaches wall time.
const SLEW_PPM_MAX: u64 = 500;
/// How often each node is asked for the time, and how often idle clients look for work.
pub(super) const POLL_INTERVAL: Duration = Duration::from_millis(200);

#[derive(Default)]
struct Seen {
    events: Vec<Event>,
    /// By the name of the lock.
    held: BTreeMap<String, Vec<Held>>,
    tokens: BTreeMap<String, Vec<Token>>,
    refused: usize,
    time_readings: usize,
}

/// What the threads of a run share.
pub(super) struct Shared {
    pub(super) addrs: Vec<SocketAddr>,
    pub(super) timeline: Timeline,
    pub(super) ends: AtomicBool,
    pub(super) is_idle: AtomicBool,
    /// Set once a wall clock was behind during an outage. The cluster may have believed it. Also
    /// set by the first failure of that kind.
    pub(super) may_lag: AtomicBool,
    /// The last reply to TIME by each node; `None` while it is no member.
    times: Vec<Mutex<Option<Duration>>>,
    pub(super) time_judge: Mutex<TimeJudge>,
    seen: Mutex<Seen>,
}

/// Starts the clients. They run until [`Shared::ends`] is set.
pub(super) fn spawn<'a>(
    scope: &'a Scope<'a, '_>,
    plan: &Plan,
    shared: &'a Shared,
    seeds: &mut Random,
) {
    let pause_us = plan.pause.as_micros() as u64;
    for number in 0..CLIENTS {
        let (caller, random) = (shared.caller(seeds), seeds.fork());
        let mut worker = Worker { shared, random, number, caller, next: 0 };
        scope.spawn(move || {
            shared.repeat(|| {
                worker.work();
                std::thread::sleep(Duration::from_micros(worker.random.between(0, 2 * pause_us)));
            });
        });
    }
    for node in 0..shared.addrs.len() {
        scope.spawn(move || shared.watch_time(node));
    }
}

impl Shared {
    pub(super) fn new(plan: &Plan, addrs: Vec<SocketAddr>) -> Self {
        let times = addrs.iter().map(|_| Mutex::new(Some(Duration::ZERO))).collect();
        let (ends, is_idle, may_lag, time_judge, seen) = Default::default();
        let timeline = if plan.tells { Timeline::printed() } else { Timeline::quiet() };
        Self { addrs, timeline, ends, is_idle, may_lag, times, time_judge, seen }
    }

    pub(super) fn caller(&self, seeds: &mut Random) -> Caller<'_> {
        Caller::new(&self.addrs, &self.timeline, seeds.fork())
    }

    /// Repeats the work of a client until the run ends, except in idle periods.
    pub(super) fn repeat(&self, mut work: impl FnMut()) {
        while !self.ends.load(Relaxed) {
            if self.is_idle.load(Relaxed) { std::thread::sleep(POLL_INTERVAL) } else { work() }
        }
    }

    /// The number in the names of the keys that are in use now.
    pub(super) fn generation(&self) -> u64 {
        (self.timeline.elapsed().as_nanos() / KEY_LIFE.as_nanos()) as u64
    }

    /// Forgets what a dead node has said about the time, because it loses its data.
    pub(super) fn forget_time(&self, node: usize) {
        *self.times[node].lock() = Some(Duration::ZERO);
    }

    /// Does not ask a node for the time until [`Shared::forget_time`]. Outside a cluster it has its own.
    pub(super) fn ignore_time(&self, node: usize) {
        *self.times[node].lock() = None;
    }

    fn watch_time(&self, node: usize) {
        let mut client = None;
        while !self.ends.load(Relaxed) {
            std::thread::sleep(POLL_INTERVAL);
            // Held while asking, so that a reply from before `forget_time` is not noted after it.
            let mut last = self.times[node].lock();
            let (Some(last), asked) = (last.as_mut(), wall_time()) else { continue };
            client = client.or_else(|| Client::connect(self.addrs[node]).ok());
            let Some(time) = client.as_mut().and_then(ask_time) else {
                client = None;
                continue;
            };
            if time < *last {
                let back = *last - time;
                self.timeline.fail(&format!("TIME went back by {back:?} on host {}", node + 1));
            }
            *last = time;
            let wall = asked..wall_time();
            self.seen.lock().time_readings += 1;
            let mut judge = self.time_judge.lock();
            let before = judge.greatest_offset();
            let text =
                || format!("TIME is off by {:.2?} on host {}", time.abs_diff(asked), node + 1);
            if !judge.admits(time, wall) && !self.may_lag.swap(true, Relaxed) {
                self.timeline.fail(&text());
            } else if judge.greatest_offset().as_secs() > before.as_secs() {
                self.timeline.note(&text());
            }
        }
    }

    /// Judges what the clients have seen, and counts it.
    pub(super) fn check(&self, report: &mut Report) {
        let seen = self.seen.lock();
        report.unknown = seen.events.iter().filter(|event| event.returned.is_none()).count();
        report.answered = seen.events.len() - report.unknown;
        report.refused = seen.refused;
        (report.history.events, report.history.held) = (seen.events.clone(), seen.held.clone());
        report.keys = seen.events.iter().map(|event| &event.key).collect::<BTreeSet<_>>().len();
        report.locks = seen.held.values().map(Vec::len).sum();
        report.tokens = seen.tokens.values().map(Vec::len).sum();
        report.time_readings = seen.time_readings;
        let time_judge = self.time_judge.lock();
        report.time_offset_max = time_judge.greatest_offset();
        for key in violations(&seen.events) {
            self.timeline.fail(&format!("the history of {key} is not linearizable"));
            for event in seen.events.iter().filter(|event| event.key == key) {
                self.timeline.note(&format!("    {event:?}"));
            }
        }
        for (name, held) in &seen.held {
            let mut held = held.clone();
            held.retain(|held| name.starts_with("lock:") || !time_judge.may_shorten(held));
            for overlap in overlaps(&held) {
                self.timeline.fail(&format!("{name} had {overlap}"));
            }
        }
        for (name, tokens) in &seen.tokens {
            let wrong = tokens_out_of_order(tokens);
            if wrong > 0 {
                self.timeline.fail(&format!("{wrong} tokens of {name} did not grow"));
            }
        }
    }
}

fn ask_time(client: &mut Client) -> Option<Duration> {
    client.send(&["TIME"]).ok()?;
    let Received::Reply(Reply::Array(parts)) = client.receive(REPLY_TIMEOUT) else { return None };
    let part = |at: usize| parts.get(at)?.text().parse().ok();
    Some(Duration::from_secs(part(0)?) + Duration::from_micros(part(1)?))
}

struct Worker<'a> {
    shared: &'a Shared,
    random: Random,
    number: u64,
    caller: Caller<'a>,
    next: i64,
}

impl Worker<'_> {
    fn now(&self) -> u64 {
        self.shared.timeline.elapsed().as_nanos() as u64
    }

    fn note(&self, key: &str, op: Op, called: u64, returned: Option<u64>) {
        self.shared.seen.lock().events.push(Event { key: key.to_owned(), op, called, returned });
    }

    fn work(&mut self) {
        let life = self.shared.generation();
        let kind = self.random.below(13);
        if kind >= 11 {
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
        let reply = match self.caller.command_in_any_way(args) {
            Told::Refused => {
                self.shared.seen.lock().refused += 1;
                return None;
            }
            Told::Unknown => {
                // A read with an unknown outcome gives no information.
                if !matches!(op, Op::Read(_) | Op::ReadAll(_)) {
                    self.note(key, op, called, None);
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
        self.note(key, op, called, Some(self.now()));
        Some(reply)
    }

    /// Takes a lock, by LOCK.ACQUIRE or as a key with a TTL. Releases it soon or lets it expire.
    fn lock(&mut self) {
        let owner = format!("{}:{}", self.number, self.next);
        self.next += 1;
        let ttl_ms = LOCK_TTLS_MS[self.random.index(LOCK_TTLS_MS.len())];
        let is_native = self.random.below(2) == 0;
        let name = format!("{}:{ttl_ms}", if is_native { "lock" } else { "key" });
        let (acquire, release) = match (is_native, self.random.below(2)) {
            (false, _) => (format!("SET {name} {owner} NX PX {ttl_ms}"), "DELIFEQ"),
            (true, 0) => (format!("LOCK.ACQUIRE {name} {owner} {ttl_ms}"), "LOCK.RELEASE"),
            (true, _) => (
                format!("LOCK.ACQUIRE {name} {owner} {ttl_ms} BLOCK {LOCK_WAIT_MS}"),
                "LOCK.RELEASE",
            ),
        };
        let called = self.now();
        let Told::Reply(reply) = self.caller.command(&words(&acquire)) else { return };
        if reply.is_nil() {
            return;
        }
        let returned = self.now();
        if is_native {
            let token = Token { called, returned, token: reply.elements()[0].int() };
            self.shared.seen.lock().tokens.entry(name.clone()).or_default().push(token);
        }
        // Milliseconds times parts per million are nanoseconds. Servers count whole milliseconds.
        let mut until = called + (ttl_ms - 1) * (1_000_000 - CLOCK_PPM_MAX - SLEW_PPM_MAX);
        if self.random.below(2) == 0 {
            std::thread::sleep(Duration::from_millis(self.random.below(40)));
            until = until.min(self.now());
            self.caller.command(&[release.to_owned(), name.clone(), owner]);
        }
        if until > returned {
            let held = Held { called, returned, until };
            self.shared.seen.lock().held.entry(name).or_default().push(held);
        }
    }
}
