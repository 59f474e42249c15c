//! How far this node has applied the Raft log, and the time of the log.
//!
//! The leader stamps each entry with the cluster's clock ([`super::clock`]). Applying an entry sets the
//! log's time to its stamp, unless that is earlier.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::Ordering::{Acquire, Relaxed, Release, SeqCst};
use std::sync::atomic::{AtomicBool, AtomicI64, AtomicU8, AtomicU64};

use holdfast_engine::context::rules::Rules;
use holdfast_engine::time::ClockMillis;
use holdfast_raft::peers::versions::OURS;
use holdfast_raft::types::{LeaderId, LogId, StoredMembership};
use parking_lot::{Mutex, MutexGuard};
use tokio::sync::{oneshot, watch};
use tokio::time::Instant;

use super::access::WriteAccess;
use super::clock::Clock;
use super::disturbances::Disturbances;
use super::once::Once;
use super::receipts::Receipts;
use super::role::CurrentRole;
use super::shared::UsersInForce;
use crate::host::Environment;
use crate::state::multi::ledger::Ledger;

/// The recovery of a group begins an *era* of this many terms. Invariant: a log that lacks the beginning of an
/// era gets no vote in it. The lost members could otherwise come back, learn the term, and elect one of them.
pub(crate) const ERA_TERMS: u64 = 1 << 32;

/// The state that an applied entry changes, besides the data.
#[derive(Debug, Clone, Default)]
pub struct Position {
    pub(crate) last: Option<LogId>,
    pub(crate) membership: StoredMembership,
    /// Sequence number of the last proposal. It becomes the version of the keys that the proposal
    /// changes.
    pub(crate) sequence: u64,
    /// The id of the next new member.
    pub(crate) next_member: u64,
    /// The latest stamp, in Unix milliseconds.
    pub(crate) now_ms: i64,
    /// How far the clock was behind wall time at the latest entry that tells it.
    pub(crate) lag_ms: u16,
    /// The newest version of an entry so far, see [`holdfast_raft::peers::versions`].
    pub(crate) protocol: u8,
    /// The number of records so far, see [`crate::leader`].
    pub(crate) records: u64,
}

/// What this replica has found when it compared its data with the leader's, see [`crate::machine::digest`].
#[derive(Debug, Default)]
pub(crate) struct Comparisons {
    /// How many shards were compared.
    pub(crate) count: AtomicU64,
    /// How often the data has differed.
    pub(crate) differences: AtomicU64,
    /// The index after the entry at which it has differed; 0 once it is repaired.
    pub(crate) differs_before: AtomicU64,
    pub(crate) found: tokio::sync::Notify,
    /// The term of that entry.
    pub(crate) differs_in_term: AtomicU64,
    /// Identifies the last difference: its place in the log, and the digest of this replica there. It is 0 once that
    /// data is replaced.
    pub(crate) fingerprint: AtomicU64,
    /// The last term whose leader is known to differ from a majority. Its digests do not count.
    pub(crate) outvoted_term: AtomicU64,
    /// A member of that majority, if this replica was that leader and has not given way yet. Otherwise 0.
    pub(crate) outvoted_by: AtomicU64,
    /// Set while this replica replaces its data, or asks whether it may.
    pub(crate) is_repairing: AtomicBool,
    /// Asks for digests even if no key changes: after the snapshot of a backup, or when a leader was outvoted.
    pub(crate) is_due: AtomicBool,
    /// Set by a restore that is in a hurry.
    pub(crate) is_off: AtomicBool,
}

impl Comparisons {
    pub(crate) fn differs(&self) -> bool {
        self.differs_before.load(SeqCst) > 0
    }

    /// Notes that the data is that of a leader's snapshot now.
    pub(crate) fn note_replaced(&self) {
        self.fingerprint.store(0, SeqCst);
        self.differs_before.store(0, SeqCst);
    }

    /// Notes that a majority has other data than this replica, which leads in `term`. Only the first report counts.
    pub(crate) fn note_outvoted(&self, term: u64, by: u64) {
        if self.outvoted_term.fetch_max(term, SeqCst) < term {
            self.outvoted_by.store(by, SeqCst);
            self.found.notify_one();
        }
    }
}

/// The applied state. The state machine writes it; everything else reads it.
#[derive(Debug)]
pub struct Applied {
    now_ms: AtomicI64,
    entry_ms: AtomicI64,
    index: AtomicU64,
    /// This replica's copy of the cluster's clock.
    pub clock: Clock,
    pub(crate) role: Arc<CurrentRole>,
    position: Mutex<Position>,
    /// Readers that wait for an index to be applied.
    awaited: Mutex<BTreeMap<u64, Vec<oneshot::Sender<()>>>>,
    /// As `next_index`, but of entries whose effects have been sent to this node's clients. That
    /// happens after the data has become visible.
    delivered: watch::Sender<u64>,

    /// The least index in `awaited`, or `u64::MAX`. It saves `move_on` from taking the lock.
    least_awaited: AtomicU64,
    /// The version of new entries.
    pub(crate) protocol: Arc<AtomicU8>,
    ledger: Mutex<Ledger>,
    once: Mutex<Once>,
    receipts: Mutex<Receipts>,
    /// No later change of the data has an earlier time.
    floor_ms: AtomicI64,
    /// Whether the data is ahead of all this.
    pub(crate) access: Arc<WriteAccess>,
    pub(crate) comparisons: Comparisons,
    /// How often this replica was deposed as the leader with changes that the log lacks.
    pub(crate) reloads: AtomicU64,
    /// How many replies have waited for a commit here, although their commands changed nothing.
    pub(crate) unchanged_waits: AtomicU64,
    /// How long the changes since the last snapshot have taken to run or to apply. A restart would repeat them.
    pub(crate) replay_us: AtomicU64,
    /// Whether this process has applied changes, or loaded a snapshot, from before there were records.
    pub(crate) has_older_data: AtomicBool,
    /// The last entry of the last snapshot that was installed, and when. Its messages are unknown here.
    pub(crate) installed: Mutex<Option<(u64, Instant)>>,
    /// Whether it is loading what it had before this process, see `machine::survey`.
    pub(crate) is_restarting: AtomicBool,
    pub(crate) users: UsersInForce,
    /// The messages of the entries below this index are older than any subscription on this node.
    muted_below: AtomicU64,
    /// What invalidates reads that are running.
    pub disturbances: Disturbances,
    /// The index below which somebody, who may be on another node, has waited for the effects of the entries.
    wanted_below: watch::Sender<u64>,
}

impl Default for Applied {
    fn default() -> Self {
        let role = Arc::<CurrentRole>::default();
        Self {
            entry_ms: AtomicI64::default(),
            now_ms: AtomicI64::default(),
            index: AtomicU64::default(),
            clock: Clock::new(Arc::clone(&role)),
            role,
            position: Mutex::default(),
            awaited: Mutex::default(),
            delivered: watch::Sender::new(0),

            least_awaited: AtomicU64::new(u64::MAX),
            protocol: AtomicU8::new(OURS.oldest).into(),
            ledger: Mutex::default(),
            once: Mutex::default(),
            receipts: Mutex::default(),
            floor_ms: AtomicI64::default(),
            access: Arc::default(),
            comparisons: Comparisons::default(),
            reloads: AtomicU64::default(),
            unchanged_waits: AtomicU64::default(),
            replay_us: AtomicU64::default(),
            has_older_data: AtomicBool::default(),
            installed: Mutex::default(),
            is_restarting: AtomicBool::default(),
            users: UsersInForce::default(),
            muted_below: AtomicU64::default(),
            disturbances: Disturbances::default(),
            wanted_below: watch::Sender::new(0),
        }
    }
}

impl Applied {
    pub(crate) fn count_unchanged_waits(&self, replies: usize) {
        self.unchanged_waits.fetch_add(replies as u64, SeqCst);
    }

    /// The time of the log.
    #[inline]
    #[must_use]
    pub fn now(&self) -> ClockMillis {
        ClockMillis(self.now_ms.load(Acquire))
    }

    /// The time of the entry whose events are being delivered. Some come before [`Self::now`] has advanced to it.
    #[must_use]
    pub fn entry_time(&self) -> ClockMillis {
        ClockMillis(self.entry_ms.load(Relaxed)).max(self.now())
    }

    /// Notes the time of an entry that is about to be applied.
    pub(crate) fn begin_entry(&self, time: ClockMillis) {
        self.entry_ms.store(time.0, Relaxed);
    }

    /// The time of this replica's clock. Wall time, until its cluster has one.
    pub(crate) fn time(&self, env: &Environment) -> ClockMillis {
        let now = self.clock.now(env.monotonic_us());
        now.unwrap_or_else(|| env.wall_time()).max(self.now())
    }

    /// The index after the last applied entry; 0 if there is none.
    #[must_use]
    pub fn next_index(&self) -> u64 {
        self.index.load(Acquire)
    }

    /// The version that new entries have.
    #[must_use]
    pub fn protocol(&self) -> u8 {
        self.protocol.load(Relaxed)
    }

    /// Gives new entries this version, unless they have a newer one.
    pub(crate) fn raise_protocol(&self, version: u8) {
        if version > self.protocol() {
            self.protocol.fetch_max(version, Relaxed);
        }
    }

    /// The transactions across groups in which this group takes part.
    pub(crate) fn ledger(&self) -> MutexGuard<'_, Ledger> {
        self.ledger.lock()
    }

    /// Whether only the commands of a source remove what has expired in this group.
    pub(crate) fn has_source(&self, node: &Environment) -> bool {
        // The setting is that of group 0, which may be replaying entries from before a split.
        node.engine().keyspace().group_rules().has_source_by_setting && node.settings.has_source()
            || self.ledger().layout.has_source
    }

    /// The replies of tagged commands.
    pub(crate) fn once(&self) -> MutexGuard<'_, Once> {
        self.once.lock()
    }

    pub(crate) fn receipts(&self) -> MutexGuard<'_, Receipts> {
        self.receipts.lock()
    }

    pub(crate) fn try_once(&self) -> Option<MutexGuard<'_, Once>> {
        self.once.try_lock()
    }

    /// The time up to which expiry is final. A key that has expired later may still be renewed by a
    /// command that is running at the leader.
    #[must_use]
    pub fn floor(&self) -> ClockMillis {
        ClockMillis(self.floor_ms.load(Acquire))
    }

    pub(crate) fn raise_floor(&self, floor: ClockMillis) {
        self.floor_ms.fetch_max(floor.0, SeqCst);
    }

    /// The time for a read that cannot ask the leader: the floor, once an entry has told one.
    #[must_use]
    pub fn settled_time(&self) -> ClockMillis {
        Some(self.floor()).filter(|floor| floor.0 > 0).unwrap_or_else(|| self.now())
    }

    /// Whether this replica has dropped its data, or cannot trust it, and is not repaired yet.
    #[must_use]
    pub fn is_loading(&self) -> bool {
        self.disturbances.mark().is_none()
    }

    /// Whether this replica is loading what it had before this process. Its settings may be outdated meanwhile.
    #[must_use]
    pub fn is_restarting(&self) -> bool {
        self.is_restarting.load(Acquire)
    }

    /// Keeps the messages of the entries below `next` from this node's subscribers.
    pub(crate) fn mute_below(&self, next: u64) {
        self.muted_below.fetch_max(next, Release);
    }

    /// Whether that holds for the entry that is being applied.
    pub fn is_muted(&self) -> bool {
        self.delivered() < self.muted_below.load(Acquire)
    }

    pub(crate) fn records(&self) -> u64 {
        self.position.lock().records
    }

    /// A copy of the position.
    #[must_use]
    pub fn position(&self) -> Position {
        self.position.lock().clone()
    }

    /// The last applied entry.
    pub(crate) fn last(&self) -> Option<LogId> {
        self.position.lock().last
    }

    /// The leader that has made the last applied entry.
    pub(crate) fn last_leader(&self) -> Option<LeaderId> {
        self.position.lock().last.map(|last| last.leader_id)
    }

    /// The sequence number and the id of the next new member.
    pub(crate) fn numbers(&self) -> (u64, u64) {
        let position = self.position.lock();
        (position.sequence, position.next_member)
    }

    /// Changes the position and publishes the new time and index.
    pub(crate) fn move_on<T>(&self, monotonic_us: u64, work: impl FnOnce(&mut Position) -> T) -> T {
        let mut position = self.position.lock();
        let before = (position.now_ms, position.sequence);
        let done = work(&mut position);
        // Otherwise the entry has no stamp, or has done nothing by it.
        if let Some(last) = position.last.filter(|_| (position.now_ms, position.sequence) != before)
        {
            self.clock.note_entry(last.leader_id, ClockMillis(position.now_ms), monotonic_us);
        }
        self.now_ms.store(position.now_ms, Release);
        self.raise_protocol(position.protocol);
        if !Rules::of(position.protocol).leader_runs_commands && position.sequence > 0 {
            self.has_older_data.store(true, Relaxed);
        }
        let next = position.last.map_or(0, |last| last.index + 1);
        // Sequentially consistent, as in `reaches`: either this thread sees the new waiter, or the
        // waiter sees the new index.
        self.index.store(next, SeqCst);
        drop(position);
        if next >= self.least_awaited.load(SeqCst) {
            self.release(next);
        }
        done
    }

    #[cold]
    fn release(&self, next: u64) {
        let mut awaited = self.awaited.lock();
        let later = awaited.split_off(&(next + 1));
        let reached = std::mem::replace(&mut *awaited, later);
        let least = awaited.first_key_value().map_or(u64::MAX, |(index, _)| *index);
        self.least_awaited.store(least, SeqCst);
        drop(awaited);
        for told in reached.into_values().flatten() {
            let _ = told.send(());
        }
    }

    /// Waits until all entries below `next` are applied. [`Applied::next_index`] is then at least
    /// `next`.
    pub async fn reaches(&self, next: u64) {
        if self.next_index() >= next {
            return;
        }
        let (tell, told) = oneshot::channel();
        {
            let mut awaited = self.awaited.lock();
            awaited.entry(next).or_default().push(tell);
            let least = awaited.first_key_value().map_or(u64::MAX, |(index, _)| *index);
            self.least_awaited.store(least, SeqCst);
        }
        if self.index.load(SeqCst) >= next {
            self.release(self.next_index());
        }
        let _ = told.await;
    }

    /// The index of the first entry whose effects have not all been sent to this node's clients.
    pub(crate) fn delivered(&self) -> u64 {
        *self.delivered.borrow()
    }

    pub(crate) fn note_installed(&self, index: u64) {
        *self.installed.lock() = Some((index, Instant::now()));
    }

    /// Notes that the effects of all applied entries have been sent to this node's clients.
    pub(crate) fn note_delivered(&self) {
        self.delivered.send_replace(self.next_index());
    }

    /// A channel with the greatest index for which [`Self::delivers`] has had to wait.
    pub(crate) fn follow_wanted(&self) -> watch::Receiver<u64> {
        self.wanted_below.subscribe()
    }

    /// Waits until the messages of all entries below `next` have been sent to this node's clients.
    pub async fn delivers(&self, next: u64) {
        if self.next_index() < next {
            self.wanted_below.send_modify(|wanted| *wanted = next.max(*wanted));
        }
        // Fails only if `self` is gone.
        let _ = self.delivered.subscribe().wait_for(|delivered| *delivered >= next).await;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn apply(applied: &Applied, index: u64) {
        let leader_id = holdfast_raft::types::LeaderId { term: 1, node_id: 1 };
        applied.move_on(0, |position| position.last = Some(LogId { leader_id, index }));
    }

    #[tokio::test]
    async fn readers_wait_until_their_index_is_applied() {
        let applied = std::sync::Arc::new(Applied::default());
        apply(&applied, 3);
        applied.reaches(4).await;
        let waits = |next| {
            let applied = std::sync::Arc::clone(&applied);
            tokio::spawn(async move { applied.reaches(next).await })
        };
        let (first, second) = (waits(6), waits(8));
        tokio::task::yield_now().await;
        apply(&applied, 4);
        tokio::task::yield_now().await;
        assert!(!first.is_finished());
        apply(&applied, 6);
        first.await.expect("reached");
        assert!(!second.is_finished());
        apply(&applied, 7);
        second.await.expect("reached");
    }
}
