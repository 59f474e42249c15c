//! The queues of clients that wait for locks: their order, and when to check them again.
//!
//! `queues` has the waiting commands. This module records which clients wait for which lock, and
//! since when. LOCK.INFO shows that, and new clients must not overtake waiting ones. It also knows
//! when a lock may expire without any command touching it. Invariant: this module is called under a
//! shard's lock and takes no lock but its own.

use std::collections::{BTreeMap, BTreeSet, HashMap, VecDeque};
use std::sync::atomic::Ordering::{Relaxed, SeqCst};
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use foldhash::fast::RandomState;
use holdfast_engine::host::{LockPoll, LockWaiter};
use holdfast_engine::time::{ClockMillis, DbIndex};
use holdfast_os::durations::Durations;
use parking_lot::{Mutex, MutexGuard};
use tokio::sync::Notify;
use tokio::time::Instant;

use crate::polls::{Polls, Timeouts};
use crate::waiter::{Delegation, Key};

/// A client in a queue.
#[derive(Debug, Clone)]
pub(crate) struct Queued {
    pub(crate) arrival: u64,
    pub(crate) client_id: u64,
    pub(crate) owner: Vec<u8>,
    /// When it began to wait, in monotonic microseconds. Earlier than its arrival by its AGE.
    pub(crate) since_us: i64,
    pub(crate) delegation: Option<Arc<Delegation>>,
    /// The earlier waits of its owner.
    pub(crate) timeouts: Option<Timeouts>,
}

impl Queued {
    fn is_reachable(&self) -> bool {
        self.delegation.as_ref().is_none_or(|delegation| delegation.is_reachable())
    }
}

#[derive(Debug, Default)]
struct Inner {
    queues: BTreeMap<Key, VecDeque<Queued>>,
    /// When to check each lock again.
    timers: BTreeSet<(ClockMillis, Key)>,
    timer_of: HashMap<Key, ClockMillis, RandomState>,
    polls: Polls,
}

/// The queues of clients that wait for locks.
#[derive(Debug, Default)]
pub struct LockQueues {
    origin: OnceLock<Instant>,
    count: AtomicUsize,
    /// Whether any lock may have pollers.
    is_polled: AtomicBool,
    inner: Mutex<Inner>,
    pub(crate) sooner: Notify,
    served: AtomicU64,
    waited_us: AtomicU64,
    waits: Durations,
}

impl LockQueues {
    /// The clock of [`Queued::since_us`].
    pub(crate) fn now_us(&self) -> i64 {
        self.origin.get_or_init(Instant::now).elapsed().as_micros() as i64
    }

    fn inner(&self) -> MutexGuard<'_, Inner> {
        self.inner.lock()
    }

    /// Number of waiting clients.
    #[inline]
    #[must_use]
    pub fn len(&self) -> usize {
        self.count.load(SeqCst)
    }

    /// Whether no client waits.
    #[inline]
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// Whether a client that requests this lock now must wait behind others. Those out of reach do not count.
    #[must_use]
    pub fn is_awaited(&self, db: DbIndex, key: &[u8]) -> bool {
        !self.is_empty()
            && self
                .inner()
                .queues
                .get(&(db, key.to_vec()))
                .is_some_and(|all| all.iter().any(Queued::is_reachable))
    }

    /// The clients that wait for this lock, the next one first.
    #[must_use]
    pub fn waiters(&self, db: DbIndex, key: &[u8]) -> Vec<LockWaiter> {
        if self.is_empty() {
            return Vec::new();
        }
        let now_us = self.now_us();
        let inner = self.inner();
        let queue = inner.queues.get(&(db, key.to_vec())).into_iter().flatten();
        let waiter = |queued: &Queued| LockWaiter {
            owner: queued.owner.clone(),
            client_id: queued.client_id,
            waited_ms: u64::try_from((now_us - queued.since_us) / 1000).unwrap_or(0),
        };
        queue.map(waiter).collect()
    }

    /// The locks that clients wait for.
    #[must_use]
    pub fn keys(&self) -> Vec<Key> {
        if self.is_empty() { Vec::new() } else { self.inner().queues.keys().cloned().collect() }
    }

    /// Number of clients served, and the sum of their waiting times in microseconds.
    #[must_use]
    pub fn totals(&self) -> (u64, u64) {
        (self.served.load(Relaxed), self.waited_us.load(Relaxed))
    }

    /// How long the clients that were served had waited.
    #[must_use]
    pub fn waits(&self) -> &Durations {
        &self.waits
    }

    /// Notes what a client has found that may want a lock, but does not queue for it.
    #[inline]
    pub fn note_poll(&self, db: DbIndex, key: &[u8], poll: LockPoll) {
        if !self.is_polled.load(Relaxed) && (poll == LockPoll::Available || self.is_empty()) {
            return;
        }
        let key = (db, key.to_vec());
        let mut inner = self.inner();
        if poll == LockPoll::Available {
            inner.polls.note_success(&key);
        } else if inner.queues.contains_key(&key) || inner.polls.has(&key) {
            inner.polls.note_failure(key, self.now_us());
        }
        self.is_polled.store(inner.polls.any(), Relaxed);
    }

    /// For how many milliseconds an available lock is kept for its pollers; `None` if it is not their turn.
    #[must_use]
    pub fn pollers_turn_ms(&self, db: DbIndex, key: &[u8]) -> Option<i64> {
        if !self.is_polled.load(Relaxed) {
            return None;
        }
        let key = (db, key.to_vec());
        let mut inner = self.inner();
        let first = inner
            .queues
            .get(&key)
            .and_then(|queue| queue.iter().find(|queued| queued.is_reachable()));
        let since_us = first.map(|first| first.since_us);
        Some(inner.polls.turn_us(&key, since_us, self.now_us())? / 1000 + 1)
    }

    /// Notes that a client is about to leave without the lock, so that its owner can keep the place.
    pub(crate) fn note_timeout(&self, key: &Key, arrival: u64) {
        let Inner { queues, polls, .. } = &mut *self.inner();
        if let Some(queued) =
            queues.get(key).into_iter().flatten().find(|queued| queued.arrival == arrival)
        {
            let timeouts = Timeouts::after(queued.timeouts, queued.since_us, self.now_us());
            polls.note_timeouts(key.clone(), queued.owner.clone(), timeouts);
        }
    }

    /// The recent waits of an owner that queues again.
    pub(crate) fn take_timeouts(&self, key: &Key, owner: &[u8]) -> Option<Timeouts> {
        self.inner().polls.take_timeouts(key, owner, self.now_us())
    }

    /// Forgets the pollers that have given up. Returns the locks that clients wait for.
    pub(crate) fn sweep(&self) -> Vec<Key> {
        let mut inner = self.inner();
        inner.polls.sweep(self.now_us());
        self.is_polled.store(inner.polls.any(), Relaxed);
        inner.queues.keys().cloned().collect()
    }

    /// Inserts a client by its waiting time.
    pub(crate) fn join(&self, key: &Key, queued: Queued) {
        let mut inner = self.inner();
        let queue = inner.queues.entry(key.clone()).or_default();
        queue.insert(queue.partition_point(|other| other.since_us <= queued.since_us), queued);
        self.count.fetch_add(1, SeqCst);
    }

    /// Removes a client.
    pub(crate) fn leave(&self, key: &Key, arrival: u64) {
        let mut inner = self.inner();
        let Some(queue) = inner.queues.get_mut(key) else { return };
        let before = queue.len();
        queue.retain(|queued| queued.arrival != arrival);
        let (left, empty) = (before - queue.len(), queue.is_empty());
        if empty {
            inner.queues.remove(key);
            if let Some(at) = inner.timer_of.remove(key) {
                inner.timers.remove(&(at, key.clone()));
            }
        }
        self.count.fetch_sub(left, SeqCst);
    }

    /// Number of waits that have ended without the lock. A client that waits in slices asks again at once,
    /// so a wait counts only when its owner has stayed away for a few seconds.
    #[must_use]
    pub fn given_up(&self) -> u64 {
        let mut inner = self.inner();
        inner.polls.sweep(self.now_us());
        inner.polls.given_up
    }

    /// Counts the wait of an owner that has got the lock between two of its slices, and so without a queue.
    pub fn note_grant(&self, db: DbIndex, key: &[u8], owner: &[u8]) {
        if let Some(timeouts) = self.take_timeouts(&(db, key.to_vec()), owner) {
            self.count_served(timeouts.first_wait_us);
        }
    }

    /// Counts a client that has got its lock.
    pub(crate) fn count_served(&self, began_us: i64) {
        let waited_us = self.now_us().abs_diff(began_us);
        self.served.fetch_add(1, Relaxed);
        self.waited_us.fetch_add(waited_us, Relaxed);
        self.waits.note(Duration::from_micros(waited_us));
    }

    /// Sets when to check the lock again, if at all.
    pub fn look_again(&self, key: &Key, at: Option<ClockMillis>) {
        let mut inner = self.inner();
        let Inner { queues, timers, timer_of, .. } = &mut *inner;
        if timer_of.get(key).copied() == at {
            return;
        }
        if let Some(before) = timer_of.remove(key) {
            timers.remove(&(before, key.clone()));
        }
        if let Some(at) = at
            && queues.contains_key(key)
        {
            timer_of.insert(key.clone(), at);
            timers.insert((at, key.clone()));
            if timers.first().is_some_and(|(first, _)| *first == at) {
                self.sooner.notify_one();
            }
        }
    }

    /// Sets until when at the latest to run the commands again that wait for a key which is no
    /// lock.
    pub fn look_by(&self, key: &Key, at: ClockMillis) {
        let mut inner = self.inner();
        let Inner { timers, timer_of, .. } = &mut *inner;
        if timer_of.get(key).is_some_and(|before| *before <= at) {
            return;
        }
        if let Some(before) = timer_of.insert(key.clone(), at) {
            timers.remove(&(before, key.clone()));
        }
        timers.insert((at, key.clone()));
        if timers.first().is_some_and(|(first, _)| *first == at) {
            self.sooner.notify_one();
        }
    }

    pub(crate) fn next_look(&self) -> Option<ClockMillis> {
        self.inner().timers.first().map(|(at, _)| *at)
    }

    /// The locks that are due to be checked, each once.
    pub(crate) fn due(&self, now: ClockMillis) -> Vec<Key> {
        let mut inner = self.inner();
        let mut keys = Vec::new();
        while let Some((at, key)) = inner.timers.first().cloned()
            && at <= now
        {
            inner.timers.remove(&(at, key.clone()));
            inner.timer_of.remove(&key);
            keys.push(key);
        }
        keys
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn queued(arrival: u64, since_us: i64) -> Queued {
        let owner = vec![b'a' + arrival as u8];
        Queued { arrival, client_id: arrival, owner, since_us, delegation: None, timeouts: None }
    }

    #[tokio::test(start_paused = true)]
    async fn who_waits_longest_is_next() {
        let queues = LockQueues::default();
        let key: Key = (DbIndex(0), b"k".to_vec());
        queues.join(&key, queued(1, 100));
        queues.join(&key, queued(2, 100));
        // It has waited on another node before.
        queues.join(&key, queued(3, -5_000));
        let order: Vec<u64> =
            queues.waiters(DbIndex(0), b"k").iter().map(|one| one.client_id).collect();
        assert_eq!(order, [3, 1, 2]);
        tokio::time::advance(Duration::from_micros(1_100)).await;
        assert_eq!(queues.waiters(DbIndex(0), b"k")[0].waited_ms, 6);
        assert!(queues.is_awaited(DbIndex(0), b"k") && !queues.is_awaited(DbIndex(1), b"k"));
        for arrival in [3, 1, 2] {
            queues.leave(&key, arrival);
        }
        assert!(queues.is_empty() && queues.keys().is_empty());
    }

    #[test]
    fn each_lock_is_looked_at_once_when_its_time_has_come() {
        let queues = LockQueues::default();
        let key: Key = (DbIndex(0), b"k".to_vec());
        queues.look_again(&key, Some(ClockMillis(5)));
        assert_eq!(queues.next_look(), None, "nobody waits for it");
        queues.join(&key, queued(1, 0));
        queues.look_again(&key, Some(ClockMillis(50)));
        queues.look_again(&key, Some(ClockMillis(9)));
        assert_eq!(queues.next_look(), Some(ClockMillis(9)));
        assert!(queues.due(ClockMillis(8)).is_empty());
        assert_eq!(queues.due(ClockMillis(60)), std::slice::from_ref(&key));
        assert!(queues.due(ClockMillis(60)).is_empty());
        queues.look_again(&key, Some(ClockMillis(70)));
        queues.leave(&key, 1);
        assert_eq!(queues.next_look(), None);
    }
}
