//! How a job that was bounced is tried again.

use std::time::Duration;

use holdfast_engine::CommandError;
use holdfast_raft::runtime::tasks::random;

use crate::entry::outcome::{Outcome, Refusal};

/// Maximum time for which a command is routed again.
pub(crate) const PATIENCE: Duration = Duration::from_secs(10);

pub(crate) const STAYS_LOCKED: CommandError = CommandError::known(
    "TRYAGAIN A transaction across Raft groups keeps a slot locked; nothing was done",
);

/// How a job has ended.
pub(crate) type End = Result<Outcome, Refusal>;

/// Waits before the next try. The time is random, so that those who wait for one slot do not all
/// come at once, and it hardly grows, so that none of them starves.
pub(crate) async fn pause(tries: u32) {
    const DELAY_MS_MAX: u32 = 16;
    let delay_ms = u64::from(tries > 1) + random() % u64::from(tries.clamp(1, DELAY_MS_MAX));
    tokio::time::sleep(Duration::from_millis(delay_ms)).await;
}
