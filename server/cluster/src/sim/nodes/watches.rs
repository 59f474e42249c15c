//! A transaction fails exactly if its absent keys have come and gone, wherever they are watched.

use std::sync::Arc;
use std::time::Duration;

use holdfast_engine::context::Touch;
use holdfast_engine::time::DbIndex;
use holdfast_engine::watched::{WatchedKeys, watches_of};
use holdfast_raft::sim::executor::{self, OUTSIDE, below, on, sleep_below};
use holdfast_raft::types::NodeId;
use tokio::time::sleep;

use super::clients::{insist, numbers, send, send_to};
use super::cluster::{Counts, Nodes};
use super::deposals::strike_leader;
use crate::entry::batch::Items;
use crate::{Access, CommandResult, Completion};

const SEEDS: u64 = 20;
/// Among so many keys and as many others, some nearly always share a mark.
const KEYS: usize = 200;

fn come_and_go(prefix: &str, count: usize) -> String {
    let keys: Vec<_> = (0..count).map(|nth| format!("{prefix}{nth}")).collect();
    format!("mset {} 1;del {}", keys.join(" 1 "), keys.join(" "))
}

async fn watch(nodes: &Nodes, id: NodeId, count: usize) -> WatchedKeys {
    let keys = (0..count).flat_map(|nth| watches_of(DbIndex(0), &[format!("job{nth}").as_bytes()]));
    let keys = keys.collect();
    let node = nodes.node(id);
    on(id, async move { node.router.watch(keys).await }).await.expect("no crash").expect("a leader")
}

/// Sends a transaction as a connection does. Returns whether it has run, unless a fault has prevented the answer.
async fn exec(nodes: &Arc<Nodes>, id: NodeId, mut watched: WatchedKeys) -> Option<bool> {
    let nodes = Arc::clone(nodes);
    let attempts = async move {
        let router = Arc::clone(&nodes.node(id).router);
        loop {
            let mut items = Items::default();
            let step = [&b"incr"[..], b"done"];
            items.transaction(DbIndex(0), Touch::No, &[(DbIndex(0), &step)], watched.watches());
            let result = router.run_one(Access::Write, items).await;
            let CommandResult::Done(Completion::Transaction(replies)) = result else { return None };
            if replies.is_some() || !router.renew_watches(&mut watched).await.ok()? {
                return Some(replies.is_some());
            }
            nodes.count("repetitions");
        }
    };
    on(id, attempts).await.expect("no crash")
}

/// Lets other keys come and go for the next moments.
fn start_neighbour(nodes: &Arc<Nodes>) {
    let nodes = Arc::clone(nodes);
    on(OUTSIDE, async move {
        for _ in 0..4 {
            _ = send(&nodes, &come_and_go(&format!("page{}:", below(99)), KEYS)).await;
        }
    });
}

async fn play() -> Counts {
    let nodes = Nodes::form(3, 1).await;
    insist(&nodes, "set done 0").await;
    for is_faulty in [false, false, false, false, true] {
        let id = nodes.any_id();
        start_neighbour(&nodes);
        sleep_below(8).await;
        let watched = watch(&nodes, id, KEYS).await;
        if is_faulty {
            strike_leader(&nodes);
            sleep_below(800).await;
            nodes.heal().await;
        } else if below(2) == 0 {
            let leader = nodes.leader_of(0).expect("a leader");
            let home = Arc::clone(nodes.node(leader).home());
            _ = on(leader, async move { home.succession.hand_over(None).await }).await;
        }
        let is_touched = is_faulty || below(2) == 0;
        if is_touched {
            insist(&nodes, &come_and_go("job", 1)).await;
        }
        start_neighbour(&nodes);
        let has_run = exec(&nodes, id, watched).await;
        assert!(
            has_run == Some(!is_touched) || is_faulty && has_run.is_none(),
            "{has_run:?} at {id}"
        );
    }
    nodes.counts().clone()
}

#[test]
fn only_the_watched_keys_decide() {
    let (played, counts) = super::count_seeds(SEEDS, |seed| executor::run(seed, play()));
    assert!(counts.get("repetitions").copied().unwrap_or(0) >= played / 2, "too few repetitions");
}

#[test]
fn no_version_names_an_uncommitted_deletion() {
    executor::run(0, async {
        let nodes = Nodes::form(3, 1).await;
        insist(&nodes, "set done 0").await;
        let leader = nodes.leader_of(0).expect("a leader");
        let others = [leader % 3 + 1, (leader + 1) % 3 + 1];
        others.iter().for_each(|id| executor::slow_down_disk(*id, Duration::MAX));
        let neighbour = Arc::clone(&nodes);
        on(
            OUTSIDE,
            async move { _ = send_to(&neighbour, leader, &come_and_go("page", KEYS)).await },
        );
        sleep(Duration::from_millis(50)).await;
        // The next leader would give the sequence number of that record to another deletion.
        let committed = nodes.node(leader).home().applied().position().sequence;
        for watch in watch(&nodes, leader, KEYS).await.watches() {
            assert!(!(committed + 1..1 << 48).contains(&(watch.version >> 1)), "{watch:?}");
        }
    });
}

#[test]
fn a_key_that_comes_and_goes_during_a_renewal_is_noticed() {
    executor::run(0, async {
        let nodes = Nodes::form(3, 1).await;
        insist(&nodes, "set done 0").await;
        let leader = nodes.leader_of(0).expect("a leader");
        let follower = leader % 3 + 1;
        let mut outcomes = [0, 0];
        for _ in 0..100 {
            let watched = watch(&nodes, follower, KEYS).await;
            insist(&nodes, &format!("set done 0;{}", come_and_go("page", KEYS))).await;
            let touch = async {
                sleep_below(40).await;
                let lines = format!("get done;{}", come_and_go("job", 1));
                numbers(&send_to(&nodes, leader, &lines).await.expect("no fault"))[0]
            };
            let (has_run, runs_before_touch) = tokio::join!(exec(&nodes, follower, watched), touch);
            assert_eq!(has_run, Some(runs_before_touch == 1));
            outcomes[runs_before_touch] += 1;
        }
        assert!(outcomes.iter().all(|count| *count > 5), "failed and run: {outcomes:?}");
    });
}

#[test]
fn a_node_that_becomes_the_leader_after_a_needless_failure_repeats_the_transaction() {
    executor::run(0, async {
        let nodes = Nodes::form(3, 1).await;
        insist(&nodes, "set done 0").await;
        let leader = nodes.leader_of(0).expect("a leader");
        let follower = leader % 3 + 1;
        let mut watched = watch(&nodes, follower, KEYS).await;
        insist(&nodes, &come_and_go("page", KEYS)).await;
        // The old leader would fail the transaction now.
        let home = Arc::clone(nodes.node(leader).home());
        _ = on(leader, async move { home.succession.hand_over(Some(follower)).await }).await;
        assert_eq!(nodes.leader_of(0), Some(follower));
        let node = nodes.node(follower);
        let renewal = on(follower, async move {
            assert!(node.router.renew_watches(&mut watched).await.expect("a leader"));
            watched
        });
        assert_eq!(exec(&nodes, follower, renewal.await.expect("no crash")).await, Some(true));
    });
}
