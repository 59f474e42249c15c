//! Whether any state depends on the passing of time, so that the clock must not jump.

use std::sync::atomic::Ordering::Relaxed;

use super::databases::Keyspace;
use super::lock::Held;
use super::place::{LockMode, Plan};
use crate::context::Context;
use crate::error::CommandError;
use crate::host::Host;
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
    /// Time until the last lock held at `now` ends if no hold is renewed, including lock-delays,
    /// ms. With `plain`, every key with an expiry counts as a lock.
    #[must_use]
    pub fn longest_lock_ms(&self, now: UnixMillis, plain: bool) -> i64 {
        let mut longest_ms = 0;
        if !plain && lock::count() == 0 {
            return longest_ms;
        }
        for db in self.dbs.iter().filter_map(std::sync::OnceLock::get) {
            for table in db.tables() {
                for record in iterate(&table).filter(|record| plain || is_lock(record)) {
                    let left_ms = record.expires_at().map_or(0, |at| at.ms_since(now));
                    longest_ms = longest_ms.max(left_ms);
                }
            }
        }
        longest_ms
    }
}
