//! Judges the acknowledged writes of which there is no trace.
//!
//! Each needs a BLPOP of its own that was never answered, has an excuse, and waited while the job was in its queue.

use std::collections::BTreeMap;
use std::time::Duration;

use super::excuses::{Excuses, Ground, take_ground};
use super::{Service, Verdict};
use crate::application::history::{Call, History, Verb};
use crate::application::incidents::{NEVER, Span};

/// A violation names so many of the pops that may have taken the job.
pub(super) const SUSPECTS_MAX: usize = 8;

/// A job has left its queue once a later one is delivered. But a node that has taken it may still put it back.
pub(super) fn time_in_queue(
    job: &Call,
    writes: &BTreeMap<&str, &Call>,
    deliveries: &[&Call],
    service: &Service,
) -> Span {
    let is_later =
        |id: &str| writes.get(id).is_some_and(|other| Some(other.began) > job.answered());
    let later = deliveries.iter().filter(|pop| pop.list == job.list && is_later(&pop.id));
    let overtaken = later.filter_map(|pop| pop.answered()).fold(NEVER, Duration::min);
    Span { from: job.began, to: service.all_returned(overtaken) }
}

pub(super) fn judge(
    mut lost: Vec<(&Call, Span)>,
    history: &History,
    excuses: &Excuses<'_>,
    verdict: &mut Verdict,
) {
    let pops = || history.calls.iter().filter(|call| call.verb == Verb::Pop);
    let mut grounds = BTreeMap::<&str, Vec<Ground>>::new();
    for pop in pops() {
        let found = pop.doubts().filter_map(|attempt| excuses.for_loss(pop, attempt));
        grounds.entry(&pop.list).or_default().extend(found);
    }
    lost.sort_by_key(|(_, span)| span.to);
    for (job, span) in lost {
        if let Some(excuse) = take_ground(grounds.entry(&job.list).or_default(), span) {
            verdict.excuse("lost", excuse);
            continue;
        }
        let is_suspect =
            |pop: &&Call| pop.list == job.list && pop.doubts().any(|it| it.span.overlaps(span));
        let suspects = pops().filter(is_suspect).take(SUSPECTS_MAX);
        let calls: Vec<_> = [job].into_iter().chain(suspects).map(ToString::to_string).collect();
        verdict.reject("lost", job.began, &calls.join("\n      perhaps to "));
    }
}
