//! Builds a large sorted set from a file, in which the expiries of members precede their scores.

use super::bound::SCORE_LEN;
use super::table::Table;
use crate::time::ClockMillis;
use crate::value::deadlines::Deadlines;
use crate::value::members::{Handle, Members};

/// Marks a member whose score has not arrived. No real score is NaN.
const NO_SCORE: [u8; SCORE_LEN] = f64::NAN.to_le_bytes();

/// Members with their expiries, or their scores, or both.
#[derive(Default)]
pub(crate) struct Loader {
    members: Members<SCORE_LEN>,
    deadlines: Deadlines,
    scored: Vec<(f64, Handle)>,
}

impl Loader {
    pub(crate) fn set_expiry(&mut self, member: &[u8], at: ClockMillis) {
        let (handle, _) = self.members.insert(member, NO_SCORE);
        self.deadlines.set(handle.number(), at);
    }

    /// Returns `false` if the member has a score already.
    pub(crate) fn set_score(&mut self, member: &[u8], score: f64) -> bool {
        let (handle, _) = self.members.insert(member, NO_SCORE);
        if self.members.owned(handle) != NO_SCORE {
            return false;
        }
        self.members.set_owned(handle, score.to_le_bytes());
        self.scored.push((score, handle));
        true
    }

    /// `None` if a member has no score, or none expires.
    pub(super) fn finish(self) -> Option<(Table, Deadlines)> {
        (self.scored.len() == self.members.len() && self.deadlines.len() > 0)
            .then(|| (Table::from_members(self.members, self.scored), self.deadlines))
    }
}
