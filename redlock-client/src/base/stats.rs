//! Counters that a program can export to its own metrics.

use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

macro_rules! counters {
    ($($(#[$doc:meta])* $name:ident,)+) => {
        /// Values of a client's counters since it was built.
        ///
        /// They are read one after the other, so events in between can make them inconsistent.
        #[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
        #[non_exhaustive]
        pub struct Stats { $($(#[$doc])* pub $name: u64),+ }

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
    /// Attempts made, retries included.
    attempts,
    /// Locks acquired.
    acquired,
    /// Attempts that found the resource held.
    contended,
    /// Attempts that failed because too few nodes answered.
    unreachable,
    /// Attempts whose quorum came after the lease's validity had ended.
    too_slow,
    /// Attempts refused by nodes in quarantine.
    quarantined,
    /// Acquisitions that waited in the queue of this client or in those of the nodes.
    queued,
    /// Waits that ended in a split vote and were started again.
    split,
    /// Acquisitions dropped by the caller before they were decided.
    cancelled,
    /// Successful extensions, renewals of `run` included.
    extended,
    /// Extensions that failed, whether or not the lock was lost.
    extend_failed,
    /// Nodes that had forgotten a held lock and were sent it again.
    topped_up,
    /// Locks lost before they were released.
    lost,
    /// Locks released by `release`, by drop, or at the end of `run`.
    released,
    /// Connections opened to nodes.
    connected,
    /// Attempts to connect that failed.
    connect_failed,
    /// Connections that broke, or were closed because they stayed silent.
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
