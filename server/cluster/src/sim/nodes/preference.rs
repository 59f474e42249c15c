//! `raft-preferred-zone` moves the leader without costing availability, and without flapping.

use std::sync::Arc;
use std::time::Duration;

use holdfast_raft::sim::executor;
use holdfast_raft::types::NodeId;
use tokio::time::{Instant, sleep};

use super::clients::insist;
use super::cluster::Nodes;
use super::server::ARGUMENTS;

const SECOND: Duration = Duration::from_secs(1);
const PREFERRED: NodeId = 3;

/// The preferred node starts last, so its restarts get its arguments.
async fn form() -> Arc<Nodes> {
    let cluster = Nodes::unstarted(3, 1 << 20);
    for id in cluster.ids() {
        ARGUMENTS.set(format!("--availability-zone z{id} --raft-preferred-zone z{PREFERRED}"));
        cluster.enter(id, 1).await;
    }
    cluster
}

/// Writes until the preferred node leads, and returns how many seconds that took; `None` beyond `limit_s`.
async fn seconds_until_met(cluster: &Nodes, limit_s: u32) -> Option<u64> {
    let began = Instant::now();
    while began.elapsed() < limit_s * SECOND {
        if cluster.leader_of(0) == Some(PREFERRED) {
            return Some(began.elapsed().as_secs());
        }
        insist(cluster, "set k v").await;
        sleep(SECOND / 2).await;
    }
    None
}

#[test]
fn the_waits_grow_while_the_preferred_node_keeps_failing() {
    executor::run(1, async {
        let cluster = form().await;
        for wait_s in [30, 60, 120] {
            let took_s = seconds_until_met(&cluster, wait_s + 8).await;
            assert!(took_s >= Some(wait_s.into()), "{took_s:?} instead of {wait_s}");
            sleep(3 * SECOND).await;
            assert_eq!(cluster.node(1).preference.state(), "met");
            cluster.crash(PREFERRED);
            sleep(SECOND).await;
            assert!(cluster.leader_of(0).is_some(), "another voter wins at once");
            cluster.start(PREFERRED).await;
        }
    });
}

#[test]
fn a_node_that_is_slow_or_being_stopped_does_not_take_over() {
    executor::run(1, async {
        let cluster = form().await;
        let term = cluster.node(1).home().term();
        executor::slow_down_disk(PREFERRED, SECOND / 10);
        assert_eq!(seconds_until_met(&cluster, 45).await, None);
        assert_eq!(cluster.node(2).preference.state(), "node 3 has a slow disk");
        executor::slow_down_disk(PREFERRED, Duration::ZERO);
        cluster.node(PREFERRED).home().running().expect("a member").end();
        assert_eq!(seconds_until_met(&cluster, 45).await, None);
        assert_eq!(cluster.node(1).home().term(), term);
    });
}
