//! When the fields of a hash expire.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use crate::time::ClockMillis;
use crate::value::estimate::estimated_sum;

/// Fields with their expiries, by name and by time. The maps are ordered, so that the order of
/// removals depends only on the content.
#[derive(Debug, Clone, Default)]
pub struct Expiries {
    by_field: BTreeMap<Arc<[u8]>, ClockMillis>,
    by_time: BTreeSet<(ClockMillis, Arc<[u8]>)>,
    key: KeyExpiry,
}

/// The expiry of the key itself, while its record has the earlier of this one and the last field's.
///
/// Two times that no stored key has stand for the other cases, because an enum would take twice the memory.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct KeyExpiry(ClockMillis);

impl KeyExpiry {
    /// The key's record has it, as for every other type.
    const IN_RECORD: Self = Self(ClockMillis(i64::MIN));
    /// Only the fields expire.
    const NEVER: Self = Self(ClockMillis(i64::MIN + 1));
}

impl Default for KeyExpiry {
    fn default() -> Self {
        Self::IN_RECORD
    }
}

impl Expiries {
    /// Number of fields with an expiry.
    #[inline]
    #[must_use]
    pub fn len(&self) -> usize {
        self.by_field.len()
    }

    /// Whether no field has an expiry.
    #[inline]
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.by_field.is_empty()
    }

    /// When `field` expires.
    #[inline]
    #[must_use]
    pub fn of(&self, field: &[u8]) -> Option<ClockMillis> {
        self.by_field.get(field).copied()
    }

    /// The fields with an expiry, by name.
    pub fn iter(&self) -> impl Iterator<Item = (&[u8], ClockMillis)> {
        self.by_field.iter().map(|(field, at)| (&**field, *at))
    }

    /// Keeps the result of [`Self::iter`] for a snapshot.
    pub(crate) fn image(&self) -> Vec<(Arc<[u8]>, ClockMillis)> {
        self.by_field.iter().map(|(field, at)| (Arc::clone(field), *at)).collect()
    }

    /// The earliest expiry.
    #[inline]
    #[must_use]
    pub fn first(&self) -> Option<ClockMillis> {
        self.by_time.first().map(|(at, _)| *at)
    }

    /// Whether any field has expired at `now`.
    #[inline]
    #[must_use]
    pub fn is_due(&self, now: ClockMillis) -> bool {
        self.first().is_some_and(|at| at <= now)
    }

    /// The latest expiry that has passed at `now`.
    #[must_use]
    pub fn last_due(&self, now: ClockMillis) -> Option<ClockMillis> {
        self.first().filter(|at| *at <= now)?;
        let next = (ClockMillis(now.0.saturating_add(1)), Arc::from([]));
        self.by_time.range(..next).next_back().map(|(at, _)| *at)
    }

    /// Number of fields that have expired at `now`.
    #[must_use]
    pub fn due_count(&self, now: ClockMillis) -> usize {
        self.by_time.iter().take_while(|(at, _)| *at <= now).count()
    }

    /// The field with the earliest expiry, if it has expired at `now`.
    #[must_use]
    pub(super) fn first_due(&self, now: ClockMillis) -> Option<Arc<[u8]>> {
        self.by_time.first().filter(|(at, _)| *at <= now).map(|(_, field)| Arc::clone(field))
    }

    /// Sets or clears the expiry of a field.
    pub(super) fn set(&mut self, field: &[u8], at: Option<ClockMillis>) {
        let before = self.by_field.get_key_value(field).map(|(field, at)| (*at, Arc::clone(field)));
        if before.as_ref().map(|(before, _)| *before) == at {
            return;
        }
        if let Some(before) = &before {
            self.by_time.remove(before);
        }
        let Some(at) = at else {
            self.by_field.remove(field);
            return;
        };
        let field = before.map_or_else(|| field.into(), |(_, field)| field);
        self.by_field.insert(Arc::clone(&field), at);
        self.by_time.insert((at, field));
    }

    pub(super) fn own_expiry(&self, in_record: Option<ClockMillis>) -> Option<ClockMillis> {
        match self.key {
            KeyExpiry::IN_RECORD => in_record,
            KeyExpiry::NEVER => None,
            KeyExpiry(own) => Some(own),
        }
    }

    /// Whether a field has an expiry, or the key's own is stored here.
    pub(super) fn is_in_use(&self) -> bool {
        !self.is_empty() || self.key != KeyExpiry::IN_RECORD
    }

    /// See [`super::Hash::settle_expiry`]. `fields` is the number of stored fields.
    pub(super) fn settle(
        &mut self,
        own: Option<ClockMillis>,
        fields: usize,
    ) -> Option<ClockMillis> {
        match self.by_time.last() {
            Some((last, _)) if self.len() == fields => {
                self.key = own.map_or(KeyExpiry::NEVER, KeyExpiry);
                Some(own.map_or(*last, |own| own.min(*last)))
            }
            _ => {
                self.key = KeyExpiry::IN_RECORD;
                own
            }
        }
    }

    /// Approximate heap bytes.
    #[must_use]
    pub(super) fn memory_len(&self) -> usize {
        /// Two tree slots, and the two reference counts of the shared field.
        const PER_FIELD: usize = 24 + 24 + 16;
        estimated_sum(self.by_field.keys().map(|field| PER_FIELD + field.len()))
    }
}
