//! Decides whether the leader hands over to the preferred zone. [`decide`] is pure.

use std::fmt;
use std::time::Duration;

use holdfast_raft::types::NodeId;

/// Why a voter should not be given the leadership now.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Unfit {
    Silent,
    Behind,
    SlowDisk,
    ShortOfDisk,
    PoorLinks,
}

/// A voter in the preferred zone.
#[derive(Debug, Clone, Copy)]
pub(super) struct Candidate {
    pub(super) id: NodeId,
    /// For how long it has been healthy and caught up.
    pub(super) fit_for: Result<Duration, Unfit>,
}

/// What one node knows.
#[derive(Debug, Clone, Default)]
pub(super) struct Facts {
    pub(super) has_several_groups: bool,
    /// The leader, if it has a majority.
    pub(super) leader: Option<NodeId>,
    pub(super) candidates: Vec<Candidate>,
    /// A voter that has told this node nothing yet, and so may be in the zone.
    pub(super) unheard: Option<NodeId>,
    pub(super) is_changing_members: bool,
    pub(super) is_upgrading: bool,
    /// For how much longer an operator's transfer holds.
    pub(super) paused_for: Duration,
    /// For how long a candidate must have been fit.
    pub(super) required: Duration,
}

/// What becomes of the preference. It displays as the state that operators see.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Decision {
    Met,
    HandOver(NodeId),
    SeveralGroups,
    NoLeader,
    NoVoter,
    Paused(Duration),
    Upgrading,
    ChangingMembers,
    Unfit(NodeId, Unfit),
    /// This voter must stay fit for so much longer.
    Proving(NodeId, Duration),
}

pub(super) fn decide(facts: &Facts) -> Decision {
    if facts.has_several_groups {
        return Decision::SeveralGroups;
    }
    let Some(leader) = facts.leader else { return Decision::NoLeader };
    if facts.candidates.iter().any(|candidate| candidate.id == leader) {
        return Decision::Met;
    }
    let Some(best) = facts.candidates.iter().max_by_key(|candidate| candidate.fit_for.ok()) else {
        return facts.unheard.map_or(Decision::NoVoter, |id| Decision::Unfit(id, Unfit::Silent));
    };
    match best.fit_for {
        _ if !facts.paused_for.is_zero() => Decision::Paused(facts.paused_for),
        _ if facts.is_upgrading => Decision::Upgrading,
        _ if facts.is_changing_members => Decision::ChangingMembers,
        Err(why) => Decision::Unfit(best.id, why),
        Ok(time) if time < facts.required => Decision::Proving(best.id, facts.required - time),
        Ok(_) => Decision::HandOver(best.id),
    }
}

impl fmt::Display for Decision {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let seconds = |left: &Duration| left.as_millis().div_ceil(1000);
        match self {
            Self::Met => f.write_str("met"),
            Self::HandOver(id) => write!(f, "node {id} is due to take over"),
            Self::SeveralGroups => f.write_str("it is ignored with several Raft groups"),
            Self::NoLeader => f.write_str("there is no leader with a majority"),
            Self::NoVoter => f.write_str("no voter has this availability-zone"),
            Self::Paused(left) => {
                write!(f, "an operator's transfer holds for another {} s", seconds(left))
            }
            Self::Upgrading => f.write_str("the members run different releases"),
            Self::ChangingMembers => f.write_str("a change of members is under way"),
            Self::Unfit(id, why) => write!(f, "node {id} {why}"),
            Self::Proving(id, left) => {
                write!(f, "node {id} must stay healthy for another {} s", seconds(left))
            }
        }
    }
}

impl fmt::Display for Unfit {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Silent => "does not answer",
            Self::Behind => "has not caught up",
            Self::SlowDisk => "has a slow disk",
            Self::ShortOfDisk => "is short of disk space",
            Self::PoorLinks => "lacks a direct link to another voter",
        })
    }
}

#[cfg(test)]
mod tests {
    use super::Decision::*;
    use super::Unfit::{ShortOfDisk, Silent, SlowDisk};
    use super::{Candidate, Duration, Facts, decide};

    #[test]
    fn only_a_voter_that_has_proven_itself_takes_over_a_calm_cluster() {
        let seconds = Duration::from_secs;
        let fit = |id, time_s| Candidate { id, fit_for: Ok(seconds(time_s)) };
        let unfit = |id, why| Candidate { id, fit_for: Err(why) };
        let with = |candidates: &[Candidate]| Facts {
            leader: Some(1),
            candidates: candidates.to_vec(),
            required: seconds(30),
            ..Facts::default()
        };
        let due = || with(&[fit(2, 30)]);
        let table = [
            (due(), HandOver(2)),
            (with(&[fit(2, 29)]), Proving(2, seconds(1))),
            (with(&[fit(2, 40), fit(3, 5), unfit(4, Silent)]), HandOver(2)),
            (with(&[unfit(2, ShortOfDisk)]), Unfit(2, ShortOfDisk)),
            // Whether an unfit leader stays is not for the preference to decide.
            (with(&[unfit(1, SlowDisk), fit(2, 90)]), Met),
            (with(&[]), NoVoter),
            (Facts { unheard: Some(3), ..with(&[]) }, Unfit(3, Silent)),
            (Facts { unheard: Some(3), ..due() }, HandOver(2)),
            (Facts { required: seconds(120), ..due() }, Proving(2, seconds(90))),
            (Facts { paused_for: seconds(7), ..due() }, Paused(seconds(7))),
            (Facts { is_upgrading: true, ..due() }, Upgrading),
            (Facts { is_changing_members: true, ..due() }, ChangingMembers),
            (Facts { leader: None, ..due() }, NoLeader),
            (Facts { has_several_groups: true, ..due() }, SeveralGroups),
        ];
        for (facts, expected) in table {
            assert_eq!(decide(&facts), expected, "{facts:?}");
        }
    }
}
