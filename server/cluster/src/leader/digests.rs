//! When the leader logs the digests of its shards.

use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use holdfast_engine::keyspace::ShardId;
use tokio::time::Instant;

use super::LeaderHandle;
use crate::machine::digest::log;

/// How long one step may take. There is one in a second, so this is 1 % of a processor.
const STEP_US: u64 = 10_000;

/// A leader's way through all shards. A cluster whose data does not change needs no further round.
#[derive(Debug)]
pub(crate) struct Rounds {
    began: Instant,
    /// The sequence number of the data then.
    sequence: u64,
    /// The shards that remain, last first.
    left: Vec<ShardId>,
}

impl Rounds {
    pub(crate) fn new() -> Self {
        Self { began: Instant::now(), sequence: 0, left: Vec::new() }
    }

    /// Logs the next digests, if any are due. To be called once in a second.
    pub(crate) async fn step(&mut self, leader: &LeaderHandle) {
        let around = leader.replica.env();
        let (interval, sequence) =
            (around.settings.compare_interval(), leader.replica.applied().numbers().0);
        if interval == Duration::ZERO || leader.replica.applied().has_source(leader.replica.env()) {
            return;
        }
        // Members that ran all commands themselves, under protocol 1, may differ already.
        let is_upgraded =
            self.sequence == 0 && leader.replica.applied().has_older_data.load(Relaxed);
        let is_backed_up = || {
            around.engine().keyspace().used_shards().next().is_some()
                && leader.replica.applied().ledger().prepared.values().all(|of| !of.locks.all)
                && leader.replica.applied().comparisons.is_due.swap(false, Relaxed)
        };
        if self.left.is_empty()
            && sequence != self.sequence
            && (is_upgraded || self.began.elapsed() >= interval || is_backed_up())
        {
            let mut left: Vec<ShardId> = around.engine().keyspace().used_shards().collect();
            left.reverse();
            *self = Self { began: Instant::now(), sequence, left };
        }
        if self.left.is_empty() {
            return;
        }
        leader.executor.prepare_tenure().await;
        let until_us = around.monotonic_us() + STEP_US;
        leader.try_run_ahead(|ahead| {
            while let Some(place) = self.left.last()
                && around.monotonic_us() < until_us
                && log(ahead, around.engine(), *place).is_ok()
            {
                self.left.pop();
            }
        });
    }
}
