//! The data behind HOTKEYS: which keys have used the most processor time and network bytes.
//!
//! While no tracking is active, a command only reads [`HotKeys::is_active`].

use std::hash::{BuildHasher, RandomState};
use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::Relaxed;

use holdfast_engine::CommandError;
use parking_lot::Mutex;

use super::heaviest::Heaviest;
use super::system::{Cpu, cpu_times};
use super::usage::Usage;

/// The error of HOTKEYS START while a tracking is active.
pub(crate) const ALREADY_ACTIVE: CommandError =
    CommandError::known("ERR hotkey tracking session already in progress");

/// The error of HOTKEYS RESET while a tracking is active.
pub(crate) const STILL_ACTIVE: CommandError =
    CommandError::known("ERR hotkey tracking session in progress, stop tracking first");

/// The options of HOTKEYS START.
#[derive(Debug, Default)]
pub(crate) struct Plan {
    /// When the client's node got the command, in Unix milliseconds. Members add up only what has the same id.
    pub(crate) id: u64,
    pub(crate) by_cpu: bool,
    pub(crate) by_net: bool,
    /// Number of keys to report for each metric.
    pub(crate) count: usize,
    pub(crate) duration_ms: Option<u64>,
    /// One of this many commands counts for its keys.
    pub(crate) sample_ratio: u64,
    /// The selected slots in ascending order; empty for all.
    pub(crate) slots: Vec<u16>,
}

/// The clock and the processor time of the process at one moment.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Reading {
    pub(crate) unix_ms: u64,
    pub(crate) cpu: Cpu,
}

impl Reading {
    pub(crate) fn at(unix_ms: u64) -> Self {
        Self { unix_ms, cpu: cpu_times().own }
    }
}

/// What one tracking has collected.
#[derive(Debug)]
pub(crate) struct Collected {
    pub(crate) plan: Plan,
    pub(crate) began: Reading,
    /// `None` while the tracking is active.
    pub(crate) ended: Option<Reading>,
    /// The sum of all commands on keys.
    pub(crate) all: Usage,
    /// The sum of those in the selected slots.
    pub(crate) selected: Usage,
    /// The sum of those that were also sampled.
    pub(crate) sampled: Usage,
    pub(crate) by_cpu_ns: Heaviest,
    pub(crate) by_net_bytes: Heaviest,
    commands: u64,
}

/// The present or the last tracking.
#[derive(Debug, Default)]
pub(crate) struct HotKeys {
    /// Changes only while `collected` is locked.
    active: AtomicBool,
    collected: Mutex<Option<Collected>>,
    /// Samples are random, because every nth command of a regular load may have the same key.
    dice: RandomState,
}

impl HotKeys {
    #[inline]
    pub(crate) fn is_active(&self) -> bool {
        self.active.load(Relaxed)
    }

    /// Begins a tracking and drops the results of the last one. Fails while one is active.
    pub(crate) fn start(&self, plan: Plan, now_ms: u64) -> Result<(), CommandError> {
        let mut collected = self.collected.lock();
        if self.active.swap(true, Relaxed) {
            return Err(ALREADY_ACTIVE);
        }
        *collected = Some(Collected {
            plan,
            began: Reading::at(now_ms),
            ended: None,
            all: Usage::default(),
            selected: Usage::default(),
            sampled: Usage::default(),
            by_cpu_ns: Heaviest::default(),
            by_net_bytes: Heaviest::default(),
            commands: 0,
        });
        Ok(())
    }

    /// Ends the tracking and keeps its results. Returns whether one was active.
    pub(crate) fn stop(&self, now_ms: u64) -> bool {
        self.stop_if(now_ms, |_| true)
    }

    /// Ends the tracking if its DURATION is over.
    pub(crate) fn stop_if_due(&self, now_ms: u64) {
        self.stop_if(now_ms, |Collected { plan, began, .. }| {
            plan.duration_ms.is_some_and(|ms| began.unix_ms + ms <= now_ms)
        });
    }

    fn stop_if(&self, now_ms: u64, condition: impl FnOnce(&Collected) -> bool) -> bool {
        let mut collected = self.collected.lock();
        let ending = collected.as_mut().filter(|so_far| self.is_active() && condition(so_far));
        let Some(ending) = ending else { return false };
        ending.ended = Some(Reading::at(now_ms));
        self.active.store(false, Relaxed);
        true
    }

    /// Drops the results. Fails while a tracking is active.
    pub(crate) fn reset(&self) -> Result<(), CommandError> {
        let mut collected = self.collected.lock();
        if self.is_active() {
            return Err(STILL_ACTIVE);
        }
        *collected = None;
        Ok(())
    }

    /// Counts a command. Each of its keys gets an equal share.
    pub(crate) fn record(&self, keys: &[&[u8]], slot: u16, usage: Usage) {
        let mut collected = self.collected.lock();
        let Some(collected) = collected.as_mut().filter(|_| self.is_active()) else { return };
        let plan = &collected.plan;
        collected.all += usage;
        if !plan.slots.is_empty() && plan.slots.binary_search(&slot).is_err() {
            return;
        }
        collected.selected += usage;
        collected.commands += 1;
        if !self.dice.hash_one(collected.commands).is_multiple_of(plan.sample_ratio) {
            return;
        }
        collected.sampled += usage;
        let shares = keys.len() as u64;
        for key in keys {
            if plan.by_cpu {
                collected.by_cpu_ns.add(key, usage.cpu_ns / shares);
            }
            if plan.by_net {
                collected.by_net_bytes.add(key, usage.net_bytes() / shares);
            }
        }
    }

    /// Calls `look` with the results; `None` if there are none.
    pub(crate) fn read<T>(&self, look: impl FnOnce(&Collected) -> T) -> Option<T> {
        self.collected.lock().as_ref().map(look)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const BYTE: Usage = Usage { cpu_ns: 0, request_bytes: 1, reply_bytes: 0 };

    #[test]
    fn a_tracking_ends_after_its_duration() {
        let hot = HotKeys::default();
        let plan = Plan { duration_ms: Some(1000), sample_ratio: 1, ..Plan::default() };
        hot.start(plan, 5000).expect("none is active");
        for now_ms in [5999, 6000] {
            hot.stop_if_due(now_ms);
            hot.record(&[b"k"], 0, BYTE);
        }
        assert_eq!(hot.read(|collected| collected.all), Some(BYTE));
        assert!(!hot.stop(7000));
    }

    #[test]
    fn samples_do_not_follow_the_rhythm_of_the_load() {
        let hot = HotKeys::default();
        let plan = Plan { by_net: true, sample_ratio: 2, ..Plan::default() };
        hot.start(plan, 0).expect("none is active");
        for key in [b"a", b"b"].repeat(10_000) {
            hot.record(&[key], 0, BYTE);
        }
        // The bounds are 20 standard deviations from the mean.
        let is_half = |(_, bytes): &(&[u8], u64)| (4000..6000).contains(bytes);
        let halves = hot.read(|all| all.by_net_bytes.top(2).into_iter().filter(is_half).count());
        assert_eq!(halves, Some(2));
    }
}
