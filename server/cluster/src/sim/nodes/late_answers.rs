//! Answers of followers that reach a leader after they have elected another.

use std::sync::Arc;
use std::time::Duration;

use holdfast_raft::sim::executor::{self, on};
use holdfast_raft::sim::network;
use tokio::time::sleep;

use super::cluster::Nodes;
use crate::entry::batch::Items;

async fn pass(ms: u64) {
    sleep(Duration::from_millis(ms)).await;
}

/// Returns whether the deposed leader lets a read pass.
async fn reads_after_late_answers(groups: usize) -> bool {
    let cluster = Nodes::form(3, groups).await;
    let home = |id| Arc::clone(cluster.running()[&id].home());
    pass(500).await;
    network::with(|network| network.stalled = [(2, 1), (3, 1)].into());
    let write = home(1).running().expect("a member").proposals.propose(Items::default(), None);
    pass(20).await;
    network::with(|network| network.cut = [(1, 2), (1, 3)].into());
    let successor = loop {
        pass(5).await;
        if let Some(leader) = [2, 3].map(home).into_iter().find(|node| node.leads()) {
            break leader;
        }
    };
    while successor
        .running()
        .expect("a member")
        .proposals
        .propose(Items::default(), None)
        .await
        .is_err()
    {
        pass(5).await;
    }
    let deposed = home(1);
    assert!(deposed.leads());
    let read = on(1, async move { deposed.confirm_leadership().await });
    // The first answer commits the entry. The second one arrives after that was announced.
    for follower in [2, 3] {
        pass(10).await;
        network::with(|network| network.stalled.remove(&(follower, 1)));
    }
    assert!(write.await.is_ok(), "the late answers have arrived");
    read.await.expect("no crash").is_ok()
}

#[test]
fn they_confirm_no_read() {
    for seed in 0..10 {
        // With several groups, openraft confirms the leader.
        for groups in [1, 2] {
            let has_read = executor::run(seed, reads_after_late_answers(groups));
            assert!(!has_read, "a stale read with seed {seed} and {groups} groups");
        }
    }
}
