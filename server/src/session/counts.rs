//! Counts clients as their states change, so that INFO need not look at each of them.

use std::sync::atomic::AtomicUsize;
use std::sync::atomic::Ordering::Relaxed;

/// The numbers of clients in each state, or what one client adds to them.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Counts<T = usize> {
    /// A client that is being disconnected at once is in no count.
    pub connected: T,
    /// Those that are blocked or paused.
    pub waiting: T,
    /// Those of them that have a timeout.
    pub timed: T,
    /// Those that have a subscription.
    pub subscribers: T,
    /// Those that watch a key.
    pub watching: T,
    /// The keys that these watch.
    pub watched_keys: T,
    /// The bytes that the clients use. It is current only while `maxmemory-clients` is set.
    pub memory: T,
}

impl<T> Counts<T> {
    fn each(&self) -> [&T; 7] {
        let Self { connected, waiting, timed, subscribers, watching, watched_keys, memory } = self;
        [connected, waiting, timed, subscribers, watching, watched_keys, memory]
    }
}

impl Counts<AtomicUsize> {
    /// Replaces the share of one client.
    pub(super) fn replace(&self, old: &Counts, new: &Counts) {
        for ((total, old), new) in self.each().into_iter().zip(old.each()).zip(new.each()) {
            if old != new {
                total.fetch_add(new.wrapping_sub(*old), Relaxed);
            }
        }
    }

    pub(super) fn load(&self) -> Counts {
        let [connected, waiting, timed, subscribers, watching, watched_keys, memory] =
            self.each().map(|total| total.load(Relaxed));
        Counts { connected, waiting, timed, subscribers, watching, watched_keys, memory }
    }
}

/// The buffers of all clients, in bytes.
#[derive(Debug, Clone, Copy, Default)]
pub struct Buffers {
    /// Their sum.
    pub memory: usize,
    /// The longest input that has not run.
    pub input_max: usize,
    /// The longest output that is not sent.
    pub output_max: usize,
}
