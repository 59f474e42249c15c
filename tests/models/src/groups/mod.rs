//! Checks the design of many Raft groups in one cluster by visiting every state of small models.
//! `--nocapture` prints the number of states and the counterexamples.
//!
//! [`split`] cuts a group in two, and the new half moves to another node. [`commit`] is two-phase
//! commit of transactions over several groups, and [`program`] runs scripts across them.
//! All take Raft itself for granted: a committed entry
//! stays, and all members apply the same entries in the same order. Then each part of the design is
//! left out in turn, and the search must find a counterexample.

mod commit;
mod program;
mod split;

use commit::Commit;
use program::Programs;
use split::Split;

use crate::search::{assert_holds, assert_refuted};

#[test]
fn a_group_splits_and_moves_without_loss() {
    assert_holds("split and move", Split { omission: None });
}

#[test]
fn every_part_of_split_and_move_is_needed() {
    use split::Omission::{Floor, KeptReplica, MapVersion, Snapshot, SnapshotOrder, Tombstone};
    for (omission, property) in [
        (MapVersion, split::ACKNOWLEDGED_IS_KEPT),
        (Snapshot, split::REPLICAS_ARE_EQUAL),
        (SnapshotOrder, split::REPLICAS_ARE_EQUAL),
        (KeptReplica, split::LEADERS_ARE_COMPLETE),
        (Floor, split::LEADERS_ARE_COMPLETE),
        (Tombstone, split::LEADERS_ARE_COMPLETE),
    ] {
        let model = Split { omission: Some(omission) };
        assert_refuted(&format!("split and move without {omission:?}"), model, property);
    }
}

#[test]
fn transactions_over_groups_are_atomic_and_isolated() {
    assert_holds("two-phase commit, 2 groups", Commit::<1> { omission: None });
    assert_holds("two-phase commit, 3 groups", Commit::<2> { omission: None });
    assert_holds("two-phase commit, 4 groups", Commit::<3> { omission: None });
}

#[test]
fn every_part_of_two_phase_commit_is_needed() {
    use commit::Omission::{
        AllVotes, Epoch, KeptDecision, LockUntilDecision, LoggedDecision, OrderedPrepares,
        Question, ReplyAfterDecision, Tickets, UnknownOutcome,
    };
    for (omission, property) in [
        (OrderedPrepares, commit::NO_CIRCLE),
        (AllVotes, commit::ATOMIC),
        (LoggedDecision, commit::ATOMIC),
        (LockUntilDecision, commit::ONE_ORDER),
        (ReplyAfterDecision, commit::TRUTHFUL),
        (Question, commit::LOCKS_END),
        (Tickets, commit::ONCE),
        (Epoch, commit::ATOMIC),
        (KeptDecision, commit::ATOMIC),
        (UnknownOutcome, commit::TRUTHFUL),
    ] {
        let model = Commit::<2> { omission: Some(omission) };
        assert_refuted(&format!("two-phase commit without {omission:?}"), model, property);
    }
}

#[test]
fn programs_over_groups_are_atomic_and_isolated() {
    assert_holds("programs", Programs { omission: None });
}

#[test]
fn every_part_of_programs_is_needed() {
    use program::Omission::{Adoption, Fence, GuardedCancel, KeptResults, LateRelease, Turns};
    for (omission, property) in [
        (Turns, program::ENDS),
        (KeptResults, program::ONCE),
        (Fence, program::ONCE),
        (LateRelease, program::WHOLE),
        (Adoption, program::ENDS),
        (GuardedCancel, program::WHOLE),
    ] {
        let model = Programs { omission: Some(omission) };
        assert_refuted(&format!("programs without {omission:?}"), model, property);
    }
}
