//! The jobs that clients of a cluster have popped under `redeliver-keys`, until their delivery is confirmed.
//!
//! They are a part of the replicated state, but no keys. Invariant: a job enters, and leaves for its key, only while
//! the key's shard is locked. So a flush or a snapshot finds it in exactly one of the two places.
//!
//! Their deadlines are saved apart, and are no part of the digest. Only a leader acts on them, and its record says how.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::Relaxed;

use parking_lot::{Mutex, MutexGuard};

use crate::context::Touch;
use crate::dump::journal::{Call, Changes, Reader};
use crate::popped::Popped;
use crate::time::{ClockMillis, Date, DateOffset, DbIndex};

/// The first byte of what [`Unconfirmed::save`] writes.
const VERSION: u8 = 1;
/// The same for [`Unconfirmed::save_deadlines`].
const DEADLINES_VERSION: u8 = 1;

/// A deadline that has passed, whatever the time is.
pub(super) const EXPIRED: ClockMillis = ClockMillis(0);

/// Names what one pop has taken. It is the sequence number of the pop, which no other committed command has.
pub type DeliveryId = u64;

/// What one pop has taken, and from which database.
#[derive(Debug, Clone)]
pub struct Jobs {
    /// SWAPDB changes it.
    pub db: DbIndex,
    /// The elements and their key.
    pub popped: Arc<Popped>,
    /// When they would have expired with their key.
    pub deadline: Option<ClockMillis>,
}

impl Jobs {
    pub(crate) fn has_expired(&self, now: ClockMillis) -> bool {
        self.deadline.is_some_and(|at| at <= now)
    }
}

/// The deliveries from one key that have the same deadline, so that EXPIRE changes it for all at once.
#[derive(Debug)]
struct Cohort {
    db: DbIndex,
    deadline: Option<ClockMillis>,
    ids: BTreeSet<DeliveryId>,
}

impl Cohort {
    /// Merges it with the cohort that has its deadline, if there is one. Only the ids of the smaller one move.
    fn join(mut self, cohorts: &mut Vec<Self>) {
        let is_alike = |other: &&mut Self| other.db == self.db && other.deadline == self.deadline;
        let Some(other) = cohorts.iter_mut().find(is_alike) else { return cohorts.push(self) };
        if other.ids.len() < self.ids.len() {
            std::mem::swap(&mut other.ids, &mut self.ids);
        }
        other.ids.extend(self.ids);
    }
}

/// Invariant: each delivery is in exactly one cohort of its key, and no cohort is empty.
#[derive(Debug, Default)]
struct State {
    by_id: BTreeMap<DeliveryId, Arc<Popped>>,
    by_key: BTreeMap<Vec<u8>, Vec<Cohort>>,
    returned: u64,
}

impl State {
    fn insert(&mut self, id: DeliveryId, Jobs { db, popped, deadline }: Jobs) {
        let cohorts = self.by_key.entry(popped.key().to_vec()).or_default();
        Cohort { db, deadline, ids: [id].into() }.join(cohorts);
        self.by_id.insert(id, popped);
    }

    fn get(&self, id: DeliveryId) -> Option<Jobs> {
        let popped = self.by_id.get(&id)?;
        let cohort = self.by_key[popped.key()].iter().find(|cohort| cohort.ids.contains(&id))?;
        Some(Jobs { db: cohort.db, popped: Arc::clone(popped), deadline: cohort.deadline })
    }

    /// All deliveries, oldest first.
    fn all(&self) -> impl Iterator<Item = (DeliveryId, Jobs)> {
        self.by_id.keys().filter_map(|id| Some((*id, self.get(*id)?)))
    }

    fn remove(&mut self, id: DeliveryId) {
        if let Some(popped) = self.by_id.remove(&id)
            && let Some(cohorts) = self.by_key.get_mut(popped.key())
        {
            cohorts.retain_mut(|cohort| !(cohort.ids.remove(&id) && cohort.ids.is_empty()));
            if cohorts.is_empty() {
                self.by_key.remove(popped.key());
            }
        }
    }

    fn ids_of(&self, db: DbIndex, key: &[u8]) -> Vec<DeliveryId> {
        let cohorts = self.by_key.get(key).into_iter().flatten().filter(|cohort| cohort.db == db);
        cohorts.flat_map(|cohort| &cohort.ids).copied().collect()
    }

    fn cohorts(&mut self) -> impl Iterator<Item = &mut Cohort> {
        self.by_key.values_mut().flatten()
    }
}

/// The unconfirmed jobs of all databases.
#[derive(Debug, Default)]
pub struct Unconfirmed {
    state: Mutex<State>,
    /// Whether there has ever been a job. Where there are none, DEL and EXPIRE must not meet at the mutex.
    is_used: AtomicBool,
}

impl Unconfirmed {
    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock()
    }

    /// The number of jobs.
    #[must_use]
    pub fn count(&self) -> u64 {
        self.state().by_id.values().map(|popped| popped.count()).sum()
    }

    /// How many jobs the cluster has put back so far.
    #[must_use]
    pub fn returned(&self) -> u64 {
        self.state().returned
    }

    /// All deliveries, oldest first.
    #[must_use]
    pub fn ids(&self) -> Vec<DeliveryId> {
        self.state().by_id.keys().copied().collect()
    }

    /// The jobs of one delivery.
    #[must_use]
    pub fn get(&self, id: DeliveryId) -> Option<Jobs> {
        self.state().get(id)
    }

    /// The deliveries from one key, whose shard must be locked.
    #[inline]
    pub(super) fn ids_of(&self, db: DbIndex, key: &[u8]) -> Vec<DeliveryId> {
        if self.is_used.load(Relaxed) { self.state().ids_of(db, key) } else { Vec::new() }
    }

    /// Changes the deadline of the jobs from one key. Those that have expired were in an earlier key of that name.
    #[inline]
    pub(super) fn retime(
        &self,
        db: DbIndex,
        key: &[u8],
        deadline: Option<ClockMillis>,
        now: ClockMillis,
    ) {
        if self.is_used.load(Relaxed)
            && let Some(cohorts) = self.state().by_key.get_mut(key)
        {
            for mut cohort in std::mem::take(cohorts) {
                if cohort.db == db {
                    let has_expired = cohort.deadline.is_some_and(|at| at <= now);
                    cohort.deadline = if has_expired { Some(EXPIRED) } else { deadline };
                }
                cohort.join(cohorts);
            }
        }
    }

    /// Lets no job expire.
    pub fn forget_deadlines(&self) {
        self.state().cohorts().for_each(|cohort| cohort.deadline = None);
    }

    pub(super) fn keep(&self, id: DeliveryId, jobs: Jobs) {
        self.is_used.store(true, Relaxed);
        let mut state = self.state();
        debug_assert!(state.get(id).is_none(), "Invariant: no two pops have one sequence number");
        state.insert(id, jobs);
    }

    /// Forgets these deliveries, of whose jobs `returned` are back in their keys. Unknown ones are ignored.
    pub(crate) fn settle(&self, ids: &[DeliveryId], returned: u64) {
        let mut state = self.state();
        for id in ids {
            state.remove(*id);
        }
        state.returned = state.returned.saturating_add(returned);
    }

    /// Empties it, and returns all jobs, oldest first.
    pub(crate) fn take_all(&self) -> Vec<Jobs> {
        std::mem::take(&mut *self.state()).all().map(|(_, jobs)| jobs).collect()
    }

    fn replace(&self, state: State) {
        self.is_used.fetch_or(!state.by_id.is_empty(), Relaxed);
        *self.state() = state;
    }

    pub(super) fn take_over(&self, staged: &Self) {
        self.replace(std::mem::take(&mut *staged.state()));
    }

    /// Drops the jobs of a database. Returns whether there were any.
    pub(super) fn flush(&self, db: DbIndex) -> bool {
        let mut state = self.state();
        let cohorts = state.cohorts().filter(|cohort| cohort.db == db);
        let ids: Vec<_> = cohorts.flat_map(|cohort| &cohort.ids).copied().collect();
        ids.iter().for_each(|id| state.remove(*id));
        !ids.is_empty()
    }

    pub(super) fn swap(&self, one: DbIndex, other: DbIndex) {
        for cohort in self.state().cohorts().filter(|cohort| [one, other].contains(&cohort.db)) {
            cohort.db = if cohort.db == one { other } else { one };
        }
    }

    /// Its bytes in a snapshot, which are frozen: `version u8 | returned u64 | record`. Each call of the record has its
    /// id as its seed. There are none if it was never used.
    #[must_use]
    pub fn save(&self) -> Vec<u8> {
        let state = self.state();
        if state.by_id.is_empty() && state.returned == 0 {
            return Vec::new();
        }
        let mut calls = Changes::default();
        for (id, Jobs { db, popped, .. }) in state.all() {
            calls.push(&Call {
                db,
                seed: Some(id),
                token: None,
                touch: Touch::No,
                args: &popped.args(),
            });
        }
        let mut bytes = [&[VERSION][..], &state.returned.to_le_bytes()].concat();
        calls.write(ClockMillis(0), &mut bytes);
        bytes
    }

    /// Replaces its content by what [`Self::save`] has written. `None` if that is damaged, or needs more databases.
    #[must_use]
    pub fn restore(&self, bytes: &[u8], databases: u16) -> Option<()> {
        let (returned, record) = bytes.strip_prefix(&[VERSION])?.split_first_chunk()?;
        let mut state = State { returned: u64::from_le_bytes(*returned), ..State::default() };
        let mut reader = Reader::new(record)?;
        let mut args = Vec::new();
        while let Some(facts) = reader.next_call(&mut args).ok()? {
            let popped = Popped::from_args(args.iter().map(|arg| arg.to_vec()).collect())?;
            let db = (facts.db.0 < databases).then_some(facts.db)?;
            state.insert(facts.seed?, Jobs { db, popped: Arc::new(popped), deadline: None });
        }
        self.replace(state);
        Some(())
    }

    /// The bytes of the deadlines in a snapshot, which are frozen: `version u8 | (id u64, Unix ms i64)*`. There are none
    /// if no job has a deadline.
    #[must_use]
    pub fn save_deadlines(&self, offset: DateOffset) -> Vec<u8> {
        let mut bytes = Vec::new();
        for (id, jobs) in self.state().all() {
            if let Some(at) = jobs.deadline {
                bytes.extend([id.to_le_bytes(), offset.date(at).0.to_le_bytes()].as_flattened());
            }
        }
        if !bytes.is_empty() {
            bytes.insert(0, DEADLINES_VERSION);
        }
        bytes
    }

    /// Gives the restored jobs what [`Self::save_deadlines`] has written. `None` if that is damaged.
    #[must_use]
    pub fn restore_deadlines(&self, bytes: &[u8], offset: DateOffset) -> Option<()> {
        let mut rest = bytes.strip_prefix(&[DEADLINES_VERSION])?;
        let mut state = self.state();
        while !rest.is_empty() {
            let (id, after) = rest.split_first_chunk()?;
            let (at, after) = after.split_first_chunk()?;
            // A confirmation locks no shard, so it may have come between the two saves.
            let id = u64::from_le_bytes(*id);
            if let Some(jobs) = state.get(id) {
                let deadline = Some(offset.time(Date(i64::from_le_bytes(*at))));
                state.remove(id);
                state.insert(id, Jobs { deadline, ..jobs });
            }
            rest = after;
        }
        Some(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_expire_visits_two_cohorts_however_many_jobs_their_key_has() {
        let unconfirmed = Unconfirmed::default();
        let popped = Popped::from_args(["rpush", "q", "job"].map(Vec::from).into());
        let popped = Arc::new(popped.expect("a push"));
        let at = |ms| Some(ClockMillis(ms));
        for id in 1..=100 {
            let popped = Arc::clone(&popped);
            unconfirmed.keep(id, Jobs { db: DbIndex(0), popped, deadline: at(id as i64) });
        }
        unconfirmed.retime(DbIndex(0), b"q", at(500), ClockMillis(50));
        unconfirmed.retime(DbIndex(1), b"q", None, ClockMillis(50));
        assert_eq!(unconfirmed.state().cohorts().count(), 2);
        let deadlines = [1, 50, 51, 100].map(|id| unconfirmed.get(id).expect("a job").deadline);
        assert_eq!(deadlines, [Some(EXPIRED), Some(EXPIRED), at(500), at(500)]);
        unconfirmed.settle(&unconfirmed.ids(), 0);
        assert!(unconfirmed.state().by_key.is_empty());
    }

    #[test]
    fn the_bytes_are_frozen_and_a_cut_is_noticed() {
        let bytes = b"\x01\x02\0\0\0\0\0\0\0\0\0\0\0\0\0\0\0\x01\x05\x03\x07\0\0\0\0\0\0\0\x03\x05rpush\x01q\x03job";
        let unconfirmed = Unconfirmed::default();
        assert!((0..bytes.len()).all(|len| unconfirmed.restore(&bytes[..len], 16).is_none()));
        assert_eq!((unconfirmed.restore(bytes, 5), unconfirmed.save()), (None, vec![]));
        assert_eq!(unconfirmed.restore(bytes, 16), Some(()));
        assert_eq!(
            (unconfirmed.ids(), unconfirmed.count(), unconfirmed.returned()),
            (vec![7], 1, 2)
        );
        assert_eq!(
            (unconfirmed.save(), unconfirmed.save_deadlines(DateOffset::NONE)),
            (bytes.to_vec(), vec![])
        );

        let deadlines = b"\x01\x07\0\0\0\0\0\0\0\x02\x01\0\0\0\0\0\0";
        let is_refused = |len: usize| {
            unconfirmed.restore_deadlines(&deadlines[..len], DateOffset::NONE).is_none()
        };
        assert!((2..deadlines.len()).all(is_refused));
        assert_eq!(unconfirmed.restore_deadlines(deadlines, DateOffset::NONE), Some(()));
        assert_eq!(unconfirmed.get(7).and_then(|jobs| jobs.deadline), Some(ClockMillis(0x0102)));
        assert_eq!(unconfirmed.save_deadlines(DateOffset::NONE), deadlines);
        assert_eq!(unconfirmed.save(), bytes);
    }
}
