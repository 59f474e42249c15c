//! Loads snapshots, and switches the hooks of commands on and off.

use std::sync::Arc;
use std::sync::atomic::Ordering::{Acquire, Relaxed, Release};

use super::databases::Keyspace;
use super::hooks;
use super::place::{LockMode, Plan, SHARDS, ShardId};
use super::snapshot::Marks;
use super::told::{ReplicaSink, Told};
use super::view::View;
use crate::context::{Context, Touch};
use crate::effects::{Audience, Effects, EventClass, Notice};
use crate::error::CommandError;
use crate::host::{Alone, Host};
use crate::record::{Record, feed_of, is_lock};
use crate::time::{ClockMillis, DbIndex};
use crate::value::stream::feed::History;

impl Keyspace {
    /// The hooks for a command that has just locked its shards; 0 if it only reads.
    #[inline]
    pub(super) fn hooks_for(&self, mode: LockMode) -> u16 {
        match mode {
            LockMode::Read => 0,
            // The hooks of journal and snapshot are set while all shards are locked, so every
            // command that locks a shard later sees them.
            LockMode::Write => self.hooks.load(Relaxed),
        }
    }

    pub(crate) fn set_hook(&self, hook: u16, on: bool) {
        if on {
            self.hooks.fetch_or(hook, Release);
        } else {
            self.hooks.fetch_and(!hook, Release);
        }
    }

    /// Sets whether changes are written to the host's journal. Must be called while no command
    /// runs: before the first client, or at the cut of a snapshot.
    pub fn record_changes(&self, on: bool) {
        self.set_hook(hooks::JOURNAL, on);
    }

    /// Makes commands ask their host for a log from now on.
    pub fn use_log(&self) {
        self.set_hook(hooks::LOG, true);
    }

    /// Whether changes are written to the host's journal.
    #[must_use]
    pub fn records_changes(&self) -> bool {
        self.hooks.load(Acquire) & hooks::JOURNAL != 0
    }

    /// Sets the sink of replicas, to which nothing is told until [`Keyspace::tell_changes`]. Only
    /// the first call has an effect.
    pub fn tell_to(&self, replicas: Arc<dyn ReplicaSink>) {
        let _ = self.replicas.set(replicas);
    }

    /// Sets whether changes are told to replicas. To begin, call it at the cut of the snapshot that
    /// replicas get.
    pub fn tell_changes(&self, on: bool) {
        self.set_hook(hooks::TELL, on);
    }

    /// Makes replicas begin again with a snapshot.
    pub(super) fn restart_replicas(&self) {
        if let Some(replicas) = self.replicas.get() {
            self.tell_changes(false);
            replicas.replaced();
        }
    }

    /// Whether changes and messages are told to replicas.
    #[inline]
    #[must_use]
    pub fn has_replicas(&self) -> bool {
        self.hooks.load(Relaxed) & hooks::TELL != 0
    }

    /// Sends replicas, if there are any, a message for their subscribers. Call it after the changes that came before
    /// the message were told.
    pub fn tell_message(&self, audience: Audience, channel: &[u8], payload: &[u8]) {
        if self.has_replicas() {
            let mut told = Told::default();
            told.message(audience, channel, payload);
            self.tell(&told);
        }
    }

    /// Appends commands for replicas. The shards that they are about must be locked.
    pub(super) fn tell(&self, told: &Told) {
        if let Some(replicas) = self.replicas.get() {
            replicas.append(told);
        }
    }

    /// Tells replicas, if there are any, that a key has expired. Its shard must be locked.
    #[inline]
    pub(super) fn tell_expired(&self, db: DbIndex, record: &Record) {
        if self.has_replicas() && !is_lock(record) {
            let mut told = Told::default();
            told.removal(db, record.key());
            self.tell(&told);
        }
    }

    /// Makes room for `keys` keys that are about to be loaded. A table that grows reads all its
    /// records again.
    pub fn reserve(&self, db: DbIndex, keys: u64) {
        /// A file may lie. With this many keys in all databases, the tables take 150 MB.
        const KEYS_MAX: usize = 8 << 20;
        let shards = self.dbs.iter().filter_map(|db| db.get()).flat_map(|db| db.map.shards());
        let room: usize = shards.map(|shard| shard.read().capacity()).sum();
        let keys = usize::try_from(keys).unwrap_or(usize::MAX).min(KEYS_MAX.saturating_sub(room));
        let db = self.db(db);
        for (shard, side) in db.map.shards().iter().zip(&db.sides) {
            let mut table = shard.write();
            table.reserve(keys / SHARDS, |(record, _)| self.hash(record.key()));
            side.note_uncounted();
        }
    }

    /// Sets whether commands that may change keys are refused. The host supplies the error.
    pub fn refuse_changes(&self, on: bool) {
        self.set_hook(hooks::REFUSE, on);
    }

    /// Whether commands that may change keys are refused.
    #[must_use]
    pub fn refuses_changes(&self) -> bool {
        self.hooks.load(Acquire) & hooks::REFUSE != 0
    }

    /// Calls `run` while no command changes anything.
    ///
    /// # Errors
    /// `BUSY …` if a script holds shards for too long.
    pub fn at_rest<T>(&self, host: &dyn Host, run: impl FnOnce() -> T) -> Result<T, CommandError> {
        let _held = self.lock(&Plan::All, LockMode::Read, host)?;
        Ok(run())
    }

    /// Stores a record from a snapshot, whatever its key was before. `now` decides which keys have
    /// expired. Without an `access` value it counts as used then. Returns whether the key is new.
    pub fn load(
        &self,
        db: DbIndex,
        record: Record,
        version: u64,
        access: Option<u32>,
        now: ClockMillis,
    ) -> bool {
        let place = ShardId { db, shard: Self::shard_of(self.hash(record.key())) };
        let context = Context { db, touch: Touch::No, ..Context::at(now, version) };
        let mut effects = Effects::new(EventClass::NONE);
        let Ok(mut view) = View::lock(self, &Plan::One(place), LockMode::Write, context, &Alone)
        else {
            return false;
        };
        let (old, rule) = (view.peek(record.key()), feed_of(&record).map(|(_, rule)| rule));
        if rule.is_some() || old.and_then(feed_of).is_some() {
            self.list_feed(db, record.key(), rule);
        }
        let new = old.is_none();
        let used = access.map(|access| (record.key().to_vec(), access));
        view.put(record, &mut effects);
        if let Some((key, access)) = used
            && let Some(record) = view.peek(&key)
        {
            record.touch(access);
        }
        new
    }

    /// Restores the deletion marks of a shard from a snapshot.
    pub fn set_marks(&self, told: &Marks) {
        if told.db.0 < self.databases() && usize::from(told.shard) < SHARDS {
            self.db(told.db).sides[usize::from(told.shard)].set_marks(&told.marks);
        }
    }

    /// An empty keyspace with the same seed, limits and offset of dates. A snapshot is loaded into it, and then
    /// [`Keyspace::take_over`] moves the data here.
    #[must_use]
    pub fn stage(&self) -> Self {
        let staged = Self::new(self.databases(), self.seed);
        self.limits.each(|name, value| {
            staged.limits.set(name, value);
        });
        staged.set_date_offset(self.date_offset());
        staged.set_highest_date_offset(self.highest_date_offset());
        staged
    }

    /// Replaces all keys, deletion marks, leases and libraries by those of `staged`, which
    /// [`Keyspace::stage`] created. All shards are locked meanwhile, so a command sees either the
    /// old state or the new one, never a mix. The effects contain the old data, to be freed, and
    /// wake all blocked clients.
    ///
    /// # Errors
    /// If a script holds shards for too long. Nothing has changed then.
    pub fn take_over(&self, staged: &Self, context: Context) -> Result<Effects, CommandError> {
        let mut effects = Effects::new(EventClass::NONE);
        let mut view = View::lock(self, &Plan::All, LockMode::Write, context, &Alone)?;
        view.replace_all(staged, &mut effects);
        effects.notices.extend((0..self.databases()).map(|db| Notice::ReadyDb(DbIndex(db))));
        effects.notices.push(Notice::Flushed(None));
        self.set_date_offset(staged.date_offset());
        self.set_highest_date_offset(staged.highest_date_offset());
        self.restart_replicas();
        Ok(effects)
    }

    /// Appends `reset` to every change feed, after changes may have been lost that readers have seen.
    ///
    /// # Errors
    /// `BUSY …` if a script holds shards for too long.
    pub fn reset_feeds(
        &self,
        context: Context,
        host: &dyn Host,
        effects: &mut Effects,
    ) -> Result<(), CommandError> {
        if self.has_feeds() {
            let mut view = View::lock(self, &Plan::All, LockMode::Write, context, host)?;
            self.feeds().iter().for_each(|feed| view.reset(feed));
            view.append_pending(History::Lost, effects);
            view.finish(effects);
        }
        Ok(())
    }

    /// Copies the change feeds to `staged`, which is about to replace this data, and appends `reset` to them there.
    /// Returns the names of those that give way to a key of `staged`.
    ///
    /// # Errors
    /// See [`Keyspace::reset_feeds`].
    pub fn pass_feeds_to(
        &self,
        staged: &Self,
        context: Context,
    ) -> Result<Vec<Box<[u8]>>, CommandError> {
        let mut displaced = Vec::new();
        for feed in self.feeds().iter() {
            let (plan, db) = (Plan::One(feed.place), feed.place.db);
            // Keys that have expired count, because the source may still renew them.
            let context = Context::in_db(db, ClockMillis(0));
            if View::lock(staged, &plan, LockMode::Read, context, &Alone)?.peek(&feed.key).is_some()
            {
                displaced.push(feed.key.clone());
            } else if let Some(record) =
                View::lock(self, &plan, LockMode::Read, context, &Alone)?.peek(&feed.key)
            {
                staged.load(db, record.copy_under(&feed.key), record.version(), None, context.now);
            }
        }
        staged.reset_feeds(context, &Alone, &mut Effects::new(EventClass::NONE))?;
        Ok(displaced)
    }

    /// Whether there are no keys, leases or libraries, and no token was ever issued.
    #[must_use]
    pub fn is_pristine(&self, now: ClockMillis) -> bool {
        let locks = self.locks();
        self.sizes(now).iter().all(|(_, size)| size.keys == 0)
            && locks.token() == 0
            && locks.lease_count() == 0
            && self.libraries().counts().0 == 0
    }

    /// A number that depends only on the seed. Two keyspaces with the same number have every key in
    /// the same shard, and only then can one use the deletion marks of the other.
    #[must_use]
    pub fn placement(&self) -> u64 {
        self.hash(b"holdfast placement")
    }
}
