//! Changes of the leader, as this node saw them.

use std::collections::VecDeque;

use parking_lot::Mutex;

/// Number of changes kept.
const KEPT: usize = 1000;

/// A change of the leader.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Election {
    /// When the new leader became known here, in Unix seconds.
    pub unix_s: u64,
    /// The id of the new leader.
    pub leader: u64,
    /// The time since this node last heard from a leader, in ms.
    pub took_ms: u64,
    /// Whether this node does not know when that was, so that the true time may be longer.
    pub is_lower_bound: bool,
}

#[derive(Debug, Default)]
struct Seen {
    count: u64,
    last: VecDeque<Election>,
}

/// The changes of the leader since the start.
#[derive(Debug, Default)]
pub struct Elections(Mutex<Seen>);

impl Elections {
    /// Counts a new leader.
    pub fn note(&self, election: Election) {
        let mut seen = self.0.lock();
        seen.count += 1;
        if seen.last.len() == KEPT {
            seen.last.pop_front();
        }
        seen.last.push_back(election);
    }

    /// Number of new leaders since the start.
    #[must_use]
    pub fn count(&self) -> u64 {
        self.0.lock().count
    }

    /// The changes since `unix_s`, oldest first; at most 1000.
    #[must_use]
    pub fn since(&self, unix_s: u64) -> Vec<Election> {
        let seen = self.0.lock();
        seen.last.iter().filter(|election| election.unix_s >= unix_s).copied().collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn changes_are_counted_and_the_last_ones_kept() {
        let elections = Elections::default();
        for unix_s in 0..1500 {
            elections.note(Election { unix_s, leader: 1, took_ms: 0, is_lower_bound: true });
        }
        assert_eq!(elections.count(), 1500);
        assert_eq!(elections.since(0).len(), KEPT);
        assert_eq!(elections.since(1499).len(), 1);
    }
}
