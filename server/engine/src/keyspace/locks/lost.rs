//! The leases whose copy in this group has expired with keys.
//!
//! Elections and outages lengthen each group's part of a lease by another amount, so the original may live on.
//! Its renewal must not make a new, empty copy and succeed.

use std::collections::BTreeSet;

use crate::time::ClockMillis;

/// Their ids, each until its original must have ended.
#[derive(Debug, Default)]
pub(super) struct Lost {
    ids: BTreeSet<u64>,
    by_end: BTreeSet<(ClockMillis, u64)>,
}

impl Lost {
    pub(super) fn ids(&self) -> &BTreeSet<u64> {
        &self.ids
    }

    pub(super) fn insert(&mut self, id: u64, until: ClockMillis) {
        if self.ids.insert(id) {
            self.by_end.insert((until, id));
        }
    }

    pub(super) fn forget(&mut self, now: ClockMillis) {
        while let Some((_, id)) = self.by_end.first().filter(|(until, _)| *until <= now) {
            self.ids.remove(id);
            self.by_end.pop_first();
        }
    }

    pub(super) fn absorb(&mut self, other: Self) {
        other.by_end.into_iter().for_each(|(until, id)| self.insert(id, until));
    }

    pub(super) fn lengthen(&mut self, by_ms: i64) {
        let later =
            |(until, id): &(ClockMillis, u64)| (ClockMillis(until.0.saturating_add(by_ms)), *id);
        self.by_end = self.by_end.iter().map(later).collect();
    }

    pub(super) fn by_end(&self) -> &BTreeSet<(ClockMillis, u64)> {
        &self.by_end
    }
}
