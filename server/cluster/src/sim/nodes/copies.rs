//! Copies of the members' directories that start on the machines 4 to 6, and members that move there.

use std::fs;
use std::sync::Arc;
use std::time::Duration;

use holdfast_raft::sim::{executor, network};
use holdfast_raft::types::NodeId;
use tokio::time::{Instant, sleep};

use super::clients::{numbers, send_to};
use super::cluster::Nodes;
use super::rollback::copy;

const SECOND: Duration = Duration::from_secs(1);
const MEMBERS: [NodeId; 3] = [1, 2, 3];

/// The machine that gets the disk of a member.
fn spare(id: NodeId) -> NodeId {
    id + 3
}

fn with_spare_machines<F>(play: fn(Arc<Nodes>) -> F)
where
    F: Future<Output = ()> + Send + 'static,
{
    for (seed, groups) in [(1, 1), (2, 1), (3, 3)] {
        println!("seed {seed}, {groups} groups");
        executor::run(seed, async move {
            let cluster = Nodes::unstarted(6, 4 << 10);
            for id in MEMBERS {
                cluster.enter(id, groups).await;
            }
            sleep(SECOND).await;
            cluster.settle().await;
            assert!(send_to(&cluster, 1, "incr jobs").await.is_ok());
            play(cluster).await;
        });
    }
}

/// Starts a copy whose files do not show that they are copies, as after a snapshot of the disk.
async fn start_copy(cluster: &Nodes, id: NodeId) {
    let dir = cluster.dir_of(spare(id));
    copy(&cluster.dir_of(id), &dir);
    fs::remove_file(dir.join("origin")).expect("a member has that file");
    cluster.start(spare(id)).await;
}

fn address_of(cluster: &Nodes, id: NodeId, known_to: NodeId) -> String {
    cluster.node(known_to).home().peers().address_of(id).expect("a member")
}

/// Sends a write to each of these copies, and checks that they have given up and changed nothing.
async fn assert_kept_out(cluster: &Nodes, ids: &[NodeId]) {
    let term = cluster.node(1).home().term();
    for &id in ids {
        assert!(send_to(cluster, spare(id), "incr jobs").await.is_err(), "the copy of {id}");
    }
    sleep(5 * SECOND).await;
    for &id in ids {
        assert!(cluster.node(spare(id)).lost_seat().is_some(), "the copy of {id}");
    }
    for id in MEMBERS {
        let member = cluster.node(id);
        assert_eq!((member.lost_seat(), member.home().term()), (None, term));
        assert!(!member.home().peers().doubt().was_raised());
        assert_eq!(address_of(cluster, id, id % 3 + 1), format!("{id}:2"));
        assert_eq!(numbers(&send_to(cluster, id, "get jobs").await.expect("a reply")), [1]);
    }
}

#[test]
fn copies_take_no_seat_and_forward_nothing() {
    with_spare_machines(|cluster| async move {
        for id in MEMBERS {
            start_copy(&cluster, id).await;
        }
        assert_kept_out(&cluster, &MEMBERS).await;
    });
}

#[test]
fn copies_that_reach_the_members_only_later_are_kept_out() {
    with_spare_machines(|cluster| async move {
        for id in MEMBERS {
            network::with(|network| network.cut.extend(MEMBERS.map(|to| (spare(id), to))));
            start_copy(&cluster, id).await;
        }
        sleep(10 * SECOND).await;
        network::with(|network| network.cut.clear());
        assert_kept_out(&cluster, &MEMBERS).await;
    });
}

#[test]
fn a_copy_that_cannot_reach_its_original_learns_of_it_from_the_others() {
    with_spare_machines(|cluster| async move {
        network::with(|network| network.cut.insert((spare(2), 2)));
        start_copy(&cluster, 2).await;
        assert_kept_out(&cluster, &[2]).await;
    });
}

#[test]
fn a_member_that_has_lost_power_moves_and_its_old_disk_then_stays_out() {
    with_spare_machines(|cluster| async move {
        let leader = cluster.leader_of(0).expect("a leader");
        let id = leader % 3 + 1;
        cluster.cut_power(id);
        network::with(|network| network.cut.extend((1..=6).map(|from| (from, id))));
        let began = Instant::now();
        start_copy(&cluster, id).await;
        while address_of(&cluster, id, leader) != format!("{}:2", spare(id)) {
            assert!(began.elapsed() < 2 * SECOND, "it has not moved");
            sleep(SECOND / 100).await;
        }
        sleep(SECOND).await;
        network::with(|network| network.cut.clear());
        cluster.start(id).await;
        assert!(send_to(&cluster, id, "incr jobs").await.is_err());
        sleep(3 * SECOND).await;
        assert!(cluster.node(id).lost_seat().is_some());
        assert_eq!(
            numbers(&send_to(&cluster, spare(id), "incr jobs").await.expect("a reply")),
            [2]
        );
    });
}

#[test]
fn a_member_that_was_replaced_during_a_pause_gives_up() {
    with_spare_machines(|cluster| async move {
        let id = cluster.leader_of(0).expect("a leader") % 3 + 1;
        executor::hang(id);
        start_copy(&cluster, id).await;
        sleep(5 * SECOND).await;
        executor::resume(id);
        sleep(10 * SECOND).await;
        assert!(cluster.node(id).lost_seat().is_some());
        assert_eq!(cluster.node(spare(id)).lost_seat(), None);
    });
}

#[test]
fn a_member_that_has_stopped_moves_without_waiting_for_another_that_is_down() {
    with_spare_machines(|cluster| async move {
        cluster.crash(2);
        cluster.crash(3);
        start_copy(&cluster, 2).await;
        sleep(SECOND / 2).await;
        assert!(!cluster.node(spare(2)).home().peers().reach().seat.is_in_question());
    });
}
