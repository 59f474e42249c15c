//! Decides how many workers serve clients: as many as keep each busy for at most half of its time.

use std::ops::RangeInclusive;

/// A worker that is busier than this makes its clients queue.
const BUSY_PERCENT_MAX: u64 = 50;
/// A worker is given back after as many rounds without need for it, so that a pause in the load costs none.
const SPARE_ROUNDS: u32 = 20;

/// The state between two rounds.
#[derive(Debug, Default)]
pub(crate) struct Balance {
    used: usize,
    now_us: u64,
    busy_us: u64,
    spare_rounds: u32,
}

impl Balance {
    /// The number of workers for the next round. `busy_us` is how long all have worked until `now_us`.
    pub(super) fn follow(
        &mut self,
        now_us: u64,
        busy_us: u64,
        allowed: RangeInclusive<usize>,
    ) -> usize {
        let capacity_us = now_us.saturating_sub(self.now_us) * BUSY_PERCENT_MAX / 100;
        let needed = busy_us.saturating_sub(self.busy_us).div_ceil(capacity_us.max(1)) as usize;
        let spare_rounds = if needed < self.used { self.spare_rounds + 1 } else { 0 };
        let kept = self.used - usize::from(spare_rounds == SPARE_ROUNDS);
        let used = needed.max(kept).clamp(*allowed.start(), *allowed.end());
        *self = Self { used, now_us, busy_us, spare_rounds: spare_rounds % SPARE_ROUNDS };
        used
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The workers after some rounds of a load that needs this percentage of one.
    fn after(balance: &mut Balance, rounds: u32, load_percent: u64) -> usize {
        for _ in 0..rounds {
            let done = load_percent.min(100 * balance.used.max(1) as u64);
            balance.follow(balance.now_us + 100, balance.busy_us + done, 1..=15);
        }
        balance.used
    }

    #[test]
    fn workers_come_quickly_and_go_slowly() {
        let balance = &mut Balance::default();
        assert_eq!(after(balance, 50, 40), 1);
        assert_eq!(after(balance, 1, 70), 2);
        assert_eq!(after(balance, 3, 5000), 15);
        assert_eq!(after(balance, SPARE_ROUNDS - 1, 0), 15);
        assert_eq!(after(balance, 15 * SPARE_ROUNDS, 120), 3);
    }

    #[test]
    fn the_minimum_holds_without_any_load() {
        assert_eq!(Balance::default().follow(100, 0, 4..=8), 4);
    }
}
