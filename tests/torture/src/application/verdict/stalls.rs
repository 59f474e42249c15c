//! A client that is still there gets a reply soon after its link has healed and its node serves.
//!
//! Only the busy clients are judged. One that has stopped sending never learns that its node has forgotten the connection.

use super::Verdict;
use super::excuses::Excuses;
use crate::application::history::{History, Verb};

pub(super) fn judge(history: &History, excuses: &Excuses<'_>, verdict: &mut Verdict) {
    for call in history.calls.iter().filter(|call| call.verb == Verb::Await) {
        for attempt in &call.attempts {
            let limit = excuses.reply_limit(attempt);
            if attempt.span.to > limit {
                verdict.reject("no reply", limit, &call.to_string());
            }
        }
    }
}
