//! Decides what a leader does whose entries are not acknowledged, although its heartbeats are. [`decide`] is pure.
//!
//! Its log is the longest, so it cannot name a successor, and would vote for none. It resigns instead, and only if a
//! majority can elect one without it. The links of each leader that has resigned count as missing until they
//! carry large packets again, so the leadership does not go round for ever.

use std::collections::BTreeSet;
use std::time::Duration;

use holdfast_raft::types::NodeId;

/// Another voter, as the leader sees it.
#[derive(Debug, Clone, Default)]
pub(super) struct Voter {
    pub(super) id: NodeId,
    /// Whether it answers heartbeats.
    pub(super) answers: bool,
    /// For how long it has acknowledged no byte of the entries that wait for it.
    pub(super) stalled_for: Duration,
    /// Whether its link has failed to carry earlier entries, or those of another group.
    pub(super) is_blocked: bool,
    /// Whether it could vote: its disk works, and it is not being repaired.
    pub(super) can_vote: bool,
    /// The nodes to which it has no link, or a blocked one.
    pub(super) unreached: BTreeSet<NodeId>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Decision {
    /// A majority takes entries, or none answers at all, which is no matter of entries.
    Lead,
    /// Large entries reach no majority, and the others can go on without this node.
    Resign,
    /// No majority takes entries, and no other node would do better.
    Stay,
}

/// Judges by the voters besides the leader. One of them takes entries unless they have stalled for `limit`.
pub(super) fn decide(others: &[Voter], limit: Duration) -> Decision {
    let voter_count = others.len() + 1;
    let is_majority = |count: usize| count > voter_count / 2;
    let answering = || others.iter().filter(|voter| voter.answers);
    let taking = answering().filter(|voter| voter.stalled_for < limit);
    let sound = taking.clone().filter(|voter| !voter.is_blocked);
    if is_majority(1 + sound.count()) || !is_majority(1 + answering().count()) {
        return Decision::Lead;
    }
    let electors = || answering().filter(|voter| voter.can_vote);
    let could_lead = |candidate: &Voter| {
        let is_linked = |other: &&Voter| {
            !candidate.unreached.contains(&other.id) && !other.unreached.contains(&candidate.id)
        };
        is_majority(electors().filter(is_linked).count())
    };
    if electors().any(could_lead) {
        Decision::Resign
    } else if is_majority(1 + taking.count()) {
        Decision::Lead
    } else {
        Decision::Stay
    }
}

#[cfg(test)]
mod tests {
    use super::Decision::{Lead, Resign, Stay};
    use super::*;

    const LIMIT: Duration = Duration::from_secs(3);

    #[derive(Clone, Copy)]
    enum State {
        Takes,
        Slow,
        Down,
        Stalls,
        StallsWithoutVote,
        /// Only small entries reach it.
        Blocked,
        /// It has led before, and all its links are blocked.
        HasResigned,
        StallsAndLacks(NodeId),
    }

    /// The leader is node 1, and these are the nodes from 2 on.
    fn voters(states: &[State]) -> Vec<Voter> {
        let voter = |(state, id): (&State, NodeId)| {
            let stalled =
                Voter { id, answers: true, stalled_for: LIMIT, can_vote: true, ..Voter::default() };
            match *state {
                State::Takes => Voter { stalled_for: Duration::ZERO, ..stalled },
                State::Slow => Voter { stalled_for: LIMIT - Duration::from_millis(1), ..stalled },
                State::Down => Voter { id, ..Voter::default() },
                State::Stalls => stalled,
                State::StallsWithoutVote => Voter { can_vote: false, ..stalled },
                State::Blocked => {
                    Voter { stalled_for: Duration::ZERO, is_blocked: true, ..stalled }
                }
                State::HasResigned => {
                    Voter { unreached: (1..=5).filter(|other| *other != id).collect(), ..stalled }
                }
                State::StallsAndLacks(other) => Voter { unreached: [other].into(), ..stalled },
            }
        };
        states.iter().zip(2..).map(voter).collect()
    }

    #[test]
    fn a_leader_resigns_only_if_no_majority_takes_entries_and_another_could() {
        use State::{
            Blocked, Down, HasResigned, Slow, Stalls, StallsAndLacks, StallsWithoutVote, Takes,
        };
        let table: [(&str, &[State], Decision); 21] = [
            ("it is alone", &[], Lead),
            ("an ordinary day", &[Takes, Takes], Lead),
            ("all are slow", &[Slow, Slow], Lead),
            ("one follower is ill", &[Takes, Stalls], Lead),
            ("one is ill and one slow", &[Slow, Stalls], Lead),
            ("it is cut off", &[Down, Down], Lead),
            ("it is ill", &[Stalls, Stalls], Resign),
            ("nobody reaches it either", &[StallsAndLacks(1), StallsAndLacks(1)], Resign),
            ("one is ill and one down", &[Stalls, Down], Stay),
            ("the other of two needs its vote", &[Stalls], Stay),
            ("one has no vote", &[Stalls, StallsWithoutVote], Stay),
            ("the others lack their link", &[Stalls, StallsAndLacks(2)], Stay),
            ("all three are ill", &[HasResigned, Stalls], Stay),
            ("one link is blocked", &[Takes, Blocked], Lead),
            ("it has resigned in another group", &[Blocked, Blocked], Resign),
            ("small writes are better than none", &[Blocked, Down], Lead),
            ("two of five are ill", &[Takes, Takes, Stalls, Stalls], Lead),
            ("it reaches one of five", &[Takes, Stalls, Stalls, Stalls], Resign),
            ("it is ill and one of five down", &[Down, Stalls, Stalls, Stalls], Resign),
            ("it is the second of five", &[HasResigned, Stalls, Stalls, Stalls], Resign),
            ("it is the third of five", &[HasResigned, HasResigned, Stalls, Stalls], Stay),
        ];
        for (case, states, expected) in table {
            assert_eq!(decide(&voters(states), LIMIT), expected, "{case}");
        }
    }
}
