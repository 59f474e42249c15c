//! Moves keys from one Raft group to another for good. No client is told, because no value changes.

use std::collections::BTreeSet;

use bytes::Bytes;

use super::{Loan, records_of, store};
use crate::context::Context;
use crate::dump::packed::{Expiry, pack};
use crate::effects::{Effects, EventClass};
use crate::engine::Engine;
use crate::error::CommandError;
use crate::host::Host;
use crate::keyspace::locks::Joining;
use crate::keyspace::{LockMode, Locks, Plan, View};
use crate::record::{Record, feed_of, is_lock};
use crate::slots::SlotRange;
use crate::time::{ClockMillis, DateOffset, DbIndex};
use crate::value::Object;

impl Engine {
    /// Reads the keys that `leaves` picks, in all databases. `None` if they take more than `len_max` bytes.
    ///
    /// # Errors
    /// `BUSY …` if the shards could not be locked.
    pub fn pack_keys(
        &self,
        leaves: impl Fn(&[u8]) -> bool,
        len_max: usize,
        context: Context,
        host: &dyn Host,
    ) -> Result<Option<Vec<Loan>>, CommandError> {
        let mut view = View::lock(self.keyspace(), &Plan::All, LockMode::Read, context, host)?;
        let (mut loans, mut len) = (Vec::new(), 0);
        for db in (0..view.databases()).map(DbIndex) {
            view.select(db);
            for record in view.records().filter(|record| leaves(record.key())) {
                let (key, record) = (
                    Bytes::copy_from_slice(record.key()),
                    Bytes::from(pack(Some(record), Expiry::Exact, context.now)),
                );
                len += size_of::<Loan>() + key.len() + record.len();
                if len > len_max {
                    return Ok(None);
                }
                loans.push(Loan { db, key, record });
            }
        }
        Ok(Some(loans))
    }

    /// The token counter and the leases that go with the keys of these slots, encoded.
    #[must_use]
    pub fn pack_locks(&self, slots: SlotRange, now: ClockMillis) -> Vec<u8> {
        let locks = Locks::default();
        locks.copy_from(self.keyspace().locks());
        locks.narrow(slots, &self.keyspace().colocation());
        // No lock keeps those from being renewed or revoked meanwhile. The other group gets them with a first key.
        locks.drop_keyless(now);
        locks.save(DateOffset::NONE)
    }

    /// Whether a lease lists one of these keys.
    #[must_use]
    pub fn leases_any(&self, loans: &[Loan], now: ClockMillis) -> bool {
        let keys: BTreeSet<_> = loans.iter().map(|loan| (loan.db, &loan.key[..])).collect();
        self.keyspace().locks().ties_any(now, |(db, key)| keys.contains(&(*db, &key[..])))
    }

    /// Stores the results of [`Engine::pack_keys`] and [`Engine::pack_locks`]. Keys, locks and leases end
    /// `later_ms` later than they would have. Returns the leases whose original has ended here: they must be revoked.
    ///
    /// # Errors
    /// If the shards could not be locked or something is damaged. Nothing has changed then.
    pub fn unpack_keys(
        &self,
        loans: &[Loan],
        locks: &[u8],
        later_ms: i64,
        context: Context,
        host: &dyn Host,
    ) -> Result<Vec<u64>, CommandError> {
        let (mut records, arriving) = (records_of(loans, context.now)?, Locks::default());
        arriving
            .restore(locks, DateOffset::NONE)
            .ok_or(CommandError::known("ERR the leases of another group are damaged"))?;
        arriving.lengthen_leases(later_ms);
        for record in records.iter_mut().flatten() {
            if let Some(Object::Lock(full)) = record.object_mut() {
                full.lengthen(later_ms);
            }
            if let Some(end) = record.expires_at() {
                record.set_expiry(Some(ClockMillis(end.0.saturating_add(later_ms))));
            }
        }
        let mut view = View::lock(self.keyspace(), &Plan::All, LockMode::Write, context, host)?;
        let quiet = &mut Effects::new(EventClass::NONE);
        for (loan, record) in loans.iter().zip(records) {
            if let Some((_, rule)) = record.as_ref().and_then(feed_of) {
                self.keyspace().list_feed(loan.db, &loan.key, Some(rule));
            }
            store(loan, record, &mut view, quiet);
        }
        let has_originals = self.keyspace().slots().contains(0);
        let (changed, new) = view.locks().absorb(&arriving, has_originals, context.now);
        changed.into_iter().for_each(|joining| join_lease(joining, &mut view, quiet));
        Ok(if has_originals { new } else { Vec::new() })
    }

    /// Removes the keys of slots that this group no longer owns.
    ///
    /// # Errors
    /// `BUSY …` if the shards could not be locked.
    pub fn drop_foreign_keys(&self, context: Context, host: &dyn Host) -> Result<(), CommandError> {
        let (slots, colocation) = (self.keyspace().slots(), self.keyspace().colocation());
        let mut view = View::lock(self.keyspace(), &Plan::All, LockMode::Write, context, host)?;
        for db in (0..view.databases()).map(DbIndex) {
            view.select(db);
            let foreign = view
                .records()
                .map(Record::key)
                .filter(|key| !slots.contains(colocation.slot_of(key)));
            for key in foreign.map(<[u8]>::to_vec).collect::<Vec<_>>() {
                view.take(&key, &mut Effects::new(EventClass::NONE));
            }
        }
        view.locks().narrow(slots, &colocation);
        let feeds = self.keyspace().feeds();
        self.keyspace()
            .set_feeds(feeds.filtered(|feed| slots.contains(colocation.slot_of(&feed.key))));
        Ok(())
    }
}

/// Lets a key last as long as its lease does in this group.
fn join_lease(joining: Joining, view: &mut View<'_>, effects: &mut Effects) {
    let Joining { key: (db, key), lease, before, after } = joining;
    view.select(db);
    let Some(record) = view.peek(&key) else { return };
    // A string belongs to its lease only while it has the same expiry.
    if !is_lock(record) && record.expires_at() == Some(before) {
        view.set_expiry(&key, Some(after), effects);
    } else if is_lock(record)
        && after > before
        && let Some(Object::Lock(full)) = view.get_mut(&key, effects).and_then(Record::object_mut)
    {
        full.prolong(lease, after);
        let end = full.ends_at();
        view.set_expiry(&key, Some(end), effects);
    }
}
