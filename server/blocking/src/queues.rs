//! The commands that wait for keys, in their order of arrival.
//!
//! They run within the command that makes a key ready ([`Queues::serve`]), on one server and at a leader. One thread at
//! a time serves a key, so that the order holds. Invariant: no command runs under the lock of the queues, because it may
//! wait for a shard. A waiter is *claimed* instead, and cannot leave meanwhile. While no client is blocked, nothing
//! takes a lock here.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::hash::BuildHasher;
use std::sync::Arc;
use std::sync::atomic::AtomicUsize;
use std::sync::atomic::Ordering::SeqCst;
use std::time::Duration;

use foldhash::fast::FixedState;
use holdfast_commands::lock::acquire::patience;
use holdfast_commands::stream::read::may_find;
use holdfast_commands::table;
use holdfast_engine::Reply;
use holdfast_engine::command::{Args, Group};
use holdfast_engine::context::Context;
use holdfast_engine::effects::{Effects, EventClass, Notice, Wait};
use holdfast_engine::engine::Engine;
use holdfast_engine::handler::Command;
use holdfast_engine::host::Alone;
use holdfast_engine::record::Record;
use holdfast_engine::time::{ClockMillis, DbIndex};
use parking_lot::{Mutex, MutexGuard};
use tokio::sync::oneshot;
use tokio::time::{Interval, sleep, timeout};

use crate::awaited::{Awaited, AwaitedKeys};
use crate::elsewhere::Elsewhere;
use crate::line::{Lane, Line, Rank};
use crate::locks::{LockQueues, Queued};
use crate::polls::Timeouts;
use crate::state::{Claim, Entry, State};
use crate::waiter::{BlockingCommand, Key, Progress, Served, Waiter};

/// The queues of locks are checked this often without a reason: if some unforeseen change has shortened a plain key's
/// TTL, its waiters must not stay blocked.
pub const SWEEP_INTERVAL: Duration = Duration::from_secs(1);
/// Keys share so many locks for their service.
const SERVICE_LOCKS: usize = 32;
/// A thread that waits longer for the service of a key counts as stalled.
const SERVICE_WAIT: Duration = Duration::from_millis(1);
/// How often a waiter that wants to leave looks whether it is still claimed.
const LEAVE_RETRY: Duration = Duration::from_millis(1);

/// What has come of a waiter in [`Queues::serve`].
#[derive(Debug)]
pub enum Attempt {
    /// It is over.
    Served(Served),
    /// It has found nothing.
    Waits(Wait),
    /// It has run at a leader, and gives way to the next waiter. [`Queues::complete`] or [`Queues::dismiss`] must follow.
    Commits,
    /// It has not run, and must queue anew.
    Dismissed,
    /// It has not run, because only its own node can send it. Nobody passes it.
    NeedsTurn,
}

/// Tries the waiter with this number of arrival, and appends the keys that become ready.
type Run<'a> = dyn FnMut(u64, &Waiter, &mut VecDeque<Key>) -> Attempt + 'a;

/// What the attempt at a waiter means for those behind it.
enum Step {
    Next,
    FoundNothing,
    NeedsTurn,
}

/// A waiter's place in the queues, which it leaves on drop.
pub struct Place<'a> {
    queues: &'a Queues,
    arrival: u64,
    /// Closed without a reply if the command has not run, and must queue anew.
    pub reply: oneshot::Receiver<Served>,
}

impl Place<'_> {
    /// Leaves the queues, once the command is not running. `None` if it has not run, and now never will.
    ///
    /// # Cancel safety
    /// Nothing is lost when the future is dropped.
    pub async fn leave(&mut self) -> Option<Served> {
        while !self.try_leave() {
            if let Ok(served) = timeout(LEAVE_RETRY, &mut self.reply).await {
                return served.ok();
            }
        }
        self.reply.try_recv().ok()
    }

    fn try_leave(&self) -> bool {
        let mut state = self.queues.state.lock();
        let is_claimed =
            state.by_arrival.get(&self.arrival).is_some_and(|entry| entry.claim.is_some());
        if !is_claimed {
            if let Some(Entry { lane: Lane::Lock, keys, .. }) = state.by_arrival.get(&self.arrival)
            {
                self.queues.locks.note_timeout(&keys[0], self.arrival);
            }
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
    /// Held while a key is served.
    services: [Mutex<()>; SERVICE_LOCKS],
    locks: LockQueues,
    elsewhere: Elsewhere,
    awaited: Arc<Awaited>,
}

impl std::fmt::Debug for Queues {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Queues").field("count", &self.count).finish_non_exhaustive()
    }
}

impl Default for Queues {
    fn default() -> Self {
        let (count, state, services, locks, awaited) = Default::default();
        let elsewhere = Elsewhere::new(&awaited);
        Self {
            empty: Engine::new(table(), 1, 0),
            count,
            state,
            services,
            locks,
            elsewhere,
            awaited,
        }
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

    /// The clients of this node that wait at a leader.
    #[must_use]
    pub fn elsewhere(&self) -> &Elsewhere {
        &self.elsewhere
    }

    /// The wait of a blocking command that must queue behind other clients; `None` if it may run at once.
    #[must_use]
    pub fn queue_behind(
        &self,
        db: DbIndex,
        row: &'static Command,
        args: Args<'_>,
        engine: &Engine,
        now: ClockMillis,
    ) -> Option<Wait> {
        if matches!(row.group, Group::Lock | Group::Stream) {
            // For locks the engine checks the queue itself, because a holder may acquire its lock
            // again at any time. Readers of a stream take nothing from each other.
            return None;
        }
        let (state, mut is_awaited) = (self.state.lock(), false);
        let _ = row.each_key(args, |index, _| {
            is_awaited |= state.has_lane(&(db, args[index].to_vec()), Lane::awaits_key);
        });
        drop(state);
        if !is_awaited || meets_wrong_type(db, row, args, engine, now) {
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
        now: ClockMillis,
    ) -> (Place<'_>, Vec<Key>) {
        let command = &mut waiter.command;
        let context = Context { touch: command.touch, ..Context::in_db(command.db, now) };
        if let Some(args) = engine.arguments_of_wait(command.row, &command.arg_slices(), context) {
            command.args = args;
        }
        let (keys, wakes_on_any_change) = (command.keys(), command.wakes_on_any_change());
        let lane = Lane::of(command);
        self.awaited.add(command);
        waiter.notify(Progress::Queued);

        let (mut state, (sender, reply)) = (self.state.lock(), oneshot::channel());
        let (rank, began_us) = self.enqueue(&mut state, &keys, &lane, &waiter);
        let waiter = Arc::new(waiter);
        let entry = Entry {
            waiter: Arc::clone(&waiter),
            keys: keys.clone(),
            lane: lane.clone(),
            rank,
            began_us,
            claim: None,
            reply: sender,
        };
        state.by_arrival.insert(rank.arrival, entry);
        state.remote_count += usize::from(waiter.client().is_none());
        self.count.fetch_add(1, SeqCst);
        drop(state);

        // A key that is still absent has nothing for this waiter, and the command that creates it serves it.
        // The service of a stream runs all its readers, so each that arrives looks for itself.
        let args = waiter.command.arg_slices();
        let may_serve = |lane: Lane, (db, key): &Key| {
            let may_take = |record: &Record| lane != Lane::Readers || may_find(&args, key, record);
            wakes_on_any_change
                || lane.awaits_key() && engine.look_at(*db, key, now, may_take) == Some(true)
                || !engine.keyspace().owns(key)
        };
        let ready = keys.into_iter().enumerate().filter_map(|(nth, key)| {
            may_serve(lane.at_key(waiter.command.row, nth), &key).then_some(key)
        });
        (Place { queues: self, arrival: rank.arrival, reply }, ready.collect())
    }

    /// Adds a waiter at the end of the lines of its keys. Those for a lock are ordered by the time that they have waited.
    /// Also returns [`Entry::began_us`].
    fn enqueue(
        &self,
        state: &mut State,
        keys: &[Key],
        lane: &Lane,
        waiter: &Waiter,
    ) -> (Rank, i64) {
        state.arrivals += 1;
        let (arrival, mut since_us) = (state.arrivals, self.locks.now_us());
        let mut began_us = since_us;
        if *lane == Lane::Lock
            && let Some(patience) = patience(&waiter.command.arg_slices())
        {
            let age_us = i64::try_from(patience.age_ms.saturating_mul(1000)).unwrap_or(i64::MAX);
            since_us = since_us.saturating_sub(age_us);
            let timeouts = self.locks.take_timeouts(&keys[0], patience.owner);
            began_us = timeouts.map_or(since_us, |earlier| earlier.first_wait_us.min(since_us));
            since_us =
                since_us.min(timeouts.and_then(Timeouts::waiting_since_us).unwrap_or(since_us));
            let (owner, delegation) = (patience.owner.to_vec(), waiter.delegation().cloned());
            let queued = Queued {
                arrival,
                client_id: waiter.client_id,
                owner,
                since_us,
                delegation,
                timeouts,
            };
            self.locks.join(&keys[0], queued);
        }
        let rank = Rank { since_us, arrival };
        for (nth, key) in keys.iter().enumerate() {
            let line = state.by_key.entry(key.clone()).or_default();
            line.join(lane.at_key(waiter.command.row, nth), rank);
        }
        (rank, began_us)
    }

    /// Takes a waiter out of the lines of its keys.
    fn dequeue(&self, state: &mut State, arrival: u64) {
        let Some(entry) = state.by_arrival.get_mut(&arrival) else { return };
        for (nth, key) in std::mem::take(&mut entry.keys).into_iter().enumerate() {
            if entry.lane == Lane::Lock {
                self.locks.leave(&key, arrival);
            }
            let line = state.by_key.get_mut(&key);
            let line = line.expect("Invariant: a waiter is in the line of each of its keys");
            line.leave(&entry.lane.at_key(entry.waiter.command.row, nth), entry.rank);
            if line.is_empty() {
                state.by_key.remove(&key);
            }
        }
    }

    fn remove(&self, state: &mut State, arrival: u64) -> Option<Entry> {
        self.dequeue(state, arrival);
        let entry = state.by_arrival.remove(&arrival)?;
        state.remote_count -= usize::from(entry.waiter.client().is_none());
        self.awaited.remove(&entry.waiter.command);
        self.count.fetch_sub(1, SeqCst);
        Some(entry)
    }

    /// Claims a waiter, if it may run now. One that has lost its permissions gets its error instead.
    fn try_claim(&self, state: &mut State, arrival: u64, claim: Claim) -> Option<Arc<Waiter>> {
        let entry = state.by_arrival.get_mut(&arrival)?;
        if let Some(Claim::Runs { has_missed }) = &mut entry.claim {
            *has_missed = true;
        }
        let waiter = &entry.waiter;
        if entry.claim.is_some() || waiter.is_absent() {
            return None;
        }
        if let Some(Err(error)) =
            waiter.client().map(|client| client.check_permissions(&waiter.command.arg_slices()))
        {
            self.reply_to(state, arrival, Reply::error(error), None);
            return None;
        }
        entry.claim = Some(claim);
        Some(Arc::clone(waiter))
    }

    /// Invariant: the client is notified before it can see the reply, or the notice could end its next wait.
    fn reply_to(&self, state: &mut State, arrival: u64, reply: Reply, took_us: Option<u64>) {
        let Some(entry) = self.remove(state, arrival) else { return };
        let command = &entry.waiter.command;
        if command.is_lock() && !reply.is_error() {
            self.locks.count_served(entry.began_us);
        }
        entry.waiter.notify(Progress::Served { command, took_us });
        let _ = entry.reply.send(Served { reply, took_us: took_us.unwrap_or(0) });
    }

    /// Lets `run` try the commands that wait for the `ready` keys of `engine`, in their order. It gets the number of
    /// each arrival, and appends the keys that become ready. Returns the keys whose next waiter has or needs a turn.
    pub fn serve(
        &self,
        ready: Vec<Key>,
        (engine, now): (&Engine, &dyn Fn() -> ClockMillis),
        run: &mut Run<'_>,
    ) -> Vec<Key> {
        self.serve_lanes(ready, Lane::awaits_key, (engine, now), run)
    }

    /// As [`Self::serve`], for the reads of this node's clients alone.
    pub fn serve_readers(
        &self,
        ready: Vec<Key>,
        (engine, now): (&Engine, &dyn Fn() -> ClockMillis),
        read: impl Fn(&BlockingCommand) -> Attempt,
    ) {
        self.serve_lanes(
            ready,
            |lane| *lane == Lane::Readers,
            (engine, now),
            &mut |_, waiter, _| {
                waiter.client().map_or(Attempt::NeedsTurn, |_| read(&waiter.command))
            },
        );
    }

    fn serve_lanes(
        &self,
        ready: Vec<Key>,
        is_wanted: fn(&Lane) -> bool,
        (engine, now): (&Engine, &dyn Fn() -> ClockMillis),
        run: &mut Run<'_>,
    ) -> Vec<Key> {
        let (mut ready, mut need_turns) = (VecDeque::from(ready), Vec::new());
        while let Some(key) = ready.pop_front() {
            if !self.state.lock().has_lane(&key, is_wanted) {
                continue;
            }
            let _service = self.lock_service(&key, engine);
            let mut heads = BTreeMap::new();
            heads.extend(self.state.lock().by_key.get(&key).into_iter().flat_map(Line::heads));
            while let Some((rank, lane)) = heads.pop_first() {
                if !is_wanted(&lane) || !lane.runs_on(engine.group_of(key.0, &key.1, now())) {
                    continue;
                }
                let goes_on = match self.attempt(&key, rank.arrival, &mut ready, run) {
                    Step::Next => true,
                    Step::FoundNothing => !lane.is_uniform(),
                    Step::NeedsTurn => {
                        if need_turns.last() != Some(&key) {
                            need_turns.push(key.clone());
                        }
                        lane == Lane::Readers
                    }
                };
                let behind = || self.state.lock().by_key.get(&key)?.behind(&lane, rank);
                if let Some(next) = goes_on.then(behind).flatten() {
                    heads.insert(next, lane);
                }
            }
        }
        need_turns
    }

    fn lock_service(&self, key: &Key, engine: &Engine) -> MutexGuard<'_, ()> {
        let service = &self.services[FixedState::default().hash_one(key) as usize % SERVICE_LOCKS];
        let stall = || engine.keyspace().stalls().wait(|| service.lock());
        service.try_lock_for(SERVICE_WAIT).unwrap_or_else(stall)
    }

    /// Lets `run` try one waiter of `key`.
    fn attempt(
        &self,
        key: &Key,
        arrival: u64,
        ready: &mut VecDeque<Key>,
        run: &mut Run<'_>,
    ) -> Step {
        let mut state = self.state.lock();
        let Some(waiter) = self.try_claim(&mut state, arrival, Claim::Runs { has_missed: false })
        else {
            // One that has run is in no line, and has only just left it.
            let has_turn =
                |entry: &Entry| entry.claim == Some(Claim::Held) && !entry.keys.is_empty();
            let has_turn = state.by_arrival.get(&arrival).is_some_and(has_turn);
            return if has_turn { Step::NeedsTurn } else { Step::Next };
        };
        let attempt = MutexGuard::unlocked(&mut state, || run(arrival, &waiter, ready));
        let Some(entry) = state.by_arrival.get_mut(&arrival) else { return Step::Next };
        if entry.claim.take() == Some(Claim::Runs { has_missed: true }) {
            ready.extend(entry.keys.iter().cloned());
        }
        match attempt {
            Attempt::Served(Served { reply, took_us }) => {
                self.reply_to(&mut state, arrival, reply, Some(took_us))
            }
            Attempt::Commits => {
                entry.claim = Some(Claim::Held);
                self.dequeue(&mut state, arrival);
            }
            Attempt::Dismissed => drop(self.remove(&mut state, arrival)),
            Attempt::NeedsTurn => return Step::NeedsTurn,
            Attempt::Waits(Wait { retry_at, .. }) => {
                match retry_at {
                    _ if entry.lane == Lane::Lock => self.locks.look_again(key, retry_at),
                    Some(at) => self.locks.look_by(key, at),
                    None => {}
                }
                return Step::FoundNothing;
            }
        }
        Step::Next
    }

    /// The waiters of a key in their order, each with the number of its arrival.
    #[must_use]
    pub fn waiters_of(&self, key: &Key) -> Vec<(u64, Arc<Waiter>)> {
        let state = self.state.lock();
        let arrivals = state.arrivals_of(key, Lane::awaits_key).into_iter();
        arrivals.map(|arrival| (arrival, Arc::clone(&state.by_arrival[&arrival].waiter))).collect()
    }

    /// All keys that waiters name.
    #[must_use]
    pub fn keys(&self) -> Vec<Key> {
        self.state.lock().by_key.keys().cloned().collect()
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
        self.state.lock().has_lane(key, |lane| lane.awaits_key() && *lane != Lane::Lock)
    }

    /// Claims a waiter for a turn, if it may run on a key of this type. [`Self::complete`], [`Self::release`] or
    /// [`Self::dismiss`] must follow.
    #[must_use]
    pub fn claim(&self, arrival: u64, held: Option<Group>) -> bool {
        let mut state = self.state.lock();
        let may_run = state.by_arrival.get(&arrival).is_some_and(|entry| entry.lane.runs_on(held));
        let waiter = may_run.then(|| self.try_claim(&mut state, arrival, Claim::Held)).flatten();
        waiter.inspect(|waiter| waiter.notify(Progress::Running)).is_some()
    }

    /// Gives a claimed waiter its reply.
    pub fn complete(&self, arrival: u64, reply: Reply, took_us: u64) {
        self.reply_to(&mut self.state.lock(), arrival, reply, Some(took_us));
    }

    /// Lets a claimed waiter go on waiting in its place.
    pub fn release(&self, arrival: u64) {
        if let Some(entry) = self.state.lock().by_arrival.get_mut(&arrival) {
            assert_eq!(entry.claim.take(), Some(Claim::Held), "Invariant: a claim ends once");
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
        for arrival in state.arrivals_of(key, |_| true) {
            if state.by_arrival[&arrival].claim.is_none() {
                self.remove(&mut state, arrival);
            }
        }
    }

    /// Dismisses all that only a leader can serve, except those that are running.
    pub fn dismiss_writes(&self) {
        self.dismiss_where(|waiter| !waiter.command.is_read());
    }

    /// Dismisses all that only read, except those that are running.
    pub fn dismiss_reads(&self) {
        self.dismiss_where(|waiter| waiter.command.is_read());
    }

    fn dismiss_where(&self, is_chosen: impl Fn(&Waiter) -> bool) {
        let mut state = self.state.lock();
        let chosen = state
            .by_arrival
            .iter()
            .filter(|(_, entry)| entry.claim.is_none() && is_chosen(&entry.waiter));
        for arrival in chosen.map(|(arrival, _)| *arrival).collect::<Vec<_>>() {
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
    pub async fn next_due(&self, sweeps: &mut Interval, now: impl Fn() -> ClockMillis) -> Vec<Key> {
        loop {
            let delay_ms =
                self.locks.next_look().map(|at| u64::try_from(at.ms_since(now())).unwrap_or(0));
            let keys = tokio::select! {
                biased;
                _ = sweeps.tick() => self.locks.sweep(),
                () = sleep(Duration::from_millis(delay_ms.unwrap_or(0))), if delay_ms.is_some() => self.locks.due(now()),
                () = self.locks.sooner.notified() => continue,
            };
            if !keys.is_empty() {
                return keys;
            }
        }
    }

    /// How many clients of other members wait in these queues.
    #[must_use]
    pub fn remote_waiters(&self) -> usize {
        self.state.lock().remote_count
    }

    /// Counts the keys that clients wait for, in these queues or from here at a leader.
    #[must_use]
    pub fn awaited_keys(&self) -> AwaitedKeys {
        self.awaited.keys()
    }
}

/// Whether the first of a pop's sources that exists has another type. No service would run it there, so it must run now to
/// get its error.
fn meets_wrong_type(
    db: DbIndex,
    row: &Command,
    args: Args<'_>,
    engine: &Engine,
    now: ClockMillis,
) -> bool {
    let (lane, mut nth, mut held) = (Lane::of_pop(row), 0, None);
    let _ = row.each_key(args, |index, _| {
        if held.is_none() && lane.at_key(row, nth).awaits_key() {
            held = engine.group_of(db, args[index], now);
        }
        nth += 1;
    });
    held.is_some() && !lane.runs_on(held)
}

#[cfg(test)]
mod tests;
