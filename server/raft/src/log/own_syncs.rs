//! When openraft learns that a leader has synced its own entries.
//!
//! That sync commits nothing until a follower has answered. So its report waits for that answer, and the worker is woken once
//! instead of twice. Only the report waits, never the sync.
//!
//! Invariant: a report waits only while no member has acknowledged its entries, and the leader alone is no majority.

use std::io;

use parking_lot::Mutex;

use super::writer::Done;
use crate::types::{LeaderId, LogId};

#[derive(Default)]
struct State {
    /// This replica, while it leads and needs another voter for a commit.
    leader: Option<LeaderId>,
    /// The latest entry that any member has acknowledged.
    answered: Option<LogId>,
    waiting: Vec<Done>,
}

/// The reports of one log.
#[derive(Default)]
pub struct OwnSyncs(Mutex<State>);

impl std::fmt::Debug for OwnSyncs {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("OwnSyncs").finish_non_exhaustive()
    }
}

impl OwnSyncs {
    /// Names the leader whose reports may wait, if there is one. Must follow each change of the role or of the voters.
    pub fn wait_for_answers_to(&self, leader: Option<LeaderId>) {
        self.change(|state| state.leader = leader);
    }

    /// Notes that a member has the log up to this entry.
    pub(crate) fn note_answer(&self, matching: Option<LogId>) {
        self.change(|state| state.answered = state.answered.max(matching));
    }

    /// Any change may make the waiting reports count, and an early one does no harm.
    fn change(&self, change: impl FnOnce(&mut State)) {
        let mut state = self.0.lock();
        change(&mut state);
        let waiting = std::mem::take(&mut state.waiting);
        drop(state);
        waiting.into_iter().for_each(|report| report(Ok(())));
    }

    /// Reports the write of the entries from `first` on, now or with the next answer.
    pub(super) fn report(&self, first: Option<LogId>, written: io::Result<()>, report: Done) {
        let mut state = self.0.lock();
        let is_own = first.is_some_and(|first| Some(first.leader_id) == state.leader);
        if written.is_ok() && is_own && state.answered < first {
            return state.waiting.push(report);
        }
        drop(state);
        report(written);
    }
}

#[cfg(test)]
mod tests {
    use std::sync::mpsc::{self, Receiver};

    use super::*;

    const LEADER: LeaderId = LeaderId { term: 4, node_id: 1 };

    fn id(index: u64) -> Option<LogId> {
        Some(LogId { leader_id: LEADER, index })
    }

    fn leading() -> OwnSyncs {
        let syncs = OwnSyncs::default();
        syncs.wait_for_answers_to(Some(LEADER));
        syncs
    }

    fn report(syncs: &OwnSyncs, first: Option<LogId>, written: io::Result<()>) -> Receiver<bool> {
        let (tell, told) = mpsc::channel();
        syncs.report(first, written, Box::new(move |written| _ = tell.send(written.is_ok())));
        told
    }

    #[test]
    fn a_report_waits_for_the_first_answer_unless_that_has_come() {
        let syncs = leading();
        syncs.note_answer(id(6));
        let early = report(&syncs, id(7), Ok(()));
        assert!(early.try_recv().is_err());
        syncs.note_answer(id(8));
        assert_eq!(early.try_recv(), Ok(true));
        // The answer of a slower member takes nothing back.
        syncs.note_answer(id(7));
        assert_eq!(report(&syncs, id(8), Ok(())).try_recv(), Ok(true));
    }

    #[test]
    fn a_failure_and_the_entries_of_another_leader_are_reported_at_once() {
        let syncs = leading();
        assert_eq!(report(&syncs, id(7), Err(io::ErrorKind::Other.into())).try_recv(), Ok(false));
        let later = LogId { leader_id: LeaderId { term: 5, node_id: 2 }, index: 7 };
        assert_eq!(report(&syncs, Some(later), Ok(())).try_recv(), Ok(true));
    }

    #[test]
    fn a_leader_that_needs_no_answer_any_more_gets_its_reports() {
        let syncs = leading();
        let waiting = report(&syncs, id(7), Ok(()));
        syncs.wait_for_answers_to(None);
        assert_eq!(waiting.try_recv(), Ok(true));
        assert_eq!(report(&syncs, id(8), Ok(())).try_recv(), Ok(true));
    }
}
