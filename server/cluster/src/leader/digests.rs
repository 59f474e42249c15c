//! When the leader logs the digests of its shards.

use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use holdfast_engine::CommandError;
use holdfast_engine::engine::Engine;
use holdfast_engine::keyspace::ShardId;
use tokio::time::Instant;

use super::LeaderHandle;
use super::execute::SpeculativeExecution;
use crate::entry::record::Kind;
use crate::machine::digest::of_shard;

/// A step begins no further shard after this time. All members compare at the same entry, so they cannot take turns,
/// and a step must be too short to show in their latency.
const STEP_US: u64 = 400;
/// Steps take one part of the time in this many.
const DUTY_PARTS: u64 = 100;
/// A step that took long because the process was paused must not hold up the round.
const PAUSE_MAX_US: u64 = 1_000_000;

/// A leader's way through all shards. A cluster whose data does not change needs no further round.
#[derive(Debug)]
pub(crate) struct Rounds {
    began: Instant,
    /// The sequence number of the data then.
    sequence: u64,
    /// The shards that remain, last first.
    left: Vec<ShardId>,
    /// The monotonic time before which no step begins.
    resume_us: u64,
}

impl Rounds {
    pub(crate) fn new() -> Self {
        Self { began: Instant::now(), sequence: 0, left: Vec::new(), resume_us: 0 }
    }

    pub(crate) fn is_under_way(&self) -> bool {
        !self.left.is_empty()
    }

    /// Logs the next digests, if any are due. To be called once in a second, and often during a round.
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
            *self = Self { began: Instant::now(), sequence, left, resume_us: 0 };
        }
        if self.left.is_empty() || around.monotonic_us() < self.resume_us {
            return;
        }
        leader.executor.prepare_tenure().await;
        let began_us = around.monotonic_us();
        leader.try_run_ahead(|ahead| {
            while let Some(place) = self.left.last()
                && log(ahead, around.engine(), *place).is_ok()
            {
                self.left.pop();
                if around.monotonic_us() - began_us >= STEP_US {
                    break;
                }
            }
        });
        self.resume_us =
            began_us + PAUSE_MAX_US.min((around.monotonic_us() - began_us) * DUTY_PARTS);
    }
}

/// Logs the digest of a shard.
fn log(
    ahead: &SpeculativeExecution<'_>,
    engine: &Engine,
    place: ShardId,
) -> Result<(), CommandError> {
    of_shard(engine, place, ahead.now(), |digest| {
        ahead.append(Kind::Digest, |out| out.extend(digest))
    })
}
