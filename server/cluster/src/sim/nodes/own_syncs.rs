//! Commits that need the leader's own sync, whose report waits for a follower's answer.

use std::sync::Arc;
use std::time::Duration;

use holdfast_raft::sim::executor::{self, on, sleep_below};
use tokio::time::{Instant, sleep};

use super::clients::send_to;
use super::cluster::Nodes;
use crate::membership::changes::Change;

/// A round trip and a sync take less than this. A report that is left to a heartbeat's answer comes much later.
const PROMPT: Duration = Duration::from_millis(10);
const WRITES: usize = 40;

/// A disk stalls now and then, so only most writes are prompt.
async fn assert_prompt_writes(cluster: &Nodes) {
    let mut prompt = 0;
    for _ in 0..WRITES {
        sleep_below(50).await;
        let began = Instant::now();
        send_to(cluster, 1, "incr n").await.expect("a reply");
        prompt += usize::from(began.elapsed() < PROMPT);
    }
    assert!(prompt >= WRITES * 9 / 10, "{prompt} of {WRITES} writes were prompt");
}

/// The simulated syncs and packets take random times, so either of them comes first.
#[test]
fn a_leader_and_one_follower_commit_as_soon_as_both_have_synced() {
    executor::run(1, async {
        let cluster = Nodes::form_with_logs(3, 1, 1 << 20).await;
        sleep(Duration::from_secs(2)).await;
        cluster.crash(3);
        assert_prompt_writes(&cluster).await;
    });
}

#[test]
fn the_last_voter_waits_for_no_learner() {
    executor::run(1, async {
        let cluster = Nodes::form_with_logs(2, 1, 1 << 20).await;
        sleep(Duration::from_secs(2)).await;
        let leader = Arc::clone(cluster.node(1).home());
        let demoted = on(1, async move { leader.changes.change(Change::Demote(2)).await });
        demoted.await.expect("no crash").expect("a learner");
        cluster.crash(2);
        assert_prompt_writes(&cluster).await;
    });
}
