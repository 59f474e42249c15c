//! Serves blocked clients in a cluster: each waiting command is proposed again.
//!
//! Keys that this makes ready come back to `serve` as soon as it has run. Lists, sorted sets
//! and streams are served one key at a time, which keeps the order between them. Each lock is
//! served separately, from the head of its queue until a client is not granted the lock. None of
//! this is replicated: when a leader steps down, its waiting clients continue at the next leader,
//! those for locks with the AGE they have reached. The command of another member's client is
//! proposed by that member, once the leader tells it that its turn has come.

use std::collections::hash_map::Entry;
use std::sync::atomic::Ordering::SeqCst;
use std::sync::{Arc, PoisonError};
use std::time::Duration;

use futures_util::FutureExt;
use futures_util::future::{BoxFuture, join_all};
use holdfast_cluster::entry::batch::Items;
use holdfast_cluster::{Bounce, Outcome, Refusal};
use holdfast_commands::lock;
use holdfast_engine::Reply;
use holdfast_engine::command::{Flags, Group};
use holdfast_engine::effects::{Effects, EventClass, Wait};
use holdfast_engine::handler::{Command, Handler};
use holdfast_engine::record::Record;
use holdfast_engine::time::DbIndex;
use tokio::sync::oneshot;
use tokio::task::JoinHandle;

use super::super::{cluster, groups, rights, tally};
use crate::node::Node;
use crate::node::waiters::{Blocked, Key, MemberTurns, Waiter};
use crate::session::Kill;
use crate::session::client::Unblock;
use crate::task;

/// A waiting command that is about to be proposed.
struct Claim {
    arrival: u64,
    row: &'static Command,
    args: Vec<Vec<u8>>,
    db: DbIndex,
    items: Items,
    member: Option<MemberTurns>,
}

type End = Result<Vec<Outcome>, Refusal>;

/// A waiting command that has had its turn.
enum Running {
    Ended(End),
    /// It has run, so the next one may. Its outcome waits for the commit.
    Commits(BoxFuture<'static, End>),
}

/// Result of serving one waiting client.
enum Served {
    /// It got its reply, or has disconnected.
    Yes,
    /// It keeps waiting.
    No(Option<Wait>),
}

/// Which clients may be served now.
#[derive(Debug, Clone, Copy)]
enum Turn {
    /// Clients that wait for this lock. They may be served whatever the key holds.
    Lock,
    /// Clients that wait for a key whose value belongs to this group, or which does not exist.
    Key(Option<Group>),
}

impl Blocked {
    /// [`Blocked::serve`] in a cluster. Returns at once; the work runs in tasks. The channel ends with
    /// that for other keys than locks.
    pub(crate) fn serve_through_log(
        &self,
        node: &Arc<Node>,
        ready: Vec<Key>,
    ) -> Option<oneshot::Receiver<()>> {
        self.send_on_strays(node, &ready);
        if node.replica.raft().is_some_and(|raft| !raft.leads()) {
            // Some clients may have blocked just after this node stepped down.
            self.move_away();
            self.serve_reads(node, &ready);
            return None;
        }
        let others: Vec<Key> =
            ready.iter().filter(|key| self.is_awaited_by_others(key)).cloned().collect();
        for key in ready {
            if self.locks.is_awaited(key.0, &key.1) && self.begins_turn(&key) {
                let node = Arc::clone(node);
                task::spawn(async move { node.replica.blocked.serve_lock(&node, key).await });
            }
        }
        if others.is_empty() {
            return None;
        }
        // Nobody waits for a round on keys that are gone: the pop that emptied them may be another round's.
        let exists = |(db, key): &Key| node.replica.engine.group_of(*db, key, node.now()).is_some();
        let is_awaited = self.locks.is_empty() || others.iter().any(exists);
        self.through_log.begun.fetch_add(1, SeqCst);
        let (node, (done, served)) = (Arc::clone(node), oneshot::channel());
        task::spawn(async move {
            let blocked = &node.replica.blocked;
            let serving = blocked.through_log.serving.lock().await;
            let commits = blocked.serve_others(&node, others).await;
            drop(serving);
            join_all(commits).await;
            blocked.through_log.ended.fetch_add(1, SeqCst);
            blocked.through_log.turned.notify_waiters();
            drop(done);
        });
        is_awaited.then_some(served)
    }

    /// Makes the clients that wait for keys of another Raft group continue there.
    fn send_on_strays(&self, node: &Node, keys: &[Key]) {
        let keyspace = node.replica.engine.keyspace();
        if keys.iter().all(|(_, key)| keyspace.owns(key)) {
            return;
        }
        let strays: Vec<u64> = {
            let inner = self.inner();
            let foreign = keys.iter().filter(|(_, key)| !keyspace.owns(key));
            let arrivals = foreign.filter_map(|key| inner.by_key.get(key)).flatten().copied();
            arrivals
                .filter(|arrival| inner.waiters.get(arrival).is_some_and(|one| !one.claimed))
                .collect()
        };
        strays.into_iter().for_each(|arrival| self.send_on(arrival));
    }

    fn is_awaited_by_others(&self, key: &Key) -> bool {
        let inner = self.inner();
        inner.by_key.get(key).is_some_and(|all| all.len() > self.locks.len_of(key.0, &key.1))
    }

    /// Waits, 1 s at most, until all keys that are ready now, and those that become ready by that,
    /// have been served. Locks are not waited for. Only for commands that every member runs: a batch
    /// that runs ahead waits for just the clients that it has woken.
    pub async fn served(&self) {
        const PATIENCE: Duration = Duration::from_secs(1);
        /// Stop after this many rounds, because other clients may make keys ready all the time.
        const CHAIN_LEN_MAX: usize = 8;
        let all_ended = async {
            for _ in 0..CHAIN_LEN_MAX {
                let begun = self.through_log.begun.load(SeqCst);
                if self.through_log.ended.load(SeqCst) >= begun {
                    return;
                }
                self.turns_end(begun).await;
            }
        };
        let _ = tokio::time::timeout(PATIENCE, all_ended).await;
    }

    /// Waits until `count` rounds have ended.
    async fn turns_end(&self, count: u64) {
        loop {
            let turned = self.through_log.turned.notified();
            if self.through_log.ended.load(SeqCst) >= count {
                return;
            }
            turned.await;
        }
    }

    /// Runs the waiting commands in order. Returns the tasks that answer them at their commit.
    async fn serve_others(&self, node: &Arc<Node>, ready: Vec<Key>) -> Vec<JoinHandle<()>> {
        let mut commits = Vec::new();
        for key in ready {
            let arrivals: Vec<u64> =
                self.inner().by_key.get(&key).into_iter().flatten().copied().collect();
            for arrival in arrivals {
                let group = node.replica.engine.group_of(key.0, &key.1, node.now());
                if self.is_read(arrival) {
                    if group == Some(Group::Stream) {
                        self.serve_read(node, (arrival, &key));
                    }
                    continue;
                }
                let Some(claim) = self.claim(node, arrival, Turn::Key(group)) else { continue };
                match self.run_claim(node, &claim).await {
                    Running::Ended(end) => {
                        if let Served::No(Some(Wait { retry_at: Some(at), .. })) =
                            self.answer(node, claim, end)
                        {
                            self.locks.look_by(&key, at);
                        }
                    }
                    Running::Commits(end) => {
                        let node = Arc::clone(node);
                        commits.push(task::spawn(async move {
                            let blocked = &node.replica.blocked;
                            if let Served::No(_) = blocked.answer(&node, claim, end.await) {
                                // Rounds may have passed it by meanwhile.
                                blocked.serve_later(&node, arrival);
                            }
                        }));
                    }
                }
            }
        }
        commits
    }

    /// Serves the reads that wait on this node while another node is the leader.
    fn serve_reads(&self, node: &Arc<Node>, ready: &[Key]) {
        for key in ready {
            let arrivals: Vec<u64> =
                self.inner().by_key.get(key).into_iter().flatten().copied().collect();
            for arrival in arrivals {
                if self.is_read(arrival)
                    && node.replica.engine.group_of(key.0, &key.1, node.now())
                        == Some(Group::Stream)
                {
                    self.serve_read(node, (arrival, key));
                }
            }
        }
    }

    fn is_read(&self, arrival: u64) -> bool {
        let inner = self.inner();
        let waiter = inner.waiters.get(&arrival);
        waiter.is_some_and(|waiter| matches!(waiter.row.handler, Handler::Wait(_)))
    }

    /// Serves a waiting read from this node's data. This is linearizable, because the write that
    /// made the key ready was committed and applied after the read began to wait. A leader's data may
    /// have more, so there the read runs like a write, whose reply waits for the commit.
    fn serve_read(&self, node: &Arc<Node>, waiting: (u64, &Key)) {
        let is_of_member =
            self.inner().waiters.get(&waiting.0).is_some_and(|one| one.member.is_some());
        if is_of_member || node.replica.raft().is_some_and(|raft| raft.runs_ahead()) {
            let Some(claim) = self.claim(node, waiting.0, Turn::Key(Some(Group::Stream))) else {
                // It may be running already, and have missed this change.
                return self.serve_later(node, waiting.0);
            };
            let node = Arc::clone(node);
            task::spawn(async move { _ = node.replica.blocked.propose(&node, claim).await });
            return;
        }
        let mut effects = Effects::new(EventClass::NONE);
        let mut inner = self.inner();
        if self.serve_one(node, &mut inner, waiting, &mut effects) {
            self.count.fetch_sub(1, SeqCst);
        }
    }

    /// Whether no task serves the lock's queue yet. A task that does is told to check the queue
    /// again.
    fn begins_turn(&self, key: &Key) -> bool {
        let mut locks = self.through_log.locks.lock().unwrap_or_else(PoisonError::into_inner);
        match locks.entry(key.clone()) {
            Entry::Occupied(mut turn) => {
                turn.insert(true);
                false
            }
            Entry::Vacant(turn) => {
                turn.insert(false);
                true
            }
        }
    }

    /// Ends a turn, unless the lock was touched since it began. Returns whether it has ended.
    fn ends_turn(&self, key: &Key) -> bool {
        let mut locks = self.through_log.locks.lock().unwrap_or_else(PoisonError::into_inner);
        match locks.get_mut(key) {
            Some(again) if *again => {
                *again = false;
                false
            }
            _ => {
                locks.remove(key);
                true
            }
        }
    }

    async fn serve_lock(&self, node: &Arc<Node>, key: Key) {
        loop {
            self.serve_queue(node, &key).await;
            if self.ends_turn(&key) {
                return;
            }
        }
    }

    /// Serves a lock's queue from its head. If the head cannot get the lock, no client behind it
    /// can, because readers do not overtake writers.
    async fn serve_queue(&self, node: &Arc<Node>, key: &Key) {
        let arrivals: Vec<u64> =
            self.inner().by_key.get(key).into_iter().flatten().copied().collect();
        for arrival in arrivals {
            // Usually the lock is still held. Checking that first saves a log entry.
            let now = node.proposal_time();
            let closed = |record: &Record| lock::closed_until(record, now);
            if let Some(until) = node.replica.engine.look_at(key.0, &key.1, now, closed).flatten() {
                self.locks.look_again(key, until);
                return;
            }
            let Some(claim) = self.claim(node, arrival, Turn::Lock) else { continue };
            if let Served::No(wait) = self.propose(node, claim).await {
                self.locks.look_again(key, wait.and_then(|wait| wait.retry_at));
                return;
            }
        }
    }

    /// Marks a waiting client as being served and returns its proposal, if it may be served now.
    fn claim(&self, node: &Node, arrival: u64, turn: Turn) -> Option<Claim> {
        let mut inner = self.inner();
        let waiter = inner.waiters.get_mut(&arrival)?;
        let leaves = waiter.client.is_unblocked() || waiter.client.killed() != Kill::No;
        let (is_lock, group) = (waiter.row.group == Group::Lock, waiter.row.group);
        let is_its_turn = match turn {
            Turn::Lock => is_lock,
            Turn::Key(held) => {
                !is_lock && (held == Some(group) || waiter.row.flags.has(Flags::ENDS_WITH_KEY))
            }
        };
        if !is_its_turn || waiter.claimed || leaves {
            return None;
        }
        let args: Vec<&[u8]> = waiter.args.iter().map(Vec::as_slice).collect();
        // The permissions of another member's client are checked by that member.
        if waiter.member.is_none()
            && let Some(error) = rights::refuses_waiter(node, &waiter.client, &args)
        {
            let waiter = inner.remove(&self.locks, arrival)?;
            self.count.fetch_sub(1, SeqCst);
            waiter.client.unblock(Unblock::Served(Reply::error(error), waiter.db));
            return None;
        }
        waiter.claimed = true;
        waiter.client.hold_pushes(true);
        let mut items = Items::default();
        items.sent_by(cluster::sender_of_waiting(node, waiter.client.id));
        items.command(waiter.db, waiter.touch, &args);
        let (row, db, args) = (waiter.row, waiter.db, waiter.args.clone());
        let member = waiter.member.clone();
        Some(Claim { arrival, row, args, db, items, member })
    }

    /// Proposes a waiting command. The client then gets the reply or keeps waiting.
    async fn propose(&self, node: &Arc<Node>, claim: Claim) -> Served {
        let end = match self.run_claim(node, &claim).await {
            Running::Ended(end) => end,
            Running::Commits(end) => end.await,
        };
        self.answer(node, claim, end)
    }

    /// Runs a waiting command, or lets its member do that.
    async fn run_claim(&self, node: &Node, claim: &Claim) -> Running {
        if let Some(member) = &claim.member {
            // The member reads only what is committed. With an earlier turn it would find nothing, and get no other.
            if let (Handler::Wait(_), Some(raft)) = (claim.row.handler, node.replica.raft()) {
                let end = raft.submit(&claim.items).await;
                if !matches!(end.as_deref(), Ok([Outcome::Reply { .. }])) {
                    return Running::Ended(end);
                }
            }
            let (used, (tell, told)) = (self.through_log.turn_used.notified(), oneshot::channel());
            // If the member is gone, the channel is closed and the client is removed.
            let _ = member.send(tell);
            let mut told = told.map(|told| told.unwrap_or(Err(Refusal::Unknown))).boxed();
            return tokio::select! {
                biased;
                end = &mut told => Running::Ended(end),
                () = used => Running::Commits(told),
            };
        }
        let Some(raft) = node.replica.raft().map(Arc::clone) else {
            return Running::Ended(Err(Refusal::NotLeader));
        };
        match raft.begin(&claim.items).await.map(|begun| (begun.wait(), begun)) {
            Ok((Some(wait), _)) => Running::Ended(Ok(vec![Outcome::Wait(wait)])),
            Ok((None, begun)) => Running::Commits(async move { raft.finish(begun).await }.boxed()),
            Err(refusal) => Running::Ended(Err(refusal)),
        }
    }

    /// Gives a client the reply of its command, or lets it keep waiting.
    fn answer(&self, node: &Arc<Node>, claim: Claim, outcome: End) -> Served {
        let Claim { arrival, row, args, db, .. } = claim;
        let has_failed = !matches!(outcome.as_deref(), Ok([Outcome::Reply { .. }]));
        if has_failed && matches!(row.handler, Handler::Wait(_)) {
            // A read keeps waiting on this node, whoever leads.
            self.unclaim(arrival);
            if !matches!(outcome.as_deref(), Ok([Outcome::Wait(_)])) {
                self.serve_later(node, arrival);
            }
            return Served::No(None);
        }
        let args: Vec<&[u8]> = args.iter().map(Vec::as_slice).collect();
        let (reply, took_us) = match outcome {
            Ok(outcomes) => match outcomes.into_iter().next() {
                Some(Outcome::Reply { reply, took_us, .. }) => (reply, took_us),
                Some(Outcome::Bounced(Bounce::Locked)) => {
                    self.unclaim(arrival);
                    return Served::No(Some(groups::wait_for_slot(node)));
                }
                Some(Outcome::Bounced(_)) => {
                    self.send_on(arrival);
                    return Served::Yes;
                }
                Some(Outcome::Wait(wait)) => {
                    self.unclaim(arrival);
                    // A split leaves claimed clients where they are.
                    let keys = self.inner().waiters.get(&arrival).map(|one| one.keys.clone());
                    self.send_on_strays(node, &keys.unwrap_or_default());
                    return Served::No(Some(wait));
                }
                Some(Outcome::Transaction(_)) | None => {
                    self.unclaim(arrival);
                    return Served::No(None);
                }
            },
            Err(Refusal::NotLeader | Refusal::NoQuorum) => {
                // The command was not executed.
                self.send_on(arrival);
                return Served::Yes;
            }
            Err(refusal) => (Reply::error(refusal.into()), 0),
        };
        let waiter = self.inner().remove(&self.locks, arrival);
        let Some(waiter) = waiter else {
            // The client disconnected meanwhile.
            self.give_back(node, row, &args, db, &reply);
            return Served::Yes;
        };
        self.count.fetch_sub(1, SeqCst);
        tally::note_duration(node, &waiter.client, row, &args, took_us);
        if row.group == Group::Lock && !reply.is_error() {
            let now_us = node.clock.monotonic_us();
            self.locks.count_served(now_us.saturating_sub(waiter.arrived_us));
        }
        waiter.client.unblock(Unblock::Served(reply, waiter.db));
        Served::Yes
    }

    /// Looks at the keys of a waiting read again after a moment.
    fn serve_later(&self, node: &Arc<Node>, arrival: u64) {
        const DELAY: Duration = Duration::from_millis(10);
        let keys = self.inner().waiters.get(&arrival).map(|waiter| waiter.keys.clone());
        let node = Arc::clone(node);
        task::spawn(async move {
            tokio::time::sleep(DELAY).await;
            node.replica.blocked.serve_through_log(&node, keys.unwrap_or_default());
        });
    }

    fn unclaim(&self, arrival: u64) {
        if let Some(waiter) = self.inner().waiters.get_mut(&arrival) {
            waiter.claimed = false;
            waiter.client.hold_pushes(false);
        }
    }

    /// Makes a waiting client continue at the next leader.
    fn send_on(&self, arrival: u64) {
        if let Some(waiter) = self.inner().remove(&self.locks, arrival) {
            self.count.fetch_sub(1, SeqCst);
            waiter.client.unblock(Unblock::Moved);
        }
    }

    /// Makes all waiting clients continue at the next leader, because this node no longer leads.
    /// Reads keep waiting here.
    pub fn move_away(&self) {
        let waiting: Vec<u64> = {
            let inner = self.inner();
            let stays =
                |waiter: &Waiter| waiter.claimed || matches!(waiter.row.handler, Handler::Wait(_));
            let leaving = inner.waiters.iter().filter(|(_, waiter)| !stays(waiter));
            leaving.map(|(arrival, _)| *arrival).collect()
        };
        waiting.into_iter().for_each(|arrival| self.send_on(arrival));
    }
}
