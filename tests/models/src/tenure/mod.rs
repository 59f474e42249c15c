//! Checks the write path of a cluster: the leader runs commands, and the log keeps what changed.
//! `docs/internals/cluster.md` has the design.
//! `--nocapture` prints the number of states and the counterexamples.
//!
//! A tenure ends at an entry of a later term, at a void entry *of its own*, or at a snapshot from
//! another node. Then no further record of it can count, so the commands that have no reply may be
//! sent again; after a snapshot their outcome is unknown. A node that is ahead of the log reloads.
//! The records of a forwarded batch carry its replies, for a follower that has lost the answer.
//!
//! Raft is one log. An election keeps the committed entries and any prefix of the rest, and the
//! deposed leader learns of it only by applying the log. A tenure's entries reach Raft in order and
//! at most once, but at any later time at which their node leads. Nodes do not crash: to others,
//! a crash is a node that takes no more steps and an answer that is lost.
//!
//! One search with all clients and events would be too large, so there are several scenarios.

mod design;
mod list;
mod properties;
mod state;
mod steps;

use design::Command::{Pop, Push, Read};
use design::{Design, Event, Omission, Scenario};
use properties::*;

use crate::search::{assert_holds, assert_refuted};

const DEPOSED: Scenario = Scenario {
    name: "a deposed leader",
    leaders: &[0, 1],
    clients: &[(0, &[Push, Read]), (1, &[Pop]), (0, &[Read])],
    events: &[Event::LostAnswer],
    reaches: &[ALL_ANSWERED, READ_WAITS, TWO_TENURES, RELOAD],
};

const RETURNING: Scenario = Scenario {
    name: "a leader that returns",
    leaders: &[0, 1, 0],
    clients: &[(0, &[Push]), (1, &[Pop])],
    events: &[Event::LostAnswer],
    reaches: &[ALL_ANSWERED, TWO_TENURES, LATE_ENTRY],
};

const REELECTED: Scenario = Scenario {
    name: "a leader that succeeds itself",
    leaders: &[0, 0, 1],
    clients: &[(0, &[Push]), (1, &[Push])],
    events: &[Event::LostAnswer],
    reaches: &[ALL_ANSWERED, LATE_ENTRY, RELOAD],
};

const REJECTED: Scenario = Scenario {
    name: "rejected entries",
    leaders: &[0, 1],
    clients: &[(0, &[Push, Push, Push]), (1, &[Read])],
    events: &[Event::Rejection],
    reaches: &[ALL_ANSWERED, GAP, SPLIT_BATCH],
};

const FORWARDED: Scenario = Scenario {
    name: "a forwarded batch",
    leaders: &[0, 1],
    clients: &[(1, &[Pop, Push, Push]), (0, &[Push])],
    events: &[Event::LostAnswer],
    reaches: &[ALL_ANSWERED, PREFIX_FOUND, SPLIT_BATCH],
};

const SNAPSHOT: Scenario = Scenario {
    name: "a snapshot",
    leaders: &[0, 1],
    clients: &[(0, &[Push, Read]), (1, &[Push])],
    events: &[Event::Snapshot],
    reaches: &[ALL_ANSWERED, RELOAD_FROM_SNAPSHOT, UNKNOWN],
};

const FORWARDED_AND_SNAPSHOT: Scenario = Scenario {
    name: "a forwarded batch and a snapshot",
    leaders: &[0, 0, 1],
    clients: &[(1, &[Push, Push])],
    events: &[Event::LostAnswer, Event::Snapshot],
    reaches: &[ALL_ANSWERED, SPLIT_BATCH, UNKNOWN],
};

const HAND_OVER: Scenario = Scenario {
    name: "a hand-over",
    leaders: &[0, 1],
    clients: &[(0, &[Push, Read]), (1, &[Push, Push])],
    events: &[Event::HandOver],
    reaches: &[ALL_ANSWERED, HANDED_OVER],
};

const ALL_EVENTS: Scenario = Scenario {
    name: "all events together",
    leaders: &[0, 1],
    clients: &[(0, &[Push, Pop]), (1, &[Push])],
    events: &[Event::LostAnswer, Event::Rejection, Event::Snapshot, Event::HandOver],
    reaches: &[ALL_ANSWERED, GAP, HANDED_OVER, RELOAD_FROM_SNAPSHOT, UNKNOWN],
};

fn assert_all_hold(scenarios: &[Scenario]) {
    for &scenario in scenarios {
        assert_holds(scenario.name, Design { scenario, omission: None, only: None });
    }
}

fn assert_all_needed(parts: &[(Omission, Scenario, &'static str)]) {
    for &(omission, scenario, property) in parts {
        let name = format!("{} without {omission:?}", scenario.name);
        let design = Design { scenario, omission: Some(omission), only: Some(property) };
        assert_refuted(&name, design, property);
    }
}

#[test]
fn a_leader_may_run_ahead_of_its_log() {
    assert_all_hold(&[DEPOSED, RETURNING, REELECTED, REJECTED]);
}

#[test]
fn a_forwarded_batch_runs_once() {
    assert_all_hold(&[FORWARDED, FORWARDED_AND_SNAPSHOT]);
}

#[test]
fn snapshots_and_hand_overs_see_only_committed_data() {
    assert_all_hold(&[SNAPSHOT, HAND_OVER, ALL_EVENTS]);
}

#[test]
fn every_wait_before_a_reply_or_message_is_needed() {
    assert_all_needed(&[
        (Omission::ReplyAfterCommit, DEPOSED, LINEARIZABLE),
        (Omission::ReadAfterCommit, DEPOSED, LINEARIZABLE),
        (Omission::ConfirmedRefusal, DEPOSED, LINEARIZABLE),
        (Omission::ConfirmedTerm, RETURNING, LINEARIZABLE),
        (Omission::ConfirmationAtEnd, DEPOSED, LINEARIZABLE),
        (Omission::MessageAfterCommit, DEPOSED, NO_LOST_MESSAGE),
    ]);
}

#[test]
fn every_rule_for_entries_and_tenures_is_needed() {
    assert_all_needed(&[
        (Omission::TermMark, REELECTED, ONCE),
        (Omission::FirstNumber, REJECTED, ONCE),
        (Omission::EarlierEntries, DEPOSED, LINEARIZABLE),
        (Omission::OwnVoidOnly, REELECTED, ONCE),
        (Omission::OneTenurePerTerm, REJECTED, ONCE),
        (Omission::EntryOrder, REJECTED, ONCE),
        (Omission::Drain, HAND_OVER, NO_RELOAD),
    ]);
}

#[test]
fn every_part_of_reloads_and_snapshots_is_needed() {
    assert_all_needed(&[
        (Omission::Reload, DEPOSED, EQUAL),
        (Omission::ReloadBeforeReads, DEPOSED, COMMITTED),
        (Omission::SilentReload, REELECTED, MESSAGES_ONCE),
        (Omission::SettledSnapshot, SNAPSHOT, SNAPSHOTS),
        (Omission::UnknownAtLeader, SNAPSHOT, ONCE),
    ]);
}

#[test]
fn every_part_of_forwarding_is_needed() {
    assert_all_needed(&[
        (Omission::FindingOut, REELECTED, ONCE),
        (Omission::LaterTerm, REELECTED, ONCE),
        (Omission::RestOnly, FORWARDED_AND_SNAPSHOT, ONCE),
        (Omission::TicketTerm, REELECTED, ONCE),
        (Omission::UnknownAtFollower, FORWARDED_AND_SNAPSHOT, ONCE),
    ]);
}
