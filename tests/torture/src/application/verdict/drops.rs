//! What a client has sent runs, whether it stays or not.

use super::Verdict;
use super::excuses::{Excuses, Reason};
use crate::application::history::{Attempt, Call, Outcome};

/// Each attempt that was sent in full and never answered must have made a copy of its own, or needs an excuse.
pub(super) fn judge_write(
    write: &Call,
    copies: usize,
    excuses: &Excuses<'_>,
    verdict: &mut Verdict,
) {
    let mut sent: Vec<&Attempt> = write.doubts().filter(|attempt| attempt.is_sent).collect();
    // Nobody knows which attempts have run, so the copies go to those that have no excuse.
    sent.sort_by_cached_key(|attempt| excuses.for_drop(write, attempt).is_some());
    let unacknowledged = copies.saturating_sub(write.answered().is_some().into());
    for attempt in sent.into_iter().skip(unacknowledged) {
        judge_attempt(write, attempt, &write.to_string(), excuses, verdict);
    }
}

/// Judges an attempt that has not run, or not in full.
pub(super) fn judge_attempt(
    call: &Call,
    attempt: &Attempt,
    details: &str,
    excuses: &Excuses<'_>,
    verdict: &mut Verdict,
) {
    // The proxy may pass a reset on as an orderly close.
    let looks_orderly = attempt.outcome == Outcome::ClosedEarly && !call.is_proxied();
    match excuses.for_drop(call, attempt) {
        Some(excuse)
            if matches!(excuse.reason, Reason::Outage | Reason::Suspected) && looks_orderly =>
        {
            verdict.reject("dropped without a reset", attempt.span.from, details);
        }
        Some(excuse) => verdict.excuse("dropped", excuse),
        None => verdict.reject("dropped", attempt.span.from, details),
    }
}
