//! Read access: records and counts. Nothing here changes what a client can see.

use super::View;
use crate::error::CommandError;
use crate::host::LockPoll;
use crate::keyspace::databases::Keyspace;
use crate::keyspace::lock::HeldShard;
use crate::keyspace::place::{LockMode, Plan, SHARDS, ShardId};
use crate::keyspace::side::Side;
use crate::record::{Record, Table, is_lock, iterate};
use crate::time::DbIndex;
use crate::value::equal;

impl<'k> View<'k> {
    /// The record of a live key. Counts as a use of it.
    #[inline]
    #[must_use]
    pub fn get(&self, key: &[u8]) -> Option<&Record> {
        let record = self.peek_unhidden(key);
        self.note_poll(key, record);
        match record {
            Some(record) => {
                self.hits.set(self.hits.get() + 1);
                if self.reads_count() {
                    record.touch(self.uses().after(record.access()));
                }
            }
            None => self.misses.set(self.misses.get() + 1),
        }
        record
    }

    /// [`View::peek`], but without a set whose last member has expired.
    #[inline]
    fn peek_unhidden(&self, key: &[u8]) -> Option<&Record> {
        self.peek(key).filter(|record| !(self.overdue.get() && self.is_hidden(record)))
    }

    /// Whether a record that was found without a look-up counts as a key.
    #[inline]
    pub(in crate::keyspace) fn shows(&self, record: &Record) -> bool {
        !record.is_expired(self.context.now) && !self.is_hidden(record)
    }

    /// A writer that checks whether a key exists may be polling for a lock, as SET NX or a script with EXISTS does.
    #[inline]
    fn note_poll(&self, key: &[u8], found: Option<&Record>) {
        if self.mode == LockMode::Write && found.is_none_or(is_lock) {
            let poll = if found.is_some() { LockPoll::Taken } else { LockPoll::Available };
            self.host.note_lock_poll(self.context.db, key, poll);
        }
    }

    /// Runs `look` without counting hits and misses: for a look that a write begins with. Redis does
    /// not count those either.
    #[inline]
    pub fn uncounted<'v, T>(&'v self, look: impl FnOnce(&'v Self) -> T) -> T {
        let (hits, misses) = (self.hits.get(), self.misses.get());
        let found = look(self);
        self.hits.set(hits);
        self.misses.set(misses);
        found
    }

    /// [`View::get`] that does not reset the idle time, for commands that only ask about a key
    /// (EXISTS, TYPE, TTL).
    #[must_use]
    pub fn look(&self, key: &[u8]) -> Option<&Record> {
        let record = self.peek_unhidden(key);
        self.note_poll(key, record);
        let count = match record {
            Some(_) => &self.hits,
            None => &self.misses,
        };
        count.set(count.get() + 1);
        record
    }

    /// The record of a live key. This counts neither as a use nor as a hit or miss.
    #[inline]
    #[must_use]
    pub fn peek(&self, key: &[u8]) -> Option<&Record> {
        let hash = self.hash(key);
        let shard = self.only_shard(hash).or_else(|| self.shard(hash))?;
        self.note_look(shard, hash);
        let (record, _) = shard.guard.table().get(hash, |(record, _)| equal(record.key(), key))?;
        self.is_live(record).then_some(record)
    }

    /// [`View::peek`] in any database. `None` also if the view does not hold the key's shard.
    #[must_use]
    pub fn stored(&self, db: DbIndex, key: &[u8]) -> Option<&Record> {
        let hash = self.hash(key);
        let shard = &self.held.shards[self.position(ShardId { db, ..self.place(hash) })?];
        self.note_look(shard, hash);
        let (record, _) = shard.guard.table().get(hash, |(record, _)| equal(record.key(), key))?;
        self.is_live(record).then_some(record)
    }

    #[inline]
    pub(super) fn side(&self, index: usize) -> &'k Side {
        let held = &self.held.shards[index];
        &held.db.sides[usize::from(held.place.shard)]
    }

    /// Number of keys in the current database, including expired ones. All its shards must be
    /// locked.
    #[must_use]
    pub fn key_count(&self) -> usize {
        self.db_shards().map(|shard| shard.guard.table().len()).sum()
    }

    /// Number of live keys in the current database. All its shards must be locked. Unlike
    /// [`View::key_count`] this does not depend on which expired keys are still stored, so a
    /// replicated script may use it.
    #[must_use]
    pub fn live_count(&self) -> usize {
        let overdue: usize = self
            .db_shards()
            .map(|shard| shard.db.sides[usize::from(shard.place.shard)].due_count(self.context.now))
            .sum();
        let hidden: usize = self.db_shards().map(|shard| self.hidden_count(shard)).sum();
        self.key_count() - overdue - hidden
    }

    pub(super) fn db_shards(&self) -> impl Iterator<Item = &HeldShard<'k>> {
        let shards = self.held.shards[self.positions(self.context.db)].iter();
        shards
            .inspect(|shard| self.note_whole_shard(&shard.db.sides[usize::from(shard.place.shard)]))
    }

    /// The live records of the current database. All its shards must be locked.
    pub fn records(&self) -> impl Iterator<Item = &Record> {
        let now = self.context.now;
        self.db_shards()
            .flat_map(|shard| iterate(shard.guard.table()))
            .filter(move |record| !record.is_expired(now))
    }

    /// A random live key of the current database, each equally likely. All its shards must be
    /// locked.
    #[must_use]
    pub fn random_key(&self) -> Option<&Record> {
        /// Number of draws that may hit an expired key before the live keys are counted.
        const TRIES: usize = 16;
        for _ in 0..TRIES {
            let total = self.key_count();
            if total == 0 {
                return None;
            }
            let mut nth = self.random_below(total);
            for shard in self.db_shards() {
                let table = shard.guard.table();
                if nth < table.len() {
                    match iterate(table).nth(nth) {
                        Some(record) if self.shows(record) => {
                            return Some(record);
                        }
                        _ => break,
                    }
                }
                nth -= table.len();
            }
        }
        let shown = || self.records().filter(|record| !self.is_hidden(record));
        let live = shown().count();
        (live > 0).then(|| shown().nth(self.random_below(live)))?
    }

    /// The shards of a database, for [`View::visit_shard`].
    pub fn all_shards() -> impl Iterator<Item = u16> {
        0..SHARDS as u16
    }

    /// Visits the live records of one shard of the current database. If the view holds no shard,
    /// this one is locked only for the visit.
    ///
    /// # Errors
    /// `BUSY …` if a script holds the shard for too long.
    pub fn visit_shard(
        &self,
        shard: u16,
        mut visit: impl FnMut(&Record),
    ) -> Result<(), CommandError> {
        let now = self.context.now;
        self.with_shard(shard, |_, table, _| {
            iterate(table).filter(|record| !record.is_expired(now)).for_each(&mut visit);
        })
    }

    /// [`View::visit_shard`] for the live record of one key.
    ///
    /// # Errors
    /// See [`View::visit_shard`].
    pub fn visit_key(&self, key: &[u8], visit: impl FnOnce(&Record)) -> Result<(), CommandError> {
        let hash = self.hash(key);
        self.with_shard(Keyspace::shard_of(hash), |_, table, _| {
            let found = table.get(hash, |(record, _)| equal(record.key(), key));
            if let Some((record, _)) = found.filter(|(record, _)| self.shows(record)) {
                visit(record);
            }
        })
    }

    /// Runs `work` on one shard of the current database. If the view holds no shard (KEYS, SCAN),
    /// this one is locked only for the work.
    ///
    /// # Errors
    /// `BUSY …` if a script holds the shard for too long.
    pub(in crate::keyspace) fn with_shard<T>(
        &self,
        shard: u16,
        work: impl FnOnce(&Keyspace, &Table, &Side) -> T,
    ) -> Result<T, CommandError> {
        let place = ShardId { db: self.context.db, shard };
        if let Some(index) = self.position(place) {
            let table = self.held.shards[index].guard.table();
            self.note_whole_shard(self.side(index));
            return Ok(work(self.keyspace, table, self.side(index)));
        }
        if self.keyspace.existing(place.db).is_none() {
            return Ok(work(self.keyspace, &Table::new(), &Side::default()));
        }
        assert!(self.held.shards.is_empty(), "Invariant: whoever waits for a shard holds none");
        let held = self.keyspace.lock(&Plan::One(place), LockMode::Read, self.host)?;
        let held = &held.shards[0];
        let side = &held.db.sides[usize::from(shard)];
        self.note_whole_shard(side);
        Ok(work(self.keyspace, held.guard.table(), side))
    }
}
