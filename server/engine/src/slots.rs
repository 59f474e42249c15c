//! The hash slots of Redis Cluster: CRC16 of the key, or of the hash tag in braces.

use std::sync::Arc;

use bytes::Bytes;
use crc::{CRC_16_XMODEM, Crc, Table};

/// Number of hash slots.
pub const SLOTS: u16 = 16_384;

/// It takes sixteen bytes at a time, because a split needs it for every key.
static CRC16: Crc<u16, Table<16>> = Crc::<u16, Table<16>>::new(&CRC_16_XMODEM);

/// Consecutive slots.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct SlotRange {
    /// The first slot.
    pub first: u16,
    /// The slot after the last one.
    pub end: u16,
}

impl SlotRange {
    /// Every slot.
    pub const ALL: Self = Self { first: 0, end: SLOTS };
    /// No slot.
    pub const NONE: Self = Self { first: 0, end: 0 };

    /// Whether the slot is one of them.
    #[must_use]
    pub fn contains(self, slot: u16) -> bool {
        (self.first..self.end).contains(&slot)
    }

    /// Whether there is no slot.
    #[must_use]
    pub fn is_empty(self) -> bool {
        self.first >= self.end
    }

    /// Whether a slot is in both ranges.
    #[must_use]
    pub fn overlaps(self, other: Self) -> bool {
        self.first.max(other.first) < self.end.min(other.end)
    }

    /// The first `count` slots, or all if they are fewer.
    #[must_use]
    pub fn head(self, count: u16) -> Self {
        Self { end: self.end.min(self.first.saturating_add(count)), ..self }
    }

    /// The last slot.
    #[must_use]
    pub fn last(self) -> u16 {
        self.end.saturating_sub(1)
    }
}

impl std::fmt::Display for SlotRange {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{}-{}", self.first, self.last())
    }
}

/// The placement rules, which give keys another slot than the one that clients compute.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Colocation(Option<Arc<Rules>>);

#[derive(Debug, PartialEq, Eq)]
struct Rules {
    prefixes: Vec<Bytes>,
    spread: Vec<Bytes>,
}

impl Colocation {
    /// The rules with these [`Self::prefixes`] and [`Self::spread`].
    #[must_use]
    pub fn of(prefixes: &[Bytes], spread: &[Bytes]) -> Self {
        let rules = || Arc::new(Rules { prefixes: prefixes.into(), spread: spread.into() });
        Self((!prefixes.is_empty() || !spread.is_empty()).then(rules))
    }

    /// Whether every key has the slot that clients compute.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.0.is_none()
    }

    /// Prefixes whose keys all have the slot of the prefix itself, the oldest first. None begins with another.
    #[must_use]
    pub fn prefixes(&self) -> &[Bytes] {
        self.0.as_ref().map_or(&[], |rules| &rules.prefixes)
    }

    /// Prefixes whose keys are spread over the slots. If there are any, a key without a rule has slot 0, which
    /// group 0 owns for good.
    #[must_use]
    pub fn spread(&self) -> &[Bytes] {
        self.0.as_ref().map_or(&[], |rules| &rules.spread)
    }

    /// The slot of all keys that begin with `prefix`; `None` if they may have different ones.
    #[must_use]
    pub fn slot_of_prefix(&self, prefix: &[u8]) -> Option<u16> {
        let covers = |rules: &[Bytes]| rules.iter().any(|rule| prefix.starts_with(rule));
        let divides = |rules: &[Bytes]| rules.iter().any(|rule| rule.starts_with(prefix));
        let is_one = if covers(self.prefixes()) {
            true
        } else if divides(self.prefixes()) {
            false
        } else if self.spread().is_empty() || covers(self.spread()) {
            tag(prefix).len() < prefix.len()
        } else {
            !divides(self.spread())
        };
        is_one.then(|| self.slot_of(prefix))
    }

    /// The slot that decides which Raft group has a key.
    #[inline]
    #[must_use]
    pub fn slot_of(&self, key: &[u8]) -> u16 {
        let Some(Rules { prefixes, spread }) = self.0.as_deref() else { return slot_of(key) };
        match prefixes.iter().find(|prefix| key.starts_with(prefix)) {
            Some(prefix) => slot_of(prefix),
            None if spread.is_empty() || spread.iter().any(|prefix| key.starts_with(prefix)) => {
                slot_of(key)
            }
            None => 0,
        }
    }
}

/// The slot of a key, as clients compute it.
#[must_use]
pub fn slot_of(key: &[u8]) -> u16 {
    CRC16.checksum(tag(key)) % SLOTS
}

/// The part of a key that is hashed: the text between the first `{` and the next `}`, unless it is
/// empty.
fn tag(key: &[u8]) -> &[u8] {
    let Some(open) = memchr::memchr(b'{', key) else { return key };
    let inside = &key[open + 1..];
    match inside.iter().position(|byte| *byte == b'}') {
        Some(len) if len > 0 => &inside[..len],
        _ => key,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn slots_are_those_of_redis() {
        assert_eq!(CRC16.checksum(b"123456789"), 0x31c3);
        assert_eq!(CRC16.checksum(b"a key of more than two words"), 0x6e47);
        assert_eq!(slot_of(b"foo"), 12_182);
        assert_eq!(slot_of(b"somekey"), 11_058);
        assert_eq!(slot_of(b"foo{hash_tag}"), 2_515);
        assert_eq!(slot_of(b"{user1000}.following"), slot_of(b"{user1000}.followers"));
        assert_eq!(slot_of(b"foo{}{bar}"), CRC16.checksum(b"foo{}{bar}") % SLOTS);
        assert_eq!(slot_of(b"foo{{bar}}zap"), CRC16.checksum(b"{bar") % SLOTS);
        assert_eq!(slot_of(b""), 0);
    }
}
