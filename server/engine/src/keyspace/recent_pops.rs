//! When the elements that blocking pops have lately taken would have expired with their key.
//!
//! A pop whose client has gone is given back, and must not revive a key that has expired or was deleted. Unlike the
//! unconfirmed jobs, these notes are no part of the replicated state: only the node that runs a give-back reads them,
//! and its record says what it has done.
//!
//! Invariant: without a note the elements go back, so forgetting one loses no data.

use std::sync::OnceLock;

use parking_lot::{Mutex, MutexGuard};

use super::unconfirmed::EXPIRED;
use crate::collections::FixedMap;
use crate::time::{ClockMillis, DbIndex};

/// With this many mutexes, the commands of different keys seldom meet at one.
const PARTS: usize = 64;
/// A part remembers at least this many keys, and at most twice as many. All parts then take under 0.6 MB.
const PART_KEYS_MIN: usize = 64;

/// The deadlines of keys, by their database and their hash, which clients cannot choose.
type Notes = FixedMap<(u16, u64), Option<ClockMillis>>;

#[derive(Debug, Default)]
struct Part {
    newer: Notes,
    older: Notes,
}

impl Part {
    fn find(&mut self, db: DbIndex, hash: u64) -> Option<&mut Option<ClockMillis>> {
        self.newer.get_mut(&(db.0, hash)).or_else(|| self.older.get_mut(&(db.0, hash)))
    }
}

/// It is empty until the first blocking pop, so that other servers' DEL and EXPIRE take no mutex.
#[derive(Debug, Default)]
pub(crate) struct RecentPops(OnceLock<Box<[Mutex<Part>]>>);

impl RecentPops {
    #[inline]
    fn part(&self, hash: u64) -> Option<MutexGuard<'_, Part>> {
        Some(self.0.get()?[hash as usize % PARTS].lock())
    }

    /// Notes the expiry that a key has before a pop. That replaces the note of an earlier pop.
    pub(super) fn note(&self, db: DbIndex, hash: u64, deadline: Option<ClockMillis>) {
        let parts = self.0.get_or_init(|| (0..PARTS).map(|_| Mutex::default()).collect());
        let mut part = parts[hash as usize % PARTS].lock();
        part.newer.insert((db.0, hash), deadline);
        if part.newer.len() == PART_KEYS_MIN {
            let Part { newer, older } = &mut *part;
            std::mem::swap(newer, older);
            newer.clear();
        }
    }

    pub(crate) fn deadline(&self, db: DbIndex, hash: u64) -> Option<ClockMillis> {
        *self.part(hash)?.find(db, hash)?
    }

    /// Changes the deadline of a key, unless that has passed: the elements were then in an earlier key of that name.
    #[inline]
    pub(super) fn retime(
        &self,
        db: DbIndex,
        hash: u64,
        new: Option<ClockMillis>,
        now: ClockMillis,
    ) {
        if let Some(mut part) = self.part(hash)
            && let Some(deadline) = part.find(db, hash)
            && deadline.is_none_or(|at| at > now)
        {
            *deadline = new;
        }
    }

    /// Lets the elements of a database expire.
    pub(super) fn flush(&self, db: DbIndex) {
        for part in self.0.get().into_iter().flatten() {
            let Part { newer, older } = &mut *part.lock();
            let notes = newer.iter_mut().chain(older).filter(|((of, _), _)| *of == db.0);
            notes.for_each(|(_, deadline)| *deadline = Some(EXPIRED));
        }
    }

    /// Forgets all keys, because the data is replaced by one whose pops this node has not seen.
    pub(super) fn clear(&self) {
        self.0.get().into_iter().flatten().for_each(|part| *part.lock() = Part::default());
    }
}
