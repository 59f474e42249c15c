//! What producers have sent, so that sending it again adds nothing (XADD with IDMP).

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;

use super::id::StreamId;
use crate::collections::HiddenMap;
use crate::time::ClockMillis;
use crate::value::estimate::estimated_sum;

/// Most producers that one message forgets, because all of their messages are too old.
const FORGOTTEN_AT_ONCE: usize = 100;

/// The entries of a stream by the ids that their producers gave the messages.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Producers {
    /// Seconds for which a message is known.
    pub duration_s: u32,
    /// Most messages that are known of one producer.
    pub messages_max: u32,
    /// Number of messages ever added.
    pub added: u64,
    /// Number of messages that were sent again.
    pub duplicates: u64,
    by_name: BTreeMap<Arc<[u8]>, Producer>,
    /// The producers by the time of their last message.
    by_time: BTreeSet<(ClockMillis, Arc<[u8]>)>,
}

/// The messages of a producer.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
struct Producer {
    last_at: ClockMillis,
    entries: HiddenMap<Arc<[u8]>, StreamId>,
    /// The ids in the order in which they came, each with the time.
    order: VecDeque<(ClockMillis, Arc<[u8]>)>,
}

impl Producer {
    fn forget_first(&mut self) {
        if let Some((_, message)) = self.order.pop_front() {
            self.entries.remove(&message);
        }
    }
}

impl Default for Producers {
    fn default() -> Self {
        Self {
            duration_s: 100,
            messages_max: 100,
            added: 0,
            duplicates: 0,
            by_name: BTreeMap::new(),
            by_time: BTreeSet::new(),
        }
    }
}

impl Producers {
    /// The entry that a message has become, if it is still known at `now`. Counts the duplicate.
    pub fn find(&mut self, producer: &[u8], message: &[u8], now: ClockMillis) -> Option<StreamId> {
        self.forget_old(producer, now);
        let entry = *self.by_name.get(producer)?.entries.get(message)?;
        self.duplicates += 1;
        Some(entry)
    }

    /// Whether a message is known, however old it is.
    #[must_use]
    pub fn knows(&self, producer: &[u8], message: &[u8], entry: StreamId) -> bool {
        self.by_name.get(producer).and_then(|known| known.entries.get(message)) == Some(&entry)
    }

    /// When the first producer has only old messages. Rounded up to a second, so that a busy stream
    /// is swept once a second at most.
    #[must_use]
    pub fn first_sweep(&self) -> Option<ClockMillis> {
        let (last_at, _) = self.by_time.first()?;
        let at_s = last_at.0.saturating_add(999) / 1000 + i64::from(self.duration_s);
        Some(ClockMillis(at_s.saturating_mul(1000)))
    }

    /// Forgets producers that have only old messages, until about `most` messages are gone. Returns
    /// the number of these producers.
    pub fn sweep(&mut self, now: ClockMillis, most: usize) -> usize {
        let oldest = self.forgets_until(now);
        let (mut producers, mut messages) = (0, 0);
        while messages < most
            && self.by_time.first().is_some_and(|(last_at, _)| *last_at <= oldest)
            && let Some((_, name)) = self.by_time.pop_first()
        {
            producers += 1;
            messages += self.by_name.remove(&name).map_or(0, |gone| gone.order.len()).max(1);
        }
        producers
    }

    /// The time up to which messages are old at `now`.
    fn forgets_until(&self, now: ClockMillis) -> ClockMillis {
        ClockMillis(now.0.saturating_sub(i64::from(self.duration_s) * 1000))
    }

    /// Forgets the old messages of a producer, and producers that have only such.
    fn forget_old(&mut self, producer: &[u8], now: ClockMillis) {
        let oldest = self.forgets_until(now);
        for _ in 0..FORGOTTEN_AT_ONCE {
            if self.by_time.first().is_none_or(|(last_at, _)| *last_at > oldest) {
                break;
            }
            if let Some((_, name)) = self.by_time.pop_first() {
                self.by_name.remove(&name);
            }
        }
        if let Some(producer) = self.by_name.get_mut(producer) {
            while producer.order.front().is_some_and(|(at, _)| *at <= oldest) {
                producer.forget_first();
            }
        }
    }

    /// Remembers which entry a message has become. [`Producers::find`] must not know the message.
    pub fn remember(&mut self, producer: &[u8], message: &[u8], entry: StreamId, now: ClockMillis) {
        let found = self.by_name.get_key_value(producer);
        if found.is_none_or(|(_, known)| known.last_at != now) {
            let name = found.map_or_else(|| Arc::from(producer), |(name, _)| Arc::clone(name));
            let known = self.by_name.entry(Arc::clone(&name)).or_default();
            self.by_time.remove(&(std::mem::replace(&mut known.last_at, now), Arc::clone(&name)));
            self.by_time.insert((now, name));
        }
        let Some(known) = self.by_name.get_mut(producer) else { return };
        while known.order.len() >= self.messages_max.max(1) as usize {
            known.forget_first();
        }
        let message: Arc<[u8]> = Arc::from(message);
        known.entries.insert(Arc::clone(&message), entry);
        known.order.push_back((now, message));
        self.added += 1;
    }

    /// Sets how long and how many messages are known. A change forgets all of them, as in Redis.
    pub fn configure(&mut self, duration_s: Option<u32>, messages_max: Option<u32>) {
        let before = (self.duration_s, self.messages_max);
        self.duration_s = duration_s.unwrap_or(self.duration_s);
        self.messages_max = messages_max.unwrap_or(self.messages_max);
        if before != (self.duration_s, self.messages_max) {
            self.by_name.clear();
            self.by_time.clear();
        }
    }

    /// Number of producers with known messages.
    #[must_use]
    pub fn len(&self) -> usize {
        self.by_name.len()
    }

    /// Whether no message is known.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.by_name.is_empty()
    }

    /// Number of known messages.
    #[must_use]
    pub fn messages_len(&self) -> usize {
        self.by_name.values().map(|producer| producer.order.len()).sum()
    }

    /// The known messages by producer, each producer's in the order in which they came: producer,
    /// id, time and entry.
    pub fn iter(&self) -> impl Iterator<Item = (&[u8], &[u8], ClockMillis, StreamId)> {
        self.by_name.iter().flat_map(|(name, producer)| {
            producer.order.iter().map(move |(at, message)| {
                let entry = producer.entries.get(message).copied().unwrap_or_default();
                (&name[..], &message[..], *at, entry)
            })
        })
    }

    /// Approximate heap bytes.
    #[must_use]
    pub fn memory_len(&self) -> usize {
        /// A producer in both trees, and the overhead of its name.
        const PRODUCER: usize = size_of::<Producer>() + 2 * size_of::<Arc<[u8]>>() + 8 + 32;
        /// A message in the map and in the queue, and the overhead of its id.
        const MESSAGE: usize = 2 * size_of::<Arc<[u8]>>() + size_of::<StreamId>() + 8 + 32;
        let producers = self.by_name.iter().map(|(name, producer)| {
            // A producer's ids are alike.
            let id_len = producer.order.back().map_or(0, |(_, id)| id.len());
            name.len() + PRODUCER + producer.order.len() * (id_len + MESSAGE)
        });
        size_of::<Self>() + estimated_sum(producers)
    }
}
