//! Decides when the growth of the log calls for a snapshot. Members take turns, because a majority can hide only
//! one slow member.
//!
//! All members see the same log, so each shortens its first interval by its rank. That spreads their snapshots over
//! every later interval too. If restarts bring two of them together again, the later one waits.

use std::time::Duration;

use tokio::time::timeout;

use crate::protocol::requests::IsSaving;
use crate::replica::Replica;
use crate::replica::running::Running;

/// A snapshot is due once the log has grown by this many times the length of the last one, if that
/// is more than the operator's setting. A small change must not cause a rewrite of large data.
const SNAPSHOTS_PER_LEN: u64 = 2;
/// A member waits for the others until its log has grown by this further part of the interval.
const WAIT_PARTS: u64 = 4;
/// Expiry pauses while the others are asked, so a member that hangs is not waited for.
const ANSWER_TIMEOUT: Duration = Duration::from_millis(50);

/// The bytes of the log between two snapshots of this length.
pub(super) fn interval_len(replica: &Replica, snapshot_len: u64) -> u64 {
    replica.peers().options().snapshot_log_len.max(snapshot_len * SNAPSHOTS_PER_LEN)
}

/// The schedule of one replica.
#[derive(Debug, Default)]
pub(super) struct Schedule {
    /// What this process had appended to the log at its last snapshot; `None` before its first.
    written_at_snapshot: Option<u64>,
}

impl Schedule {
    /// Whether the replica should begin a snapshot now.
    pub(super) async fn is_due(&self, replica: &Replica, running: &Running) -> bool {
        let interval = interval_len(replica, running.snapshots.current_len());
        let due_at = match self.written_at_snapshot {
            Some(written) => written.saturating_add(interval),
            None => first_interval(interval, running),
        };
        match running.log.written_len().saturating_sub(due_at) {
            0 => false,
            overdue => overdue > interval / WAIT_PARTS || !is_another_saving(replica).await,
        }
    }

    pub(super) fn note_snapshot(&mut self, running: &Running) {
        self.written_at_snapshot = Some(running.log.written_len());
    }
}

fn first_interval(interval: u64, running: &Running) -> u64 {
    let voters = running.voter_ids();
    match voters.iter().position(|id| *id == running.id) {
        Some(rank) => interval - interval / voters.len() as u64 * rank as u64,
        None => interval,
    }
}

async fn is_another_saving(replica: &Replica) -> bool {
    let request = IsSaving { group: replica.group() };
    let answers = timeout(ANSWER_TIMEOUT, replica.call_others(&request)).await;
    answers.is_ok_and(|answers| answers.contains(&true))
}
