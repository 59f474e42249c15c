//! Clients that wait for keys, in their order of arrival.
//!
//! This module has only the queues. `route::wake` adds clients to them and serves the clients. The
//! queues are not replicated: in a cluster the leader has them, also for clients of other members.
//! Reads of streams wait on the client's own node.

use std::collections::{BTreeMap, HashMap, VecDeque};
use std::sync::atomic::Ordering::SeqCst;
use std::sync::atomic::{AtomicU64, AtomicUsize};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use foldhash::fast::RandomState;
use holdfast_cluster::{Outcome, Refusal};
use holdfast_commands::table;
use holdfast_engine::command::{Flags, Group};
use holdfast_engine::context::Touch;
use holdfast_engine::engine::Engine;
use holdfast_engine::handler::Command;
use holdfast_engine::time::DbIndex;
use tokio::sync::{mpsc, oneshot};

use super::lock_queue::LockQueues;
use crate::session::Client;

pub(crate) type Key = (DbIndex, Vec<u8>);

/// A waiting command.
#[derive(Debug)]
pub(crate) struct Waiter {
    pub(crate) client: Arc<Client>,
    pub(crate) row: &'static Command,
    pub(crate) args: Vec<Vec<u8>>,
    pub(crate) db: DbIndex,
    pub(crate) touch: Touch,
    pub(crate) keys: Vec<Key>,
    /// When it arrived, monotonic microseconds.
    pub(crate) arrived_us: u64,
    /// In a cluster: its command has been proposed.
    pub(crate) claimed: bool,
    /// In a cluster: the client is on another member, which proposes the command when its turn
    /// comes.
    pub(crate) member: Option<MemberTurns>,
}

/// Tells a member that its client's turn has come. The inner sender returns the outcome.
pub type MemberTurns = mpsc::UnboundedSender<oneshot::Sender<Result<Vec<Outcome>, Refusal>>>;

#[derive(Debug, Default)]
pub(crate) struct Inner {
    /// Arrival numbers of the waiters of each key.
    pub(crate) by_key: HashMap<Key, VecDeque<u64>, RandomState>,
    /// Waiters by arrival.
    pub(crate) waiters: BTreeMap<u64, Waiter>,
    pub(crate) by_client: HashMap<u64, u64, RandomState>,
    pub(crate) arrivals: u64,
}

/// The clients that wait for keys.
#[derive(Debug)]
pub struct Blocked {
    /// An engine without keys. Commands run on it to find out their timeout.
    pub(crate) empty: Engine,
    pub(crate) count: AtomicUsize,
    pub(crate) inner: Mutex<Inner>,
    pub(crate) locks: LockQueues,
    /// Used in a cluster.
    pub(crate) through_log: ThroughLog,
    /// Clients of this node that wait for locks at the leader.
    pub(crate) away_for_locks: AtomicUsize,
    /// The commands of this node's clients that wait at a leader, with their keys, by client.
    away: parking_lot::Mutex<BTreeMap<u64, (&'static Command, Vec<Key>)>>,
}

/// Counts a client whose command waits at the leader, until this is dropped.
pub struct Away<'a> {
    blocked: &'a Blocked,
    client_id: u64,
    for_lock: bool,
}

impl Drop for Away<'_> {
    fn drop(&mut self) {
        self.blocked.away.lock().remove(&self.client_id);
        if self.for_lock {
            self.blocked.away_for_locks.fetch_sub(1, SeqCst);
        }
    }
}

impl Default for Blocked {
    fn default() -> Self {
        Self {
            empty: Engine::new(table(), 1, 0),
            count: AtomicUsize::new(0),
            inner: Mutex::default(),
            locks: LockQueues::default(),
            through_log: ThroughLog::default(),
            away_for_locks: AtomicUsize::new(0),
            away: parking_lot::Mutex::default(),
        }
    }
}

impl Inner {
    pub(crate) fn remove(&mut self, locks: &LockQueues, arrival: u64) -> Option<Waiter> {
        let waiter = self.waiters.remove(&arrival)?;
        self.by_client.remove(&waiter.client.id);
        for key in &waiter.keys {
            if waiter.row.group == Group::Lock {
                locks.leave(key, arrival);
            }
            if let Some(queue) = self.by_key.get_mut(key) {
                queue.retain(|other| *other != arrival);
                if queue.is_empty() {
                    self.by_key.remove(key);
                }
            }
        }
        Some(waiter)
    }
}

impl Blocked {
    pub(crate) fn inner(&self) -> MutexGuard<'_, Inner> {
        self.inner.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Whether any client waits. Commands that create a key check this under the shard's lock.
    #[inline]
    #[must_use]
    pub fn any(&self) -> bool {
        self.count.load(SeqCst) != 0
    }

    /// The queues of clients that wait for locks.
    #[must_use]
    pub fn locks(&self) -> &LockQueues {
        &self.locks
    }

    /// Counts a client of this node whose command waits at the leader.
    pub fn is_away(
        &self,
        client_id: u64,
        row: &'static Command,
        db: DbIndex,
        command: &[Vec<u8>],
    ) -> Away<'_> {
        let (args, mut keys): (Vec<_>, _) =
            (command.iter().map(Vec::as_slice).collect(), Vec::new());
        let _ = row.each_key(&args, |index, _| keys.push((db, command[index].clone())));
        self.away.lock().insert(client_id, (row, keys));
        let for_lock = row.group == Group::Lock;
        if for_lock {
            self.away_for_locks.fetch_add(1, SeqCst);
        }
        Away { blocked: self, client_id, for_lock }
    }

    /// How many clients of this node wait for locks in the leader's queues.
    #[must_use]
    pub fn away_for_locks(&self) -> usize {
        self.away_for_locks.load(SeqCst)
    }

    /// How many clients of other members wait in this node's queues.
    #[must_use]
    pub fn of_members(&self) -> usize {
        self.inner().waiters.values().filter(|waiter| waiter.member.is_some()).count()
    }

    /// Adds the keys that clients wait for, in this node's queues or from here at a leader. The value says whether
    /// one of those clients is also served when the key is deleted.
    pub fn add_awaited_keys(&self, all: &mut HashMap<Key, bool>) {
        let mut add = |row: &Command, keys: &[Key]| {
            for key in keys {
                *all.entry(key.clone()).or_default() |= row.flags.has(Flags::ENDS_WITH_KEY);
            }
        };
        self.inner().waiters.values().for_each(|waiter| add(waiter.row, &waiter.keys));
        self.away.lock().values().for_each(|(row, keys)| add(row, keys));
    }

    /// The keys of a database that clients wait for.
    #[must_use]
    pub fn keys_of(&self, db: DbIndex) -> Vec<Key> {
        self.inner().by_key.keys().filter(|key| key.0 == db).cloned().collect()
    }

    /// The keys that XREADGROUP waits for. Its clients are also served when the key is deleted.
    #[must_use]
    pub fn keys_of_groups(&self) -> Vec<Key> {
        if !self.any() {
            return Vec::new();
        }
        let inner = self.inner();
        let readers =
            inner.waiters.values().filter(|waiter| waiter.row.flags.has(Flags::ENDS_WITH_KEY));
        readers.flat_map(|waiter| waiter.keys.iter().cloned()).collect()
    }

    /// Removes a client from all queues, because it timed out, was unblocked or disconnected.
    pub fn leave(&self, client_id: u64) {
        let mut inner = self.inner();
        if let Some(arrival) = inner.by_client.get(&client_id).copied()
            && inner.remove(&self.locks, arrival).is_some()
        {
            self.count.fetch_sub(1, SeqCst);
        }
    }

    /// Removes a client from all queues, unless its command has been proposed. Returns whether it
    /// was removed.
    pub fn leave_unless_claimed(&self, client_id: u64) -> bool {
        {
            let inner = self.inner();
            let arrival = inner.by_client.get(&client_id);
            let waiter = arrival.and_then(|arrival| inner.waiters.get(arrival));
            if waiter.is_some_and(|waiter| waiter.claimed) {
                return false;
            }
        }
        self.leave(client_id);
        true
    }
}

/// State of the tasks that serve blocked clients.
#[derive(Debug, Default)]
pub(crate) struct ThroughLog {
    /// Numbers of serving rounds begun and ended, locks not counted.
    pub(crate) begun: AtomicU64,
    pub(crate) ended: AtomicU64,
    pub(crate) turned: tokio::sync::Notify,
    /// Held while the commands of a round for other keys than locks run, not until their commit.
    pub(crate) serving: tokio::sync::Mutex<()>,
    /// Notified when the command of another member's client has used its turn in that round.
    pub(crate) turn_used: tokio::sync::Notify,
    /// Locks whose queues are being served. The flag says whether the lock was touched again
    /// meanwhile.
    pub(crate) locks: Mutex<HashMap<Key, bool, RandomState>>,
}
