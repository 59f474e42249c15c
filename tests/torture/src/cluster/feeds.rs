//! A writer of watched keys, and readers of a change feed that resume at any node.
//! [`holdfast_models::feed`] has the rules.

use std::sync::atomic::AtomicUsize;
use std::sync::atomic::Ordering::Relaxed;
use std::thread::{Scope, sleep};
use std::time::Duration;

use holdfast_models::feed::{self, Entry, History, LONG, SHORT};
use holdfast_tests::client::{Client, Received};
use holdfast_tests::random::Random;
use holdfast_tests::wait::{TIME_LIMIT, is_true_within, wait_until};
use holdfast_tests::wire::Reply;
use parking_lot::Mutex;

use super::caller::{Caller, REPLY_TIMEOUT, Told, connect_any, read_all, words};
use super::clients::Shared;
use super::{FeedCounts, Plan, Report};

const READERS: usize = 2;

/// The entries of about a second, so that a reader on a node that hangs is trimmed away.
const SHORT_LEN: usize = 64;

/// The average time between two writes, without the pause of the plan.
const WRITE_INTERVAL: Duration = Duration::from_millis(20);

/// How long a reader blocks, and how many replies it takes from one node at most.
const BLOCK_MS: u64 = 200;
const READS_PER_CONNECTION_MAX: u64 = 40;

/// Entries of one reply when the long feed is read.
const PAGE_LEN: usize = 5000;

pub(super) struct Feeds<'a> {
    plan: &'a Plan,
    shared: &'a Shared,
    history: Mutex<History>,
    gaps: AtomicUsize,
}

/// The strings of a reply, with an empty one for each nil inside.
fn texts(reply: &Reply) -> Vec<String> {
    match reply {
        Reply::Array(all) => all.iter().flat_map(texts).collect(),
        Reply::NilArray => Vec::new(),
        Reply::Nil => vec![String::new()],
        other => vec![other.text()],
    }
}

impl<'a> Feeds<'a> {
    /// Creates the feeds, in a cluster without faults.
    pub(super) fn new(plan: &'a Plan, shared: &'a Shared) -> Self {
        let mut client = Client::connect(shared.addrs[0]).expect("connecting to the first node");
        for line in feed::setup(SHORT_LEN) {
            wait_until(&line, || {
                let reply = client.line(&line);
                assert!(!line.starts_with("set") || reply.is_ok(), "{line}: {reply:?}");
                reply.is_ok() || reply.is_error("BUSYKEY")
            });
        }
        Self { plan, shared, history: Mutex::default(), gaps: AtomicUsize::new(0) }
    }

    /// Starts the clients. They run until [`Shared::ends`] is set.
    pub(super) fn spawn<'s>(&'s self, scope: &'s Scope<'s, '_>, seeds: &mut Random) {
        let shared = self.shared;
        let (mut caller, mut random, mut number) = (shared.caller(seeds), seeds.fork(), 0);
        scope.spawn(move || shared.repeat(|| self.write(&mut caller, &mut random, &mut number)));
        for _ in 0..READERS {
            let (mut random, mut position) = (seeds.fork(), None);
            scope.spawn(move || shared.repeat(|| _ = self.read(&mut random, &mut position)));
        }
    }

    fn write(&self, caller: &mut Caller<'_>, random: &mut Random, number: &mut usize) {
        *number += 1;
        let line = feed::write(*number, |bound| random.below(bound));
        if let Told::Reply(_) = caller.command(&words(&line)) {
            self.history.lock().acknowledge(*number, &line);
        }
        let interval_us = (WRITE_INTERVAL + self.plan.pause).as_micros() as u64;
        sleep(Duration::from_micros(random.between(0, 2 * interval_us)));
    }

    /// Follows the feed at one node for a while, or until that fails.
    fn read(&self, random: &mut Random, position: &mut Option<Entry>) -> Option<()> {
        sleep(WRITE_INTERVAL);
        let mut client = connect_any(&self.shared.addrs, random)?;
        for _ in 0..random.between(1, READS_PER_CONNECTION_MAX) {
            let line = position.as_ref().map_or_else(feed::read_keys, |last| {
                format!("XREAD BLOCK {BLOCK_MS} STREAMS {SHORT} {}", last.id)
            });
            client.send(&words(&line)).ok()?;
            let Received::Reply(reply) = client.receive(REPLY_TIMEOUT) else { return None };
            let (mut history, timeline) = (self.history.lock(), &self.shared.timeline);
            match (Told::of(reply), position.as_mut()) {
                (Ok(Told::Reply(reply)), None) => *position = Some(history.begin(texts(&reply))),
                (Ok(Told::Reply(reply)), Some(last)) => {
                    if let Err(why) = history.follow(last, texts(&reply)) {
                        timeline.fail(&format!("{line}: {why}"));
                        *position = None;
                    }
                }
                (Ok(_), _) => return None,
                (Err(error), _) if error.is_error("FEEDGAP") => {
                    self.gaps.fetch_add(1, Relaxed);
                    *position = None;
                }
                (Err(error), _) => timeline.fail(&format!("{line}: {}", error.text())),
            }
        }
        Some(())
    }

    /// Judges what the readers were told by the long feed, and counts it.
    ///
    /// # Panics
    /// If the cluster does not serve.
    pub(super) fn check(&self, report: &mut Report) {
        let read = |line: String| texts(&read_all(self.shared.addrs[0], &[line])[0]);
        let (mut history, mut all) = (self.history.lock(), Vec::<Entry>::new());
        history.begin(read(feed::read_keys()));
        // If an expiry stays away, the check says which.
        let _ = is_true_within(TIME_LIMIT, || {
            let from = all.last().map_or("-".to_owned(), |last| format!("({}", last.id));
            let page = Entry::all(read(format!("XRANGE {LONG} {from} + COUNT {PAGE_LEN}")));
            let is_last = page.len() < PAGE_LEN;
            all.extend(page);
            is_last && feed::has_all_expiries(&all)
        });
        let expiries = history.check(&all).unwrap_or_else(|why| {
            self.shared.timeline.fail(&format!("the change feed: {why}"));
            0
        });
        report.feed =
            FeedCounts { read: history.entries_read(), expiries, gaps: self.gaps.load(Relaxed) };
    }
}
