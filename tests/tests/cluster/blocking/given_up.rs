//! Nothing acts for a client that has gone, or for a command that its node has given up.
#![allow(clippy::unwrap_used)]

use std::process::Command;
use std::thread::sleep;
use std::time::Duration;

use holdfast_tests::client::{Client, Received};
use holdfast_tests::cluster::{Cluster, OUTAGE_ERRORS, Place};
use holdfast_tests::followers::{
    followers, in_one_packet, insist, receive, send, until_blocked, until_parked, with_three,
};
use holdfast_tests::netns::Link;
use holdfast_tests::rig::Rig;
use holdfast_tests::slow_disk;
use holdfast_tests::wait::{TIME_LIMIT, is_true_within, wait_until};
use holdfast_tests::wire::Reply;

/// After a cut of seven seconds, TCP sends its old packets again within this time.
const RETRANSMISSION_MAX: Duration = Duration::from_secs(8);

fn cut_off(rig: &mut Rig, node: usize) {
    let link = |from, to| if from == node || to == node { Link::CUT } else { Link::UP };
    rig.net().unwrap().set_links(link);
}

fn sending(cluster: &Cluster, node: usize, count: usize, line: &str) -> Vec<Client> {
    let mut clients: Vec<_> = (0..count).map(|_| cluster.nodes[node].client()).collect();
    clients.iter_mut().for_each(|client| send(client, line));
    clients
}

#[test]
fn the_waiters_of_a_follower_that_has_lost_power_take_no_jobs() {
    let Some(mut rig) = Rig::in_namespaces(3, 1, &Place::default()) else { return };
    for off_for in [Duration::from_secs(1), Duration::from_secs(3)] {
        let follower = followers(&mut rig.cluster)[0];
        let mut pusher = rig.cluster.client();
        let _waiters = sending(&rig.cluster, follower, 20, "BRPOP jobs 0");
        until_parked(&mut rig.cluster, 20);
        cut_off(&mut rig, follower);
        rig.net().unwrap().forget_connections(follower);
        rig.cluster.nodes[follower].kill();
        sleep(off_for);
        assert_eq!(pusher.line(&format!("LPUSH jobs{}", " job".repeat(30))).int(), 30);
        rig.net().unwrap().heal();
        rig.cluster.nodes[follower].start();
        rig.wait_served(follower);
        until_parked(&mut rig.cluster, 0);
        assert_eq!(pusher.line("RPOP jobs 99").elements().len(), 30, "after {off_for:?}");
    }
}

#[test]
fn what_has_ended_as_unknown_behind_a_cut_link_does_not_run_later() {
    let Some(mut rig) = Rig::in_namespaces(3, 1, &Place::default()) else { return };
    rig.cluster.configure(OUTAGE_ERRORS);
    let follower = followers(&mut rig.cluster)[0];
    let mut pusher = rig.cluster.client();
    let mut clients = sending(&rig.cluster, follower, 10, "BRPOP jobs 2");
    until_parked(&mut rig.cluster, 10);
    cut_off(&mut rig, follower);
    for line in ["BRPOP jobs 2", "RPOP jobs", "SET k old"] {
        clients.extend(sending(&rig.cluster, follower, 1, line));
    }
    for client in &mut clients {
        let reply = receive(client, "a command without a leader");
        assert!(
            reply.is_error("UNKNOWN") || reply.is_error("CLUSTERDOWN") || reply.is_nil(),
            "{reply:?}"
        );
    }
    assert_eq!(pusher.line(&format!("LPUSH jobs{}", " job".repeat(10))).int(), 10);
    rig.net().unwrap().heal();
    assert!(insist(clients.last_mut().unwrap(), "SET k new").is_ok());
    let mut state = || (pusher.line("GET k").text(), pusher.line("LLEN jobs").int());
    let has_changed = is_true_within(RETRANSMISSION_MAX, || state() != ("new".to_owned(), 10));
    assert!(!has_changed, "{:?}", state());
}

#[test]
fn a_client_that_hangs_up_during_a_pause_of_the_leader_takes_nothing() {
    with_three(|cluster| {
        let follower = followers(cluster)[0];
        let mut operator = cluster.client();
        let mut observer = cluster.nodes[follower].client();
        assert_eq!(operator.line("RPUSH jobs 1 2 3 4 5").int(), 5);
        assert!(operator.line("CLIENT PAUSE 600000 WRITE").is_ok());
        let mut patient = sending(cluster, follower, 1, "LPOP jobs").remove(0);
        for lines in [
            &["LPOP jobs"][..],
            &["MULTI", "LPOP jobs", "EXEC"],
            &["LPOP jobs", "WATCH jobs", "LPOP jobs"],
        ] {
            let mut gone = cluster.nodes[follower].client();
            let list = format!("CLIENT LIST ID {}", gone.line("CLIENT ID").int());
            in_one_packet(&mut gone, lines);
            drop(gone);
            wait_until(&format!("{lines:?} is dropped"), || observer.line(&list).text().is_empty());
        }
        assert!(operator.line("CLIENT UNPAUSE").is_ok());
        assert_eq!(receive(&mut patient, "LPOP").text(), "1");
        assert_eq!(observer.line("LLEN jobs").int(), 4);
    });
}

#[test]
fn all_that_a_client_has_sent_before_it_closed_runs() {
    with_three(|cluster| {
        for node in [cluster.leader(), followers(cluster)[0]] {
            let mut observer = cluster.nodes[node].client();
            assert!(observer.line("SET n 0").is_ok());
            let lines = ["WATCH n", "MULTI", "INCR n", "EXEC", "PUBLISH news 1"].repeat(3);
            in_one_packet(&mut cluster.nodes[node].client(), &lines);
            wait_until("three transactions have run", || observer.line("GET n").text() == "3");
        }
    });
}

#[test]
fn a_large_job_reaches_its_worker_although_the_leader_dies_after_the_commit() {
    let Some(mut rig) = Rig::in_namespaces(3, 1, &Place::default()) else { return };
    let (leader, follower) = (rig.cluster.leader(), followers(&mut rig.cluster)[0]);
    let job = "j".repeat(2 << 20);
    let mut pusher = rig.cluster.client();
    let mut worker = rig.cluster.nodes[follower].client();
    assert_eq!(worker.cmd(&["LPUSH", "jobs", &job]).int(), 1);
    rig.wait_served(follower);
    rig.net().unwrap().set_links(|_, to| if to == follower { Link::CUT } else { Link::UP });
    send(&mut worker, "BRPOP jobs 0");
    // On a busy machine the follower may notice the cut first, and send the command to the next leader.
    let _ = is_true_within(Duration::from_secs(1), || pusher.line("LLEN jobs").int() == 0);
    rig.net().unwrap().forget_connections(leader);
    rig.cluster.nodes[leader].kill();
    rig.net().unwrap().heal();
    let reply = receive(&mut worker, "BRPOP");
    assert!(!reply.is_any_error(), "{reply:?}");
    assert!(reply.texts() == ["jobs", &job]);
}

#[test]
fn what_workers_have_taken_while_all_disks_stall_is_given_back() {
    let place = Place { slow_disk: true, ..Place::default() };
    let Some(Rig { mut cluster, .. }) = Rig::on_loopback(3, 1, &place) else { return };
    cluster.configure(OUTAGE_ERRORS);
    for node in [cluster.leader(), followers(&mut cluster)[0]] {
        let mut pusher = cluster.client();
        assert_eq!(insist(&mut pusher, "ZADD backlog 1 a 2 b 3 c").int(), 3);
        let mut workers = sending(&cluster, node, 20, "BRPOP jobs 3");
        until_blocked(&cluster.nodes[node], 20);
        cluster.nodes.iter().for_each(|node| slow_disk::stall(node.dir()));
        workers.extend(sending(&cluster, node, 2, "BZPOPMIN backlog 0"));
        workers.extend(sending(&cluster, node, 1, "LOCK.ACQUIRE lock me 600000 BLOCK 1"));
        assert!(pusher.line(&format!("LPUSH jobs{}", " job".repeat(30))).is_error("UNKNOWN"));
        for worker in &mut workers {
            let reply = receive(worker, "a pop without a commit");
            assert!(reply.is_any_error() || reply.is_nil(), "{reply:?}");
        }
        cluster.nodes.iter().for_each(|node| slow_disk::set_delay(node.dir(), 0));
        wait_until("all is given back", || {
            ["LLEN jobs", "ZCARD backlog", "EXISTS lock"]
                .map(|line| insist(&mut pusher, line).int())
                == [30, 3, 0]
        });
        assert_eq!(insist(&mut pusher, "DEL jobs backlog").int(), 2);
    }
}

#[test]
fn a_job_is_given_back_although_a_snapshot_hides_its_pop() {
    let Some(mut rig) = Rig::in_namespaces(3, 1, &Place::default()) else { return };
    let (leader, follower) = (rig.cluster.leader(), followers(&mut rig.cluster)[0]);
    let mut pusher = rig.cluster.client();
    let mut worker = rig.cluster.nodes[follower].client();
    assert_eq!(worker.line("LPUSH jobs job").int(), 1);
    rig.wait_served(follower);
    rig.net().unwrap().set_links(|_, to| if to == follower { Link::CUT } else { Link::UP });
    assert_eq!(worker.attempt("BRPOP jobs 1"), None);
    // On a busy machine the follower may notice the cut first, and send nothing.
    println!("jobs left during the cut: {}", pusher.line("LLEN jobs").int());
    // More entries than the leader keeps behind a snapshot.
    (0..1_500).for_each(|_| assert!(pusher.line("SET padding x").is_ok()));
    assert!(!pusher.line("BGREWRITEAOF").is_any_error());
    wait_until("the leader has purged its log", || {
        rig.cluster.nodes[leader].number("raft_log_entries") < 1_400
    });
    // Old packets must not bring it the entry.
    rig.net().unwrap().forget_connections(follower);
    rig.net().unwrap().heal();
    wait_until("it has a snapshot", || {
        rig.cluster.nodes[follower].number("raft_snapshot_index") > 1_500
    });
    wait_until("the job is back", || insist(&mut pusher, "LRANGE jobs 0 -1").texts() == ["job"]);
}

/// Longer than a load balancer needs to drop a node, and shorter than `raft-wait-timeout`.
const PARTITION: Duration = Duration::from_millis(2500);

#[test]
fn the_delayed_write_of_a_client_that_has_closed_does_not_undo_its_next_one() {
    let Some(mut rig) = Rig::in_namespaces(3, 1, &Place::default()) else { return };
    for (after_leader, is_paused) in [(1, false), (0, false), (1, true)] {
        let node = (rig.cluster.leader() + after_leader) % 3;
        let mut observer = rig.cluster.nodes[node].client();
        let pipelines =
            [&["SET k old"][..], &["SET other 1", "WATCH k", "MULTI", "SET k old", "EXEC"]];
        let mut clients = sending(&rig.cluster, node, pipelines.len(), "CLIENT SETNAME leaving");
        clients.iter_mut().for_each(|client| assert!(client.read().is_ok()));
        if is_paused {
            rig.cluster.nodes[node].signal("STOP")
        } else {
            cut_off(&mut rig, node)
        }
        clients
            .into_iter()
            .zip(pipelines)
            .for_each(|(mut client, lines)| in_one_packet(&mut client, lines));
        assert!(insist(&mut rig.cluster.nodes[(node + 1) % 3].client(), "SET k new").is_ok());
        sleep(PARTITION);
        rig.cluster.nodes[node].signal("CONT");
        rig.net().unwrap().heal();
        wait_until("the clients are gone", || {
            !observer.line("CLIENT LIST NODE MYSELF").text().contains("leaving")
        });
        rig.wait_served(node);
        assert_eq!(insist(&mut observer, "GET k").text(), "new", "{after_leader}, {is_paused}");
    }
}

/// The test's clients stay, which to the node looks the same as a close that the partition has hidden.
#[test]
fn nothing_acts_for_the_clients_that_a_load_balancer_may_have_dropped() {
    let Some(mut rig) = Rig::in_namespaces(3, 1, &Place::default()) else { return };
    for after_leader in [1, 0] {
        let node = (rig.cluster.leader() + after_leader) % 3;
        let mut idle = rig.cluster.nodes[node].client();
        let mut other = rig.cluster.nodes[(node + 1) % 3].client();
        let mut dropped = sending(&rig.cluster, node, 2, "BRPOP jobs 0");
        until_blocked(&rig.cluster.nodes[node], 2);
        cut_off(&mut rig, node);
        dropped.extend(sending(&rig.cluster, node, 1, "SET k old"));
        // A push whose outcome is unknown must not be repeated, so it waits for the next leader.
        assert!(insist(&mut other, "SET elected 1").is_ok());
        assert_eq!(other.line("LPUSH jobs job").int(), 1);
        sleep(PARTITION);
        assert!(insist(&mut other, "SET k new").is_ok());
        rig.net().unwrap().heal();
        dropped
            .iter_mut()
            .for_each(|client| assert_eq!(client.receive(TIME_LIMIT), Received::Closed));
        assert_eq!(other.line("BRPOP jobs 10").texts(), ["jobs", "job"]);
        rig.wait_served(node);
        assert_eq!(idle.line("GETDEL k").text(), "new");
    }
}

#[test]
fn a_lost_reply_does_not_cost_the_replies_behind_it() {
    let Some(mut rig) = Rig::in_namespaces(3, 1, &Place::default()) else { return };
    let (leader, follower) = (rig.cluster.leader(), followers(&mut rig.cluster)[0]);
    let mut observer = rig.cluster.client();
    let mut client = rig.cluster.nodes[follower].client();
    let value = "v".repeat(3000);
    assert!(client.cmd(&["SET", "large", &value]).is_ok());
    rig.net()
        .unwrap()
        .set_links(|from, to| if (from, to) == (leader, follower) { Link::CUT } else { Link::UP });
    in_one_packet(&mut client, &["GET large", "RPUSH jobs job", "GETEX large EX 600"]);
    wait_until("the job is committed", || observer.line("LLEN jobs").int() == 1);
    rig.cluster.nodes[leader].kill();
    // On a busy machine a relay may have brought the values.
    let is_true = |reply: Reply, code| reply.is_error(code) || reply.text() == value;
    assert!(is_true(receive(&mut client, "GET"), "TRYAGAIN"));
    assert_eq!(receive(&mut client, "RPUSH").int(), 1);
    assert!(is_true(receive(&mut client, "GETEX"), "UNKNOWN"));
    assert_eq!(client.line("LLEN jobs").int(), 1);
}

#[test]
fn a_job_behind_a_write_that_a_full_leader_has_refused_outlives_that_leader() {
    let Some(mut rig) = Rig::in_namespaces(3, 1, &Place::default()) else { return };
    let (leader, follower) = (rig.cluster.leader(), followers(&mut rig.cluster)[0]);
    let mut observer = rig.cluster.client();
    let mut client = rig.cluster.nodes[follower].client();
    assert_eq!(client.line("RPUSH jobs job").int(), 1);
    // The follower admits the pipeline while there is room, and sends it again and again as a lone batch.
    assert!(observer.line("CLIENT PAUSE 600000 WRITE").is_ok());
    rig.net().unwrap().set_links(|from, to| {
        if (from, to) == (leader, follower) { Link::with_round_trip(200) } else { Link::UP }
    });
    in_one_packet(&mut client, &["SET k v", "BRPOP jobs 0"]);
    assert_eq!(client.receive(Duration::from_millis(500)), Received::Nothing);
    assert!(observer.line("CONFIG SET maxmemory 1").is_ok());
    assert!(observer.line("CLIENT UNPAUSE").is_ok());
    wait_until("the pop is committed", || observer.line("LLEN jobs").int() == 0);
    rig.cluster.nodes[leader].kill();
    let port = rig.cluster.nodes[leader].raft_port.to_string();
    let space = rig.net().unwrap().space(follower);
    // The reply is still on its way, and must find its connection closed.
    let _ = Command::new("ss").args(["--net", &space, "--kill", "--tcp", "dport", &port]).output();
    assert!(receive(&mut client, "SET").is_error("OOM"));
    assert_eq!(receive(&mut client, "BRPOP").texts(), ["jobs", "job"]);
}
