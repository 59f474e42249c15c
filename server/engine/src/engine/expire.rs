//! Expiry at the leader of a cluster, where each removal is a part of a record.

use super::Engine;
use crate::context::Context;
use crate::effects::Effects;
use crate::error::CommandError;
use crate::host::{Alone, Log, SimpleHost};
use crate::keyspace::{LockMode, PER_LOCK, Plan, ShardId, View};
use crate::time::{DbIndex, UnixMillis};

/// Waits for no shard.
struct Sweeper<'a>(Option<&'a dyn Log>);

impl SimpleHost for Sweeper<'_> {
    fn log(&self) -> Option<&dyn Log> {
        self.0
    }

    fn waiting_for_lock(&self, _: u64) -> Result<(), CommandError> {
        Err(CommandError::BUSY_SCRIPT)
    }
}

impl Engine {
    /// Removes some keys of a shard that have expired by `until`, and appends one record for them.
    /// Returns their number, which is 0 if the shard is busy.
    pub fn expire_shard(
        &self,
        place: ShardId,
        until: UnixMillis,
        log: &dyn Log,
        effects: &mut Effects,
    ) -> usize {
        self.sweep_shard(place, until, Some(log), effects)
    }

    /// [`Engine::expire_shard`] for one server. It works during a snapshot, too.
    pub fn expire_shard_unlogged(
        &self,
        place: ShardId,
        until: UnixMillis,
        effects: &mut Effects,
    ) -> usize {
        self.sweep_shard(place, until, None, effects)
    }

    fn sweep_shard(
        &self,
        place: ShardId,
        until: UnixMillis,
        log: Option<&dyn Log>,
        effects: &mut Effects,
    ) -> usize {
        let (context, host) = (Context::in_db(place.db, until), Sweeper(log));
        let Ok(mut view) =
            View::lock(&self.keyspace, &Plan::One(place), LockMode::Write, context, &host)
        else {
            return 0;
        };
        let count = (0..PER_LOCK).take_while(|_| view.expire_next(until, effects)).count();
        view.journal_calls();
        view.tell_replicas();
        count
    }

    /// Whether a key, or a part of its value, is due at `now`.
    #[must_use]
    pub fn is_due(&self, db: DbIndex, key: &[u8], now: UnixMillis) -> bool {
        let (plan, context) = (Plan::One(self.place(db, key)), Context::in_db(db, now));
        View::lock(&self.keyspace, &plan, LockMode::Read, context, &Alone).is_ok_and(|view| {
            let _ = view.peek(key);
            view.lookups().overdue
        })
    }
}
