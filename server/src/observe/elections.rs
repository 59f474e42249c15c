//! Changes of the leader, as this node saw them.

use std::collections::VecDeque;
use std::time::Duration;

use parking_lot::Mutex;

/// Number of changes kept.
const KEPT: usize = 1000;

/// A change of the leader.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Election {
    /// When it took place if `is_dated`, and otherwise when it became known here, in Unix seconds.
    pub unix_s: u64,
    /// Whether the new leader has told when it was elected.
    pub is_dated: bool,
    /// The id of the new leader.
    pub leader: u64,
    /// Its term.
    pub term: u64,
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

    /// Moves the election of `term` to its own time, given the `delay` with which it became known here.
    pub fn date(&self, term: u64, delay: Duration) {
        let mut seen = self.0.lock();
        if let Some(election) = seen.last.iter_mut().rfind(|election| election.term == term) {
            let delay_ms = u64::try_from(delay.as_millis()).unwrap_or(u64::MAX);
            election.unix_s = election.unix_s.saturating_sub(delay.as_secs());
            election.took_ms = election.took_ms.saturating_sub(delay_ms);
            election.is_dated = true;
        }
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

    const ELECTION: Election = Election {
        unix_s: 1000,
        is_dated: false,
        leader: 1,
        term: 7,
        took_ms: 60_500,
        is_lower_bound: false,
    };

    #[test]
    fn an_election_that_became_known_late_gets_its_own_time_and_length() {
        let elections = Elections::default();
        let next = Election { term: 8, ..ELECTION };
        elections.note(ELECTION);
        elections.note(next);
        elections.date(7, Duration::from_secs(60));
        let dated = Election { unix_s: 940, is_dated: true, took_ms: 500, ..ELECTION };
        assert_eq!(elections.since(0), [dated, next]);
        assert_eq!(elections.since(941), [next]);
    }

    #[test]
    fn changes_are_counted_and_the_last_ones_kept() {
        let elections = Elections::default();
        for unix_s in 0..1500 {
            elections.note(Election { unix_s, ..ELECTION });
        }
        assert_eq!(elections.count(), 1500);
        assert_eq!(elections.since(0).len(), KEPT);
        assert_eq!(elections.since(1499).len(), 1);
    }
}
