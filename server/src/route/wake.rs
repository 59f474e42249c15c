//! Serves clients that are blocked on keys, by BLPOP for example.
//!
//! `node::waiters` keeps the commands of blocked clients. The thread that creates a key also runs
//! the commands that wait for it, in their order of arrival. One lock is held meanwhile, so that
//! the order holds between threads. While no client is blocked, nothing takes that lock.
//! `through_log` does the same in a cluster.

mod through_log;
pub mod timer;

use holdfast_cluster::Access;
use holdfast_commands::lock::hold::RELEASE;
use std::collections::VecDeque;
use std::sync::Arc;
use std::sync::atomic::Ordering::SeqCst;

use holdfast_cluster::entry::batch::Items;
use holdfast_commands::lock::acquire::{ACQUIRE, patience};
use holdfast_engine::Reply;
use holdfast_engine::command::{Args, Flags, Group};
use holdfast_engine::context::{Context, Touch};
use holdfast_engine::effects::{Effects, EventClass, Notice};
use holdfast_engine::handler::Command;
use holdfast_engine::host::Alone;
use holdfast_engine::time::{DbIndex, UnixMillis};

use super::live::Live;
use super::run::waiting_for_keys;
use super::waiting::Waiting;
use super::{deliver, rights, tally};
use crate::context;
use crate::node::Node;
use crate::node::lock_queue::Queued;
use crate::node::waiters::{Blocked, Inner, Key, MemberTurns, Waiter};
use crate::session::client::Unblock;
use crate::session::tracking::{Reads, Tracked};
use crate::session::{Client, Kill};
use crate::task;

impl Blocked {
    /// Returns the answer of a blocking command that must queue behind other clients, because they
    /// wait for one of its keys. `None` if no client does: the command may run at once.
    #[must_use]
    pub fn queue_behind(
        &self,
        db: DbIndex,
        row: &'static Command,
        args: Args<'_>,
        now: UnixMillis,
    ) -> Option<Waiting> {
        if matches!(row.group, Group::Lock | Group::Stream) {
            // For locks the engine checks the queue itself, because a holder may acquire its lock
            // again at any time. Readers of a stream take nothing from each other.
            return None;
        }
        let inner = self.inner();
        let mut others = false;
        let _ = row.each_key(args, |index, _| {
            others |= inner.by_key.contains_key(&(db, args[index].to_vec()));
        });
        if !others {
            return None;
        }
        // On an empty engine the command returns its timeout. If its arguments are wrong, it need
        // not wait for its error.
        let mut effects = Effects::new(EventClass::NONE);
        self.empty.run(row, args, Context::at(now, 0), &Alone, &mut effects);
        effects.wait.map(waiting_for_keys)
    }

    /// Puts a client's command at the end of the queues of its keys, and serves those queues: a
    /// key may have appeared since the client looked.
    pub fn park(
        &self,
        node: &Arc<Node>,
        client: Arc<Client>,
        command: (&'static Command, Args<'_>),
        db: DbIndex,
        touch: Touch,
    ) {
        self.park_for(node, client, command, (db, touch), None);
    }

    /// As [`Blocked::park`], for a client of another member. `client` is a stand-in.
    pub fn park_for_member(
        &self,
        node: &Arc<Node>,
        client: Arc<Client>,
        command: (&'static Command, Args<'_>),
        db: DbIndex,
        turns: MemberTurns,
    ) {
        self.park_for(node, client, command, (db, Touch::Counts), Some(turns));
    }

    fn park_for(
        &self,
        node: &Arc<Node>,
        client: Arc<Client>,
        (row, args): (&'static Command, Args<'_>),
        (db, touch): (DbIndex, Touch),
        member: Option<MemberTurns>,
    ) {
        let context = context::new(db, node.now(), touch);
        let changed = node.replica.engine.arguments_of_wait(row, args, context);
        let changed: Option<Vec<&[u8]>> =
            changed.as_ref().map(|args| args.iter().map(Vec::as_slice).collect());
        let args = changed.as_deref().unwrap_or(args);
        let mut keys: Vec<Key> = Vec::new();
        let _ = row.each_key(args, |index, _| {
            let key = (db, args[index].to_vec());
            if !keys.contains(&key) {
                keys.push(key);
            }
        });
        client.begin_block();
        let arrived_us = node.clock.monotonic_us();
        {
            let mut inner = self.inner();
            inner.arrivals += 1;
            let arrival = inner.arrivals;
            for key in &keys {
                self.enqueue(&mut inner, key, (row, args), (arrival, client.id), arrived_us);
            }
            inner.by_client.insert(client.id, arrival);
            let args = args.iter().map(|arg| arg.to_vec()).collect();
            inner.waiters.insert(
                arrival,
                Waiter {
                    client,
                    row,
                    args,
                    db,
                    touch,
                    keys: keys.clone(),
                    arrived_us,
                    claimed: false,
                    member,
                },
            );
            self.count.fetch_add(1, SeqCst);
        }
        // Serving a key visits all its waiters, which thousands of arrivals cannot afford. A key that
        // is still absent has nothing for this one, and the command that creates it serves it.
        if row.group != Group::Lock && !row.flags.has(Flags::ENDS_WITH_KEY) {
            let engine = &node.replica.engine;
            keys.retain(|(_, key)| {
                engine.group_of(db, key, context.now).is_some() || !engine.keyspace().owns(key)
            });
        }
        self.serve(node, keys);
    }

    /// Adds an arrival to the queue of a key: at the end, except for a lock. Clients that wait for
    /// a lock are ordered by the time that they have waited.
    fn enqueue(
        &self,
        inner: &mut Inner,
        key: &Key,
        (row, args): (&'static Command, Args<'_>),
        (arrival, client_id): (u64, u64),
        arrived_us: u64,
    ) {
        let queue = inner.by_key.entry(key.clone()).or_default();
        let patience = if row.group == Group::Lock { patience(args) } else { None };
        let Some(patience) = patience else {
            queue.push_back(arrival);
            return;
        };
        let age_us = i64::try_from(patience.age_ms.saturating_mul(1000)).unwrap_or(i64::MAX);
        let since_us = i64::try_from(arrived_us).unwrap_or(i64::MAX).saturating_sub(age_us);
        let owner = patience.owner.to_vec();
        let before = self.locks.join(key, Queued { arrival, client_id, owner, since_us });
        if before + 1 == self.locks.len_of(key.0, &key.1) {
            queue.push_back(arrival);
            return;
        }
        let waiters = &inner.waiters;
        let is_lock = |arrival: &u64| {
            waiters.get(arrival).is_some_and(|waiter| waiter.row.group == Group::Lock)
        };
        let place = queue
            .iter()
            .enumerate()
            .filter(|(_, other)| is_lock(other))
            .nth(before)
            .map_or(queue.len(), |(at, _)| at);
        queue.insert(place, arrival);
    }

    /// Releases a lock that was granted to a client which disconnected before it got the reply.
    /// Invariant: not if its owner has asked again on another connection, and so relies on it.
    pub fn give_back(
        &self,
        node: &Arc<Node>,
        row: &Command,
        args: Args<'_>,
        db: DbIndex,
        reply: &Reply,
    ) {
        let Reply::Record(fields) = reply else { return };
        let Some((_, Reply::Integer(token))) = fields.first() else { return };
        if !row.is(&ACQUIRE) {
            return;
        }
        let token = token.to_string();
        let args = [RELEASE.name.as_bytes(), args[1], args[2], token.as_bytes(), b"UNCONFIRMED"];
        if let Some(groups) = node.groups.get().map(Arc::clone) {
            let mut items = Items::default();
            items.command(db, Touch::No, &args);
            // If this fails, the lock expires.
            task::spawn(async move { groups.run_one(Access::Write, items).await });
            return;
        }
        let mut effects = Effects::new(deliver::wanted_events(node));
        let context = context::new(db, node.now(), Touch::No);
        node.replica.engine.run(&RELEASE, &args, context, &Live::new(node), &mut effects);
        deliver::deliver(node, &mut effects, None);
    }

    /// Runs the commands that wait for the `ready` keys, in order of arrival. Then serves the keys
    /// that become ready by that.
    pub fn serve(&self, node: &Arc<Node>, ready: Vec<Key>) {
        if !self.any() {
            return;
        }
        if node.replica.raft().is_some() {
            self.serve_through_log(node, ready);
            return;
        }
        let mut effects = Effects::new(deliver::wanted_events(node));
        // The effects of each served client, if any client uses tracking: with NOLOOP a client gets
        // no invalidations for its own changes.
        let mut of_clients = Vec::new();
        let mut queue = VecDeque::from(ready);
        let mut inner = self.inner();
        while let Some(key) = queue.pop_front() {
            let arrivals: Vec<u64> = inner
                .by_key
                .get(&key)
                .map(|queue| queue.iter().copied().collect())
                .unwrap_or_default();
            // If the first client in a lock's queue cannot get the lock, no client behind it can,
            // because readers do not overtake writers. A key that does not exist serves no other
            // client either.
            let (mut closed, mut absent) = (false, false);
            for arrival in arrivals {
                let Some(waiter) = inner.waiters.get(&arrival) else { continue };
                if waiter.client.is_unblocked() || waiter.client.killed() != Kill::No {
                    // The client removes itself from the queues.
                    continue;
                }
                let is_lock = waiter.row.group == Group::Lock;
                if !is_lock {
                    let ends_with_key = waiter.row.flags.has(Flags::ENDS_WITH_KEY);
                    if absent && !ends_with_key {
                        continue;
                    }
                    let group = node.replica.engine.group_of(key.0, &key.1, node.now());
                    absent = group.is_none();
                    if group != Some(waiter.row.group) && !ends_with_key {
                        continue;
                    }
                } else if closed {
                    continue;
                }
                let client_id = waiter.client.id;
                if !self.serve_one(node, &mut inner, (arrival, &key), &mut effects) {
                    closed |= is_lock;
                    continue;
                }
                self.count.fetch_sub(1, SeqCst);
                // Keys that the served command created are served after those that were ready
                // before.
                effects.notices.retain(|notice| match notice {
                    Notice::Ready(db, key) | Notice::StreamExpired(db, key) => {
                        queue.push_back((*db, key.to_vec()));
                        false
                    }
                    Notice::ReadyDb(_)
                    | Notice::Event(_)
                    | Notice::Message(_)
                    | Notice::Flushed(_) => true,
                });
                if node.tracking.any() {
                    let wanted = deliver::wanted_events(node);
                    let own = std::mem::replace(&mut effects, Effects::new(wanted));
                    of_clients.push((Tracked::new(client_id, Reads::Untracked), own));
                }
            }
        }
        drop(inner);
        for (by, mut effects) in of_clients {
            deliver::deliver(node, &mut effects, Some(&by));
        }
        deliver::deliver(node, &mut effects, None);
    }

    /// Runs one waiting command. Returns whether the client was served.
    fn serve_one(
        &self,
        node: &Arc<Node>,
        inner: &mut Inner,
        (arrival, key): (u64, &Key),
        effects: &mut Effects,
    ) -> bool {
        let Some(waiter) = inner.waiters.get(&arrival) else {
            return false;
        };
        // A client that was unblocked otherwise, or killed, removes itself from the queues.
        if waiter.client.is_unblocked() || waiter.client.killed() != Kill::No {
            return false;
        }
        let args: Vec<&[u8]> = waiter.args.iter().map(Vec::as_slice).collect();
        if let Some(error) = rights::refuses_waiter(node, &waiter.client, &args) {
            let db = waiter.db;
            if let Some(waiter) = inner.remove(&self.locks, arrival) {
                waiter.client.unblock(Unblock::Served(Reply::error(error), db));
            }
            return true;
        }
        let now =
            node.replica.log_time().map_or_else(|| node.now(), |applied| applied.settled_time());
        let context = context::new(waiter.db, now, waiter.touch);
        let began_us = node.clock.monotonic_us();
        let is_lock = waiter.row.group == Group::Lock;
        let live = Live::new(node).next_in_queue();
        let outcome = node.replica.engine.run(waiter.row, &args, context, &live, effects);
        if let Some(wait) = effects.wait.take() {
            if is_lock {
                self.locks.look_again(key, wait.retry_at);
            } else if let Some(at) = wait.retry_at {
                self.locks.look_by(key, at);
            }
            return false;
        }
        let now_us = node.clock.monotonic_us();
        tally::note_duration(node, &waiter.client, waiter.row, &args, now_us - began_us);
        if is_lock && !outcome.reply.is_error() {
            self.locks.count_served(now_us.saturating_sub(waiter.arrived_us));
        }
        let db = waiter.db;
        if let Some(waiter) = inner.remove(&self.locks, arrival) {
            waiter.client.unblock(Unblock::Served(outcome.reply, db));
        }
        true
    }
}
