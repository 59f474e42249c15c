//! The last events of locks, for the console, and how long locks were held.

use std::collections::VecDeque;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicBool, AtomicU64};

use holdfast_store::durations::Durations;
use parking_lot::Mutex;

/// Number of events kept.
const KEPT: usize = 100;
/// Longer keys are cut to this many bytes, so that the events cannot fill the memory.
const KEY_LEN_MAX: usize = 1024;

/// Something that happened to a lock.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct LockEvent {
    /// Its number; the first event is 1.
    pub number: u64,
    /// When it happened, in Unix milliseconds.
    pub unix_ms: u64,
    /// The database of the lock.
    pub db: u16,
    /// The lock's key, cut to 1024 bytes.
    pub key: Vec<u8>,
    /// The name of the keyspace event: `lock.granted`, `lock.released`, `lock.expired` or
    /// `lock.broken`.
    pub name: &'static str,
}

#[derive(Debug, Default)]
struct Ring {
    last: u64,
    events: VecDeque<LockEvent>,
}

/// The last events, and what follows from them. Recorded only while the admin port is on.
#[derive(Debug, Default)]
pub struct LockEvents {
    ring: Mutex<Ring>,
    has_swept: AtomicBool,
    /// How long exclusive locks were held by clients of this node.
    pub held: Durations,
    /// Number of these locks that expired before their client came to renew or release them.
    pub lost: AtomicU64,
}

impl LockEvents {
    /// Notes that whatever had expired before the start is removed by now.
    pub fn note_swept(&self) {
        self.has_swept.store(true, Relaxed);
    }

    /// Whether [`Self::note_swept`] was called. Until then, an expiry may be much older than its event.
    #[must_use]
    pub fn has_swept(&self) -> bool {
        self.has_swept.load(Relaxed)
    }

    /// Appends an event. Drops the oldest one if there are too many.
    pub fn record(&self, unix_ms: u64, db: u16, key: &[u8], name: &'static str) {
        // A text that is cut within a character would be shown as bytes.
        let len =
            str::from_utf8(key).map_or(KEY_LEN_MAX, |text| text.floor_char_boundary(KEY_LEN_MAX));
        let key = key.get(..len).unwrap_or(key).to_vec();
        let mut ring = self.ring.lock();
        ring.last += 1;
        let number = ring.last;
        if ring.events.len() == KEPT {
            ring.events.pop_front();
        }
        ring.events.push_back(LockEvent { number, unix_ms, db, key, name });
    }

    /// The kept events with a greater number than `number`, oldest first.
    #[must_use]
    pub fn after(&self, number: u64) -> Vec<LockEvent> {
        let ring = self.ring.lock();
        ring.events.iter().filter(|event| event.number > number).cloned().collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_newest_events_are_kept() {
        let events = LockEvents::default();
        for at in 0..150 {
            events.record(at, 0, &[b'k'; 2000], "lock.granted");
        }
        let kept = events.after(0);
        assert_eq!((kept.len(), kept[0].number, kept[0].key.len()), (KEPT, 51, KEY_LEN_MAX));
        assert_eq!(events.after(149).len(), 1);
        assert!(events.after(150).is_empty());
        events.record(0, 0, format!("k{}", "🔒".repeat(500)).as_bytes(), "lock.granted");
        assert!(str::from_utf8(&events.after(150)[0].key).is_ok());
    }
}
