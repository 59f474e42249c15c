//! Slows the leader down while a follower applies the log more slowly than it grows. Otherwise that
//! follower would fall behind without limit, and take ever longer to succeed the leader.
//!
//! A follower that is down, stands still or lacks entries slows nobody: waiting would not help it.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::AtomicU8;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use openraft::async_runtime::WatchReceiver;
use tokio::time::sleep;

use crate::node::RaftNode;
use crate::types::NodeId;

/// A follower is slow once it is behind by more than the entries of this time.
const LOOK_EVERY: Duration = Duration::from_secs(1);
/// With fewer entries in that time the followers are not asked.
const BUSY_ENTRIES_MIN: u64 = 20;
/// Commands wait for a part of each such period.
const PERIOD_US: u64 = 20_000;
const CLOSED_PERCENT_MAX: u64 = 90;

/// The part of the time in which a leader lets no command begin.
#[derive(Debug, Default)]
pub(crate) struct Brake(AtomicU8);

impl Brake {
    pub(crate) fn closed_percent(&self) -> u8 {
        self.0.load(Relaxed)
    }

    /// How long a command must wait.
    #[inline]
    pub(crate) fn wait(&self, now_us: impl FnOnce() -> u64) -> Option<Duration> {
        let closed_us = PERIOD_US * u64::from(self.closed_percent()) / 100;
        let left_us = (closed_us > 0).then(|| closed_us.saturating_sub(now_us() % PERIOD_US))?;
        (left_us > 0).then(|| Duration::from_micros(left_us))
    }

    /// Adjusts it to what the leader, and its slowest follower if that is slow, did in the last period.
    fn adjust(&self, led: u64, followed: Option<u64>) {
        let open = 100 - u64::from(self.closed_percent());
        let open = match followed {
            None => open + open / 4 + 1,
            // A tenth less than the follower manages, so that it catches up.
            Some(followed) => (open * followed * 9 / (10 * led.max(1))).clamp(open / 2, open),
        };
        self.0.store(100u64.saturating_sub(open).min(CLOSED_PERCENT_MAX) as u8, Relaxed);
    }
}

/// Runs until the process ends.
pub(crate) async fn run(node: Arc<RaftNode>) {
    let (Some(running), brake) = (node.running(), &node.applied.gate.brake) else { return };
    let mut earlier = BTreeMap::<NodeId, u64>::new();
    loop {
        let before = node.applied.next_index();
        if brake.closed_percent() == 0 {
            node.applied.reaches(before + BUSY_ENTRIES_MIN).await;
        }
        let before = node.applied.next_index();
        sleep(LOOK_EVERY).await;
        let led = node.applied.next_index() - before;
        if !node.leads() || !node.runs_ahead() || led < BUSY_ENTRIES_MIN {
            earlier.clear();
            brake.0.store(0, Relaxed);
            continue;
        }
        let (voters, standings) = (running.voter_ids(), node.standings().await);
        let matched = running.metrics.borrow_watched().replication.clone().unwrap_or_default();
        let has_log =
            |id| matched.get(&id).copied().flatten().is_some_and(|last| last.index >= before);
        let slow = standings
            .iter()
            .filter(|of| voters.contains(&of.id) && has_log(of.id) && of.applied < before);
        let rates = slow.filter_map(|of| of.applied.checked_sub(*earlier.get(&of.id)?));
        let was_open = brake.closed_percent() == 0;
        brake.adjust(led, rates.filter(|rate| *rate > 0).min());
        if was_open && brake.closed_percent() > 0 {
            tracing::warn!(
                "a follower applies the log more slowly than it grows: writes are slowed down"
            );
        }
        earlier = standings.iter().map(|of| (of.id, of.applied)).collect();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_follower_at_a_third_of_the_speed_stays_within_seconds_and_then_frees_the_leader() {
        let (brake, mut lag) = (Brake::default(), 0u64);
        let mut second = |able: u64| {
            let led = 9 * (100 - u64::from(brake.closed_percent()));
            let followed = able.min(lag + led);
            lag = lag + led - followed;
            brake.adjust(led, (lag > led).then_some(followed));
            lag
        };
        assert!((0..600).all(|_| second(300) < 5 * 300));
        assert_eq!((0..20).map(|_| second(2000)).last(), Some(0));
        assert_eq!((brake.closed_percent(), brake.wait(|| 0)), (0, None));
    }

    #[test]
    fn commands_wait_for_the_closed_part_of_each_period() {
        let brake = Brake(AtomicU8::new(25));
        let waits =
            [0, 4000, 5000, 21_000].map(|now_us| brake.wait(|| now_us).map(|of| of.as_millis()));
        assert_eq!(waits, [Some(5), Some(1), None, Some(4)]);
    }
}
