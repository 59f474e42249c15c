//! Finds hashes whose fields have expired but are still stored.
//!
//! A field counts as absent from the millisecond at which it expires. Removing it changes the order
//! of the remaining fields, so it must happen at the same place in the log on every node: the server
//! runs HSWEEP for the hashes that [`Keyspace::hashes_to_sweep`] names.

use std::collections::{BTreeMap, BTreeSet};

use crate::record::{Record, Value};
use crate::time::UnixMillis;
use crate::value::Object;

/// When the server must look into a value.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Due {
    pub(super) at: UnixMillis,
    /// Sets, streams and locks have such times too, but INFO counts only hashes.
    pub(super) is_hash: bool,
}

impl Due {
    #[inline]
    pub(super) fn of(record: &Record) -> Option<Self> {
        let at = record.first_field_expiry()?;
        Some(Self { at, is_hash: matches!(record.value(), Value::Object(Object::Hash(_))) })
    }
}

/// The earliest field expiry of every hash in a shard that has one.
#[derive(Debug, Default)]
pub(super) struct FieldExpiries {
    /// By the hash of the key.
    by_key: BTreeMap<u64, Due>,
    by_time: BTreeSet<(UnixMillis, u64)>,
    hashes: usize,
}

impl FieldExpiries {
    /// Sets or clears the expiry for the key of `hash`.
    pub(super) fn set(&mut self, hash: u64, due: Option<Due>) {
        let before = match due {
            Some(due) => self.by_key.insert(hash, due),
            None => self.by_key.remove(&hash),
        };
        if before == due {
            return;
        }
        if let Some(before) = before {
            self.by_time.remove(&(before.at, hash));
            self.hashes -= usize::from(before.is_hash);
        }
        if let Some(due) = due {
            self.by_time.insert((due.at, hash));
            self.hashes += usize::from(due.is_hash);
        }
    }

    /// The number of hashes with a field that expires.
    pub(super) fn hashes(&self) -> usize {
        self.hashes
    }

    pub(super) fn first(&self) -> Option<UnixMillis> {
        self.by_time.first().map(|(at, _)| *at)
    }

    /// The hashes of keys with a field that has expired at `now`.
    pub(super) fn due(&self, now: UnixMillis) -> impl Iterator<Item = u64> {
        self.by_time.range(..=(now, u64::MAX)).map(|(_, hash)| *hash)
    }
}
