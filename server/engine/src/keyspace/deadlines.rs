//! Jumps of the clock: whether any state forbids one, and what must be lengthened by one.

use std::sync::atomic::Ordering::Relaxed;

use super::databases::Keyspace;
use super::lock::Held;
use super::place::{LockMode, Plan};
use super::view::View;
use crate::context::Context;
use crate::effects::Effects;
use crate::error::CommandError;
use crate::host::{GrantKind, Host};
use crate::record::{Record, Value, is_lock, iterate};
use crate::time::UnixMillis;
use crate::value::{Object, lock};

impl Keyspace {
    /// Calls `step` to set the clock of the commands, if no state depends on it. Returns whether it
    /// did.
    ///
    /// State that depends on the clock: keys, fields, locks and leases that expire, and pending
    /// entries of streams, whose idle time decides who may claim them.
    ///
    /// A command may have read the clock before the step and lock its shards after it. It then runs
    /// at the new time. With the old time it could set an expiry that has already passed or, after
    /// a step back, one that lasts too long. This is common, because commands wait while this
    /// function holds all shards.
    ///
    /// # Errors
    /// `BUSY …` if a script holds shards for too long.
    pub fn step_time(
        &self,
        host: &dyn Host,
        step: impl FnOnce() -> UnixMillis,
    ) -> Result<bool, CommandError> {
        let held = self.lock(&Plan::All, LockMode::Read, host)?;
        if self.depends_on_clock(&held) {
            return Ok(false);
        }
        self.not_before_ms.store(step().0, Relaxed);
        Ok(true)
    }

    /// Lets every lock and lease that is held at `context.now` end later, because the clock of a cluster
    /// is about to jump by as much. Its holder may have been cut off, and cannot tell. O(N) in all keys,
    /// if there are locks.
    ///
    /// # Errors
    /// `BUSY …` if a script holds shards for too long.
    pub fn lengthen_locks(
        &self,
        by_ms: i64,
        context: Context,
        host: &dyn Host,
        effects: &mut Effects,
    ) -> Result<(), CommandError> {
        let mut keys = Vec::new();
        if lock::count() > 0 {
            for shard in self.lock(&Plan::All, LockMode::Read, host)?.shards.iter() {
                let locks = iterate(shard.guard.table()).filter(|record| is_lock(record));
                keys.extend(locks.map(|record| (shard.place.db, Box::from(record.key()))));
            }
        }
        let mut view = View::lock(self, &Plan::All, LockMode::Write, context, host)?;
        // A string belongs to its lease as long as it has the lease's expiry.
        for ((db, key), end) in self.locks.lengthen_leases(by_ms) {
            view.select(db);
            if view.peek(&key).is_some_and(|of| !is_lock(of) && of.expires_at() == Some(end)) {
                keys.push((db, key));
            }
        }
        keys.sort_unstable();
        keys.dedup();
        view.feeding(effects, |view, effects| {
            for (db, key) in keys {
                view.select(db);
                let Some(record) = view.get_mut(&key, effects) else { continue };
                if let Some(Object::Lock(full)) = record.object_mut() {
                    full.lengthen(by_ms);
                }
                let end = record.expires_at().map(|end| UnixMillis(end.0.saturating_add(by_ms)));
                view.set_expiry(&key, end, effects);
            }
        });
        view.finish(effects);
        Ok(())
    }

    fn depends_on_clock(&self, held: &Held<'_>) -> bool {
        let expires = |shard: &super::lock::HeldShard<'_>| {
            shard.db.sides[usize::from(shard.place.shard)].has_expiries()
        };
        let is_pending = |record: &Record| match record.value() {
            Value::Object(Object::Stream(stream)) => {
                stream.groups.values().any(|group| !group.pending().is_empty())
            }
            _ => false,
        };
        self.locks.lease_count() > 0
            || held.shards.iter().any(expires)
            || held.shards.iter().any(|shard| iterate(shard.guard.table()).any(is_pending))
    }

    /// Corrects the time of a command that has just locked its shards: no earlier than the last
    /// step, and no later than the clock is now.
    #[inline]
    pub(super) fn keep_in_time(&self, context: &mut Context, host: &dyn Host) {
        // The value is stored while all shards are locked, so every command that locks one later
        // sees it.
        let not_before = UnixMillis(self.not_before_ms.load(Relaxed));
        if not_before.0 != i64::MIN {
            let now = host.clock().map_or(context.now, |clock| context.now.min(clock));
            context.now = now.max(not_before);
        }
    }
}

impl Keyspace {
    /// Calls `found` with the key, the kind and the remaining ms of each lock, including its
    /// lock-delay. If `scope` is `Plain`, every other key with an expiry counts as such a lock.
    ///
    /// It waits for each shard in turn, so it sees the grants of commands that are already running.
    pub fn each_lock(
        &self,
        now: UnixMillis,
        scope: GrantKind,
        mut found: impl FnMut(&[u8], GrantKind, i64),
    ) {
        let plain = scope == GrantKind::Plain;
        for db in self.dbs.iter().filter_map(std::sync::OnceLock::get) {
            for table in db.tables().filter(|_| plain || lock::count() > 0) {
                for record in iterate(&table).filter(|record| plain || is_lock(record)) {
                    let kind = if is_lock(record) { GrantKind::Native } else { GrantKind::Plain };
                    if let Some(left_ms @ 1..) = record.expires_at().map(|at| at.ms_since(now)) {
                        found(record.key(), kind, left_ms);
                    }
                }
            }
        }
    }
}
