//! A consumer group: how far it has read, and which entries are not acknowledged.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::AtomicUsize;
use std::sync::atomic::Ordering::Relaxed;

use super::id::StreamId;
use super::idle_order::{Delivery, IdleOrder};
use crate::time::ClockMillis;

/// The name of the consumer that has the entries which were given back (XNACK). It exists only
/// while there are any, and is not shown to clients. Being a consumer, it is in files that Redis
/// can read.
pub const NOBODY: &[u8] = b"";

/// When the entries of [`NOBODY`] were delivered: so long ago that anyone may claim them.
const NEVER: ClockMillis = ClockMillis(0);

/// Number of groups with a stream for dead letters.
static DEAD_LETTERS: AtomicUsize = AtomicUsize::new(0);

/// Whether any group has a stream for dead letters. Commands that claim entries then lock the whole
/// database.
#[must_use]
pub fn has_dead_letters() -> bool {
    DEAD_LETTERS.load(Relaxed) > 0
}

/// Where a group's messages go that were delivered too often.
#[derive(Debug, PartialEq, Eq)]
pub struct DeadLetters {
    /// The key of the stream.
    pub stream: Box<[u8]>,
    /// Number of deliveries after which a message goes there.
    pub deliveries_max: u64,
}

impl DeadLetters {
    /// Moves messages to `stream` that were delivered `deliveries_max` times.
    #[must_use]
    pub fn new(stream: &[u8], deliveries_max: u64) -> Self {
        DEAD_LETTERS.fetch_add(1, Relaxed);
        Self { stream: stream.into(), deliveries_max }
    }
}

impl Clone for DeadLetters {
    fn clone(&self) -> Self {
        Self::new(&self.stream, self.deliveries_max)
    }
}

impl Drop for DeadLetters {
    fn drop(&mut self) {
        DEAD_LETTERS.fetch_sub(1, Relaxed);
    }
}

/// An entry that was delivered but not acknowledged.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Pending {
    /// The consumer that received it last, one of the group's.
    pub consumer: Arc<[u8]>,
    /// Time of the last delivery.
    pub delivered_at: ClockMillis,
    /// Number of deliveries.
    pub deliveries: u64,
}

/// The number of deliveries after another one. It stays at the greatest integer of a reply, which
/// XNACK FATAL sets.
#[must_use]
pub fn one_more(deliveries: u64) -> u64 {
    deliveries.saturating_add(1).min(i64::MAX.cast_unsigned())
}

/// A consumer.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Consumer {
    /// When it last tried to read or claim.
    pub seen_at: ClockMillis,
    /// When it last received an entry.
    pub active_at: Option<ClockMillis>,
    /// The ids that it has not acknowledged. Each is also in the group's list.
    pending: BTreeSet<StreamId>,
}

impl Consumer {
    /// The ids that it has not acknowledged.
    #[must_use]
    pub fn pending(&self) -> &BTreeSet<StreamId> {
        &self.pending
    }
}

/// A consumer group.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Group {
    /// The last id delivered. Greater ids are new to the group.
    pub last_id: StreamId,
    /// Number of entries read; `None` if it is unknown.
    pub entries_read: Option<i64>,
    /// Where messages go that were delivered too often.
    pub dead_letters: Option<Box<DeadLetters>>,
    pending: BTreeMap<StreamId, Pending>,
    idle_order: IdleOrder,
    consumers: BTreeMap<Arc<[u8]>, Consumer>,
}

impl Group {
    /// A group that continues after `last_id`.
    #[must_use]
    pub fn new(last_id: StreamId, entries_read: Option<i64>) -> Self {
        Self { last_id, entries_read, ..Self::default() }
    }

    /// The entries that are not acknowledged, by id.
    #[must_use]
    pub fn pending(&self) -> &BTreeMap<StreamId, Pending> {
        &self.pending
    }

    /// The pending entries, the longest idle first. The first call sorts them all.
    #[must_use]
    pub fn idle_order(&self) -> &BTreeSet<Delivery> {
        let all =
            self.pending.iter().map(|(&id, pending)| Delivery { at: pending.delivered_at, id });
        self.idle_order.get_or_build(all)
    }

    /// The number of entries that [`Group::idle_order`] has sorted: all pending ones, or none.
    #[must_use]
    pub fn indexed_len(&self) -> usize {
        self.idle_order.len()
    }

    /// The consumers by name.
    #[must_use]
    pub fn consumers(&self) -> &BTreeMap<Arc<[u8]>, Consumer> {
        &self.consumers
    }

    /// The consumers that clients have named, without [`NOBODY`].
    pub fn named_consumers(&self) -> impl Iterator<Item = (&Arc<[u8]>, &Consumer)> {
        self.consumers.iter().filter(|(name, consumer)| !is_nobody(name, consumer))
    }

    /// Whether nobody has this pending entry, because it was given back.
    #[must_use]
    pub fn is_given_back(&self, pending: &Pending) -> bool {
        self.consumers
            .get_key_value(&pending.consumer)
            .is_some_and(|(name, consumer)| is_nobody(name, consumer))
    }

    /// Number of pending entries that were given back.
    #[must_use]
    pub fn given_back_len(&self) -> usize {
        let nobody = self.consumers.get(NOBODY).filter(|consumer| is_nobody(NOBODY, consumer));
        nobody.map_or(0, |nobody| nobody.pending.len())
    }

    /// Takes an entry from its consumer, if it has one, and lets anyone claim it at once.
    pub fn give_back(&mut self, id: StreamId, deliveries: u64) {
        self.create_consumer(NOBODY, NEVER);
        self.assign(id, NOBODY, NEVER, deliveries);
    }

    /// A consumer, for updating its times.
    pub fn consumer_mut(&mut self, name: &[u8]) -> Option<&mut Consumer> {
        self.consumers.get_mut(name)
    }

    /// All consumers by name, for updating their times.
    pub fn consumers_mut(&mut self) -> impl Iterator<Item = &mut Consumer> {
        self.consumers.values_mut()
    }

    /// Creates a consumer. Returns whether the name is new.
    pub fn create_consumer(&mut self, name: &[u8], now: ClockMillis) -> bool {
        if self.consumers.contains_key(name) {
            return false;
        }
        let consumer = Consumer { seen_at: now, active_at: None, pending: BTreeSet::new() };
        self.consumers.insert(name.into(), consumer);
        true
    }

    /// Deletes a consumer with its pending entries. Returns their number; `None` if it did not
    /// exist.
    pub fn delete_consumer(&mut self, name: &[u8]) -> Option<usize> {
        if self.consumers.get(name).is_some_and(|consumer| is_nobody(name, consumer)) {
            return None;
        }
        let consumer = self.consumers.remove(name)?;
        for id in &consumer.pending {
            if let Some(pending) = self.pending.remove(id) {
                self.idle_order.remove(pending.delivered_at, *id);
            }
        }
        Some(consumer.pending.len())
    }

    /// Removes a pending entry. Returns whether it was pending.
    pub fn acknowledge(&mut self, id: StreamId) -> bool {
        let Some(pending) = self.pending.remove(&id) else { return false };
        self.idle_order.remove(pending.delivered_at, id);
        self.release(id, &pending.consumer);
        true
    }

    /// Removes an entry from the ids of a consumer.
    fn release(&mut self, id: StreamId, from: &Arc<[u8]>) {
        let Some(consumer) = self.consumers.get_mut(from) else { return };
        consumer.pending.remove(&id);
        if consumer.pending.is_empty() && is_nobody(from, consumer) {
            self.consumers.remove(from);
        }
    }

    /// Assigns an entry to a consumer, which must exist. A previous consumer loses it.
    pub fn assign(&mut self, id: StreamId, to: &[u8], delivered_at: ClockMillis, deliveries: u64) {
        let Some((name, consumer)) = self.consumers.get_key_value(to) else {
            unreachable!("Invariant: only consumers of the group are assigned entries");
        };
        let had = consumer.pending.contains(&id);
        let pending = Pending { consumer: Arc::clone(name), delivered_at, deliveries };
        let before = self.pending.insert(id, pending);
        if let Some(before) = &before {
            self.idle_order.remove(before.delivered_at, id);
        }
        self.idle_order.insert(delivered_at, id);
        if had {
            return;
        }
        if let Some(before) = before {
            self.release(id, &before.consumer);
        }
        if let Some(consumer) = self.consumers.get_mut(to) {
            consumer.pending.insert(id);
        }
    }

    /// Records that a pending entry was delivered to the same consumer again.
    pub fn deliver_again(&mut self, id: StreamId, now: ClockMillis) {
        if let Some(pending) = self.pending.get_mut(&id) {
            self.idle_order.remove(pending.delivered_at, id);
            self.idle_order.insert(now, id);
            pending.delivered_at = now;
            pending.deliveries = one_more(pending.deliveries);
        }
    }
}

fn is_nobody(name: &[u8], consumer: &Consumer) -> bool {
    name == NOBODY && consumer.seen_at == NEVER
}
