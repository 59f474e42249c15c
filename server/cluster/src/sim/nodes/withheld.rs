//! Followers without clients, from which the leader withholds the appends that only announce a commit.

use std::sync::Arc;
use std::time::Duration;

use holdfast_raft::sim::executor::{self, on, sleep_below};
use holdfast_raft::sim::network;
use tokio::time::{Instant, sleep};

use super::clients::send_to;
use super::cluster::Nodes;
use super::server::{ARGUMENTS, set_clients};
use crate::entry::batch::Items;

/// A message and its answer take less than this, and heartbeats are many times further apart.
const PROMPT: Duration = Duration::from_millis(8);
/// The time between two heartbeats, and that of a packet.
const HEARTBEAT: Duration = Duration::from_millis(55);
const WRITES: usize = 40;
/// A disk stalls now and then, and a heartbeat may come just in time. So only most writes can be expected to behave alike.
const MOST: usize = WRITES * 7 / 8;

/// Three nodes without clients, of which the first leads.
async fn form() -> Arc<Nodes> {
    ARGUMENTS.set("--raft-compare-interval 0".to_owned());
    set_clients(0);
    let cluster = Nodes::form_with_logs(3, 1, 1 << 20).await;
    sleep(Duration::from_secs(2)).await;
    cluster
}

/// Writes at the leader at a random time between two heartbeats, after an entry that the followers have answered.
async fn write(cluster: &Nodes, line: &str) {
    for line in ["incr earlier", line] {
        sleep(HEARTBEAT).await;
        sleep_below(50).await;
        send_to(cluster, 1, line).await.expect("a reply");
    }
}

/// Runs `act` so many times. Counts how often node 2 has then applied all that the leader has, within `limit`.
async fn count_applied<F: Future>(cluster: &Nodes, limit: Duration, act: impl Fn() -> F) -> usize {
    let next_index = |id| cluster.node(id).home().applied().next_index();
    let mut count = 0;
    for _ in 0..WRITES {
        act().await;
        let next = next_index(1);
        sleep(limit).await;
        count += usize::from(next_index(2) >= next);
    }
    count
}

/// The packets that the leader sends for one write, beyond those of an idle cluster.
async fn packets_per_write(cluster: &Nodes) -> f64 {
    let sent = || network::with(|network| network.sent[&1].0) as f64;
    write(cluster, "incr n").await;
    let (began, before) = (Instant::now(), sent());
    for _ in 0..WRITES {
        send_to(cluster, 1, "incr n").await.expect("a reply");
        sleep(2 * PROMPT).await;
    }
    let busy = sent() - before;
    sleep(began.elapsed()).await;
    let idle = sent() - before - busy;
    (busy - idle) / WRITES as f64
}

#[test]
fn a_follower_without_clients_gets_one_packet_for_a_write() {
    executor::run(1, async {
        let cluster = &form().await;
        let without = packets_per_write(cluster).await;
        set_clients(1);
        let with = packets_per_write(cluster).await;
        assert!(without < 2.5 && with > 3.3, "{without} without clients, {with} with them");
    });
}

#[test]
fn the_next_heartbeat_tells_it_the_commit() {
    executor::run(1, async {
        let cluster = &form().await;
        let plain = || write(cluster, "incr n");
        assert!(count_applied(cluster, PROMPT, plain).await < WRITES / 2);
        assert!(count_applied(cluster, HEARTBEAT, plain).await >= MOST);
    });
}

#[test]
fn a_client_that_arrives_has_the_withheld_commit_sent() {
    executor::run(1, async {
        let cluster = &form().await;
        let arrive = || async move {
            set_clients(0);
            write(cluster, "incr n").await;
            // By now the follower has answered the entry, so no answer can tell its wish.
            sleep(PROMPT).await;
            set_clients(1);
        };
        assert!(count_applied(cluster, PROMPT, arrive).await >= MOST);
    });
}

#[test]
fn a_client_that_arrives_before_the_follower_is_told_is_not_overlooked() {
    executor::run(1, async {
        let cluster = &form().await;
        let arrive = || async move {
            set_clients(1);
            write(cluster, "incr n").await;
            sleep(PROMPT).await;
            set_clients(0);
            send_to(cluster, 1, "incr n").await.expect("a reply");
            set_clients(1);
        };
        assert!(count_applied(cluster, PROMPT, arrive).await >= MOST);
    });
}

#[test]
fn a_request_that_waits_for_an_entry_has_its_commit_sent() {
    executor::run(1, async {
        let cluster = &form().await;
        let wait = || async move {
            write(cluster, "incr n").await;
            let next = cluster.node(1).home().applied().next_index();
            let follower = cluster.node(2);
            on(2, async move { follower.home().applied().delivers(next).await });
        };
        assert!(count_applied(cluster, PROMPT, wait).await >= MOST);
    });
}

#[test]
fn the_commit_of_a_message_is_never_withheld() {
    executor::run(1, async {
        let cluster = &form().await;
        let publish = || write(cluster, "incr n;publish channel message");
        assert!(count_applied(cluster, PROMPT, publish).await >= MOST);
    });
}

#[test]
fn the_commit_of_a_proposal_is_never_withheld() {
    executor::run(1, async {
        let cluster = &form().await;
        let proposals = &cluster.node(1).home().running().expect("a member").proposals.clone();
        let propose = || async move {
            write(cluster, "incr n").await;
            proposals.propose(Items::default(), None).await.expect("a commit");
        };
        assert!(count_applied(cluster, PROMPT, propose).await >= MOST);
    });
}
