//! Finds the groups that are larger than `raft-split-size`, and where to split them.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use holdfast_engine::context::Context;
use holdfast_engine::describe::memory_len;
use holdfast_engine::host::Alone;
use holdfast_engine::keyspace::{LockMode, Plan, View};
use holdfast_engine::slots::SLOTS;
use holdfast_raft::runtime::tasks;
use tokio::time::{Instant, sleep};

use crate::groups::message::Outgrown;
use crate::groups::table::{Cluster, locked};
use crate::replica::node::RaftNode;

/// Weighing visits every key. It rests for this many times as long as it took, and at least for a second.
const REST_FACTOR: u32 = 100;
/// A split must move at least this part of the bytes. Otherwise one large slot would shed group after group.
const SMALLER_PART_MIN: u64 = 10;

impl Cluster {
    /// Weighs the groups that this node leads whenever they have changed, until the process ends.
    pub(crate) async fn weigh(self: Arc<Self>) {
        let mut weighed = BTreeMap::new();
        while let Some(pilot) = self.home.surroundings.autopilot() {
            let (began, before) = (Instant::now(), std::mem::take(&mut weighed));
            for raft in
                self.replicas().into_iter().filter(|raft| raft.leads() && pilot.split_len > 0)
            {
                let key = (raft.group, raft.applied().numbers().0, pilot.split_len);
                let found = match before.get(&key) {
                    Some(found) => *found,
                    None => tasks::blocking(move || Ok(outgrown(&raft, pilot.split_len)))
                        .await
                        .unwrap_or_default(),
                };
                weighed.insert(key, found);
            }
            *locked(&self.outgrown) = weighed.values().flatten().copied().collect();
            sleep(Duration::from_secs(1).max(began.elapsed() * REST_FACTOR)).await;
        }
    }
}

fn outgrown(raft: &RaftNode, len_max: u64) -> Option<Outgrown> {
    let keyspace = raft.surroundings.engine().keyspace();
    let (slots, colocation, mut lens) =
        (keyspace.slots(), keyspace.colocation(), vec![0; SLOTS.into()]);
    for place in keyspace.used_shards() {
        let view = View::lock(
            keyspace,
            &Plan::Nothing,
            LockMode::Read,
            Context::in_db(place.db, raft.applied().now()),
            &Alone,
        )
        .ok()?;
        view.visit_shard(place.shard, |record| {
            lens[usize::from(colocation.slot_of(record.key()))] += memory_len(record) as u64
        })
        .ok()?;
    }
    let (all, mut below) = (lens.iter().sum::<u64>(), 0);
    let cuts = (slots.first + 1..slots.end).map(|at| {
        below += lens[usize::from(at) - 1];
        (below.min(all - below), at)
    });
    let at = cuts.max().filter(|(smaller, _)| *smaller >= all / SMALLER_PART_MIN).map(|(_, at)| at);
    (all > len_max).then_some(Outgrown { group: raft.group, slots, at })
}
