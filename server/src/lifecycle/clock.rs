//! Keeps a server's dates at wall time, and carries its clock over a restart.

use std::sync::Arc;

use holdfast_engine::CommandError;
use holdfast_engine::context::Context;
use holdfast_engine::effects::{Effects, EventClass};
use holdfast_engine::host::Alone;
use holdfast_engine::time::{DateOffset, UnixMillis};
use holdfast_engine::value::lock;
use holdfast_raft::runtime::threads::run_long;
use holdfast_store::clock::kept;

use super::lost_locks;
use crate::node::Node;
use crate::observe::Counter;
use crate::route::live::Live;

/// Dates that are this far from wall time are corrected at once. A smaller gap is closed by slewing.
pub(super) const GAP_MAX_MS: i64 = 1_000;

/// Takes another offset of dates if the wall clock was set. Must be called periodically.
pub fn correct_dates(node: &Arc<Node>) {
    let keyspace = node.replica.engine.keyspace();
    let is_single = node.replica.log_time().is_none();
    if is_single {
        // Data that was replaced meanwhile has brought its own offset.
        node.clock.set_date_offset(keyspace.date_offset());
    }
    let behind_ms = node.clock.wall_offset_ms();
    if behind_ms.abs() < GAP_MAX_MS {
        return;
    }
    let offset = DateOffset(node.clock.date_offset().0.saturating_add(behind_ms));
    if is_single {
        let set = || {
            keyspace.set_date_offset(offset);
            node.persist.record_date_offset(offset);
        };
        // While a script holds keys for too long, the next call tries again.
        if run_long(|| keyspace.at_rest(&Live::new(node), set)).is_err() {
            return;
        }
        lost_locks::outlast_correction(node, behind_ms, || node.clock.set_date_offset(offset));
        // The next run would read the dates of a dump by the offset in that file.
        if kept::read(&node.persist.dir()).is_some() {
            keep_for_the_next(node);
        }
    } else {
        node.clock.set_date_offset(offset);
    }
    let direction = if behind_ms > 0 { "ahead" } else { "back" };
    let effect = match is_single {
        true => "Dates follow it, and keys and locks keep their time to live",
        false => "The cluster's dates follow the system clocks of most members",
    };
    tracing::warn!("The system clock was set {direction} by {} ms. {effect}", behind_ms.abs());
}

/// Gives the journal the time whenever something has expired, because a reboot at an earlier date could otherwise bring
/// that back. `expired` is the count at the last call. Must be called periodically.
pub fn record_expiries(node: &Node, expired: &mut u64) {
    let stats = &node.observe.stats;
    let count = stats.get(Counter::ExpiredKeys) + stats.get(Counter::ExpiredFields);
    if std::mem::replace(expired, count) != count && node.replica.log_time().is_none() {
        node.persist.record_clock(node.now());
    }
}

/// Continues the clock of the journal that was just replayed, whose latest record is of `last`. Returns whether the
/// journal still gives this data, and can go on.
///
/// A machine that has once booted far ahead may do so each time, as with a hardware clock in local time. Its reboots then
/// do not count against native locks, as the outages of a cluster do not.
///
/// # Errors
/// If the shards cannot be locked.
pub(super) fn continue_journal(node: &Arc<Node>, last: UnixMillis) -> Result<bool, CommandError> {
    let (keyspace, offset) = (node.replica.engine.keyspace(), node.date_offset());
    node.clock.continue_journal(offset, last);
    let was_ahead = offset.0 < 0 && offset.is_far_from(DateOffset::NONE);
    let has_locks = lock::count() > 0 || keyspace.locks().lease_count() > 0;
    // A journal without records does not tell when its locks were last held.
    let is_lengthened = was_ahead && has_locks && last.0 > 0 && !node.clock.is_resumed();
    if is_lengthened && node.replica.log_time().is_none() {
        let (context, effects) = (Context::at(last, 0), &mut Effects::new(EventClass::NONE));
        keyspace.lengthen_locks(node.now().ms_since(last), context, &Alone, effects)?;
        return Ok(false);
    }
    Ok(true)
}

/// Saves the clock if there is a journal, because its records use this clock. Must be called
/// periodically.
pub fn keep(node: &Node) {
    if node.settings.appendonly() && node.replica.log_time().is_none() {
        keep_for_the_next(node);
    }
}

pub(super) fn keep_for_the_next(node: &Node) {
    if let Err(error) = kept::keep(&node.persist.dir(), node.clock.moment()) {
        tracing::debug!("the clock could not be saved: {error}");
    }
}
