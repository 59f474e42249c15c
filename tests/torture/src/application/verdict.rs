//! Compares the data in the end with what the clients were told.
//!
//! Each write appends a unique id to a list. The id must then be there or have reached a worker, and only once.
//! Nothing is taken from the list `ledger`, so its order also shows when a write has landed. Every deviation needs
//! one of the `excuses`, and is counted under it.

mod covered;
mod drops;
mod excuses;
mod imports;
mod jobs;
mod losses;
mod messages;
pub(super) mod mishaps;
mod reads;
mod service;
mod stalls;
#[cfg(test)]
mod tests;

use std::collections::BTreeMap;
use std::time::Duration;

use super::Counts;
use super::history::{Attempt, Call, History, Outcome, Verb};
use super::incidents::Incidents;
use excuses::{Excuse, Excuses};
pub(super) use jobs::Jobs;
pub(super) use service::Service;

/// The list that has what bulk imports have pushed, and no ids.
const IMPORTED: &str = "imported";

/// The lists at the end of a run.
pub(super) struct EndState<'a> {
    /// They have every write that was answered by this time.
    read_after: Duration,
    lists: BTreeMap<&'a str, Vec<&'a str>>,
}

impl<'a> EndState<'a> {
    /// Each line of `text` is the name of a list and its ids.
    pub(super) fn new(read_after: Duration, text: &'a str) -> Self {
        let lines = text.lines().map(str::split_whitespace);
        let lists = lines.filter_map(|mut words| Some((words.next()?, words.collect()))).collect();
        Self { read_after, lists }
    }

    fn list(&self, name: &str) -> &[&'a str] {
        self.lists.get(name).map_or(&[], Vec::as_slice)
    }
}

#[derive(Debug, Default)]
pub(super) struct Verdict {
    /// When each has happened, and its description.
    pub(super) violations: Vec<(Duration, String)>,
    pub(super) counts: Counts,
}

impl Verdict {
    fn reject(&mut self, what: &str, at: Duration, details: &str) {
        self.counts.add(&format!("VIOLATION: {what}"), 1);
        self.violations.push((at, format!("{what}: {details}")));
    }

    fn excuse(&mut self, what: &str, excuse: Excuse) {
        self.counts.add(&format!("excused: {what}, {excuse}"), 1);
    }
}

pub(super) fn judge(history: &History, incidents: &Incidents, end: &EndState<'_>) -> Verdict {
    let mut verdict = Verdict::default();
    let excuses = Excuses::new(&history.service, incidents);
    let writes = history.calls.iter().filter(|call| call.verb == Verb::Write);
    let writes: BTreeMap<&str, &Call> = writes.map(|call| (call.id.as_str(), call)).collect();
    let is_delivery =
        |call: &&Call| matches!(call.verb, Verb::Pop | Verb::Move) && !call.id.is_empty();
    let deliveries: Vec<&Call> = history.calls.iter().filter(is_delivery).collect();
    let mut copies = BTreeMap::<&str, usize>::new();
    let delivered = deliveries.iter().map(|call| call.id.as_str());
    let lists = end
        .lists
        .iter()
        .filter(|(name, _)| **name != IMPORTED && !name.starts_with(covered::PREFIX));
    for id in lists.flat_map(|(_, ids)| ids).copied().chain(delivered) {
        *copies.entry(id).or_default() += 1;
    }
    for (id, count) in &copies {
        match writes.get(id) {
            Some(write) => judge_copies(write, *count, &deliveries, &excuses, &mut verdict),
            None => verdict.reject("invented", end.read_after, &format!("nobody wrote {id}")),
        }
    }
    let is_lost = |write: &&Call| {
        write.answered().is_some_and(|at| at < end.read_after)
            && !copies.contains_key(write.id.as_str())
    };
    let lost = writes.values().copied().filter(is_lost);
    let lost = lost
        .map(|write| (write, losses::time_in_queue(write, &writes, &deliveries, &history.service)));
    losses::judge(lost.collect(), history, &excuses, &mut verdict);
    for (id, write) in &writes {
        drops::judge_write(write, copies.get(id).copied().unwrap_or(0), &excuses, &mut verdict);
    }
    judge_order(end.list("ledger"), &writes, &excuses, &mut verdict);
    imports::judge(history, end.list(IMPORTED), &excuses, &mut verdict);
    covered::judge(history, end, &excuses, &mut verdict);
    reads::judge(history, &mut verdict);
    stalls::judge(history, &excuses, &mut verdict);
    messages::judge(history, &excuses, &mut verdict);
    for (at, text) in &history.wrong_replies {
        verdict.reject("wrong reply", *at, text);
    }
    for (at, text) in &history.aborts {
        verdict.reject("EXEC failed without a conflict", *at, text);
    }
    verdict.counts.add("work: jobs delivered", deliveries.len());
    for attempt in writes.values().flat_map(|write| &write.attempts) {
        let what = match attempt.outcome {
            Outcome::Answered => "work: writes acknowledged",
            Outcome::Refused => "work: writes refused, as for memory",
            _ => "work: writes without a reply",
        };
        verdict.counts.add(what, 1);
    }
    verdict.counts.merge(&history.habits);
    verdict
}

/// Each copy beyond the first needs an attempt of its own that the client had good reason to repeat.
fn judge_copies(
    write: &Call,
    copies: usize,
    deliveries: &[&Call],
    excuses: &Excuses<'_>,
    verdict: &mut Verdict,
) {
    let mut may_have_run =
        write.attempts.iter().filter(|attempt| attempt.outcome != Outcome::Refused);
    if may_have_run.next_back().is_none() {
        return verdict.reject("ran although refused", write.began, &write.to_string());
    }
    // A client that gives up by its own choice and sends again gets both copies, in Redis too.
    let (left, broken): (Vec<&Attempt>, Vec<_>) =
        may_have_run.partition(|attempt| attempt.outcome == Outcome::Left);
    let repeats = (copies - 1).saturating_sub(left.len());
    let found = broken.into_iter().filter_map(|attempt| excuses.for_repeat(write, attempt));
    let found: Vec<Excuse> = found.take(repeats).collect();
    if found.len() < repeats {
        let workers = deliveries.iter().filter(|call| call.id == write.id);
        let calls: Vec<_> = [&write].into_iter().chain(workers).map(ToString::to_string).collect();
        return verdict.reject(
            "repeated",
            write.began,
            &format!("{copies} copies of {}", calls.join("\n      ")),
        );
    }
    found.into_iter().for_each(|excuse| verdict.excuse("repeated", excuse));
}

/// A write has landed after every write that precedes it in the ledger was sent.
fn judge_order(
    ledger: &[&str],
    writes: &BTreeMap<&str, &Call>,
    excuses: &Excuses<'_>,
    verdict: &mut Verdict,
) {
    let mut predecessors = BTreeMap::<&str, Vec<&Call>>::new();
    let mut newest: Option<&Call> = None;
    for write in ledger.iter().filter_map(|id| writes.get(id).copied()) {
        predecessors.entry(&write.id).or_default().extend(newest);
        newest = newest.filter(|newest| newest.began > write.began).or(Some(write));
    }
    for (id, predecessors) in predecessors {
        let write = writes[id];
        let attempts = write.attempts.iter().filter(|attempt| attempt.outcome != Outcome::Refused);
        let mut attempts: Vec<_> =
            attempts.map(|attempt| (attempt, excuses.for_lateness(write, attempt))).collect();
        attempts.sort_by_key(|(attempt, grounds)| {
            grounds.last().map_or_else(|| excuses.landing_limit(attempt), |it| it.span.to)
        });
        // Nobody knows which attempt has made which copy, so the last copy gets the last deadline.
        for (newer, (attempt, grounds)) in predecessors.iter().rev().zip(attempts.iter().rev()) {
            if newer.began <= excuses.landing_limit(attempt)
                || write.answered().is_some_and(|at| newer.began <= at) && predecessors.len() == 1
            {
                continue;
            }
            match grounds.iter().find(|ground| newer.began <= ground.span.to) {
                Some(ground) => verdict.excuse("late", ground.excuse),
                None => {
                    let delay = newer.began - attempt.span.to;
                    verdict.reject(
                        "late",
                        newer.began,
                        &format!("by {delay:.1?}, {write}\n      landed after {newer}"),
                    );
                }
            }
        }
    }
}
