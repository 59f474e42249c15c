//! Keeps the cluster's clock running through elections and outages, and its dates close to wall time.
//!
//! Wall clocks count here less the offset of dates, so that they can be compared with the cluster's clock.

use std::sync::Arc;
use std::sync::atomic::AtomicI64;
use std::sync::atomic::Ordering::AcqRel;
use std::time::Duration;

use holdfast_engine::time::{ClockMillis, DateOffset, SetBack};
use holdfast_raft::types::{Batch, LeaderId, NodeId};
use openraft::async_runtime::watch::WatchReceiver;
use tokio::time::{Instant, sleep, timeout};

use crate::entry::action::Action;
use crate::entry::batch::{self, Header};
use crate::entry::outcome::Refusal;
use crate::replica::Replica;
use crate::replica::running::Running;
use crate::state::clock::SLEW_PARTS;
use crate::state::role::Role;

/// Wall clocks agree if they differ by no more than this.
pub(crate) const AGREEMENT_US: i64 = 1_000_000;
/// Dates that are further from the wall clocks get another offset. A smaller gap is closed by slewing.
pub const DATES_GAP_MAX_MS: u64 = 1_000;
/// How long a leader after an outage waits for wall clocks that agree. Members start at about the
/// same time, and one of those that have elected it may be the one whose clock is wrong.
const AGREEMENT_TIMEOUT: Duration = Duration::from_secs(1);
/// How long it waits until it knows the wall clocks of a majority at all. Without them the time of the
/// outage would be lost, and slewing needs half an hour for each second.
const WALLS_TIMEOUT: Duration = Duration::from_secs(10);
/// How often a new leader looks whether it may stamp entries, and a client whether there is a time.
const LOOK_EVERY: Duration = Duration::from_millis(20);

/// The time on which a majority of `count` nodes agree, given the wall clocks of some of them.
fn agreed(mut walls_us: Vec<i64>, count: usize) -> Option<i64> {
    walls_us.sort_unstable();
    let spread = |some: &[i64]| some[some.len() - 1].saturating_sub(some[0]);
    let closest = walls_us.windows(count / 2 + 1).min_by_key(|some| spread(some))?;
    (spread(closest) <= AGREEMENT_US).then(|| closest[(closest.len() - 1) / 2])
}

/// The latest time that the wall clocks of a majority have reached. Those that are well behind the
/// log's time are wrong, and do not hold the others back.
fn reached(mut walls_us: Vec<i64>, count: usize, log_us: i64) -> Option<i64> {
    walls_us.sort_unstable();
    let of_majority = &walls_us[walls_us.len().checked_sub(count / 2 + 1)?..];
    of_majority.iter().find(|us| **us >= log_us - AGREEMENT_US).or(of_majority.first()).copied()
}

/// Keeps the clock of one replica.
pub struct Timekeeper {
    replica: Arc<Replica>,
    /// The replica of group 0, which may be the same.
    first: Arc<Replica>,
    /// The latest time that TIME has returned.
    told_us: AtomicI64,
}

impl Timekeeper {
    pub(crate) fn new(replica: &Arc<Replica>, first: &Arc<Replica>) -> Self {
        Self { replica: Arc::clone(replica), first: Arc::clone(first), told_us: AtomicI64::new(0) }
    }

    /// The time that TIME returns, in microseconds. It never goes back: it stands still after a
    /// leader has set this replica's clock back. `None` at a member that has not heard the clock of
    /// the latest leader: its log's time may be old, and its wall clock wrong. Also `None` while it
    /// replays its log and its dates look wrong, because a later entry may set them.
    #[must_use]
    pub fn time_us(&self) -> Option<i64> {
        let now_us = || {
            let least_us = self.replica.clock().0.saturating_mul(1000);
            self.replica.clock_us().map_or(least_us, |now_us| now_us.max(least_us))
        };
        if self.replica.running().is_none() {
            return Some(now_us());
        }
        let applied = self.replica.applied();
        let is_replaying = applied.is_restarting() || applied.disturbances.mark().is_none();
        let looks_wrong = || self.clock_offset_ms().unsigned_abs() > DATES_GAP_MAX_MS;
        if !self.replica.knows_time() || is_replaying && looks_wrong() {
            return None;
        }
        let now_us = now_us();
        Some(self.told_us.fetch_max(now_us, AcqRel).max(now_us))
    }

    /// Waits until [`Self::time_us`] has a value, for as long as a command waits for a leader.
    ///
    /// # Errors
    /// If no member has told the time by then.
    pub async fn learn_time(&self) -> Result<(), Refusal> {
        let since = Instant::now();
        while self.time_us().is_none() {
            if self.replica.wait_left(since).is_zero() {
                return Err(Refusal::NoQuorum);
            }
            sleep(LOOK_EVERY).await;
        }
        Ok(())
    }

    /// The cluster's date less this node's wall clock.
    #[must_use]
    pub fn clock_offset_ms(&self) -> i64 {
        self.replica.date().0.saturating_sub(self.replica.env().wall_ms())
    }

    /// The cluster's date less the wall time on which a majority agrees; `None` if there is no such time.
    #[must_use]
    pub fn majority_offset_ms(&self) -> Option<i64> {
        Some(self.replica.clock().0.saturating_sub(self.wall_us(agreed)? / 1000))
    }

    /// The offset of dates in group 0, for any other group.
    pub(crate) fn home_date_offset(&self) -> Option<DateOffset> {
        (!self.replica.is_home()).then(|| self.first.date_offset())
    }

    /// Chooses among the wall clocks of all nodes, or else among those of this group's voters.
    fn wall_us(&self, choose: impl Fn(Vec<i64>, usize) -> Option<i64>) -> Option<i64> {
        let own_us = self.replica.env().wall_ms().saturating_mul(1000);
        let offset_us = self.replica.date_offset().0.saturating_mul(1000);
        [&self.first, &self.replica].into_iter().find_map(|raft| {
            let running = raft.running()?;
            let wall_us = |id: &NodeId| match *id == running.id {
                true => Some(own_us),
                false => self.replica.peers().reach().wall_us(*id),
            };
            let voters = running.voter_ids();
            let walls_us = voters.iter().filter_map(wall_us).map(|us| us.saturating_sub(offset_us));
            choose(walls_us.collect(), voters.len())
        })
    }

    /// The time of group 0, for any other group.
    fn home_us(&self) -> Option<i64> {
        Some(self.first.reading().filter(|_| !self.replica.is_home())?.unix_us)
    }

    /// The time that this group's clock should show.
    fn aim_us(&self) -> Option<i64> {
        self.home_us().or_else(|| self.wall_us(agreed))
    }

    /// Wall time without the delay of the messages that tell it. This node's own wall clock supplies that,
    /// as far as it is plausible.
    fn undelayed_wall_us(&self) -> Option<i64> {
        let own_us = self.replica.env().wall_time().0.saturating_mul(1000);
        let is_near = |us: i64| own_us.abs_diff(us) <= AGREEMENT_US.unsigned_abs();
        match self.wall_us(agreed) {
            Some(us) if is_near(us) => {
                let delay_us = self.replica.peers().longest_round_trip().as_micros() as i64;
                Some(own_us.clamp(us, us.saturating_add(delay_us)))
            }
            Some(us) => Some(us),
            None => is_near(self.replica.clock().0.saturating_mul(1000)).then_some(own_us),
        }
    }

    /// Lets the clock of a leader slew, and know its lag.
    pub(crate) fn aim_clock(&self) {
        let (clock, monotonic_us) =
            (&self.replica.applied().clock, self.replica.env().monotonic_us());
        clock.note_wall(self.undelayed_wall_us(), monotonic_us);
        clock.aim_at(self.aim_us(), self.replica.env().monotonic_us());
    }

    /// Takes the clock over as a new leader.
    ///
    /// Invariant: this comes after the entries of all earlier leaders are applied. One of those may
    /// have had a clock that was behind this replica's, and may have granted a lock by it.
    async fn take_over_clock(&self, running: &Running, leader: LeaderId) {
        let (applied, clock) = (&self.replica.applied(), &self.replica.applied().clock);
        while applied.last_leader() < Some(leader) {
            let _ = timeout(LOOK_EVERY, applied.reaches(applied.next_index() + 1)).await;
        }
        self.replica.look_at_versions();
        let least = match self.replica.reading() {
            Some(_) => ClockMillis(0),
            None if clock.has_kept_time(self.replica.env().monotonic_us()) => ClockMillis(0),
            None if applied.now() == ClockMillis(0) => {
                self.aim_us().map_or(self.replica.env().wall_time(), |us| ClockMillis(us / 1000))
            }
            None => loop {
                match self.step_clock(running).await {
                    Some(now) => break now,
                    None => sleep(LOOK_EVERY).await,
                }
            },
        };
        // The first entry must tell the lag that the election has added.
        self.aim_clock();
        clock.take_over(leader, least.max(applied.now()), self.replica.env().monotonic_us());
        // Followers that knew this clock only from its entries would lose the time until they apply those.
        self.first.pulses().due.notify_one();
    }

    /// What the clock would show if it had run through an outage, and how far that is behind wall time.
    /// A step to wall time itself would shorten each TTL by the lag with which it was granted.
    async fn time_after_outage(&self) -> Option<(ClockMillis, u16)> {
        let (since, log_us) = (Instant::now(), self.replica.applied().now().0.saturating_mul(1000));
        let (wall_us, home_us) = loop {
            let reached = || self.wall_us(|walls_us, count| reached(walls_us, count, log_us));
            let home_us = self.home_us();
            let wall_us = self.wall_us(agreed).or(home_us);
            match wall_us.or_else(|| reached().filter(|_| since.elapsed() > AGREEMENT_TIMEOUT)) {
                Some(wall_us) => break (wall_us, home_us),
                None if since.elapsed() > WALLS_TIMEOUT => return None,
                None => sleep(LOOK_EVERY).await,
            }
        };
        let lag_us = i64::from(self.replica.applied().position().lag_ms) * 1000;
        let slewed_us = (wall_us - lag_us).saturating_sub(log_us).max(0) / SLEW_PARTS;
        let lag_us = (lag_us - slewed_us).max(0);
        let now_us = wall_us - lag_us;
        let now_us = home_us.map_or(now_us, |home_us| now_us.clamp(home_us - lag_us, home_us));
        Some((ClockMillis(now_us / 1000), lag_us.unsigned_abs().div_ceil(1000) as u16))
    }

    /// Sets the log's time forward after all members were down. Returns the time now; `None` if the
    /// entry for it was not committed.
    async fn step_clock(&self, running: &Running) -> Option<ClockMillis> {
        let Some((stamp, lag_ms)) = self.time_after_outage().await else {
            return Some(ClockMillis(0));
        };
        let began = Instant::now();
        let keyspace = self.replica.engine().keyspace();
        let outage_ms = stamp.ms_since(self.replica.clock());
        let set_back =
            if keyspace.group_rules().sets_clock_back { keyspace.set_back() } else { SetBack(0) };
        let uncounted_ms = set_back.uncounted_ms(outage_ms);
        let protocol = self.replica.applied().protocol();
        let write = async |action: Action, at: ClockMillis| {
            let header = Header { protocol, lag_ms: Some(lag_ms), ..Header::at(at) };
            let entry = Batch(batch::encode(header, std::iter::once(&action.items())));
            running.raft.client_write(entry).await.ok()
        };
        if uncounted_ms > 0 {
            let offset_ms = keyspace.date_offset().0.saturating_add(uncounted_ms);
            write(Action::SetDates { offset_ms }, self.replica.applied().now()).await?;
            tracing::warn!(
                "the system clocks have gone back before, so {uncounted_ms} ms of this outage do not count. \
                 Keys and locks keep that much of their time to live"
            );
        }
        if uncounted_ms == outage_ms {
            return Some(ClockMillis(0));
        }
        let stamp = ClockMillis(stamp.0 - uncounted_ms);
        let step_ms = stamp.ms_since(self.replica.applied().now());
        write(Action::StepClock, stamp).await?;
        tracing::info!(
            "no member has kept the time in group {}: the clock is set forward by {step_ms} ms, and locks and \
             leases are lengthened by as much",
            self.replica.group()
        );
        Some(ClockMillis(stamp.0 + began.elapsed().as_millis() as i64))
    }

    /// Takes the clock over whenever this replica begins to lead.
    pub(crate) async fn run(self: Arc<Self>) {
        let Some(running) = self.replica.running() else { return };
        let mut changes = self.replica.known().follow_leader();
        loop {
            changes.mark_unchanged();
            let leader = LeaderId { term: self.replica.term(), node_id: running.id };
            let is_current = running.metrics.borrow_watched().current_term == leader.term;
            let work = async {
                if !is_current {
                    self.replica.applied().role.advance(leader.term, Role::Draining);
                } else if self.replica.applied().role.of(leader) == Some(Role::Preparing) {
                    self.take_over_clock(running, leader).await;
                }
                std::future::pending().await
            };
            tokio::select! {
                biased;
                changed = changes.changed() => if changed.is_err() { return },
                () = work => {}
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const HOUR_US: i64 = 3_600_000_000;

    #[test]
    fn the_wall_clocks_of_a_minority_change_nothing() {
        for wrong in [HOUR_US, -HOUR_US] {
            assert_eq!(agreed(vec![wrong, 20, 10], 3), Some(10));
            assert_eq!(agreed(vec![wrong, 30, wrong, 20, 10], 5), Some(20));
            assert_eq!(agreed(vec![wrong, 10], 3), None);
            assert_eq!(reached(vec![wrong, 10], 3, 0), Some(10));
        }
        assert_eq!((agreed(vec![10], 3), reached(vec![10], 3, 0)), (None, None));
        // Nothing tells which of these two is right.
        assert_eq!(reached(vec![-HOUR_US, 10], 3, -2 * HOUR_US), Some(-HOUR_US));
        assert_eq!(agreed(vec![10], 1), Some(10));
    }
}
