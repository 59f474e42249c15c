//! The pending entries of a consumer group in the order in which XREADGROUP CLAIM takes them.
//!
//! The index is built at its first use, so that groups which never use that option pay neither
//! memory nor time for it. It is derived from the pending list, and never stored or compared.

use std::collections::BTreeSet;
use std::sync::OnceLock;

use super::id::StreamId;
use crate::time::ClockMillis;

/// The last delivery of a pending entry. Deliveries are ordered by time, and then by id.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct Delivery {
    /// When the entry was delivered.
    pub at: ClockMillis,
    /// The entry.
    pub id: StreamId,
}

/// Invariant: once built, it has exactly the last delivery of each pending entry.
#[derive(Debug, Clone, Default)]
pub(super) struct IdleOrder(OnceLock<BTreeSet<Delivery>>);

impl IdleOrder {
    pub(super) fn get_or_build(&self, all: impl Iterator<Item = Delivery>) -> &BTreeSet<Delivery> {
        self.0.get_or_init(|| all.collect())
    }

    pub(super) fn len(&self) -> usize {
        self.0.get().map_or(0, BTreeSet::len)
    }

    pub(super) fn insert(&mut self, at: ClockMillis, id: StreamId) {
        if let Some(deliveries) = self.0.get_mut() {
            deliveries.insert(Delivery { at, id });
        }
    }

    pub(super) fn remove(&mut self, at: ClockMillis, id: StreamId) {
        if let Some(deliveries) = self.0.get_mut() {
            deliveries.remove(&Delivery { at, id });
        }
    }
}

/// Groups with the same pending entries are equal, whether or not they have built the index.
impl PartialEq for IdleOrder {
    fn eq(&self, _: &Self) -> bool {
        true
    }
}

impl Eq for IdleOrder {}
