//! A producer of jobs, and consumers that wait for them in BLPOP, time out or hang up. `history.rs` has the rules.
//!
//! A wait with an unknown outcome excuses the loss of one job, so many such waits would excuse any loss. Hence
//! each list is used only for a short time, and consumers hang up on purpose only on every third.

mod history;

use std::collections::BTreeMap;
use std::sync::atomic::AtomicUsize;
use std::sync::atomic::Ordering::Relaxed;
use std::thread::{Scope, sleep};
use std::time::Duration;

use holdfast_tests::random::Random;
use holdfast_tests::wire::Reply;
use parking_lot::Mutex;

use super::caller::{Caller, Told, numbers, read_all, words};
use super::clients::Shared;
use super::{Plan, Report};
use history::{Pushed, Queue};

const CONSUMERS: usize = 4;
/// More than there are consumers, so that some jobs are served to waiters and some stay in the list.
const PUSHED_AT_ONCE_MAX: u64 = 5;
/// The average time between two pushes, without the pause of the plan.
const PUSH_INTERVAL: Duration = Duration::from_millis(60);
/// The longest wait of a consumer. Close to the time between pushes, so that its end often meets one.
const WAIT_MS_MAX: u64 = 200;

pub(super) struct Jobs<'a> {
    plan: &'a Plan,
    shared: &'a Shared,
    timeouts: AtomicUsize,
    /// By [`Shared::generation`].
    queues: Mutex<BTreeMap<u64, Queue>>,
}

fn key(generation: u64) -> String {
    format!("jobs:{generation}")
}

impl<'a> Jobs<'a> {
    pub(super) fn new(plan: &'a Plan, shared: &'a Shared) -> Self {
        Self { plan, shared, timeouts: AtomicUsize::new(0), queues: Mutex::default() }
    }

    /// Starts the clients. They run until [`Shared::ends`] is set.
    pub(super) fn spawn<'s>(&'s self, scope: &'s Scope<'s, '_>, seeds: &mut Random) {
        let shared = self.shared;
        let (mut caller, mut random, mut next) = (shared.caller(seeds), seeds.fork(), 0);
        scope.spawn(move || shared.repeat(|| self.produce(&mut caller, &mut random, &mut next)));
        for _ in 0..CONSUMERS {
            let (mut caller, mut random) = (shared.caller(seeds), seeds.fork());
            scope.spawn(move || shared.repeat(|| self.consume(&mut caller, &mut random)));
        }
    }

    fn note(&self, generation: u64, change: impl FnOnce(&mut Queue)) {
        change(self.queues.lock().entry(generation).or_default());
    }

    fn produce(&self, caller: &mut Caller<'_>, random: &mut Random, next: &mut usize) {
        let generation = self.shared.generation();
        let jobs = *next..*next + random.between(1, PUSHED_AT_ONCE_MAX) as usize;
        *next = jobs.end;
        let mut args = vec!["RPUSH".to_owned(), key(generation)];
        args.extend(jobs.clone().map(|job| job.to_string()));
        let pushed = match caller.command(&args) {
            Told::Reply(_) => Pushed::Done,
            Told::Refused => Pushed::Refused,
            Told::Unknown => Pushed::Unknown,
        };
        self.note(generation, |queue| queue.pushes.push((jobs, pushed)));
        let interval_us = (PUSH_INTERVAL + 2 * self.plan.pause).as_micros() as u64;
        sleep(Duration::from_micros(random.between(0, 2 * interval_us)));
    }

    fn consume(&self, caller: &mut Caller<'_>, random: &mut Random) {
        let (generation, wait_ms) = (self.shared.generation(), random.between(1, WAIT_MS_MAX));
        let blpop = |seconds: f64| words(&format!("BLPOP {} {seconds}", key(generation)));
        let wait = Duration::from_millis(wait_ms);
        let told = if generation % 3 == 2 && random.below(2) == 0 {
            caller.command_within(&blpop(0.0), wait)
        } else {
            caller.command(&blpop(wait.as_secs_f64()))
        };
        match told {
            Told::Reply(Reply::NilArray) => _ = self.timeouts.fetch_add(1, Relaxed),
            Told::Reply(reply) => match job_in(&reply, &key(generation)) {
                Some(job) => self.note(generation, |queue| queue.taken.push(job)),
                None => self.shared.timeline.fail(&format!("BLPOP {}: {reply:?}", key(generation))),
            },
            // Asking again at once would spin while a node loads its data.
            Told::Refused => sleep(wait),
            Told::Unknown => self.note(generation, |queue| queue.unknown_waits += 1),
        }
        sleep(self.plan.pause);
    }

    /// Judges what the clients were told by what is left in the lists, and counts it.
    ///
    /// # Panics
    /// If the cluster does not serve.
    pub(super) fn check(&self, report: &mut Report) {
        let (queues, timeline) = (self.queues.lock(), &self.shared.timeline);
        let lines: Vec<_> = queues.keys().map(|it| format!("LRANGE {} 0 -1", key(*it))).collect();
        for ((generation, queue), left) in queues.iter().zip(read_all(self.shared.addrs[0], &lines))
        {
            let left = numbers(&left);
            match queue.check(&left) {
                Ok(lost) => report.jobs.lost += lost,
                Err(why) => {
                    timeline.fail(&format!("{}: {why}", key(*generation)));
                    timeline.note(&format!("    {queue:?}; left: {left:?}"));
                }
            }
            report.jobs.taken += queue.taken.len();
            report.jobs.unknown_waits += queue.unknown_waits;
        }
        report.jobs.timeouts = self.timeouts.load(Relaxed);
    }
}

/// The job in a reply to BLPOP of `key`.
fn job_in(reply: &Reply, key: &str) -> Option<usize> {
    let Reply::Array(parts) = reply else { return None };
    let [from, job] = &parts[..] else { return None };
    job.text().parse().ok().filter(|_| from.text() == key)
}
