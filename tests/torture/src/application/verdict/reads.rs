//! A read sees every write that any client had seen acknowledged, or had read, before the read began.
//!
//! The ledger only grows, and both its writes and its reads are answered with its length.

use super::Verdict;
use crate::application::history::{Call, History, Verb};

pub(super) fn judge(history: &History, verdict: &mut Verdict) {
    let mut answered: Vec<&Call> = history.calls.iter().collect();
    answered.retain(|call| call.list == "ledger" && call.length.is_some());
    answered.sort_by_key(|call| call.answered());
    let mut reads = answered.clone();
    reads.retain(|call| call.verb == Verb::Read);
    reads.sort_by_key(|read| read.began);
    verdict.counts.add("work: reads checked", reads.len());
    let mut answered = answered.into_iter().peekable();
    let mut longest: Option<&Call> = None;
    for read in reads {
        while let Some(call) = answered.next_if(|call| call.answered() < Some(read.began)) {
            longest = longest.filter(|longest| longest.length > call.length).or(Some(call));
        }
        if let Some(longest) = longest.filter(|longest| longest.length > read.length) {
            let [seen, known] = [read, longest].map(|call| call.length.unwrap_or_default());
            let details = format!("{read} saw {seen} entries\n      after {known} of {longest}");
            verdict.reject("stale read", read.began, &details);
        }
    }
}
