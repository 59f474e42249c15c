//! Disks that are slow or stall.

use std::thread::sleep;
use std::time::{Duration, Instant};

use holdfast_tests::client::Client;
use holdfast_tests::cluster::{Node, OUTAGE_ERRORS};
use holdfast_tests::followers::{receive, send};
use holdfast_tests::progress::traffic_during;
use holdfast_tests::rig::Rig;
use holdfast_tests::slow_disk::{set_delay, stall};
use holdfast_tests::wait::wait_until;
use holdfast_tests::wire::Reply;

use super::{GROUPS, assert_no_error, fail_over, slow_disk};

fn followers(rig: &Rig, leader: usize) -> [&Node; 2] {
    [1, 2].map(|step| &rig.cluster.nodes[(leader + step) % 3])
}

#[test]
fn members_with_slow_disks_elect_a_leader() {
    for groups in GROUPS {
        let Some(mut rig) = Rig::on_loopback(3, groups, &slow_disk()) else { return };
        rig.cluster.nodes.iter().for_each(|node| set_delay(node.dir(), 80));
        fail_over(&mut rig, "syncs of 80 ms");
    }
}

#[test]
fn clients_wait_while_the_disks_of_both_followers_stall() {
    for groups in GROUPS {
        let Some(mut rig) = Rig::on_loopback(3, groups, &slow_disk()) else { return };
        for stall_ms in [400, 1_500] {
            let leader = rig.cluster.leader();
            let traffic = traffic_during(&rig.addrs(), &rig.keys, || {
                followers(&rig, leader).iter().for_each(|node| stall(node.dir()));
                sleep(Duration::from_millis(stall_ms));
                followers(&rig, leader).iter().for_each(|node| set_delay(node.dir(), 0));
                rig.wait_served(leader);
            });
            assert_no_error(&traffic, &format!("followers stall for {stall_ms} ms"), groups);
        }
    }
}

#[test]
fn clients_wait_while_every_sync_is_slow() {
    for groups in GROUPS {
        let Some(rig) = Rig::on_loopback(3, groups, &slow_disk()) else { return };
        let traffic = traffic_during(&rig.addrs(), &rig.keys, || {
            rig.cluster.nodes.iter().for_each(|node| set_delay(node.dir(), 200));
            sleep(Duration::from_secs(3));
        });
        assert_no_error(&traffic, "syncs of 200 ms", groups);
    }
}

#[test]
fn waitaof_counts_only_synced_copies_at_any_node() {
    let Some(mut rig) = Rig::on_loopback(3, 1, &slow_disk()) else { return };
    let leader = rig.cluster.leader();
    let counts = |client: &mut Client, line| client.line(line).texts();
    for (stalled, asked) in [(1, 0), (0, 1)] {
        let [stalled, asked] = [stalled, asked].map(|step| &rig.cluster.nodes[(leader + step) % 3]);
        let client = &mut asked.client();
        stall(stalled.dir());
        assert!(client.line("SET k v").is_ok());
        assert_eq!(counts(client, "WAITAOF 1 1 0"), ["1", "1"]);
        assert_ne!(counts(client, "WAITAOF 1 2 50"), ["1", "2"]);
        set_delay(stalled.dir(), 0);
        assert_eq!(counts(client, "WAITAOF 1 2 0"), ["1", "2"]);
    }
}

/// A read needs the answers of a majority to a heartbeat, and no disk.
#[test]
fn heartbeats_do_not_wait_for_a_disk() {
    let Some(mut rig) = Rig::on_loopback(3, 1, &slow_disk()) else { return };
    assert!(rig.cluster.client().line("SET k v").is_ok());
    // A busy machine may cause an election, which does need the disks. So there are several rounds.
    wait_until("the leader serves a read while its followers' disks stall", || {
        let leader = rig.cluster.leader();
        rig.wait_served(leader);
        followers(&rig, leader).iter().for_each(|node| stall(node.dir()));
        let mut writers = [(); 10].map(|()| rig.cluster.nodes[leader].client());
        for writer in &mut writers {
            writer.send(&["INCR", "waits"]).unwrap();
            sleep(Duration::from_millis(100));
        }
        let read = rig.cluster.nodes[leader].client().line("GET k");
        followers(&rig, leader).iter().for_each(|node| set_delay(node.dir(), 0));
        read.text() == "v"
    });
}

/// Sets `raft-wait-timeout` to a second.
fn shorten_wait_timeout(nodes: &[Node]) {
    for node in nodes {
        let mut client = node.client();
        let default = client.line("CONFIG GET raft-wait-timeout").texts();
        assert_eq!(default, ["raft-wait-timeout", "5000"]);
        assert!(client.line("CONFIG SET raft-wait-timeout 1000").is_ok());
    }
}

#[test]
fn clients_keep_their_connections_however_long_the_disks_of_a_majority_stall() {
    /// A blocked client of a follower waits longest: for its own timeout, for its cancellation, and for the log.
    const STALL: Duration = Duration::from_secs(5);
    let Some(mut rig) = Rig::on_loopback(3, 1, &slow_disk()) else { return };
    let leader = rig.cluster.leader();
    let nodes = &rig.cluster.nodes;
    shorten_wait_timeout(nodes);
    let mut workers: Vec<_> = nodes.iter().map(Node::client).collect();
    workers.iter_mut().for_each(|worker| send(worker, "BRPOP jobs 1"));
    nodes.iter().for_each(|node| stall(node.dir()));
    let mut pusher = nodes[leader].client();
    send(&mut pusher, "LPUSH jobs job job job");
    let lines = ["LPUSH once job", "EVAL return(redis.call('lpush','once','job')) 0", "LLEN once"];
    let pairs = lines.iter().flat_map(|line| nodes.iter().map(move |node| (node.client(), line)));
    let mut clients: Vec<_> = pairs.collect();
    clients.iter_mut().for_each(|(client, line)| send(client, line));
    sleep(STALL);
    // A load balancer would close the connections otherwise.
    for field in ["raft_quorum", "raft_caught_up"] {
        assert!(nodes.iter().all(|node| node.info(field).as_deref() == Some("yes")), "{field}");
    }
    nodes.iter().for_each(|node| set_delay(node.dir(), 0));
    assert_eq!(receive(&mut pusher, "LPUSH").int(), 3);
    for (client, line) in &mut clients {
        assert!(!receive(client, line).is_any_error(), "{line}");
    }
    let popped = workers.iter_mut().map(|worker| receive(worker, "BRPOP"));
    let popped = popped.filter(|reply| !reply.is_nil()).count() as i64;
    assert_eq!(["LLEN jobs", "LLEN once"].map(|line| pusher.line(line).int()), [3 - popped, 6]);
}

#[test]
fn with_errors_for_outages_or_several_groups_a_stall_ends_a_command_after_raft_wait_timeout() {
    for groups in GROUPS {
        let Some(mut rig) = Rig::on_loopback(3, groups, &slow_disk()) else { return };
        if groups == 1 {
            rig.cluster.configure(OUTAGE_ERRORS);
        }
        let nodes = &rig.cluster.nodes;
        shorten_wait_timeout(nodes);
        nodes.iter().for_each(|node| stall(node.dir()));
        std::thread::scope(|scope| {
            for mut client in nodes.iter().map(Node::client) {
                scope.spawn(move || {
                    let sent = Instant::now();
                    let (reply, waited) = (client.attempt("SET k v"), sent.elapsed());
                    println!("all disks stall, {groups} groups: {reply:?} after {waited:.2?}");
                    let is_error = reply.as_ref().map(Reply::is_any_error);
                    assert_eq!(is_error, (groups == 1).then_some(true), "{reply:?}");
                    assert!(waited >= Duration::from_millis(950), "{reply:?} after {waited:?}");
                });
            }
        });
        nodes.iter().for_each(|node| set_delay(node.dir(), 0));
        rig.wait_served(0);
    }
}

#[test]
fn another_member_leads_while_the_disk_of_the_leader_stalls() {
    for groups in GROUPS {
        let Some(mut rig) = Rig::on_loopback(3, groups, &slow_disk()) else { return };
        let leader = rig.cluster.leader();
        let (stalled, follower) = (&rig.cluster.nodes[leader], (leader + 1) % 3);
        let id = stalled.id();
        let traffic = traffic_during(&rig.addrs()[follower..=follower], &rig.keys, || {
            let began = Instant::now();
            stall(stalled.dir());
            wait_until("others lead all groups", || {
                let groups = rig.cluster.nodes[follower].groups();
                groups.iter().all(|group| ![0, id].contains(&group.leader))
            });
            let time = began.elapsed();
            println!("the leader's disk stalls, {groups} groups: others lead after {time:.2?}");
            rig.wait_served(follower);
        });
        assert_no_error(&traffic, "the leader's disk stalls", groups);
        set_delay(stalled.dir(), 0);
        rig.wait_served(leader);
    }
}
