//! How a job that was bounced is tried again.

use std::sync::Arc;
use std::time::Duration;

use holdfast_engine::CommandError;
use holdfast_raft::runtime::tasks::random;
use tokio::time::Instant;

use super::map::Map;
use super::table::Groups;
use crate::client::job::Job;
use crate::client::session::Access;
use crate::entry::outcome::{Bounce, End, Outcome, Refusal};

/// A read across groups takes locks after its keys have changed under it this often.
pub(crate) const UNLOCKED_READS_MAX: u32 = 2;

/// Maximum time for which a command is routed again.
pub(crate) const ROUTING_TIMEOUT: Duration = Duration::from_secs(10);

pub(crate) const STAYS_LOCKED: CommandError = CommandError::known(
    "TRYAGAIN A transaction across Raft groups keeps a slot locked; nothing was done",
);

/// Waits before the next try. The time is random, so that those who wait for one slot do not all
/// come at once, and it hardly grows, so that none of them starves.
pub(crate) async fn pause(tries: u32) {
    const DELAY_MS_MAX: u32 = 16;
    let delay_ms = u64::from(tries > 1) + random() % u64::from(tries.clamp(1, DELAY_MS_MAX));
    tokio::time::sleep(Duration::from_millis(delay_ms)).await;
}

/// The tries of one job.
pub(crate) struct Retries {
    pub(crate) began: Instant,
    pub(crate) count: u32,
}

impl Retries {
    pub(crate) fn new() -> Self {
        Self { began: Instant::now(), count: 0 }
    }

    /// How the next try runs. Transactions could disturb a slow read for ever, but not one that runs as a write.
    pub(crate) fn access_for(&self, job: &Job<'_>) -> Access {
        let is_disturbed = job.is_script() && self.count >= UNLOCKED_READS_MAX;
        if job.is_read() && !is_disturbed { Access::LeaderRead } else { Access::Write }
    }

    /// How the job ends after a try by `map`. `None`, after a pause or a new map, if there is another try.
    pub(crate) async fn judge(
        &mut self,
        outcome: Outcome,
        groups: &Groups,
        map: &Arc<Map>,
    ) -> Option<End> {
        match outcome {
            Outcome::Bounced(_) if self.began.elapsed() < ROUTING_TIMEOUT => self.count += 1,
            Outcome::Bounced(Bounce::Locked) => return Some(Ok(STAYS_LOCKED.into())),
            Outcome::Bounced(_) => return Some(Err(Refusal::NoQuorum)),
            outcome => return Some(Ok(outcome)),
        }
        let mut maps = groups.maps();
        tokio::select! {
            biased;
            _ = maps.wait_for(|now| !Arc::ptr_eq(now, map)) => {}
            () = pause(self.count) => {}
        }
        None
    }
}
