//! Finds hashes whose fields have expired but are still stored.
//!
//! A field counts as absent from the millisecond at which it expires. Removing it changes the order
//! of the remaining fields, so it must happen at the same place in the log on every node: the server
//! runs HSWEEP for the hashes that [`Keyspace::hashes_to_sweep`] names.

use std::collections::{BTreeMap, BTreeSet};

use crate::record::{Record, Value};
use crate::time::ClockMillis;
use crate::value::Object;

/// When the server must look into a value.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Due {
    pub(super) at: ClockMillis,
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
    /// By the hash of the key. Two maps, because a flag in each entry would cost 18 bytes for each key.
    of_hashes: BTreeMap<u64, ClockMillis>,
    of_others: BTreeMap<u64, ClockMillis>,
    by_time: BTreeSet<(ClockMillis, u64)>,
}

impl FieldExpiries {
    /// Sets or clears the expiry for the key of `hash`.
    pub(super) fn set(&mut self, hash: u64, due: Option<Due>) {
        let (own, other) = match due.is_some_and(|due| due.is_hash) {
            true => (&mut self.of_hashes, &mut self.of_others),
            false => (&mut self.of_others, &mut self.of_hashes),
        };
        let at = due.map(|due| due.at);
        let before = match at {
            Some(at) => own.insert(hash, at),
            None => own.remove(&hash),
        };
        let before = before.or_else(|| other.remove(&hash));
        if before == at {
            return;
        }
        if let Some(before) = before {
            self.by_time.remove(&(before, hash));
        }
        if let Some(at) = at {
            self.by_time.insert((at, hash));
        }
    }

    /// The number of hashes with a field that expires.
    pub(super) fn hashes(&self) -> usize {
        self.of_hashes.len()
    }

    pub(super) fn first(&self) -> Option<ClockMillis> {
        self.by_time.first().map(|(at, _)| *at)
    }

    /// The hashes of keys with a field that has expired at `now`.
    pub(super) fn due(&self, now: ClockMillis) -> impl Iterator<Item = u64> {
        self.by_time.range(..=(now, u64::MAX)).map(|(_, hash)| *hash)
    }
}
