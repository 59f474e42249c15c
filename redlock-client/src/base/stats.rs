//! Counters that a program can export to its own metrics.

use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

/// Values of a client's counters since it was built.
///
/// They are read one after the other, so events in between can make them inconsistent.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct Stats {
    /// Attempts made, retries included.
    pub attempts: u64,
    /// Locks acquired.
    pub acquired: u64,
    /// Attempts that found the resource held.
    pub contended: u64,
    /// Attempts that failed because too few nodes answered.
    pub unreachable: u64,
    /// Attempts whose quorum came after the lease's validity had ended.
    pub too_slow: u64,
    /// Attempts refused by nodes in quarantine.
    pub quarantined: u64,
    /// Acquisitions that waited in the queue of this client or in those of the nodes.
    pub queued: u64,
    /// Waits that ended in a split vote and were started again.
    pub split: u64,
    /// Acquisitions dropped by the caller before they were decided.
    pub cancelled: u64,
    /// Successful extensions, renewals of `run` included.
    pub extended: u64,
    /// Extensions that failed, whether or not the lock was lost.
    pub extend_failed: u64,
    /// Nodes that had forgotten a held lock and were sent it again.
    pub topped_up: u64,
    /// Locks lost before they were released.
    pub lost: u64,
    /// Locks released by `release`, by drop, or at the end of `run`.
    pub released: u64,
    /// Connections opened to nodes.
    pub connected: u64,
    /// Attempts to connect that failed.
    pub connect_failed: u64,
    /// Connections that broke, or were closed because they stayed silent.
    pub disconnected: u64,
}

macro_rules! counters {
    ($($name:ident),+ $(,)?) => {
        #[derive(Default)]
        pub(crate) struct Counters { $($name: AtomicU64),+ }

        /// Which counter to advance.
        #[derive(Clone, Copy)]
        #[allow(non_camel_case_types, reason = "one name for field, event and reading")]
        pub(crate) enum Event { $($name),+ }

        impl Stats {
            /// Each counter with the name of its field, for a program that exports all of them.
            pub fn by_name(self) -> impl Iterator<Item = (&'static str, u64)> {
                [$((stringify!($name), self.$name)),+].into_iter()
            }
        }

        impl Counters {
            pub(crate) fn count(&self, event: Event) {
                match event {
                    $(Event::$name => {
                        // Relaxed: the counts order nothing else.
                        self.$name.fetch_add(1, Ordering::Relaxed);
                        #[cfg(feature = "metrics")]
                        metrics::counter!(concat!("redlock_", stringify!($name), "_total"))
                            .increment(1);
                    })+
                }
            }

            pub(crate) fn read(&self) -> Stats {
                Stats { $($name: self.$name.load(Ordering::Relaxed)),+ }
            }
        }
    };
}

counters!(
    attempts,
    acquired,
    contended,
    unreachable,
    too_slow,
    quarantined,
    queued,
    split,
    cancelled,
    extended,
    extend_failed,
    topped_up,
    lost,
    released,
    connected,
    connect_failed,
    disconnected,
);

/// Reports how long an acquisition took, if the feature `metrics` is on.
pub(crate) fn report_wait(_elapsed: Duration) {
    #[cfg(feature = "metrics")]
    metrics::histogram!("redlock_acquire_seconds").record(_elapsed);
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_event_advances_its_own_counter() {
        let counters = Counters::default();
        counters.count(Event::acquired);
        counters.count(Event::lost);
        counters.count(Event::lost);
        let stats = counters.read();
        assert_eq!((stats.acquired, stats.lost, stats.released), (1, 2, 0));
    }
}
