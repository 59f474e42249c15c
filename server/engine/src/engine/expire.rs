//! Expiry where each removal is a part of a record: at the leader of a cluster, and beside change feeds.

use super::Engine;
use crate::context::Context;
use crate::effects::Effects;
use crate::error::CommandError;
use crate::host::{Alone, Host, Log, SimpleHost};
use crate::keyspace::{LockMode, PER_LOCK, Plan, ShardId, View};
use crate::time::{ClockMillis, DbIndex};

/// Waits for no shard.
enum Sweeper<'a> {
    Leader(&'a dyn Log),
    /// One server, whose host has the journal.
    Alone(&'a dyn Host),
}

impl SimpleHost for Sweeper<'_> {
    fn log(&self) -> Option<&dyn Log> {
        if let Self::Leader(log) = self { Some(*log) } else { None }
    }

    fn journal(&self, write: &mut dyn FnMut(&mut Vec<u8>)) -> u64 {
        if let Self::Alone(host) = self { host.journal(write) } else { 0 }
    }

    fn has_blocked_clients(&self) -> bool {
        // Only a change feed that gets an entry asks.
        true
    }

    fn waiting_for_lock(&self, waited_us: u64) -> Result<(), CommandError> {
        if waited_us == 0 { Ok(()) } else { Err(CommandError::BUSY_SCRIPT) }
    }
}

impl Engine {
    /// Removes some keys of a shard that have expired by `until`, and appends one record for them.
    /// Returns their number, which is 0 if the shard is busy.
    pub fn expire_shard(
        &self,
        place: ShardId,
        until: ClockMillis,
        log: &dyn Log,
        effects: &mut Effects,
    ) -> usize {
        self.sweep_shard(place, Context::in_db(place.db, until), &Sweeper::Leader(log), effects)
    }

    /// [`Engine::expire_shard`] for one server. It works during a snapshot, too.
    pub fn expire_shard_unlogged(
        &self,
        place: ShardId,
        context: Context,
        host: &dyn Host,
        effects: &mut Effects,
    ) -> usize {
        self.sweep_shard(place, Context { db: place.db, ..context }, &Sweeper::Alone(host), effects)
    }

    fn sweep_shard(
        &self,
        place: ShardId,
        context: Context,
        host: &Sweeper<'_>,
        effects: &mut Effects,
    ) -> usize {
        let Ok(mut view) =
            View::lock(&self.keyspace, &Plan::One(place), LockMode::Write, context, host)
        else {
            return 0;
        };
        let held = view.hold_feeds(|feeds, places| {
            places.extend(feeds.iter().map(|feed| feed.place).filter(|of| of.db == place.db));
        });
        match held {
            Ok(true) => {}
            Ok(false) => view.ignore_feeds(),
            Err(_) => return 0,
        }
        let count = view.feeding(effects, |view, effects| {
            (0..PER_LOCK).take_while(|_| view.expire_next(place, context.now, effects)).count()
        });
        view.finish(effects);
        count
    }

    /// [`Keyspace::expire_due`](crate::keyspace::Keyspace::expire_due) for one server, which may have change feeds.
    pub fn expire_due(
        &self,
        limit: usize,
        context: Context,
        host: &dyn Host,
        effects: &mut Effects,
    ) -> bool {
        let _sweep = self.keyspace.begin_sweep();
        if !self.keyspace.has_feeds() {
            return self.keyspace.expire_due(context.now, limit, effects);
        }
        let mut count = 0;
        for place in self.keyspace.due_shards(context.now) {
            count += self.expire_shard_unlogged(place, context, host, effects);
            if count >= limit {
                break;
            }
        }
        count > 0
    }

    /// The same for a key that a read has found expired.
    pub fn expire_key(&self, key: &[u8], context: Context, host: &dyn Host, effects: &mut Effects) {
        if !self.keyspace.has_feeds() {
            return self.keyspace.expire_key(context.db, key, context.now, effects);
        }
        let (plan, host) = (Plan::One(self.place(context.db, key)), Sweeper::Alone(host));
        if let Ok(mut view) = View::lock(&self.keyspace, &plan, LockMode::Write, context, &host)
            && view.hold_feeds(|feeds, places| feeds.add_shards(context.db, key, places)).is_ok()
        {
            view.feeding(effects, |view, effects| view.expire(key, effects));
            view.finish(effects);
        }
    }

    /// Removes all expired keys, if there are change feeds. Before keys move to another Raft group, because an
    /// expired one stays behind, where its feed no longer is.
    ///
    /// # Errors
    /// `BUSY …` if the shards could not be locked.
    pub fn expire_for_feeds(
        &self,
        context: Context,
        host: &dyn Host,
        effects: &mut Effects,
    ) -> Result<(), CommandError> {
        if self.keyspace.has_feeds() {
            let mut view = View::lock(&self.keyspace, &Plan::All, LockMode::Write, context, host)?;
            view.feeding(effects, |view, effects| {
                for place in self.keyspace.used_shards() {
                    view.select(place.db);
                    while view.expire_next(place, context.now, effects) {}
                }
            });
            view.finish(effects);
        }
        Ok(())
    }

    /// Whether a key, or a part of its value, is due at `now`.
    #[must_use]
    pub fn is_due(&self, db: DbIndex, key: &[u8], now: ClockMillis) -> bool {
        let (plan, context) = (Plan::One(self.place(db, key)), Context::in_db(db, now));
        View::lock(&self.keyspace, &plan, LockMode::Read, context, &Alone).is_ok_and(|view| {
            let _ = view.peek(key);
            view.lookups().overdue
        })
    }
}
