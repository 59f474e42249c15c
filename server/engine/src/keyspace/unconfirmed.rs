//! The jobs that clients of a cluster have popped under `redeliver-keys`, until their delivery is confirmed.
//!
//! They are a part of the replicated state, but no keys. Invariant: a job enters, and leaves for its key, only while
//! the key's shard is locked. So a flush or a snapshot finds it in exactly one of the two places.

use std::collections::BTreeMap;
use std::sync::Arc;

use parking_lot::{Mutex, MutexGuard};

use crate::context::Touch;
use crate::dump::journal::{Call, Changes, Reader};
use crate::popped::Popped;
use crate::time::{DbIndex, UnixMillis};

/// The first byte of what [`Unconfirmed::save`] writes.
const VERSION: u8 = 1;

/// Names what one pop has taken. It is the sequence number of the pop, which no other committed command has.
pub type DeliveryId = u64;

/// What one pop has taken, and from which database.
#[derive(Debug, Clone)]
pub struct Jobs {
    /// SWAPDB changes it.
    pub db: DbIndex,
    /// The elements and their key.
    pub popped: Arc<Popped>,
}

#[derive(Debug, Default)]
struct State {
    by_id: BTreeMap<DeliveryId, Jobs>,
    returned: u64,
}

/// The unconfirmed jobs of all databases.
#[derive(Debug, Default)]
pub struct Unconfirmed(Mutex<State>);

impl Unconfirmed {
    fn state(&self) -> MutexGuard<'_, State> {
        self.0.lock()
    }

    /// The number of jobs.
    #[must_use]
    pub fn count(&self) -> u64 {
        self.state().by_id.values().map(|jobs| jobs.popped.count()).sum()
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
        self.state().by_id.get(&id).cloned()
    }

    pub(crate) fn keep(&self, id: DeliveryId, db: DbIndex, popped: Popped) {
        let earlier = self.state().by_id.insert(id, Jobs { db, popped: Arc::new(popped) });
        debug_assert!(earlier.is_none(), "Invariant: no two pops have one sequence number");
    }

    /// Forgets these deliveries, of whose jobs `returned` are back in their keys. Unknown ones are ignored.
    pub(crate) fn settle(&self, ids: &[DeliveryId], returned: u64) {
        let mut state = self.state();
        for id in ids {
            state.by_id.remove(id);
        }
        state.returned = state.returned.saturating_add(returned);
    }

    /// Empties it, and returns all jobs, oldest first.
    pub(crate) fn take_all(&self) -> impl DoubleEndedIterator<Item = Jobs> {
        std::mem::take(&mut *self.state()).by_id.into_values()
    }

    pub(super) fn take_over(&self, staged: &Self) {
        *self.state() = std::mem::take(&mut *staged.state());
    }

    /// Drops the jobs of a database. Returns whether there were any.
    pub(super) fn flush(&self, db: DbIndex) -> bool {
        let by_id = &mut self.state().by_id;
        let before = by_id.len();
        by_id.retain(|_, jobs| jobs.db != db);
        by_id.len() < before
    }

    pub(super) fn swap(&self, one: DbIndex, other: DbIndex) {
        for jobs in self.state().by_id.values_mut().filter(|jobs| [one, other].contains(&jobs.db)) {
            jobs.db = if jobs.db == one { other } else { one };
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
        for (id, Jobs { db, popped }) in &state.by_id {
            calls.push(&Call {
                db: *db,
                seed: Some(*id),
                token: None,
                touch: Touch::No,
                args: &popped.args(),
            });
        }
        let mut bytes = [&[VERSION][..], &state.returned.to_le_bytes()].concat();
        calls.write(UnixMillis(0), &mut bytes);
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
            state.by_id.insert(facts.seed?, Jobs { db, popped: Arc::new(popped) });
        }
        *self.state() = state;
        Some(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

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
        assert_eq!(unconfirmed.save(), bytes);
    }
}
