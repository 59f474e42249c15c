//! Keeps a server's dates at wall time, and carries its clock over a restart.

use std::sync::Arc;

use holdfast_engine::time::DateOffset;
use holdfast_raft::runtime::threads::run_long;
use holdfast_store::clock::kept;

use super::lost_locks;
use crate::node::Node;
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
        lost_locks::outlast_correction(node, behind_ms);
    }
    node.clock.set_date_offset(offset);
    // The next run would read the dates of a dump by the offset in that file.
    if is_single && kept::read(&node.persist.dir()).is_some() {
        keep_for_the_next(node);
    }
    let direction = if behind_ms > 0 { "ahead" } else { "back" };
    let effect = match is_single {
        true => "Dates follow it, and keys and locks keep their time to live",
        false => "The cluster's dates follow the system clocks of most members",
    };
    tracing::warn!("The system clock was set {direction} by {} ms. {effect}", behind_ms.abs());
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
