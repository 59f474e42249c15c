//! Nodes that die, miss a split, or take a group's majority with them.

use std::net::TcpListener;
use std::time::{Duration, Instant};

use holdfast_tests::appends::Appends;
use holdfast_tests::client::Received;
use holdfast_tests::cluster::{Cluster, Node};
use holdfast_tests::wait::{is_true_within, wait_until};
use holdfast_tests::wire::Reply;

use super::{addrs, alone, begin, expect, flat, form, form_with_lone_group, operate};

#[test]
fn groups_go_on_while_another_has_no_majority() {
    alone(|| {
        let mut cluster = form(3, 4, &["--raft-replicas", "1"]);
        let last = cluster.nodes[2].id();
        operate(&cluster.nodes[1], &format!("RAFT.GROUP MOVE 3 FROM 1 TO {last}"));
        cluster.groups();
        let client = &mut cluster.nodes[0].client();
        expect(client, "MSET a 1 c 1 d 1", "OK");
        cluster.nodes[2].kill();
        wait_until("its group fails", || !cluster.nodes[0].groups()[3].is_steady);
        assert_eq!(client.attempt("MSET c 2 a 2"), None);
        expect(client, &format!("RAFT.GROUP MOVE 1 FROM 1 TO {last}"), "-ERR node");
        // Group 0 loses its majority, too.
        cluster.nodes[1].kill();
        expect(client, "MULTI;INCR c;INCR d;EXEC", "2 2");
        cluster.nodes[1..].iter_mut().for_each(|node| node.start());
        cluster.groups();
        expect(client, "MGET a c d", "1 2 2");
        // The group's first snapshot names node 1 as its only voter, which must not elect itself by it.
        wait_until("the old replica is gone", || cluster.nodes[0].number("raft_groups_held") == 3);
        operate(&cluster.nodes[1], &format!("RAFT.GROUP MOVE 3 FROM {last} TO 1"));
        expect(client, "GET a", "1");
    });
}

#[test]
fn a_prepared_transaction_outlives_its_driver_and_a_snapshot() {
    alone(|| {
        let mut cluster = form(3, 4, &["--raft-replicas", "1"]);
        operate(
            &cluster.nodes[0],
            &format!("RAFT.GROUP MOVE 3 FROM 1 TO {}", cluster.nodes[2].id()),
        );
        let [prepared, driver, coordinator] = &mut cluster.nodes[..] else { unreachable!() };
        // The driver prepares only while it takes the coordinator for alive.
        wait_until("a transaction is prepared", || {
            coordinator.signal("CONT");
            wait_until("the groups serve", || {
                driver.groups().iter().all(|one| one.is_steady)
                    && driver.operate("MSET c 1 a 1").is_ok()
            });
            coordinator.signal("STOP");
            let state = format!("/proc/{}/stat", coordinator.pid());
            wait_until("it has stopped", || {
                std::fs::read_to_string(&state).unwrap().contains(") T ")
            });
            let _client = begin(driver, "MSET c 2 a 2");
            is_true_within(Duration::from_secs(3), || {
                prepared.number("raft_transactions_prepared") == 1
            })
        });
        driver.kill();
        let group = |node: &Node| node.client().info("raft", "raft_group1");
        prepared.client().line("BGREWRITEAOF");
        wait_until("the snapshot is written", || !group(prepared).ends_with("snapshot_index=1"));
        prepared.kill();
        prepared.start();
        wait_until("it is still prepared", || prepared.number("raft_transactions_prepared") == 1);
        let mut reader = begin(prepared, "GET c");
        assert!(!matches!(
            reader.receive(Duration::from_millis(500)),
            Received::Reply(Reply::Bulk(_))
        ));
        coordinator.signal("CONT");
        cluster.assert_groups_alike();
        let values = flat(&cluster.nodes[0].client().line("MGET c a"));
        assert!(["1 1", "2 2"].contains(&values.as_str()), "{values}");
    });
}

#[test]
fn a_member_that_has_missed_a_split_gets_the_new_group() {
    alone(|| {
        let mut cluster = form(3, 2, &[]);
        cluster.nodes[2].kill();
        let client = &mut cluster.nodes[0].client();
        expect(client, "MSET b 1 c 1", "OK");
        operate(&cluster.nodes[0], "RAFT.GROUP SPLIT 0");
        // More entries than the log keeps behind a snapshot.
        for _ in 0..1400 {
            client.line("INCR b");
        }
        wait_until("the log is purged", || {
            client.line("BGREWRITEAOF");
            (1..1200).contains(&cluster.nodes[0].number("raft_log_entries"))
        });
        cluster.nodes[2].start();
        cluster.assert_groups_alike();
        assert!(cluster.nodes[2].log().matches("receiving a snapshot").count() >= 2);
    });
}

#[test]
fn the_power_fails_on_all_nodes_after_a_split() {
    alone(|| {
        let Some(place) = crate::storage::power::place() else { return };
        let mut cluster = Cluster::with_groups(&vec![place; 3], 2, &[]);
        let appends = Appends::begin(&addrs(&cluster), 4).with_scripts();
        operate(&cluster.nodes[0], "RAFT.GROUP SPLIT 1");
        appends.goes_on();
        cluster.nodes.iter().for_each(|node| node.signal("STOP"));
        cluster.nodes.iter_mut().for_each(|node| _ = node.fail_power());
        cluster.nodes.iter_mut().for_each(Node::start);
        appends.goes_on();
        println!("{:?}", appends.end(cluster.nodes[1].addr()));
        cluster.assert_groups_alike();
    });
}

#[test]
fn every_group_follows_shared_settings_also_one_that_was_down() {
    alone(|| {
        let mut cluster = form_with_lone_group();
        cluster.nodes[2].kill();
        let client = &mut cluster.nodes[1].client();
        wait_until("its slots fail", || {
            client.line("CLUSTER INFO").text().contains("slots_fail:4096")
        });
        expect(client, "CONFIG SET lock-token-floor 5000 hash-max-listpack-entries 0", "OK");
        expect(client, "HSET d f v;OBJECT ENCODING d", "hashtable");
        assert!(client.line("LOCK.ACQUIRE c me 1000").elements()[0].int() > 5000);
        cluster.nodes[2].start();
        cluster.groups();
        wait_until("it has the settings", || {
            let replies =
                ["DEL {a}x", "HSET {a}x f v", "OBJECT ENCODING {a}x"].map(|line| client.line(line));
            flat(&replies[2]) == "hashtable"
        });
        assert!(client.line("LOCK.ACQUIRE a me 1000").elements()[0].int() > 5000);
    });
}

#[test]
fn a_transfer_to_a_dead_node_costs_no_term() {
    alone(|| {
        let mut cluster = form(3, 1, &[]);
        let (dead, term) = (cluster.nodes[2].id(), cluster.nodes[0].number("raft_term"));
        cluster.nodes[2].kill();
        // Longer than a probe may take.
        std::thread::sleep(Duration::from_secs(4));
        for line in ["RAFT.GROUP TRANSFER 0", "RAFT.TRANSFER_LEADER"] {
            let reply = cluster.nodes[1].operate(&format!("{line} {dead}"));
            assert!(reply.text().contains("does not answer"), "{reply:?}");
        }
        assert_eq!(cluster.nodes[0].number("raft_term"), term);
    });
}

#[test]
fn connections_to_a_silent_node_back_off() {
    const COUNTED: Duration = Duration::from_secs(2);
    alone(|| {
        let mut cluster = form(3, 8, &[]);
        // The last node then asks for votes in every group.
        cluster.nodes[..2].iter_mut().for_each(|node| node.kill());
        let silent = TcpListener::bind(("127.0.0.1", cluster.nodes[0].raft_port)).unwrap();
        // They stay open until the end, because closing one would be an answer.
        let [early, late] = [(); 2].map(|()| {
            let began = Instant::now();
            silent.incoming().take_while(|_| began.elapsed() < COUNTED).collect::<Vec<_>>()
        });
        println!("{} connections, then {}", early.len(), late.len());
        // It also probes about three times a second.
        assert!(late.len() < 25, "{} connections in {COUNTED:?}", late.len());
        drop((silent, early, late));
        cluster.start_all();
        cluster.assert_groups_alike();
    });
}
