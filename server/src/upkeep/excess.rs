//! Returns memory to the system that the process has but does not use.
//!
//! A purge can miss free memory: another thread may be freeing or purging at the same moment. What remains
//! can also be fragments, which no purge returns. So a large remainder is tried again, more and more rarely.

use std::time::Duration;

use tokio::runtime::Handle;

use crate::net::workers::Workers;

/// Smaller amounts are not worth the milliseconds that returning them may take.
const BYTES_MIN: u64 = 32 << 20;
/// The same while no client would have to wait.
const IDLE_BYTES_MIN: u64 = 2 << 20;
/// The greatest number of looks between two attempts at the same remainder.
const PAUSE_MAX: u32 = 600;

/// The memory of the process, in bytes.
#[derive(Debug, Clone, Copy)]
struct Memory {
    rss: u64,
    used: u64,
}

impl Memory {
    fn now() -> Self {
        Self { rss: holdfast_alloc::rss(), used: holdfast_alloc::used_memory() }
    }

    fn excess(self) -> u64 {
        self.rss.saturating_sub(self.used)
    }
}

/// Decides when to purge.
#[derive(Debug, Default)]
pub(super) struct Excess {
    /// The excess that remained after the last purge.
    left_bytes: u64,
    /// Looks since the last purge, and after how many its remainder is tried again.
    looks: u32,
    pause: u32,
}

impl Excess {
    /// Purges if that may return enough. To be called every few seconds.
    pub(super) async fn give_back(&mut self, workers: &Workers, is_idle: bool) {
        if self.is_due(Memory::now(), is_idle) {
            purge_all(workers).await;
            self.left_bytes = Memory::now().excess();
        }
    }

    fn is_due(&mut self, memory: Memory, is_idle: bool) -> bool {
        let large = BYTES_MIN.max(memory.used / 4);
        let least = if is_idle { IDLE_BYTES_MIN.max(memory.used / 64) } else { large };
        self.left_bytes = self.left_bytes.min(memory.excess());
        self.looks = self.looks.saturating_add(1);
        let pause = if memory.excess() - self.left_bytes > least {
            1
        } else if self.left_bytes > large && self.looks >= self.pause {
            (self.pause * 2).min(PAUSE_MAX)
        } else {
            return false;
        };
        (self.looks, self.pause) = (0, pause);
        true
    }
}

/// Makes the threads that run commands return their free memory.
pub(super) async fn purge_all(workers: &Workers) {
    holdfast_alloc::ask_all_to_purge();
    purge_workers(workers).await;
    purge_spare_threads(workers).await;
}

/// Makes each worker thread return its free memory. A task cannot choose its thread. So each task
/// occupies its thread for a moment, and other threads take the other tasks.
async fn purge_workers(workers: &Workers) {
    /// Long enough for another worker to take a task over.
    const HELD: Duration = Duration::from_micros(500);
    const ROUNDS_MAX: usize = 8;
    let handles = workers.handles().iter();
    let threads: Vec<&Handle> = handles
        .flat_map(|handle| std::iter::repeat_n(handle, handle.metrics().num_workers()))
        .collect();
    let mut purged = 0;
    for _ in 0..ROUNDS_MAX {
        let tasks: Vec<_> = threads
            .iter()
            .map(|handle| {
                handle.spawn(async {
                    let did = holdfast_alloc::purge_if_asked();
                    std::thread::sleep(HELD);
                    did
                })
            })
            .collect();
        for task in tasks {
            purged += usize::from(task.await.unwrap_or(false));
        }
        if purged >= threads.len() {
            return;
        }
    }
}

/// Makes the threads that wait for blocking work return their free memory. They were workers once, and
/// never end while any work comes now and then. They take tasks in turn.
async fn purge_spare_threads(workers: &Workers) {
    /// If all of them are busy and no further one may start, the other periodic work must go on.
    const TIMEOUT: Duration = Duration::from_millis(250);
    for handle in workers.handles_with_reserves() {
        let purge = || handle.spawn_blocking(holdfast_alloc::purge_if_asked);
        while let Ok(Ok(true)) = tokio::time::timeout(TIMEOUT, purge()).await {
            // Otherwise the same thread would take the next task, before it has gone to sleep.
            tokio::time::sleep(Duration::from_millis(1)).await;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns at which of 20 looks an idle server purges, if no purge returns anything.
    fn purges(excess: &mut Excess, excess_mib: u64) -> Vec<u32> {
        let memory = Memory { rss: (100 + excess_mib) << 20, used: 100 << 20 };
        let purges = |_: &u32| {
            let is_due = excess.is_due(memory, true);
            if is_due {
                excess.left_bytes = memory.excess();
            }
            is_due
        };
        (0..20).filter(purges).collect()
    }

    #[test]
    fn a_large_remainder_is_tried_again_and_a_small_one_is_not() {
        let mut excess = Excess::default();
        assert_eq!(purges(&mut excess, 10), [0]);
        assert_eq!(purges(&mut excess, 70), [0, 1, 3, 7, 15]);
        assert_eq!(purges(&mut excess, 70), [11]);
        assert!(purges(&mut excess, 10).is_empty());
    }
}
