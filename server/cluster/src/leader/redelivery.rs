//! Puts popped jobs back whose delivery no node has confirmed. `request::deliveries` is the nodes' side.
//!
//! Every member counts down for each unconfirmed delivery, so that a new leader need not begin again. It counts ticks and
//! reads no clock, so neither a step of the clock nor a pause of the process makes a job due.
//!
//! Invariant: nothing else puts a kept job back, and the record that does ends its keeping. So it goes back once.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use holdfast_engine::keyspace::DeliveryId;
use holdfast_engine::time::ClockMillis;
use parking_lot::Mutex;
use tokio::sync::Notify;
use tokio::time::{Instant, timeout_at};

use super::execute::SpeculativeExecution;
use super::executor::{Executor, may_propose};
use super::service::Service;
use crate::entry::outcome::Refusal;
use crate::entry::record::Kind;
use crate::protocol::requests::ReportDeliveries;
use crate::replica::Replica;

/// Nodes also report their pending deliveries this often.
pub(crate) const TICK: Duration = Duration::from_secs(1);
/// A job goes back after this many ticks without a report.
const TIMEOUT_TICKS: u8 = 10;
/// After a time in which this node could get no report, the others have this many ticks to send theirs.
const GRACE_TICKS: u8 = 4;
/// Other tasks get a turn after this many deliveries have gone back.
const RETURNS_PER_TURN: usize = 256;

/// Whether `redeliver-keys` acts, and why not.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum RedeliveryState {
    /// It is `none`.
    Off,
    /// It acts.
    On,
    /// The keys are divided among groups.
    SeveralGroups,
}

impl RedeliveryState {
    /// For INFO.
    #[must_use]
    pub fn name(self) -> &'static str {
        match self {
            Self::Off => "off",
            Self::On => "on",
            Self::SeveralGroups => "inactive-several-groups",
        }
    }
}

/// The time that one delivery has left.
#[derive(Debug, Clone, Copy)]
struct Countdown {
    ticks: u8,
    /// The cluster's time when it began, which is after the pop.
    began: ClockMillis,
}

/// The timer of one replica.
pub struct Redelivery {
    replica: Arc<Replica>,
    executor: Arc<Executor>,
    service: Arc<Service>,
    countdowns: Mutex<BTreeMap<DeliveryId, Countdown>>,
    wakeup: Notify,
}

impl Redelivery {
    pub(super) fn new(
        replica: &Arc<Replica>,
        executor: &Arc<Executor>,
        service: &Arc<Service>,
    ) -> Self {
        Self {
            replica: Arc::clone(replica),
            executor: Arc::clone(executor),
            service: Arc::clone(service),
            countdowns: Mutex::default(),
            wakeup: Notify::new(),
        }
    }

    /// What this node would do as the leader.
    #[must_use]
    pub fn state(&self) -> RedeliveryState {
        if self.replica.env().settings.redeliver_keys().is_empty() {
            RedeliveryState::Off
        } else if self.replica.group_rules().redelivers_jobs {
            RedeliveryState::On
        } else {
            RedeliveryState::SeveralGroups
        }
    }

    /// Takes a node's report. Neither CLIENT PAUSE nor full memory holds it back.
    pub(crate) async fn settle(&self, report: &ReportDeliveries) -> Result<(), Refusal> {
        may_propose(&self.replica)?;
        self.restart(&report.pending, TIMEOUT_TICKS);
        if !report.failed.is_empty() {
            self.restart(&report.failed, 0);
            self.wakeup.notify_one();
        }
        if report.confirmed.is_empty() {
            return Ok(());
        }
        self.executor.prepare_tenure().await;
        // The record also names ids that are gone here, because the record that removed them may yet be lost.
        let confirmed = self.executor.run_own(|_, ahead| {
            let record = self.replica.engine().confirm_jobs(&report.confirmed);
            let now = ahead.now();
            ahead.append(Kind::Calls, |out| record.write(now, out));
        });
        let (ran, tenure) = confirmed.await?.ok_or(Refusal::NotLeader)?;
        // A stall of the disks must not prolong this wait, because the node renews its other deliveries only after it.
        let limit = self.replica.peers().wait_timeout();
        _ = timeout_at(Instant::now() + limit, tenure.settled_within(ran.last, limit)).await;
        if tenure.progress().committed >= ran.last { Ok(()) } else { Err(Refusal::Unknown) }
    }

    fn restart(&self, ids: &[DeliveryId], ticks: u8) {
        let countdown = Countdown { ticks, began: self.replica.clock() };
        self.countdowns.lock().extend(ids.iter().map(|id| (*id, countdown)));
    }

    /// Runs until the process ends.
    pub(super) async fn run(self: Arc<Self>) {
        let mut inactive_ticks = 0_u8;
        loop {
            let next_tick = Instant::now() + TICK;
            while timeout_at(next_tick, self.wakeup.notified()).await.is_ok()
                && Instant::now() < next_tick
            {
                self.return_due().await;
            }
            self.tick();
            self.return_due().await;

            // A node that has just started may still be replaying a time of several groups.
            let is_inactive = self.state() == RedeliveryState::SeveralGroups;
            inactive_ticks = if is_inactive { inactive_ticks.saturating_add(1) } else { 0 };
            if inactive_ticks == GRACE_TICKS {
                tracing::warn!(
                    "WARNING 'redeliver-keys' has no effect with several Raft groups: a failover can lose the jobs that \
                     Sidekiq, Celery and other workers are popping. Merge the groups, or accept that with \
                     CONFIG SET redeliver-keys none"
                );
            }
        }
    }

    fn tick(&self) {
        let replica = &self.replica;
        let gets_reports = may_propose(replica).is_ok();
        let running_since =
            replica.applied().access.tenure().and_then(|tenure| tenure.running_since());
        let new = Countdown { ticks: TIMEOUT_TICKS, began: replica.clock() };
        let mut countdowns = self.countdowns.lock();
        let advance = |id| {
            let Countdown { ticks, began } = countdowns.get(&id).copied().unwrap_or(new);
            // A long script may follow the pop in its pipeline, and keep the reply from its node.
            let may_be_unsent =
                running_since.is_some_and(|since| since.ms_since(began) <= TICK.as_millis() as i64);
            let least = if gets_reports && !may_be_unsent { 0 } else { GRACE_TICKS };
            (id, Countdown { ticks: ticks.saturating_sub(1).max(least), began })
        };
        *countdowns =
            replica.engine().keyspace().unconfirmed().ids().into_iter().map(advance).collect();
    }

    async fn return_due(&self) {
        // The newest go back first, so that a list has them in their old order.
        let due: Vec<_> = self
            .countdowns
            .lock()
            .iter()
            .rev()
            .filter(|(_, countdown)| countdown.ticks == 0)
            .map(|(id, _)| *id)
            .collect();
        let mut counts = BTreeMap::new();
        for ids in due.chunks(RETURNS_PER_TURN) {
            self.executor.prepare_tenure().await;
            let returned = self.executor.run_own(|_, ahead| self.put_back(ids, ahead, &mut counts));
            let Ok(Some((ran, _))) = returned.await else { break };
            self.service.wake(ran.ready);
            // Those that their key has refused are tried again later.
            self.restart(ids, TIMEOUT_TICKS);
            tokio::task::yield_now().await;
        }
        for (fate, count) in counts {
            tracing::warn!("{count} unconfirmed jobs {fate}");
        }
    }

    /// Adds the jobs to `counts`, by what the log should say of them.
    fn put_back(
        &self,
        ids: &[DeliveryId],
        ahead: &mut SpeculativeExecution<'_>,
        counts: &mut BTreeMap<String, u64>,
    ) {
        let engine = self.replica.engine();
        for &id in ids {
            let Some(jobs) = engine.keyspace().unconfirmed().get(id) else { continue };
            let key = format!("'{}' in database {}", jobs.popped.key().escape_ascii(), jobs.db.0);
            let fate = match ahead.change(jobs.db, |context, host, effects| {
                engine.return_jobs(id, context, host, effects)
            }) {
                Ok(false) => continue,
                Ok(true) => format!("go back to {key}"),
                Err(error) => format!("wait, because {key} does not take them: {error}"),
            };
            *counts.entry(fate).or_default() += jobs.popped.count();
        }
    }
}
