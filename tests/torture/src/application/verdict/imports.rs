//! The commands of a bulk import run once and in order. Only an excuse lets some be missing.
//!
//! An import pushes the numbers that its id names as `FIRST-LAST`. The list `imported` has what has arrived, in the
//! same notation.

use std::collections::BTreeMap;
use std::ops::RangeInclusive;

use super::excuses::Excuses;
use super::{Verdict, drops};
use crate::application::history::{History, Verb};

pub(super) fn numbers(text: &str) -> RangeInclusive<u64> {
    let (first, last) = text.split_once('-').expect("a range of numbers");
    first.parse().expect("a number")..=last.parse().expect("a number")
}

pub(super) fn judge(
    history: &History,
    imported: &[&str],
    excuses: &Excuses<'_>,
    verdict: &mut Verdict,
) {
    let imports = history.calls.iter().filter(|call| call.verb == Verb::Import);
    let mut arrivals: BTreeMap<u64, _> =
        imports.map(|call| (*numbers(&call.id).end(), (call, Vec::new()))).collect();
    for run in imported.iter().map(|text| numbers(text)) {
        // One run can reach over several imports.
        let mut first = *run.start();
        for (last, (_, parts)) in arrivals.range_mut(first..) {
            parts.push(first..=*last.min(run.end()));
            first = last + 1;
            if first > *run.end() {
                break;
            }
        }
    }
    for (import, parts) in arrivals.into_values() {
        let count = |numbers: &RangeInclusive<u64>| numbers.end() + 1 - numbers.start();
        let sent = count(&numbers(&import.id));
        let arrived: u64 = parts.iter().map(count).sum();
        let details = format!("{arrived} of {sent} commands ran, {parts:?} of {import}");
        verdict.counts.add("work: commands imported", arrived as usize);
        if parts.windows(2).any(|pair| pair[1].start() <= pair[0].end()) {
            verdict.reject("import out of turn", import.began, &details);
        } else if arrived < sent && import.answered().is_some() {
            verdict.reject("lost", import.began, &details);
        } else if arrived < sent {
            for attempt in import.attempts.iter().filter(|attempt| attempt.is_sent) {
                drops::judge_attempt(import, attempt, &details, excuses, verdict);
            }
        }
    }
}
