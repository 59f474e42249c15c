//! Corrections of time: the offset of dates, and what must be lengthened when the clock jumps after an outage.

use std::sync::atomic::Ordering::Relaxed;

use super::databases::Keyspace;
use super::place::{LockMode, Plan};
use super::view::View;
use crate::context::Context;
use crate::effects::Effects;
use crate::error::CommandError;
use crate::host::{GrantKind, Host};
use crate::record::{is_lock, iterate};
use crate::time::{ClockMillis, DateOffset, SetBack};
use crate::value::{Object, lock};

impl Keyspace {
    /// What converts between dates and the times that are stored. It is part of the data, because a replay must
    /// convert the dates of commands as they were converted when they first ran.
    #[inline]
    #[must_use]
    pub fn date_offset(&self) -> DateOffset {
        DateOffset(self.date_offset_ms.load(Relaxed))
    }

    /// Sets that offset. No command may be writing: call it while loading, or within [`Keyspace::at_rest`].
    pub fn set_date_offset(&self, offset: DateOffset) {
        let before = DateOffset(self.date_offset_ms.swap(offset.0, Relaxed));
        self.highest_date_offset_ms.fetch_max(offset.0, Relaxed);
        // Replicas have the old dates of all expiries. Later ones help them, but earlier ones could end their keys.
        if self.has_replicas() && offset.is_far_ahead_of(before) {
            self.restart_replicas();
        }
    }

    /// The highest offset of dates that this data has had.
    #[must_use]
    pub fn highest_date_offset(&self) -> DateOffset {
        DateOffset(self.highest_date_offset_ms.load(Relaxed))
    }

    /// Sets that offset, for data that is loaded or replaced.
    pub fn set_highest_date_offset(&self, offset: DateOffset) {
        self.highest_date_offset_ms.store(offset.0.max(self.date_offset().0), Relaxed);
    }

    /// How far the offset of dates is below its highest.
    #[must_use]
    pub fn set_back(&self) -> SetBack {
        SetBack(self.highest_date_offset().0.saturating_sub(self.date_offset().0).max(0))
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
                let end = record.expires_at().map(|end| ClockMillis(end.0.saturating_add(by_ms)));
                view.set_expiry(&key, end, effects);
            }
        });
        view.finish(effects);
        Ok(())
    }

    /// Calls `found` with the key, the kind and the remaining ms of each lock, including its
    /// lock-delay. If `scope` is `Plain`, every other key with an expiry counts as such a lock.
    ///
    /// It waits for each shard in turn, so it sees the grants of commands that are already running.
    pub fn each_lock(
        &self,
        now: ClockMillis,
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
