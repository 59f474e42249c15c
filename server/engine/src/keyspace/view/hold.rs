//! The shards that a view has locked, and locking more.

use super::{ANY_RECORD, View};
use crate::keyspace::census::measure;
use crate::keyspace::databases::{HOLDS_SHARDS, Keyspace};
use crate::keyspace::lock::{HeldShard, Shards, all_places, try_shard};
use crate::keyspace::place::{Plan, ShardId};
use crate::keyspace::snapshot::save_before_change;
use crate::keyspace::turns::{Turn, Wanted};
use crate::keyspace::{hooks, listing};
use crate::time::DbIndex;

impl<'k> View<'k> {
    #[inline]
    pub(super) fn place(&self, hash: u64) -> ShardId {
        ShardId { db: self.context.db, shard: Keyspace::shard_of(hash) }
    }

    #[inline]
    pub(super) fn position(&self, place: ShardId) -> Option<usize> {
        match &*self.held.shards {
            [only] if only.place == place => Some(0),
            several => several.binary_search_by_key(&place, |held| held.place).ok(),
        }
    }

    /// Where the shards of a database are among those that this view holds.
    pub(super) fn positions(&self, db: DbIndex) -> std::ops::Range<usize> {
        let shards = &*self.held.shards;
        shards.partition_point(|held| held.place.db < db)
            ..shards.partition_point(|held| held.place.db <= db)
    }

    /// Whether this view holds the key's shard.
    #[must_use]
    pub fn covers(&self, key: &[u8]) -> bool {
        self.position(self.place(self.hash(key))).is_some()
    }

    /// Whether this view may wait for a shard.
    pub(in crate::keyspace) fn holds_nothing(&self) -> bool {
        self.held.shards.is_empty() && !self.covers_all()
    }

    /// Whether this view holds every shard.
    #[must_use]
    pub fn covers_all(&self) -> bool {
        self.held.everything.is_some()
    }

    /// Tries to lock a further shard, without waiting. A script does this for a key that it has not
    /// declared; see the invariant in `lock.rs`.
    #[must_use]
    pub fn widen_to(&mut self, place: ShardId) -> bool {
        let Err(at) = self.held.shards.binary_search_by_key(&place, |held| held.place) else {
            return true;
        };
        let db = match (self.keyspace.existing(place.db), &self.held.everything) {
            (Some(db), _) => db,
            (None, Some(_)) => self.keyspace.create(place.db),
            // Creating a database may have to wait, which is forbidden while this view holds
            // shards.
            (None, None) => match self.keyspace.try_guard_creation() {
                Some(_creating) => self.keyspace.create(place.db),
                None => return false,
            },
        };
        match try_shard(db, place, self.mode) {
            Some(shard) => {
                self.held.shards.insert(at, shard);
                // If the view held no shard before, a snapshot may have begun since the hooks were
                // read.
                let logged = if self.log().is_some() { hooks::LOG | hooks::JOURNAL } else { 0 };
                self.hooks = self.keyspace.hooks_for(self.mode) & !hooks::LOG
                    | logged
                    | self.hooks & hooks::UNDO;
                true
            }
            None => false,
        }
    }

    /// Tries to lock all shards, without waiting. Keeps those that were free even if others were
    /// not.
    #[must_use]
    pub fn widen_to_all(&mut self) -> bool {
        if self.covers_all() {
            return true;
        }
        let Some(creating) = self.keyspace.try_guard_creation() else { return false };
        for index in 0..self.keyspace.databases() {
            let db = DbIndex(index);
            if self.keyspace.existing(db).is_some()
                && !all_places(db).all(|place| self.widen_to(place))
            {
                return false;
            }
        }
        self.held.everything = Some(creating);
        true
    }

    /// Runs a command of the server, which may ask for the sizes of the shards that this view holds.
    pub fn showing_sizes<T>(&self, command: impl FnOnce() -> T) -> T {
        self.note_seen(ANY_RECORD);
        let shards =
            || self.held.shards.iter().enumerate().map(|(nth, held)| (self.side(nth), held));
        shards().for_each(|(side, held)| side.inner().shown.push(measure(held.guard.table())));
        HOLDS_SHARDS.set(true);
        let done = command();
        HOLDS_SHARDS.set(false);
        shards().for_each(|(side, _)| _ = side.inner().shown.pop());
        done
    }

    /// Tries to lock the shards of `plan` too, without waiting.
    #[must_use]
    pub fn widen(&mut self, plan: &Plan) -> bool {
        match plan {
            Plan::Nothing => true,
            Plan::One(place) => self.widen_to(*place),
            Plan::Some(places) => places.iter().all(|place| self.widen_to(*place)),
            Plan::Db(_) | Plan::All => self.widen_to_all(),
        }
    }

    /// Waits for the shards of `plan`, ahead of all other commands. Only for the script that has the
    /// [`Priority`](crate::keyspace::Priority).
    pub fn wait_to_widen(&mut self, plan: &Plan) {
        let _turn = Turn::ahead_of_all(&self.keyspace.turns, Wanted::of(plan));
        // The length of the wait changes neither stored data nor replies.
        #[allow(clippy::disallowed_methods)]
        let pause = || std::thread::sleep(std::time::Duration::from_micros(500));
        self.keyspace.stalls().wait(|| {
            while !self.widen(plan) {
                // Their holder may be a script that calls INFO.
                self.showing_sizes(pause);
            }
        });
    }

    /// If the view holds all other shards, creates and locks the current database if it does not
    /// exist. A script or transaction may select a database that was never used.
    pub(super) fn hold_new_db(&mut self) {
        if self.covers_all() && self.keyspace.existing(self.context.db).is_none() {
            let db = self.keyspace.create(self.context.db);
            for place in all_places(self.context.db) {
                // Another command may have locked a shard since the database was created. It holds
                // the shard only briefly and waits for nothing.
                let shard = loop {
                    match try_shard(db, place, self.mode) {
                        Some(shard) => break shard,
                        None => std::thread::yield_now(),
                    }
                };
                self.held.shards.insert(self.held.shards.len(), shard);
            }
            self.held.shards.sort_by_key(|held| held.place);
        }
    }

    /// The shard of a hash. A database that was never used does not exist, so a view of all shards
    /// has none of it locked.
    #[inline(never)]
    pub(super) fn shard(&self, hash: u64) -> Option<&HeldShard<'k>> {
        let place = self.place(hash);
        match self.position(place) {
            Some(index) => Some(&self.held.shards[index]),
            None if self.covers_all() && self.keyspace.existing(place.db).is_none() => None,
            None => panic!("Invariant: {place:?} is locked before a handler looks into it"),
        }
    }

    /// The shard of a hash, if it is the only one that this view holds.
    #[inline(always)]
    pub(super) fn only_shard(&self, hash: u64) -> Option<&HeldShard<'k>> {
        match &self.held.shards {
            Shards::One(only) if only.place == self.place(hash) => Some(only),
            _ => None,
        }
    }

    #[inline(always)]
    pub(super) fn shard_mut(&mut self, hash: u64) -> &mut HeldShard<'k> {
        const BEFORE_CHANGE: u16 = hooks::CAPTURE | hooks::UNDO | hooks::NUMBERED | hooks::LISTING;
        if self.only_shard(hash).is_some() && self.hooks & BEFORE_CHANGE == 0 {
            return &mut self.held.shards[0];
        }
        self.prepare_shard(hash)
    }

    /// Finds the shard of a hash, and makes it ready for a change.
    #[inline(never)]
    fn prepare_shard(&mut self, hash: u64) -> &mut HeldShard<'k> {
        let place = self.place(hash);
        if self.held.everything.is_some() {
            self.hold_new_db();
        }
        match self.position(place) {
            Some(index) => {
                if self.hooks & hooks::NUMBERED != 0 {
                    self.note_look(&self.held.shards[index], hash);
                    self.written.add(place.db, hash);
                }
                let shard = &mut self.held.shards[index];
                if self.hooks & hooks::CAPTURE != 0 {
                    save_before_change(self.keyspace, shard, hash);
                }
                if self.hooks & hooks::LISTING != 0 {
                    listing::save_before_change(self.keyspace, shard, hash);
                }
                if let Some(undo) = &mut self.undo {
                    undo.save(self.keyspace, shard, hash);
                }
                shard
            }
            None => panic!("Invariant: {place:?} is locked before a handler changes it"),
        }
    }
}
