//! Periodic work of a member: expire keys, and make a snapshot when the log has grown long.

use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use holdfast_engine::time::ClockMillis;
use holdfast_raft::peers::pulses::RESTING_HEARTBEAT;
use holdfast_raft::runtime::tasks;
use tokio::time::Instant;

use super::schedule::{Purpose, Schedule, interval_len};
use super::snapshots::Snapshotter;
use crate::election::hand_over::Succession;
use crate::leader::digests::Rounds;
use crate::leader::{LeaderHandle, expiry};
use crate::membership::changes::MemberChanges;
use crate::replica::running::Running;
use crate::replica::{Replica, receipts};

/// How often the leader checks for expired keys.
const TICK_EVERY: Duration = Duration::from_millis(50);
/// How often the leader evicts at one tick. By default each time takes 0.5 ms, so this is a quarter of its time.
const EVICTIONS_PER_TICK: usize = 25;
/// How often a member looks how fast its disk is, and the leader checks for unfinished changes of
/// members and whether it is fit to lead.
const LOOK_EVERY: Duration = Duration::from_secs(1);
/// Additional log segments for members that lag a little. If there are more, the log is purged.
const SPARE_SEGMENTS: u64 = 4;

/// Delay between two attempts at a snapshot on a full disk.
const ROOM_RETRY: Duration = Duration::from_secs(3);

/// The periodic work of one replica.
pub(crate) struct Upkeep {
    replica: Arc<Replica>,
    leader: Arc<LeaderHandle>,
    snapshots: Arc<Snapshotter>,
    changes: Arc<MemberChanges>,
    succession: Arc<Succession>,
}

impl Upkeep {
    pub(crate) fn new(
        replica: &Arc<Replica>,
        leader: &Arc<LeaderHandle>,
        snapshots: &Arc<Snapshotter>,
        changes: &Arc<MemberChanges>,
        succession: &Arc<Succession>,
    ) -> Self {
        Self {
            replica: Arc::clone(replica),
            leader: Arc::clone(leader),
            snapshots: Arc::clone(snapshots),
            changes: Arc::clone(changes),
            succession: Arc::clone(succession),
        }
    }

    /// Runs until the process ends.
    pub(crate) async fn run(self: Arc<Self>) {
        let node = &*self.replica;
        let Some(running) = node.running() else { return };
        let mut ticks = node.peers().ticks(TICK_EVERY);
        let mut schedule = Schedule::new(running);
        let mut is_untried = true;
        let mut tried_for_room = None;
        let mut digests = Rounds::new();
        let mut slow_ticks = node.peers().ticks(RESTING_HEARTBEAT);
        let (mut seen_next, mut looked, mut next_at_look) = (0, Instant::now(), 0);
        // The end of the slots when their keys were last sorted, and at the last snapshot.
        let (mut sorted_end, mut saved_end) = (0, node.slots().end);
        loop {
            let next = node.applied().next_index();
            if std::mem::replace(&mut seen_next, next) == next && may_sleep(node) {
                tokio::select! {
                    biased;
                    _ = slow_ticks.tick() => {}
                    () = node.applied().reaches(next + 1) => {}
                }
            }
            ticks.tick().await;
            let is_look = looked.elapsed() + TICK_EVERY > LOOK_EVERY;
            running.log.flush_commit();
            receipts::forget_unneeded(node);
            running.log.keep_purged_for(node.env().settings.backup_hold());
            schedule.purge(running).await;
            if is_look {
                looked = Instant::now();
                self.succession.measure_disk(running);
                node.look_at_versions();
                if std::mem::replace(&mut next_at_look, next) == next {
                    running.log.shrink_cache();
                }
            }
            if (is_look || digests.is_under_way()) && node.leads() {
                digests.step(&self.leader).await;
            }
            if is_look && node.leads() {
                let upkeep = Arc::clone(&self);
                tasks::spawn(async move {
                    upkeep.changes.finish_change().await;
                    upkeep.succession.leave_leadership_if_unfit().await;
                });
            }
            self.expire(running).await;
            if running.hold.get().is_some() {
                // No snapshot is needed: the last one and the log contain everything.
                continue;
            }
            let wanted = running.hold.snapshot_wanted();
            if wanted > 0 && running.snapshot_index() >= wanted {
                if running.raft.trigger().purge_log(running.snapshot_index()).await.is_err() {
                    return;
                }
                running.hold.snapshot_made(wanted);
            } else if wanted > 0 && is_look {
                let _ = self.snapshots.begin_snapshot().await;
            }
            if std::mem::replace(&mut sorted_end, node.slots().end) != sorted_end {
                finish_split(node).await;
                continue;
            }
            self.free_segments(running).await;
            if node.disks().is_own_full() {
                self.make_room(running, &mut tried_for_room).await;
            }
            let is_free = can_snapshot(node, running);
            // After a split, the last snapshot has keys that a restart or a new member need not load.
            let was_split =
                is_free && std::mem::replace(&mut saved_end, node.slots().end) > saved_end;
            // Until a new group has a snapshot, the old one must keep its log.
            let is_new = !node.can_reload(running)
                && next > 0
                && !running.snapshots.is_building()
                && (is_look || std::mem::take(&mut is_untried));
            let is_damaged = is_look && running.network.has_bad_snapshot.swap(false, Relaxed);
            let due = if was_split || is_free && (is_new || is_damaged) {
                Some(Purpose::Compaction)
            } else if is_free {
                schedule.due(node, running).await
            } else {
                None
            };
            // It fails while a script runs for long, or nothing is committed.
            if let Some(purpose) = due
                && self.snapshots.begin_snapshot().await.is_ok()
            {
                schedule.note_snapshot(purpose, node, running);
            }
        }
    }

    /// If the segments that all groups share are too many, and this group needs the oldest one: makes a
    /// snapshot, and purges the log up to it. The groups take turns, so that one snapshot is written at
    /// a time. With each further segment one more may begin.
    async fn free_segments(&self, running: &Running) {
        let node = &*self.replica;
        let snapshots_len = running.log.note_snapshot_len(running.snapshots.current_len());
        let due = interval_len(node, snapshots_len);
        let (segments, segment_len) = running.log.segments();
        let excess = segments.saturating_sub(due / segment_len + SPARE_SEGMENTS);
        if running.log.place_among_holding().is_none_or(|place| place as u64 >= excess) {
            return;
        }
        let (snapshot, trigger) = (running.snapshot_index(), running.raft.trigger());
        // These fail only if Raft has stopped.
        if snapshot > 0 && running.log.holds(snapshot) {
            let _ = trigger.purge_log(snapshot).await;
        } else if node.applied().next_index() > snapshot + 1 && can_snapshot(node, running) {
            let _ = self.snapshots.begin_snapshot().await;
        }
    }

    /// On a full disk: purges the log up to the snapshot, and tries a new one whenever the data may have shrunk. `tried`
    /// has the time and the index of the last attempt.
    async fn make_room(&self, running: &Running, tried: &mut Option<(Instant, u64)>) {
        let snapshot = running.snapshot_index();
        let next = self.replica.applied().next_index();
        let may_gain = running.log.segments().0 > 1 || snapshot > 0;
        let is_due = tried.is_none_or(|(at, index)| index < next && at.elapsed() > ROOM_RETRY);
        if snapshot > 0 && running.log.holds(snapshot) {
            // Fails only if Raft has stopped.
            let _ = running.raft.trigger().purge_log(snapshot).await;
        } else if may_gain
            && is_due
            && can_snapshot(&self.replica, running)
            && self.snapshots.begin_snapshot().await.is_ok()
        {
            *tried = Some((Instant::now(), next));
        }
    }

    /// As the leader, removes what has expired, and evicts keys.
    async fn expire(&self, running: &Running) {
        let node = &*self.replica;
        if !node.leads() || running.is_held() || node.applied().has_source(node.env()) {
            return;
        }
        expiry::run_round(&self.leader).await;
        for _ in 0..EVICTIONS_PER_TICK {
            // What a script has allocated so far may be gone at its end.
            if !node.env().is_full() || node.engine().keyspace().is_being_written() {
                return;
            }
            self.leader.executor().prepare_tenure().await;
            let mut may_evict = false;
            self.leader.try_run_ahead(|ahead| may_evict = ahead.make_room(0));
            if !may_evict || node.engine().keyspace().group_rules().shares_memory {
                return;
            }
            tokio::task::yield_now().await;
        }
    }
}

/// Whether one of several groups has nothing to do before the next slow tick, unless an entry comes.
fn may_sleep(node: &Replica) -> bool {
    let is_due_soon = || {
        let keyspace = node.engine().keyspace();
        let soon = ClockMillis(node.clock().0 + RESTING_HEARTBEAT.as_millis() as i64);
        keyspace.has_due(soon) || keyspace.has_due_fields(soon)
    };
    node.may_rest() && node.has_quorum() && !(node.leads() && is_due_soon())
}

/// Sorts the keys that a split has left mixed.
async fn finish_split(node: &Replica) {
    // The first election of the new group needs the processor more.
    tokio::time::sleep(2 * TICK_EVERY).await;
    let env = Arc::clone(node.env());
    let sort = move || {
        env.engine().keyspace().finish_split();
        Ok(())
    };
    let _ = tasks::blocking(sort).await;
}

/// Whether a snapshot would begin at once. It cannot during a backup, or just after a split.
fn can_snapshot(node: &Replica, running: &Running) -> bool {
    !node.engine().keyspace().is_being_saved() && !running.snapshots.is_pinned()
}
