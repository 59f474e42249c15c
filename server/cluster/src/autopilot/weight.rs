//! Finds the groups that are larger than `raft-split-size`, and where to split them.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use holdfast_engine::context::Context;
use holdfast_engine::host::Alone;
use holdfast_engine::keyspace::{LockMode, Plan, View};
use holdfast_engine::record::memory_len;
use holdfast_engine::slots::{SLOTS, SlotRange};
use holdfast_raft::runtime::tasks;
use holdfast_raft::types::GroupId;
use parking_lot::Mutex;
use tokio::time::{Instant, sleep};

use crate::entry::codec::{Wire, wire_struct};
use crate::groups::local::LocalGroup;
use crate::groups::table::Groups;
use crate::protocol::rpc::{EncodedReply, numbered_requests};

/// Weighing visits every key. It rests for this many times as long as it took, and at least for a second.
const REST_FACTOR: u32 = 100;
/// A split must move at least this part of the bytes. Otherwise one large slot would shed group after group.
const SMALLER_PART_MIN: u64 = 10;

/// A group that is too large.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Outgrown {
    pub(crate) group: GroupId,
    pub(crate) slots: SlotRange,
    /// The slot that halves its bytes; `None` if nearly all are in one slot.
    pub(crate) at: Option<u16>,
}

wire_struct!(Outgrown: group, slots, at);

numbered_requests! {
    /// For any node: which of the groups that it leads should be split.
    20 => GetOutgrown {} -> Vec<Outgrown>;
}

impl EncodedReply for Vec<Outgrown> {}

/// Measures the groups that this node leads.
pub(crate) struct GroupSizes {
    groups: Arc<Groups>,
    outgrown: Mutex<Vec<Outgrown>>,
}

impl GroupSizes {
    pub(crate) fn new(groups: &Arc<Groups>) -> Self {
        Self { groups: Arc::clone(groups), outgrown: Mutex::default() }
    }

    /// Weighs the groups that this node leads whenever they have changed, until the process ends.
    pub(crate) async fn weigh(self: Arc<Self>) {
        let mut weighed = BTreeMap::new();
        while let Some(pilot) = self.groups.settings().autopilot() {
            let (began, before) = (Instant::now(), std::mem::take(&mut weighed));
            for raft in self
                .groups
                .replicas()
                .into_iter()
                .filter(|raft| raft.leads() && pilot.split_len > 0)
            {
                let key = (raft.group(), raft.applied().numbers().0, pilot.split_len);
                let found = match before.get(&key) {
                    Some(found) => *found,
                    None => tasks::blocking(move || Ok(outgrown(&raft, pilot.split_len)))
                        .await
                        .unwrap_or_default(),
                };
                weighed.insert(key, found);
            }
            *self.outgrown.lock() = weighed.values().flatten().copied().collect();
            sleep(Duration::from_secs(1).max(began.elapsed() * REST_FACTOR)).await;
        }
    }

    pub(crate) fn outgrown(&self) -> Vec<Outgrown> {
        self.outgrown.lock().clone()
    }
}

fn outgrown(raft: &LocalGroup, len_max: u64) -> Option<Outgrown> {
    let keyspace = raft.engine().keyspace();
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
    (all > len_max).then_some(Outgrown { group: raft.group(), slots, at })
}
