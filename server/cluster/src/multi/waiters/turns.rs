//! Serves the waiters of one of several groups. Each command runs again when its turn comes.
//!
//! Lists, sorted sets and streams are served one key at a time, which keeps the order between them. Each lock is served
//! separately. The command of another member's client is sent by that member, once it is told of its turn. None of this is
//! replicated: the waiters of a deposed leader queue at the next one, those for locks with the AGE that they have reached.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::SeqCst;
use std::sync::{Arc, Weak};
use std::time::Duration;

use futures_util::FutureExt;
use futures_util::future::{BoxFuture, OptionFuture, join_all};
use holdfast_blocking::{Key, Queues, Waiter, WaiterOrigin};
use holdfast_engine::Reply;
use holdfast_engine::command::Group;
use holdfast_engine::effects::Wait;
use holdfast_engine::time::ClockMillis;
use holdfast_raft::runtime::tasks;
use parking_lot::Mutex;
use tokio::sync::{Notify, oneshot, watch};
use tokio::time::{sleep, timeout};

use crate::entry::batch::DecodedBatch;
use crate::entry::outcome::{NOT_RUN, Outcome, Refusal, RetryReason};
use crate::leader::LeaderHandle;
use crate::leader::delegated::Delegations;
use crate::leader::executor::Executor;
use crate::leader::service::TurnService;
use crate::leader::uncommitted::Woken;
use crate::leader::waiter::{closed_until, items_of};
use crate::machine::readers::serve_readers;
use crate::protocol::requests::Origin;
use crate::replica::Replica;

/// A reply waits at most this long for the waiters that its command has woken.
const SERVED_TIMEOUT: Duration = Duration::from_secs(1);
/// Delay before the keys of a waiter are served again that a round may have passed by.
const RETRY: Duration = Duration::from_millis(10);
/// A member that was told of a turn must answer within this time. Otherwise its client loses its place.
pub(super) const TURN_TIMEOUT: Duration = Duration::from_secs(1);

type TurnResult = Result<Outcome, Refusal>;

/// A waiter that has had its turn.
enum Turn {
    Ended(TurnResult),
    /// It has run, so the next one may. Its outcome waits for the commit.
    Commits(BoxFuture<'static, TurnResult>),
}

/// How a waiter goes on whose slot a transaction has locked. It keeps its place.
pub(crate) fn wait_for_slot(now: ClockMillis) -> Wait {
    const DELAY_MS: i64 = 3;
    Wait { timeout_ms: None, retry_at: now.checked_add_ms(DELAY_MS) }
}

/// Gives the waiters of one replica their turns.
pub(crate) struct Turns {
    replica: Arc<Replica>,
    delegations: Weak<Delegations>,
    executor: Arc<Executor>,
    /// Held while the commands of a round for other keys than locks run, not until their commit.
    round: tokio::sync::Mutex<()>,
    rounds_begun: AtomicU64,
    rounds_ended: watch::Sender<u64>,
    /// Notified when the command of another member's client has used its turn in a round.
    turn_used: Notify,
    /// The locks whose queues are being served, each with whether it was touched again meanwhile.
    served_locks: Mutex<BTreeMap<Key, bool>>,
    /// The keys that will be served again shortly. Once each, or the retries of many readers would multiply.
    retried: Mutex<BTreeSet<Key>>,
}

impl Turns {
    pub(crate) fn new(leader: &LeaderHandle) -> Self {
        Self {
            replica: Arc::clone(leader.replica()),
            delegations: Arc::downgrade(leader.delegations()),
            executor: Arc::clone(leader.executor()),
            round: tokio::sync::Mutex::default(),
            rounds_begun: AtomicU64::default(),
            rounds_ended: watch::Sender::default(),
            turn_used: Notify::default(),
            served_locks: Mutex::default(),
            retried: Mutex::default(),
        }
    }

    fn queues(&self) -> &Queues {
        &self.replica.env().waiters
    }

    fn type_of(&self, (db, key): &Key) -> Option<Group> {
        self.replica.engine().group_of(*db, key, self.replica.applied().now())
    }

    /// Begins to serve the waiters of keys that have become ready.
    fn wake(self: &Arc<Self>, mut ready: Vec<Key>) -> Woken {
        if ready.is_empty() || !self.queues().any() {
            return None;
        }
        self.dismiss_strays(&ready);
        // Their members queue them again, for turns.
        self.delegations.upgrade().inspect(|delegations| delegations.dismiss_all());
        if !self.replica.leads() {
            // Some clients may have blocked just after this node stepped down.
            self.queues().dismiss_writes();
            ready.iter().for_each(|key| self.serve_reads(key));
            return None;
        }
        for key in ready.iter().filter(|(db, key)| self.queues().locks().is_awaited(*db, key)) {
            let is_served = *self
                .served_locks
                .lock()
                .entry(key.clone())
                .and_modify(|is_touched| *is_touched = true)
                .or_default();
            if !is_served {
                tasks::spawn(Arc::clone(self).serve_lock(key.clone()));
            }
        }
        ready.retain(|key| self.queues().is_value_awaited(key));
        if ready.is_empty() {
            return None;
        }
        // Nobody waits for a round on keys that are gone: the pop that emptied them may be another round's.
        let is_awaited =
            self.queues().locks().is_empty() || ready.iter().any(|key| self.type_of(key).is_some());
        self.rounds_begun.fetch_add(1, SeqCst);
        let round = tasks::detach(Arc::clone(self).serve_values(ready));
        is_awaited.then(|| async { _ = timeout(SERVED_TIMEOUT, round).await }.boxed())
    }

    /// Makes the waiters of keys that another group owns now queue there.
    fn dismiss_strays(&self, keys: &[Key]) {
        let strays = keys.iter().filter(|(_, key)| !self.replica.engine().keyspace().owns(key));
        strays.for_each(|key| self.queues().dismiss_key(key));
    }

    fn wake_later(self: &Arc<Self>, arrival: u64) {
        let (turns, mut keys) = (Arc::clone(self), self.queues().keys_of(arrival));
        keys.retain(|key| self.retried.lock().insert(key.clone()));
        if keys.is_empty() {
            return;
        }
        tasks::spawn(async move {
            sleep(RETRY).await;
            keys.iter().for_each(|key| _ = turns.retried.lock().remove(key));
            turns.wake(keys);
        });
    }

    /// One round: runs the waiters of these keys in their order, and answers each at its commit.
    async fn serve_values(self: Arc<Self>, ready: Vec<Key>) {
        let (round, mut commits) = (self.round.lock().await, Vec::new());
        for key in ready {
            self.serve_reads(&key);
            for (arrival, waiter) in self.queues().waiters_of(&key) {
                if waiter.command.is_read()
                    || waiter.command.is_lock()
                    || !self.queues().claim(arrival, self.type_of(&key))
                {
                    continue;
                }
                match self.give_turn(&waiter).await {
                    Turn::Ended(result) => {
                        if let Some(at) =
                            self.settle(arrival, &waiter, result).and_then(|wait| wait.retry_at)
                        {
                            self.queues().locks().look_by(&key, at);
                        }
                    }
                    Turn::Commits(result) => {
                        let turns = Arc::clone(&self);
                        commits.push(tasks::detach(async move {
                            if turns.settle(arrival, &waiter, result.await).is_some() {
                                turns.wake_later(arrival);
                            }
                        }));
                    }
                }
            }
        }
        drop(round);
        join_all(commits).await;
        self.rounds_ended.send_modify(|ended| *ended += 1);
    }

    /// Serves the reads that wait for a stream. A leader's data may have more than is committed, so there the read runs
    /// like a write, whose reply waits for the commit.
    fn serve_reads(self: &Arc<Self>, key: &Key) {
        if !self.queues().is_value_awaited(key) || self.type_of(key) != Some(Group::Stream) {
            return;
        }
        let runs_ahead = self.replica.runs_ahead();
        let is_direct =
            |waiter: &Waiter| !runs_ahead && waiter.command.is_read() && waiter.client().is_some();
        if !runs_ahead {
            serve_readers(self.replica.env(), self.replica.applied(), vec![key.clone()]);
        }
        for (arrival, waiter) in self.queues().waiters_of(key) {
            if !waiter.command.is_read() || is_direct(&waiter) {
                continue;
            }
            if self.queues().claim(arrival, Some(Group::Stream)) {
                let turns = Arc::clone(self);
                tasks::spawn(async move { _ = turns.serve(arrival, &waiter).await });
            } else {
                // It may be running already, and have missed this change.
                self.wake_later(arrival);
            }
        }
    }

    /// Serves the queue of a lock, again and again while the lock is touched meanwhile.
    async fn serve_lock(self: Arc<Self>, key: Key) {
        loop {
            self.grant_in_order(&key).await;
            let mut served = self.served_locks.lock();
            if !std::mem::take(served.get_mut(&key).expect("Invariant: one task serves a lock")) {
                served.remove(&key);
                return;
            }
        }
    }

    /// If the head of the queue cannot get the lock, no waiter behind it can, because readers do not overtake writers.
    async fn grant_in_order(self: &Arc<Self>, key: &Key) {
        for (arrival, waiter) in self.queues().waiters_of(key) {
            if let Some(until) =
                closed_until(self.replica.engine(), key.0, &key.1, self.replica.clock())
            {
                return self.queues().locks().look_again(key, until);
            }
            if waiter.command.is_lock()
                && self.queues().claim(arrival, None)
                && let Some(wait) = self.serve(arrival, &waiter).await
            {
                return self.queues().locks().look_again(key, wait.retry_at);
            }
        }
    }

    /// Runs a claimed waiter up to its commit. Returns how it goes on waiting, if it does.
    async fn serve(self: &Arc<Self>, arrival: u64, waiter: &Waiter) -> Option<Wait> {
        let result = self.give_turn(waiter).await.result().await;
        self.settle(arrival, waiter, result)
    }

    /// Runs the command of a claimed waiter, or lets its member send it.
    async fn give_turn(self: &Arc<Self>, waiter: &Waiter) -> Turn {
        let member = match &waiter.origin {
            WaiterOrigin::Local { .. } => return self.run(waiter).await,
            WaiterOrigin::Delegated(_) => return Turn::Ended(Ok(NOT_RUN)),
            WaiterOrigin::Parked(member) => member,
        };
        if waiter.command.is_read() {
            // The member reads only what is committed. With an earlier turn it would find nothing, and get no other.
            let result = self.run(waiter).await.result().await;
            if !matches!(result, Ok(Outcome::Reply { .. })) {
                return Turn::Ended(result);
            }
        }
        let (used, (sender, report)) = (self.turn_used.notified(), oneshot::channel());
        // If the member is gone, the channel is closed and the waiter is removed.
        let _ = member.send(sender);
        let mut result = async {
            Ok(report.await.map_err(|_| Refusal::Unknown)?.map_or(Reply::Nil.into(), Outcome::Wait))
        }
        .boxed();
        tokio::select! {
            biased;
            result = &mut result => Turn::Ended(result),
            () = used => Turn::Commits(result),
        }
    }

    /// It was admitted when it first came.
    async fn run(self: &Arc<Self>, waiter: &Waiter) -> Turn {
        let items = items_of(waiter, self.replica.peers().id());
        let mut batch = DecodedBatch::new(items.bytes(), None)
            .expect("Invariant: what is encoded here can be decoded");
        let mut ran = match Box::pin(self.executor.run(&mut batch, Origin::Leader)).await {
            Ok(ran) => ran,
            Err(refusal) => return Turn::Ended(Err(refusal)),
        };
        let woken = self.wake(ran.take_ready_keys());
        if let Some(wait) = ran.wait() {
            return Turn::Ended(Ok(Outcome::Wait(wait)));
        }
        Turn::Commits(Box::pin(async move {
            let outcome = ran.await?.pop().ok_or(Refusal::Unknown);
            OptionFuture::from(woken).await;
            outcome
        }))
    }

    /// Ends a claim with the result of its turn. Returns how the waiter goes on waiting here, if it does.
    fn settle(self: &Arc<Self>, arrival: u64, waiter: &Waiter, result: TurnResult) -> Option<Wait> {
        let queues = self.queues();
        match result {
            Ok(Outcome::Reply { reply, took_us, .. }) => queues.complete(arrival, reply, took_us),
            Ok(Outcome::Wait(wait)) => {
                queues.release(arrival);
                // A split and an election leave claimed waiters where they are.
                self.dismiss_strays(&queues.keys_of(arrival));
                if !self.replica.leads() {
                    queues.dismiss_writes();
                }
                return Some(wait);
            }
            // A read keeps waiting on this node, whoever leads.
            _ if waiter.command.is_read() => {
                queues.release(arrival);
                self.wake_later(arrival);
            }
            Ok(Outcome::NotExecuted(RetryReason::Locked)) => {
                queues.release(arrival);
                return Some(wait_for_slot(self.replica.clock()));
            }
            Ok(Outcome::NotExecuted(_)) | Err(Refusal::NotLeader | Refusal::NoQuorum) => {
                queues.dismiss(arrival)
            }
            Ok(Outcome::Transaction(_)) => unreachable!("Invariant: no transaction waits"),
            Err(refusal) => queues.complete(arrival, Reply::error(refusal.into()), 0),
        }
        None
    }
}

impl TurnService for Turns {
    fn begin(self: Arc<Self>, ready: Vec<Key>) -> Woken {
        self.wake(ready)
    }

    fn note_turn_used(&self) {
        self.turn_used.notify_waiters();
    }

    fn all_served(&self) -> BoxFuture<'_, ()> {
        /// Other clients may make keys ready all the time.
        const CHAIN_LEN_MAX: usize = 8;
        let chain = async {
            for _ in 0..CHAIN_LEN_MAX {
                let begun = self.rounds_begun.load(SeqCst);
                let _ = self.rounds_ended.subscribe().wait_for(|ended| *ended >= begun).await;
            }
        };
        Box::pin(async { _ = timeout(SERVED_TIMEOUT, chain).await })
    }
}

impl Turn {
    async fn result(self) -> TurnResult {
        match self {
            Self::Ended(result) => result,
            Self::Commits(result) => result.await,
        }
    }
}
