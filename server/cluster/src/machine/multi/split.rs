//! Applies a split: each member cuts its engine in two, and no data moves between nodes.
//!
//! The new group begins with a state that is equal on all members. It has the members, the time, the
//! token counter and the tagged replies of the old group.
//!
//! Both groups serve at once. Invariant: until the new group has a snapshot, the old one neither makes
//! nor installs any. So a restart applies the split again, and cuts off the same keys.

use std::collections::BTreeMap;
use std::io;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;

use holdfast_engine::CommandError;
use holdfast_engine::context::Context;
use holdfast_engine::effects::Notice;
use holdfast_engine::slots::SlotRange;
use holdfast_engine::time::DbIndex;
use holdfast_raft::runtime::threads::run_long;
use holdfast_raft::types::{GroupId, Membership, StoredMembership};

use crate::entry::multi::layout::HAS_SOURCE;
use crate::entry::outcome::{Outcome, RetryReason};
use crate::machine::run::{GroupState, Run};
use crate::state::applied::{Applied, Position};
use crate::state::multi::directory::{FIRST_ENTRY, Half};
use crate::state::multi::ledger::{Layout, Needs, Saved};
use crate::state::shared::Shared;
use crate::state::snapshot::Loaded;

/// Changes where the splits will put keys. After the first one, keys would have to move.
pub(super) fn set_rules(run: &Run<'_>, applied: &Applied, change: impl FnOnce(&mut Layout)) {
    let (keyspace, mut ledger) = (run.node.engine().keyspace(), applied.ledger());
    if !keyspace.was_divided() {
        change(&mut ledger.layout);
        keyspace.set_colocation(ledger.layout.colocation());
    }
}

/// Checks that the group can be split now.
pub(super) fn may_split(
    run: &Run<'_>,
    applied: &Applied,
    slots: SlotRange,
    (at, group): (u16, GroupId),
) -> Result<(), Outcome> {
    run.check_slots(slots)?;
    if applied.ledger().layout.children.contains(&group) {
        return Err(Outcome::NotExecuted(RetryReason::Moved));
    }
    if !slots.contains(at) || at == slots.first {
        return Err(CommandError::known("ERR both groups must get a slot").into());
    }
    if applied.has_source(run.node) {
        return Err(HAS_SOURCE.into());
    }
    let keyspace = run.node.engine().keyspace();
    keyspace.feeds().check_placement(&keyspace.colocation())?;
    let members = applied.position().membership;
    let members = members.membership();
    // Those of group 0 are learners for good, and stay out of the new group.
    let may_learn = slots.contains(0) && run.header.rules().splits_beside_learners;
    if members.get_joint_config().len() > 1
        || !may_learn && members.non_write_voter_ids().next().is_some()
    {
        let text = "ERR the members of the group are changing: split it afterwards";
        return Err(CommandError::known(text).into());
    }
    let all = Needs { all: true, ..Needs::default() };
    applied.ledger().claim(&all, run.now).map_err(Outcome::NotExecuted)
}

/// Gives the slots from `at` on to `group`.
pub(super) fn split(
    run: &mut Run<'_>,
    state: &GroupState<'_>,
    new: (u16, GroupId),
    context: Context,
) -> io::Result<()> {
    // Their keys may move to the new group, and several groups keep no jobs. Every member runs this, and one whose
    // snapshot is from an earlier release knows no deadlines.
    run.node.engine().keyspace().unconfirmed().forget_deadlines();
    for what in run.node.engine().return_all_jobs(context, &run.host(false), run.effects) {
        tracing::warn!("the split drops {what}");
    }
    run_long(|| cut(run, state, new, context))?;
    if run.header.rules().splits_note_children {
        state.applied.ledger().layout.children.insert(new.1);
    }
    let access = &state.applied.access;
    access.split_next.store(state.applied.next_index() + 1, Relaxed);
    // No command runs now. The next tenure begins once there is a snapshot of the slots that stay.
    access.forget();
    // Clients that wait for keys of the new group must wait there.
    let databases = 0..run.node.engine().keyspace().databases();
    run.effects.notices.extend(databases.map(|db| Notice::ReadyDb(DbIndex(db))));
    Ok(())
}

fn cut(
    run: &Run<'_>,
    state: &GroupState<'_>,
    (at, group): (u16, GroupId),
    context: Context,
) -> io::Result<()> {
    let (directory, node) = state.directory.ok_or(io::ErrorKind::Unsupported)?;
    // Locked before the slots are given up. Otherwise this node would take itself for one that
    // has missed the split.
    let places = directory.lock();
    let (engine, old) = (run.node.engine(), state.applied.position());
    let upper = engine.stage();
    let cut = engine.keyspace().split_off(at, upper.keyspace(), &run.host(false));
    cut.map_err(|error| io::Error::other(error.to_string()))?;
    let members = old.membership.membership();
    let voters = members.voter_ids().filter_map(|id| Some((id, members.get_node(&id)?.clone())));
    let members = Membership::new(members.get_joint_config().clone(), BTreeMap::from_iter(voters))
        .map_err(io::Error::other)?;
    // A restore is no node, and has all groups.
    if *node == 0 || members.get_node(node).is_some() {
        let position = Position {
            last: Some(FIRST_ENTRY),
            membership: StoredMembership::new(Some(FIRST_ENTRY), members),
            sequence: context.sequence,
            next_member: 0,
            now_ms: run.now.0,
            lag_ms: run.header.lag_ms.unwrap_or(old.lag_ms),
            protocol: old.protocol.max(run.header.protocol),
            records: 0,
        };
        let mut shared = Shared::default();
        shared.group = Saved::of(upper.keyspace(), &state.applied.ledger().of_half());
        let content = Loaded { position, once: state.once.clone(), shared, data: upper };
        state.snapshots.pin();
        let half = Half { content, after: old.last, old_snapshots: Arc::clone(state.snapshots) };
        directory.halves().insert(group, half);
    }
    drop(places);
    directory.announce();
    Ok(())
}
