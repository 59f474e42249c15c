//! Gives the cluster another offset of dates once the wall clocks of a majority were corrected.
//!
//! The clock by which keys and locks expire is never set for that. Every member watches the wall clocks, so that an
//! election does not begin the wait anew, and the leader proposes the offset.

use std::sync::Arc;
use std::time::Duration;

use holdfast_engine::time::DateOffset;
use holdfast_raft::peers::pulses::RESTING_HEARTBEAT;
use tokio::time::Instant;

use crate::clock::{AGREEMENT_US, DATES_GAP_MAX_MS, Timekeeper};
use crate::entry::action::Action;
use crate::replica::Replica;
use crate::request::client::LeaderClient;

/// For how long the wall clocks must have agreed. A time service that has just started may set them more than once.
const STEADY_FOR: Duration = Duration::from_secs(30);

/// Since when the cluster's date has been this far ahead of the wall time on which a majority agrees.
#[derive(Debug, Clone, Copy)]
struct Gap {
    ahead_ms: i64,
    since: Instant,
}

impl Gap {
    /// The gap after a look that has found `ahead_ms`. It begins anew if the wall clocks were set again.
    fn after(known: Option<Self>, ahead_ms: Option<i64>, now: Instant) -> Option<Self> {
        let ahead_ms = ahead_ms.filter(|ms| ms.unsigned_abs() > DATES_GAP_MAX_MS)?;
        let is_same =
            |gap: &Self| gap.ahead_ms.abs_diff(ahead_ms) <= AGREEMENT_US.unsigned_abs() / 1000;
        Some(known.filter(is_same).unwrap_or(Self { ahead_ms, since: now }))
    }
}

/// Corrects the dates of one replica's group. Runs until the process ends.
pub(crate) async fn correct(
    replica: Arc<Replica>,
    timekeeper: Arc<Timekeeper>,
    client: Arc<LeaderClient>,
) {
    let mut ticks = replica.peers().ticks(RESTING_HEARTBEAT);
    let mut gap = None;
    loop {
        ticks.tick().await;
        let own = replica.date_offset();
        let ahead_ms = timekeeper.majority_offset_ms().filter(|_| replica.knows_time());
        gap = Gap::after(gap, ahead_ms, Instant::now());
        let Some(ahead_ms) = ahead_ms else { continue };
        let right = DateOffset(own.0.saturating_sub(ahead_ms));
        let wanted = match timekeeper.home_date_offset() {
            // All groups take the offset of group 0. This node's copy of it may be an older one.
            Some(home) => (home.0.abs_diff(right.0) < ahead_ms.unsigned_abs()).then_some(home),
            None => gap.is_some_and(|gap| gap.since.elapsed() >= STEADY_FOR).then_some(right),
        };
        if let Some(offset) = wanted
            && replica.leads()
        {
            // If it fails, the next look finds the same gap.
            let _ = client.write(&Action::SetDates { offset_ms: offset.0 }.items()).await;
            if replica.is_home() && replica.date_offset() == offset {
                tracing::warn!(
                    "the cluster's dates are set by {} ms, to the system clocks of most members. Keys and \
                     locks keep their time to live",
                    ahead_ms.saturating_neg()
                );
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_gap_lasts_while_a_majority_agrees_on_the_same_large_one() {
        let since = Instant::now();
        let later = since + Duration::from_secs(1);
        let known = Some(Gap { ahead_ms: 60_000, since });
        for (found, expected) in [
            (Some(60_900), Some(since)),
            (Some(62_000), Some(later)),
            (Some(-60_000), Some(later)),
            (Some(1_000), None),
            (None, None),
        ] {
            assert_eq!(Gap::after(known, found, later).map(|gap| gap.since), expected, "{found:?}");
        }
    }
}
