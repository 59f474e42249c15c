//! Judges the jobs of the lists that `redeliver-keys` covers.
//!
//! No fault of a node excuses the loss of such a job, and only a fault excuses a second copy.

use std::collections::BTreeMap;
use std::time::Duration;

use super::excuses::{Excuse, Excuses, Ground, take_ground};
use super::imports::numbers;
use super::losses::SUSPECTS_MAX;
use super::{EndState, Verdict};
use crate::application::history::{Call, History, Outcome, Verb};
use crate::application::incidents::{NEVER, Span};

/// The names of those lists begin with this.
pub(super) const PREFIX: &str = "queue:";

const LOST: &str = "covered job lost";
const REPEATED: &str = "covered job repeated";

struct Job<'a> {
    supply: &'a Call,
    deliveries: Vec<&'a Call>,
    /// How often it is in its list at the end.
    queued: usize,
}

impl Job<'_> {
    fn copies(&self) -> usize {
        self.deliveries.len() + self.queued
    }

    /// Whether another copy has shown up since this pop began.
    fn has_copy_after(&self, pop: &Call) -> bool {
        let since = self.deliveries.iter().filter(|other| other.answered() >= Some(pop.began));
        self.queued + since.count() > 1
    }

    fn describe<'a>(&self, id: &str, pops: impl Iterator<Item = &'a Call>) -> String {
        let pops: Vec<_> = pops.map(|pop| format!("\n      {pop}")).collect();
        format!("{} copies of job {id} of {}{}", self.copies(), self.supply, pops.concat())
    }
}

pub(super) fn judge(
    history: &History,
    end: &EndState<'_>,
    excuses: &Excuses<'_>,
    verdict: &mut Verdict,
) {
    for (list, queued) in end.lists.iter().filter(|(name, _)| name.starts_with(PREFIX)) {
        let calls =
            |verb| history.calls.iter().filter(move |call| call.verb == verb && call.list == *list);
        let may_have_run =
            |call: &&Call| call.attempts.iter().any(|it| it.outcome != Outcome::Refused);
        let mut jobs = BTreeMap::new();
        for supply in calls(Verb::Supply).filter(may_have_run) {
            for id in numbers(&supply.id) {
                jobs.insert(id.to_string(), Job { supply, deliveries: Vec::new(), queued: 0 });
            }
        }
        let pops: Vec<&Call> = calls(Verb::Fetch).collect();
        let delivered =
            pops.iter().filter(|pop| !pop.id.is_empty()).map(|pop| (pop.id.as_str(), Some(*pop)));
        verdict.counts.add("work: covered jobs delivered", delivered.clone().count());
        for (id, pop) in delivered.chain(queued.iter().map(|id| (*id, None))) {
            match (jobs.get_mut(id), pop) {
                (Some(job), Some(pop)) => job.deliveries.push(pop),
                (Some(job), None) => job.queued += 1,
                (None, _) => verdict.reject(
                    "invented",
                    end.read_after,
                    &format!("nobody added {id} to {list}"),
                ),
            }
        }
        for (id, job) in jobs.iter().filter(|(_, job)| job.copies() > 1) {
            judge_repeats(id, job, excuses, verdict);
        }
        judge_losses(&jobs, &pops, history, excuses, verdict);
    }
}

/// Each further copy needs a delivery of its own that a fault has left unconfirmed.
fn judge_repeats(id: &str, job: &Job<'_>, excuses: &Excuses<'_>, verdict: &mut Verdict) {
    let repeats = job.copies() - 1;
    let earlier = job.deliveries.iter().filter(|pop| job.has_copy_after(pop));
    let found: Vec<Excuse> =
        earlier.filter_map(|pop| excuses.for_redelivery(pop)).take(repeats).collect();
    if found.len() < repeats {
        return verdict.reject(
            REPEATED,
            job.supply.began,
            &job.describe(id, job.deliveries.iter().copied()),
        );
    }
    found.into_iter().for_each(|excuse| verdict.excuse(REPEATED, excuse));
}

/// Each loss needs a pop of its own whose worker was cut off from a healthy node, or gave up, while the job was in its list.
fn judge_losses(
    jobs: &BTreeMap<String, Job<'_>>,
    pops: &[&Call],
    history: &History,
    excuses: &Excuses<'_>,
    verdict: &mut Verdict,
) {
    let mut grounds: Vec<Ground> = Vec::new();
    for pop in pops {
        grounds.extend(pop.doubts().filter_map(|attempt| {
            excuses
                .for_covered_loss(attempt)
                .or_else(|| excuses.for_lost_poll(pop, attempt))
                .or_else(|| excuses.for_crossed_timeout(pop, attempt))
        }));
    }
    let mut lost = Vec::new();
    for (id, job) in jobs.iter().filter(|(_, job)| job.copies() == 0) {
        let Some(added) = job.supply.answered() else { continue };
        let later = jobs.values().filter(|other| other.supply.began > added);
        let overtaken = later
            .filter_map(|other| other.deliveries.first()?.answered())
            .fold(NEVER, Duration::min);
        lost.push((
            id,
            job,
            Span { from: job.supply.began, to: history.service.all_returned(overtaken) },
        ));
    }
    lost.sort_by_key(|(.., span)| span.to);
    for (id, job, span) in lost {
        let suspects =
            pops.iter().copied().filter(|pop| pop.doubts().any(|it| it.span.overlaps(span)));
        match take_ground(&mut grounds, span) {
            Some(excuse) => verdict.excuse(LOST, excuse),
            None => verdict.reject(LOST, span.from, &job.describe(id, suspects.take(SUSPECTS_MAX))),
        }
    }
}
