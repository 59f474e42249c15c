//! The shortest scenario in which a leader is replaced without knowing it, played step by step.
//!
//! C has not heard from the leader for some time and asks for votes, which B, still in contact with
//! the leader, denies. Then B is cut off from the leader and restarts. Now one of them elects the
//! other, and the two accept a write. The old leader must not answer a read without it.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use holdfast_engine::context::Touch;
use holdfast_engine::time::DbIndex;
use holdfast_raft::sim::executor;
use holdfast_raft::types::NodeId;
use tokio::time::sleep;

use super::Tally;
use super::clients::{PATIENCE, Written, read_at, write_at};
use super::world::{SimRaft, World, now_us};
use crate::entry::batch::Items;

/// Number of variants. The seed determines the network delays and the moment of B's restart.
const SEEDS: u64 = 60;
/// Number of the list that is written and read.
const LIST: u64 = 0;
/// The outcome that proves the point of the test.
const REPLACED: &str = "the old leader was asked after the write";

/// Appends a new number through the leader among `among`. Returns that leader once the write is
/// acknowledged.
async fn push(world: &World, among: &[NodeId], within: Duration) -> Option<(NodeId, SimRaft)> {
    let began = now_us();
    while now_us() - began < within.as_micros() as u64 {
        sleep(Duration::from_millis(2)).await;
        let leads = |id: &NodeId| Some((*id, world.raft_if_leader(*id)?));
        let Some((id, raft)) = among.iter().find_map(leads) else { continue };
        let number = 1 + now_us();
        let (key, value) = (format!("list:{LIST}"), number.to_string());
        let mut items = Items::default();
        items.command(DbIndex(0), Touch::Counts, &[b"rpush", key.as_bytes(), value.as_bytes()]);
        // A leader that was just elected may still reject writes.
        if let Written::Done(_) = write_at(world, id, &raft, &items, PATIENCE).await {
            world.promise(LIST, number);
            return Some((id, raft));
        }
    }
    None
}

fn part(world: &World, one: NodeId, other: NodeId) {
    world.cut(one, other);
    world.cut(other, one);
}

/// Plays the scenario with one seed and returns its outcome.
async fn replace_leader(world: &Arc<World>, seed: u64) -> &'static str {
    world.found().await;
    let old = push(world, &[1, 2, 3], Duration::from_secs(10)).await.expect("a leader");
    // C must have the write, or B would not vote for C.
    sleep(Duration::from_millis(200)).await;
    let others: Vec<NodeId> = (1..=3).filter(|id| *id != old.0).collect();
    let (b, c) = (others[(seed % 2) as usize], others[1 - (seed % 2) as usize]);
    part(world, old.0, c);
    sleep(Duration::from_millis(700 + seed * 7)).await;
    if world.raft_if_leader(old.0).is_none() {
        return "the old leader stepped down";
    }
    part(world, old.0, b);
    world.crash(b);
    world.start(b).await;
    if push(world, &[b, c], Duration::from_secs(2)).await.is_none() {
        return "the others took no write";
    }
    // The server's own read may wait or fail, but must not return the old value.
    read_at(world, old.0, &old.1, PATIENCE).await;
    REPLACED
}

#[test]
fn a_leader_whose_follower_has_restarted_and_voted_answers_no_stale_read() {
    let tally = Arc::new(Tally::default());
    let mut ends = BTreeMap::<&str, u64>::new();
    for seed in 0..SEEDS {
        let world = World::new(seed, Arc::clone(&tally));
        let end = executor::run(seed, async move {
            let end = replace_leader(&world, seed).await;
            world.settle().await;
            world.check_end().await;
            world.shut_down().await;
            end
        });
        *ends.entry(end).or_default() += 1;
    }
    println!("{ends:?}");
    let replaced = ends.get(REPLACED).copied().unwrap_or_default();
    assert!(replaced > SEEDS / 4, "the seeds lead to {ends:?}");
}
