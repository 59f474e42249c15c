//! Keeps a server's dates at wall time, and carries its clock over a restart.

use std::io;
use std::sync::Arc;

use holdfast_engine::time::{ClockMillis, DateOffset};
use holdfast_raft::runtime::threads::run_long;
use holdfast_store::clock::kept;

use super::lost_locks;
use crate::node::Node;
use crate::observe::Counter;
use crate::route::live::Live;

/// Dates that are this far from wall time are corrected at once. A smaller gap is closed by slewing.
pub(crate) const GAP_MAX_MS: i64 = 1_000;

/// Takes another offset of dates if the wall clock was set. Must be called periodically.
pub fn correct_dates(node: &Arc<Node>) {
    let keyspace = node.replica.engine.keyspace();
    let is_single = node.mode().is_single();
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
    let direction = if behind_ms > 0 { "ahead of" } else { "behind" };
    let effect = match is_single {
        true => "Dates follow it, and keys and locks keep their time to live",
        false => "The cluster's dates follow the system clocks of most members",
    };
    tracing::warn!(
        "The system clock is {} ms {direction} this server's date. {effect}",
        behind_ms.abs()
    );
}

/// A journal with expiries has the time of at most this long ago.
const RECORDED_EVERY_MS: i64 = 60_000;

/// What [`record_time`] saw when it last gave the journal the time.
#[derive(Debug, Default)]
pub struct Recorded {
    expired: u64,
    at: Option<ClockMillis>,
}

/// Gives the journal the time whenever something has expired, because a reboot at an earlier date could otherwise bring
/// that back. Also does so once a minute while anything expires, so that such a reboot is noticed. Must be called
/// periodically.
pub fn record_time(node: &Node, recorded: &mut Recorded) {
    const EVER: ClockMillis = ClockMillis(DateOffset::NEVER_MS);
    if !node.mode().is_single() {
        return;
    }
    let (stats, keyspace) = (&node.observe.stats, node.replica.engine.keyspace());
    let expired = stats.get(Counter::ExpiredKeys) + stats.get(Counter::ExpiredFields);
    let now = node.now();
    let is_old = now.ms_since(*recorded.at.get_or_insert(now)) >= RECORDED_EVERY_MS;
    let has_expiries = || keyspace.has_due(EVER) || keyspace.has_due_fields(EVER);
    if expired != recorded.expired || is_old && has_expiries() {
        node.persist.record_clock(now);
        *recorded = Recorded { expired, at: Some(now) };
    }
}

/// Continues the clock of the journal that was just replayed, whose latest record is of `last`.
pub(super) fn continue_journal(node: &Node, last: ClockMillis) {
    let keyspace = node.replica.engine.keyspace();
    log_uncounted(node.clock.continue_journal(keyspace.date_offset(), keyspace.set_back(), last));
}

/// Loads the dump. If Holdfast wrote it, the time since then counts as that of a journal's reboot does.
///
/// # Errors
/// When it is damaged or cannot be read; the text says what to do.
pub(super) fn load_dump(node: &Node) -> io::Result<()> {
    let engine = &node.replica.engine;
    let (keyspace, own) = (engine.keyspace(), node.date_offset());
    let highest = keyspace.highest_date_offset();
    let dates = node.persist.dump_dates(engine).filter(|_| node.mode().is_single());
    let Some((date, set_back)) = dates.and_then(|of| Some((of.date?, of.set_back()))) else {
        return node.persist.load_dump(engine, node.now());
    };
    let uncounted_ms = set_back.uncounted_ms(node.date().0.saturating_sub(date.0));
    let is_counted = node.clock.is_resumed() || uncounted_ms.abs() < GAP_MAX_MS;
    let uncounted_ms = if is_counted { 0 } else { uncounted_ms };
    log_uncounted(uncounted_ms);
    // The file's dates become times by the offset that its writer would have now.
    let writers = DateOffset(own.0.saturating_sub(uncounted_ms));
    keyspace.set_date_offset(writers);
    node.persist.load_dump(engine, node.now())?;
    keyspace.set_date_offset(own);
    let highest_ms = writers.0.saturating_add(set_back.0).max(highest.0);
    keyspace.set_highest_date_offset(DateOffset(highest_ms));
    Ok(())
}

fn log_uncounted(uncounted_ms: i64) {
    if uncounted_ms.abs() >= GAP_MAX_MS {
        tracing::warn!(
            "The system clock has gone back, so it cannot tell how long the server was down. Keys and \
             locks keep the time to live that they had"
        );
    }
}

/// Saves the clock if there is a journal, because its records use this clock. Must be called
/// periodically.
pub fn keep(node: &Node) {
    if node.settings.appendonly() && node.mode().is_single() {
        keep_for_the_next(node);
    }
}

pub(super) fn keep_for_the_next(node: &Node) {
    if let Err(error) = kept::keep(&node.persist.dir(), node.clock.moment()) {
        tracing::debug!("the clock could not be saved: {error}");
    }
}
