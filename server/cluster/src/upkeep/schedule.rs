//! Decides when the growth of the log calls for a snapshot. Members take turns, because a majority can hide only
//! one slow member.
//!
//! All members see the same log, so each shortens its first interval by its rank. That spreads their snapshots over
//! every later interval too. If restarts bring two of them together again, the later one waits.
//!
//! Lone writes and slow commands add few bytes to the log, but much time to a restart, so their number and their time
//! call for a snapshot too. The log is not purged after such a one: an absent member, and a backup whose store is away,
//! find as much of it as ever.

use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use holdfast_store::replay_time;
use tokio::time::timeout;

use crate::protocol::requests::IsSaving;
use crate::replica::Replica;
use crate::replica::running::Running;

/// A snapshot is due once the log has grown by this many times the length of the last one, if that
/// is more than the operator's setting. A small change must not cause a rewrite of large data.
const SNAPSHOTS_PER_LEN: u64 = 2;
/// A disk writes at least twice this many bytes for a lone write. So a snapshot after one lone write for each such
/// part of it adds at most half to what the disk writes.
const SNAPSHOT_LEN_PER_ENTRY: u64 = 2048;
/// With little data, a lone write counts as this many bytes of the operator's setting.
const LOG_LEN_PER_ENTRY: u64 = 512;
/// Fewer entries than this replay in no time, and never call for a snapshot by their number.
const ENTRIES_MIN: u64 = 4096;
/// Entries with this many records on average come from pipelines or crowds, and only their bytes count.
const BATCHED_RECORDS: u64 = 4;
/// A purge leaves this many entries before the snapshot, for members that lag a little.
const KEPT_ENTRIES: u64 = 1000;
/// A purge of fewer entries than this is not worth a write.
const PURGED_MIN: u64 = 256;
/// A member waits for the others until its log has grown by this further part of the interval.
const WAIT_PARTS: u64 = 4;
/// Expiry pauses while the others are asked, so a member that hangs is not waited for.
const ANSWER_TIMEOUT: Duration = Duration::from_millis(50);

/// The bytes of the log between two snapshots of this length.
pub(super) fn interval_len(replica: &Replica, snapshot_len: u64) -> u64 {
    replica.peers().options().snapshot_log_len.max(snapshot_len * SNAPSHOTS_PER_LEN)
}

/// The lone writes between two snapshots of this length.
fn interval_entries(setting_len: u64, snapshot_len: u64) -> u64 {
    (setting_len / LOG_LEN_PER_ENTRY).max(snapshot_len / SNAPSHOT_LEN_PER_ENTRY).max(ENTRIES_MIN)
}

/// What a snapshot is for.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(super) enum Purpose {
    /// The log before it is purged.
    #[default]
    Compaction,
    /// It only shortens a restart.
    Restart,
}

/// The schedule of one replica.
#[derive(Debug, Default)]
pub(super) struct Schedule {
    /// What this process had appended to the log at its last compaction; `None` before its first.
    written_at_compaction: Option<u64>,
    /// The index at which it last began a snapshot, so that one that fails is not repeated at once.
    began_at: u64,
    /// Of the next snapshot that is completed.
    purpose: Purpose,
    /// The index of the last snapshot that [`Self::purge`] has seen.
    seen_snapshot: u64,
}

impl Schedule {
    pub(super) fn new(running: &Running) -> Self {
        let current = running.snapshots.current().ok().flatten();
        let last = current.and_then(|current| current.meta.last_log_id);
        Self { seen_snapshot: last.map_or(0, |last| last.index), ..Self::default() }
    }

    /// The snapshot that the replica should begin now, if any.
    pub(super) async fn due(&self, replica: &Replica, running: &Running) -> Option<Purpose> {
        let snapshot_len = running.snapshots.current_len();
        let interval = interval_len(replica, snapshot_len);
        let due_at = match self.written_at_compaction {
            Some(written) => written.saturating_add(interval),
            None => interval - part_by_rank(interval, running),
        };
        if is_turn(replica, running.log.written_len().saturating_sub(due_at), interval).await {
            return Some(Purpose::Compaction);
        }
        let applied = replica.applied();
        if applied.is_restarting() {
            return None;
        }
        let allowed_us = replay_time::allowed_us(interval);
        let due_at = allowed_us + part_by_rank(allowed_us / WAIT_PARTS, running);
        if is_turn(replica, applied.replay_us.load(Relaxed).saturating_sub(due_at), allowed_us)
            .await
        {
            return Some(Purpose::Restart);
        }
        // Both counts must begin at the same snapshot, or else pipelines would pass for lone writes.
        let (saved_index, saved_records) = running.snapshots.current_end();
        let since = saved_index.max(self.seen_snapshot).max(self.began_at);
        let entries = applied.next_index().saturating_sub(since);
        let records = applied.records().saturating_sub(saved_records);
        let interval = interval_entries(replica.peers().options().snapshot_log_len, snapshot_len);
        if entries <= interval || records >= BATCHED_RECORDS * entries {
            return None;
        }
        let due_at = interval + part_by_rank(interval / WAIT_PARTS, running);
        is_turn(replica, entries.saturating_sub(due_at), interval).await.then_some(Purpose::Restart)
    }

    pub(super) fn note_snapshot(&mut self, purpose: Purpose, replica: &Replica, running: &Running) {
        self.purpose = purpose;
        self.began_at = replica.applied().next_index();
        if purpose == Purpose::Compaction {
            self.written_at_compaction = Some(running.log.written_len());
        }
    }

    /// Purges the log if there is a new snapshot, whoever has asked for it, unless that only shortens a restart.
    pub(super) async fn purge(&mut self, running: &Running) {
        let snapshot = running.snapshot_index();
        if snapshot <= self.seen_snapshot {
            return;
        }
        self.seen_snapshot = snapshot;
        if std::mem::take(&mut self.purpose) == Purpose::Compaction
            && (snapshot + 1)
                .checked_sub(KEPT_ENTRIES + PURGED_MIN)
                .is_some_and(|old| running.log.holds(old))
        {
            // This fails only if Raft has stopped.
            let _ = running.raft.trigger().purge_log(snapshot - KEPT_ENTRIES).await;
        }
    }
}

/// A part of `whole` that differs for each voter.
fn part_by_rank(whole: u64, running: &Running) -> u64 {
    let voters = running.voter_ids();
    let rank = voters.iter().position(|id| *id == running.id);
    rank.map_or(0, |rank| whole / voters.len() as u64 * rank as u64)
}

/// Whether a snapshot that is this much overdue should begin.
async fn is_turn(replica: &Replica, overdue: u64, interval: u64) -> bool {
    overdue > 0 && (overdue > interval / WAIT_PARTS || !is_another_saving(replica).await)
}

async fn is_another_saving(replica: &Replica) -> bool {
    let request = IsSaving { group: replica.group() };
    let answers = timeout(ANSWER_TIMEOUT, replica.call_others(&request)).await;
    answers.is_ok_and(|answers| answers.contains(&true))
}
