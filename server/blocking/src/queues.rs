//! The commands that wait for keys, in their order of arrival.
//!
//! One server runs them within the command that makes a key ready ([`Queues::serve`]), under one lock, so that the
//! order holds between threads. A leader first claims one, because its reply must wait for the commit. While no
//! client is blocked, nothing takes that lock.

use std::collections::{BTreeMap, BTreeSet, HashMap, VecDeque};
use std::sync::Arc;
use std::sync::atomic::AtomicUsize;
use std::sync::atomic::Ordering::SeqCst;
use std::time::Duration;

use holdfast_commands::lock::acquire::patience;
use holdfast_commands::table;
use holdfast_engine::Reply;
use holdfast_engine::command::{Args, Flags, Group};
use holdfast_engine::context::Context;
use holdfast_engine::effects::{Effects, EventClass, Notice, Wait};
use holdfast_engine::engine::Engine;
use holdfast_engine::handler::Command;
use holdfast_engine::host::Alone;
use holdfast_engine::time::{DbIndex, UnixMillis};
use parking_lot::Mutex;
use tokio::sync::oneshot;
use tokio::time::{Instant, Interval, sleep};

use crate::locks::{LockQueues, Queued};
use crate::waiter::{BlockingCommand, Key, Progress, Waiter};

/// The queues of locks are checked this often without a reason: if some unforeseen change has shortened a plain key's
/// TTL, its waiters must not stay blocked.
pub const SWEEP_INTERVAL: Duration = Duration::from_secs(1);

struct Entry {
    waiter: Arc<Waiter>,
    keys: Vec<Key>,
    arrived: Instant,
    /// Whether its command is running in a cluster. Then it cannot leave.
    is_claimed: bool,
    reply: oneshot::Sender<Reply>,
}

/// Ordered maps, so that a simulation repeats itself.
#[derive(Default)]
struct State {
    by_key: BTreeMap<Key, VecDeque<u64>>,
    by_arrival: BTreeMap<u64, Entry>,
    arrivals: u64,
}

impl State {
    fn arrivals_of(&self, key: &Key) -> Vec<u64> {
        self.by_key.get(key).into_iter().flatten().copied().collect()
    }
}

/// Which waiters of a key may run.
#[derive(Debug, Clone, Copy)]
pub enum Eligible {
    /// Those that wait for a lock, whatever the key holds.
    ForLock,
    /// The others, for a value of this type or an absent key.
    ForValue(Option<Group>),
}

/// The result of running a waiting command.
#[derive(Debug)]
pub enum Attempt {
    /// It is over.
    Served {
        /// Its reply.
        reply: Reply,
        /// How long it has run.
        took_us: u64,
    },
    /// It has found nothing.
    Waits(Wait),
}

/// A waiter's place in the queues, which it leaves on drop.
pub struct Place<'a> {
    queues: &'a Queues,
    arrival: u64,
    /// Closed without a reply if the command has not run, and must wait at another leader.
    pub reply: oneshot::Receiver<Reply>,
}

impl Place<'_> {
    /// Leaves the queues, unless the command is running. Returns whether it has left. It may have been served before.
    #[must_use]
    pub fn try_leave(&self) -> bool {
        let mut state = self.queues.state.lock();
        let is_claimed = state.by_arrival.get(&self.arrival).is_some_and(|entry| entry.is_claimed);
        if !is_claimed {
            self.queues.remove(&mut state, self.arrival);
        }
        !is_claimed
    }
}

impl Drop for Place<'_> {
    fn drop(&mut self) {
        self.queues.dismiss(self.arrival);
    }
}

/// The clients that wait for the keys of one data set.
pub struct Queues {
    /// An engine without keys. Commands run on it to find out their timeout.
    empty: Engine,
    count: AtomicUsize,
    state: Mutex<State>,
    locks: LockQueues,
    /// The commands of this node's clients that wait at a leader, by client.
    forwarded: Mutex<BTreeMap<u64, BlockingCommand>>,
}

impl std::fmt::Debug for Queues {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Queues").field("count", &self.count).finish_non_exhaustive()
    }
}

impl Default for Queues {
    fn default() -> Self {
        let (count, state, locks, forwarded) = Default::default();
        Self { empty: Engine::new(table(), 1, 0), count, state, locks, forwarded }
    }
}

impl Queues {
    /// Whether any client waits. Commands that create a key check this under the shard's lock.
    #[inline]
    #[must_use]
    pub fn any(&self) -> bool {
        self.count.load(SeqCst) != 0
    }

    /// The queues of clients that wait for locks.
    #[inline]
    #[must_use]
    pub fn locks(&self) -> &LockQueues {
        &self.locks
    }

    /// The wait of a blocking command that must queue behind other clients; `None` if it may run at once.
    #[must_use]
    pub fn queue_behind(
        &self,
        db: DbIndex,
        row: &'static Command,
        args: Args<'_>,
        now: UnixMillis,
    ) -> Option<Wait> {
        if matches!(row.group, Group::Lock | Group::Stream) {
            // For locks the engine checks the queue itself, because a holder may acquire its lock
            // again at any time. Readers of a stream take nothing from each other.
            return None;
        }
        let (state, mut is_awaited) = (self.state.lock(), false);
        let _ = row.each_key(args, |index, _| {
            is_awaited |= state.by_key.contains_key(&(db, args[index].to_vec()));
        });
        if !is_awaited {
            return None;
        }
        // If its arguments are wrong, it need not wait for its error.
        let mut effects = Effects::new(EventClass::NONE);
        self.empty.run(row, args, Context::at(now, 0), &Alone, &mut effects);
        effects.wait
    }

    /// Puts a command into the queues of its keys. Also returns the keys that the caller must serve now, because they
    /// may have become ready since the command has looked.
    pub fn park(
        &self,
        mut waiter: Waiter,
        engine: &Engine,
        now: UnixMillis,
    ) -> (Place<'_>, Vec<Key>) {
        let command = &mut waiter.command;
        let context = Context { touch: command.touch, ..Context::in_db(command.db, now) };
        if let Some(args) = engine.arguments_of_wait(command.row, &command.arg_slices(), context) {
            command.args = args;
        }
        let (mut keys, wakes_on_any_change) = (command.keys(), command.wakes_on_any_change());
        waiter.notify(Progress::Queued);

        let (mut state, (sender, reply)) = (self.state.lock(), oneshot::channel());
        state.arrivals += 1;
        let arrival = state.arrivals;
        keys.iter().for_each(|key| self.enqueue(&mut state, key, &waiter, arrival));
        let entry = Entry {
            waiter: Arc::new(waiter),
            keys: keys.clone(),
            arrived: Instant::now(),
            is_claimed: false,
            reply: sender,
        };
        state.by_arrival.insert(arrival, entry);
        self.count.fetch_add(1, SeqCst);
        drop(state);

        // Serving a key visits all its waiters, which thousands of arrivals cannot afford. A key that
        // is still absent has nothing for this one, and the command that creates it serves it.
        keys.retain(|(db, key)| {
            wakes_on_any_change
                || engine.group_of(*db, key, now).is_some()
                || !engine.keyspace().owns(key)
        });
        (Place { queues: self, arrival, reply }, keys)
    }

    /// Adds an arrival at the end of a key's queue. Waiters for a lock are ordered by the time that they have waited.
    fn enqueue(&self, state: &mut State, key: &Key, waiter: &Waiter, arrival: u64) {
        let (queue, args) =
            (state.by_key.entry(key.clone()).or_default(), waiter.command.arg_slices());
        let Some(patience) = waiter.command.is_lock().then(|| patience(&args)).flatten() else {
            return queue.push_back(arrival);
        };
        let age_us = i64::try_from(patience.age_ms.saturating_mul(1000)).unwrap_or(i64::MAX);
        let (since_us, owner) =
            (self.locks.now_us().saturating_sub(age_us), patience.owner.to_vec());
        let before =
            self.locks.join(key, Queued { arrival, client_id: waiter.client_id, owner, since_us });
        if before + 1 == self.locks.len_of(key.0, &key.1) {
            return queue.push_back(arrival);
        }
        let mut of_locks =
            (0..queue.len()).filter(|at| state.by_arrival[&queue[*at]].waiter.command.is_lock());
        let at = of_locks.nth(before).unwrap_or(queue.len());
        queue.insert(at, arrival);
    }

    fn remove(&self, state: &mut State, arrival: u64) -> Option<Entry> {
        let entry = state.by_arrival.remove(&arrival)?;
        for key in &entry.keys {
            if entry.waiter.command.is_lock() {
                self.locks.leave(key, arrival);
            }
            let queue = state
                .by_key
                .get_mut(key)
                .expect("Invariant: a waiter is in the queue of each of its keys");
            queue.retain(|other| *other != arrival);
            if queue.is_empty() {
                state.by_key.remove(key);
            }
        }
        self.count.fetch_sub(1, SeqCst);
        Some(entry)
    }

    /// A waiter, if it may run now. One that has lost its permissions gets its error instead.
    fn runnable(&self, state: &mut State, arrival: u64, eligible: Eligible) -> Option<Arc<Waiter>> {
        let waiter = &state.by_arrival.get(&arrival).filter(|entry| !entry.is_claimed)?.waiter;
        let command = &waiter.command;
        let is_eligible = match eligible {
            Eligible::ForLock => command.is_lock(),
            Eligible::ForValue(group) => {
                !command.is_lock()
                    && (group == Some(command.row.group) || command.wakes_on_any_change())
            }
        };
        if !is_eligible || waiter.client().is_some_and(|client| !client.is_waiting()) {
            return None;
        }
        if let Some(Err(error)) =
            waiter.client().map(|client| client.check_permissions(&command.arg_slices()))
        {
            self.reply_to(state, arrival, Reply::error(error), None);
            return None;
        }
        Some(Arc::clone(waiter))
    }

    /// Invariant: the client is notified before it can see the reply, or the notice could end its next wait.
    fn reply_to(&self, state: &mut State, arrival: u64, reply: Reply, took_us: Option<u64>) {
        let Some(entry) = self.remove(state, arrival) else { return };
        let command = &entry.waiter.command;
        if command.is_lock() && !reply.is_error() {
            self.locks.count_served(entry.arrived.elapsed().as_micros() as u64);
        }
        entry.waiter.notify(Progress::Served { command, took_us });
        let _ = entry.reply.send(reply);
    }

    /// Lets `run` try the commands that wait for the `ready` keys, in their order. It appends the keys that become
    /// ready by that, and returns `None` to pass a waiter over. `type_of` tells what a key holds.
    pub fn serve(
        &self,
        ready: Vec<Key>,
        type_of: impl Fn(&Key) -> Option<Group>,
        mut run: impl FnMut(&Waiter, &mut VecDeque<Key>) -> Option<Attempt>,
    ) {
        let (mut ready, mut state) = (VecDeque::from(ready), self.state.lock());
        while let Some(key) = ready.pop_front() {
            // If the first client in a lock's queue cannot get the lock, no client behind it can,
            // because readers do not overtake writers. A key that does not exist stays so.
            let (mut is_closed, mut is_absent) = (false, false);
            for arrival in state.arrivals_of(&key) {
                let is_lock = state.by_arrival[&arrival].waiter.command.is_lock();
                let eligible = match is_lock {
                    true if is_closed => continue,
                    true => Eligible::ForLock,
                    false => Eligible::ForValue(if is_absent { None } else { type_of(&key) }),
                };
                is_absent |= matches!(eligible, Eligible::ForValue(None));
                match self
                    .runnable(&mut state, arrival, eligible)
                    .and_then(|waiter| run(&waiter, &mut ready))
                {
                    Some(Attempt::Served { reply, took_us }) => {
                        self.reply_to(&mut state, arrival, reply, Some(took_us))
                    }
                    Some(Attempt::Waits(wait)) if is_lock => {
                        is_closed = true;
                        self.locks.look_again(&key, wait.retry_at);
                    }
                    Some(Attempt::Waits(Wait { retry_at: Some(at), .. })) => {
                        self.locks.look_by(&key, at)
                    }
                    Some(Attempt::Waits(_)) | None => {}
                }
            }
        }
    }

    /// The waiters of a key in their order, each with the number of its arrival.
    #[must_use]
    pub fn waiters_of(&self, key: &Key) -> Vec<(u64, Arc<Waiter>)> {
        let state = self.state.lock();
        let arrivals = state.by_key.get(key).into_iter().flatten();
        arrivals.map(|arrival| (*arrival, Arc::clone(&state.by_arrival[arrival].waiter))).collect()
    }

    /// The keys of a waiter; none if it has left.
    #[must_use]
    pub fn keys_of(&self, arrival: u64) -> Vec<Key> {
        self.state
            .lock()
            .by_arrival
            .get(&arrival)
            .map(|entry| entry.keys.clone())
            .unwrap_or_default()
    }

    /// Whether a command waits for the value of a key, and not for a lock.
    #[must_use]
    pub fn is_value_awaited(&self, key: &Key) -> bool {
        self.state
            .lock()
            .by_key
            .get(key)
            .is_some_and(|queue| queue.len() > self.locks.len_of(key.0, &key.1))
    }

    /// Marks a waiter as running, if it may run now. [`Self::complete`], [`Self::release`] or [`Self::dismiss`] must follow.
    #[must_use]
    pub fn claim(&self, arrival: u64, eligible: Eligible) -> bool {
        let mut state = self.state.lock();
        let Some(waiter) = self.runnable(&mut state, arrival, eligible) else { return false };
        state.by_arrival.entry(arrival).and_modify(|entry| entry.is_claimed = true);
        waiter.notify(Progress::Running);
        true
    }

    /// Gives a claimed waiter its reply.
    pub fn complete(&self, arrival: u64, reply: Reply, took_us: u64) {
        self.reply_to(&mut self.state.lock(), arrival, reply, Some(took_us));
    }

    /// Lets a claimed waiter go on waiting in its place.
    pub fn release(&self, arrival: u64) {
        if let Some(entry) = self.state.lock().by_arrival.get_mut(&arrival) {
            assert!(entry.is_claimed, "Invariant: a claim ends once");
            entry.is_claimed = false;
            entry.waiter.notify(Progress::StillWaiting);
        }
    }

    /// Removes a waiter whose command has not run, so that it queues anew.
    pub fn dismiss(&self, arrival: u64) {
        self.remove(&mut self.state.lock(), arrival);
    }

    /// Dismisses the waiters of a key that another group owns now, except those that are running.
    pub fn dismiss_key(&self, key: &Key) {
        let mut state = self.state.lock();
        for arrival in state.arrivals_of(key) {
            if !state.by_arrival[&arrival].is_claimed {
                self.remove(&mut state, arrival);
            }
        }
    }

    /// Dismisses all that only a leader can serve, except those that are running.
    pub fn dismiss_writes(&self) {
        let mut state = self.state.lock();
        let writes = state
            .by_arrival
            .iter()
            .filter(|(_, entry)| !entry.is_claimed && !entry.waiter.command.is_read());
        for arrival in writes.map(|(arrival, _)| *arrival).collect::<Vec<_>>() {
            self.remove(&mut state, arrival);
        }
    }

    /// Appends the keys that a notice makes ready.
    pub fn add_ready_keys(&self, notice: &Notice, ready: &mut Vec<Key>) {
        match notice {
            Notice::Ready(db, key) | Notice::StreamExpired(db, key) => {
                ready.push((*db, key.to_vec()))
            }
            Notice::ReadyDb(db) => {
                ready.extend(self.state.lock().by_key.keys().filter(|key| key.0 == *db).cloned())
            }
            Notice::Flushed(_) if self.any() => {
                let state = self.state.lock();
                let woken = state
                    .by_arrival
                    .values()
                    .filter(|entry| entry.waiter.command.wakes_on_any_change());
                ready.extend(
                    woken
                        .flat_map(|entry| &entry.keys)
                        .collect::<BTreeSet<_>>()
                        .into_iter()
                        .cloned(),
                );
            }
            Notice::Flushed(_) | Notice::Event(_) | Notice::Message(_) => {}
        }
    }

    /// Waits until time alone may have made keys ready, and returns them. `sweeps` ticks at [`SWEEP_INTERVAL`].
    pub async fn next_due(&self, sweeps: &mut Interval, now: impl Fn() -> UnixMillis) -> Vec<Key> {
        loop {
            let delay_ms =
                self.locks.next_look().map(|at| u64::try_from(at.ms_since(now())).unwrap_or(0));
            let keys = tokio::select! {
                biased;
                _ = sweeps.tick() => self.locks.keys(),
                () = sleep(Duration::from_millis(delay_ms.unwrap_or(0))), if delay_ms.is_some() => self.locks.due(now()),
                () = self.locks.sooner.notified() => continue,
            };
            if !keys.is_empty() {
                return keys;
            }
        }
    }

    /// Counts a client of this node whose command waits at a leader, until the result is dropped.
    #[must_use]
    pub fn note_forwarded(&self, client_id: u64, command: BlockingCommand) -> impl Sized + '_ {
        struct Forwarded<'a>(&'a Queues, u64);
        impl Drop for Forwarded<'_> {
            fn drop(&mut self) {
                self.0.forwarded.lock().remove(&self.1);
            }
        }
        self.forwarded.lock().insert(client_id, command);
        Forwarded(self, client_id)
    }

    /// How many clients of this node wait for locks in the leader's queues.
    #[must_use]
    pub fn forwarded_lock_waiters(&self) -> usize {
        self.forwarded.lock().values().filter(|command| command.is_lock()).count()
    }

    /// How many clients of other members wait in these queues.
    #[must_use]
    pub fn remote_waiters(&self) -> usize {
        self.state
            .lock()
            .by_arrival
            .values()
            .filter(|entry| entry.waiter.client().is_none())
            .count()
    }

    /// Adds the keys that clients wait for, in these queues or from here at a leader. The value says whether
    /// one of those clients is also served when the key is deleted.
    pub fn add_awaited_keys(&self, all: &mut HashMap<Key, bool>) {
        let mut add = |command: &BlockingCommand| {
            for key in command.keys() {
                *all.entry(key).or_default() |= command.row.flags.has(Flags::ENDS_WITH_KEY);
            }
        };
        self.state.lock().by_arrival.values().for_each(|entry| add(&entry.waiter.command));
        self.forwarded.lock().values().for_each(add);
    }
}
