//! What happens to a simulated cluster: faults, and operators who do not wait for one another.

use std::sync::Arc;
use std::time::Duration;

use holdfast_raft::sim::executor::{self, below, on, sleep_below};
use holdfast_raft::sim::network;
use holdfast_raft::types::NodeId;
use tokio::time::sleep;

use super::cluster::Nodes;

const HOUR_MS: i64 = 3_600_000;

/// Gives a random command of an operator, and does not wait for its end.
pub(super) fn operate(cluster: &Arc<Nodes>) {
    let (Some((id, node)), cluster) = (cluster.any(), Arc::clone(cluster)) else { return };
    drop(on(id, async move {
        let map = node.groups.look();
        let view = &map.routes().get(below(map.routes().len().max(1) as u64) as usize)?.view;
        let voter = *view.voters.iter().nth(below(view.voters.len() as u64) as usize)?;
        let others = cluster.ids().into_iter().filter(|id| !view.has(*id));
        let other = others.cycle().nth(below(2) as usize);
        let (event, end) = match below(13) {
            0..3 => ("splits", node.operator().split(view.id, None).await),
            3..6 => ("moves", node.operator().move_replica(view.id, (voter, other?)).await),
            6 => ("transfers", node.orders.transfer(view.id, voter).await),
            7..11 => {
                ("merges", node.operator().merge(view.id, map.owner(view.slots.end)?.view.id).await)
            }
            11 => (
                "colocations",
                node.operator()
                    .colocate(["list", "pile", "lock", "leased"][below(4) as usize].into())
                    .await,
            ),
            _ => ("rebalances", node.operator().rebalance().await.map(drop)),
        };
        end.ok().map(|()| cluster.count(event))
    }));
}

/// Begins a random fault.
pub(super) async fn strike(cluster: &Nodes) {
    let id = cluster.any_id();
    let cut = |ways: &dyn Fn(NodeId) -> Vec<(NodeId, NodeId)>| {
        network::with(|network| network.cut.extend(cluster.ids().into_iter().flat_map(ways)));
        cluster.count("partitions");
    };
    match below(14) {
        0 => cluster.crash(id),
        1 => cluster.cut_power(id),
        2 => cluster.ids().into_iter().for_each(|id| cluster.crash(id)),
        3 | 4 => crash_coordinator(cluster).await,
        5 => executor::hang(id),
        6 => cut(&|other| vec![(id, other), (other, id)]),
        7 => cut(&|other| vec![if below(2) == 0 { (id, other) } else { (other, id) }]),
        8 => cut(&|other| vec![(other, cluster.any_id())]),
        9 => network::with(|network| network.is_flaky = true),
        10 | 11 => crash_driver(cluster).await,
        12 => network::with(|network| network.is_late = true),
        _ => cluster.set_clock(id, if below(2) == 0 { HOUR_MS } else { -HOUR_MS }),
    }
}

/// Crashes the leader of a coordinator between a prepare and its decision, if there is one soon.
pub(super) async fn crash_coordinator(cluster: &Nodes) {
    crash_soon(cluster, undecided_coordinator, "coordinators crashed").await;
}

/// Crashes the driver of a program that has written, if there is one soon.
async fn crash_driver(cluster: &Nodes) {
    let driver = |cluster: &Nodes| {
        cluster
            .running()
            .values()
            .flat_map(|node| node.groups.replicas().into_iter().map(move |raft| (node, raft)))
            .find_map(|(node, raft)| {
                let hold = raft
                    .applied()
                    .ledger()
                    .programs
                    .hold
                    .clone()
                    .filter(|of| !of.written.is_empty())?;
                Some(node.home().applied().ledger().programs.queue.get(&hold.number)?.driver)
            })
    };
    crash_soon(cluster, driver, "drivers crashed").await;
}

async fn crash_soon(cluster: &Nodes, find: fn(&Nodes) -> Option<NodeId>, event: &'static str) {
    for _ in 0..200 {
        if let Some(id) = find(cluster) {
            cluster.count(event);
            return cluster.crash(id);
        }
        sleep(Duration::from_millis(2)).await;
    }
}

fn undecided_coordinator(cluster: &Nodes) -> Option<NodeId> {
    let replicas =
        cluster.running().values().flat_map(|node| node.groups.replicas()).collect::<Vec<_>>();
    let leaders = replicas.iter().filter(|raft| raft.leads());
    leaders.clone().find_map(|raft| {
        let attempt = raft.applied().ledger().prepared.values().next()?.attempt;
        let coordinator = leaders.clone().find(|raft| raft.group() == attempt.coordinator)?;
        let is_decided = coordinator.applied().ledger().decided.contains_key(&attempt.id);
        coordinator.running().filter(|_| !is_decided).map(|running| running.id)
    })
}

/// Plays rounds of commands and faults. Some faults last into the next round.
pub(super) async fn play(cluster: &Arc<Nodes>) {
    for _ in 0..6 {
        operate(cluster);
        // Often so soon that the fault meets the command half done.
        sleep_below(if below(2) == 0 { 40 } else { 400 }).await;
        strike(cluster).await;
        if below(2) == 0 {
            operate(cluster);
        }
        sleep_below(if below(6) == 0 { 4000 } else { 700 }).await;
        if below(4) != 0 {
            cluster.heal().await;
            sleep_below(700).await;
        }
    }
    cluster.heal().await;
}
