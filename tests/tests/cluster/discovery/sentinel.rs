//! Clients of Redis Sentinel find the leader of a cluster, and hear when it changes.
#![allow(clippy::unwrap_used)]

use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use holdfast_tests::client::{Client, Received};
use holdfast_tests::cluster::{CLUSTER_MODE, Cluster, Node};
use holdfast_tests::server::{Kind, Server, free_port};
use holdfast_tests::wait::wait_until;

#[test]
fn every_node_names_the_leader_and_announces_the_next_one() {
    let mut cluster = Cluster::new(3, &["--sentinel", "yes"]);
    let leader = cluster.leader();
    let follower = (leader + 1) % 3;
    let old = cluster.nodes[leader].addr().port().to_string();
    let mut client = cluster.nodes[follower].client();
    let mut port = || client.line("SENTINEL GET-MASTER-ADDR-BY-NAME mymaster").texts()[1].clone();
    assert_eq!(port(), old);
    let mut subscriber = cluster.nodes[follower].client();
    subscriber.line("SUBSCRIBE +switch-master");
    cluster.nodes[leader].kill();
    wait_until("another leader is named", || port() != old);
    let new = port();
    let Received::Reply(message) = subscriber.receive(Duration::from_secs(10)) else {
        panic!("no message");
    };
    assert_eq!(message.texts()[2], format!("mymaster 127.0.0.1 {old} 127.0.0.1 {new}"));
    // A node that calls itself a master is not offered as a replica.
    assert!(client.line("SENTINEL REPLICAS mymaster").elements().is_empty());
    cluster.configure(CLUSTER_MODE);
    for (line, count) in [("REPLICAS", 2), ("SENTINELS", 2)] {
        let told = client.line(&format!("SENTINEL {line} mymaster"));
        assert_eq!(told.elements().len(), count, "{line}: {told:?}");
    }
    wait_until("the dead node is not counted", || {
        client.line("SENTINEL CKQUORUM mymaster").text().starts_with("OK 2 usable Sentinels")
    });
}

#[test]
fn a_leader_without_a_majority_stops_naming_itself() {
    let mut cluster = Cluster::new(3, &["--sentinel", "yes"]);
    let leader = cluster.leader();
    let mut client = cluster.nodes[leader].client();
    let own = cluster.nodes[leader].addr().port().to_string();
    for other in [1, 2] {
        cluster.nodes[(leader + other) % 3].kill();
    }
    wait_until("it does not name itself", || {
        let named = client.line("SENTINEL GET-MASTER-ADDR-BY-NAME mymaster");
        named.is_nil() || named.texts()[1] != own
    });
}

/// Increments `n` until `is_switched`, and then disconnects without waiting for a reply, as clients
/// of Sentinel do. Returns the number of replies.
fn write_until_switched(mut client: Client, is_switched: &AtomicBool) -> i64 {
    let mut answered = 0;
    loop {
        client.send(&["INCR", "n"]).unwrap();
        loop {
            let received = client.receive(Duration::from_millis(10));
            if is_switched.load(Relaxed) {
                return answered;
            }
            if let Received::Reply(reply) = received {
                assert!(reply.int() > 0);
                answered += 1;
                break;
            }
        }
    }
}

#[test]
fn in_a_planned_hand_over_no_unanswered_write_runs() {
    // The time for clients to follow a new master grows with the election timeout.
    let mut cluster = Cluster::new(3, &["--sentinel", "yes", "--raft-election-timeout", "3000"]);
    let mut answered = 0;
    for _ in 0..2 {
        let leader = cluster.leader();
        // Never the last master, which still holds back writes.
        let (old, next) = (&cluster.nodes[leader], &cluster.nodes[(leader + 1) % 3]);
        let mut subscriber = next.client();
        subscriber.line("PSUBSCRIBE +switch-*");
        let count = || next.client().line("INCRBY n 0").int();
        let is_switched = AtomicBool::new(false);
        std::thread::scope(|scope| {
            let clients = (0..8).map(|_| (old.client(), &is_switched));
            let writers: Vec<_> = clients
                .map(|(client, flag)| scope.spawn(move || write_until_switched(client, flag)))
                .collect();
            wait_until("the clients write", || count() > answered + 50);
            let id = next.number("raft_node_id").to_string();
            let transfer = scope.spawn(move || old.client().cmd(&["RAFT.TRANSFER_LEADER", &id]));
            let message = subscriber.receive(Duration::from_secs(30));
            is_switched.store(true, Relaxed);
            assert!(matches!(message, Received::Reply(_)), "{:?}", transfer.join());
            answered += writers.into_iter().map(|writer| writer.join().unwrap()).sum::<i64>();
            // A client that hears of the new master late.
            let mut late = old.client();
            late.send(&["INCR", "n"]).unwrap();
            let received = late.receive(Duration::from_millis(300));
            assert!(!matches!(received, Received::Reply(_)), "the last master has run a write");
        });
        wait_until("the writers are gone", || {
            old.client().info("clients", "connected_clients") == "1"
        });
        assert_eq!(count(), answered);
    }
}

#[test]
fn on_its_own_port_a_node_says_that_it_is_a_sentinel() {
    let ports = [free_port(), free_port()];
    let nodes = ports.map(|port| Node::new(&["--sentinel-port", &port.to_string()]));
    let mut cluster = Cluster::form(nodes.into_iter());
    let leader = cluster.leader();
    let connect = |port| Client::connect(([127, 0, 0, 1], port).into()).unwrap();
    let mut client = connect(ports[1]);
    assert_eq!(client.info("server", "redis_mode"), "sentinel");
    assert_eq!(cluster.nodes[1].client().info("server", "redis_mode"), "standalone");
    assert_eq!(client.line("ROLE").elements()[0].text(), "sentinel");
    // A Sentinel has no role there, and some clients take a server with one for no Sentinel.
    assert_eq!(client.line("INFO replication").text(), "");
    let master = cluster.nodes[leader].addr();
    let expected = format!("name=mymaster,status=ok,address={master},slaves=0,sentinels=2");
    wait_until("the master is shown", || client.info("sentinel", "master0") == expected);
    wait_until("the other Sentinel is named by its own port", || {
        client.line("SENTINEL SENTINELS mymaster").elements()[0].texts()[5] == ports[0].to_string()
    });

    let port = free_port();
    let alone = Server::start(Kind::Ours, &["--sentinel-port", &port.to_string()]);
    let named = connect(port).line("SENTINEL GET-MASTER-ADDR-BY-NAME mymaster").texts();
    assert_eq!(named.join(":"), alone.addr().to_string());
}

#[test]
fn a_leader_that_hangs_causes_the_events_that_node_redis_listens_for() {
    let mut cluster = Cluster::new(3, &["--sentinel", "yes"]);
    let leader = cluster.leader();
    let (old, other) = (&cluster.nodes[leader], &cluster.nodes[(leader + 1) % 3]);
    let (id, port) = (old.number("raft_node_id"), old.addr().port());
    wait_until("it names the leader", || {
        let named = other.client().line("SENTINEL GET-MASTER-ADDR-BY-NAME mymaster");
        !named.is_nil() && named.texts()[1] == port.to_string()
    });
    let mut subscriber = other.client();
    subscriber.line("PSUBSCRIBE [-+]s[dl]*");
    let mut expect = |starts: &[String]| {
        let mut starts = starts.to_vec();
        while !starts.is_empty() {
            let event = subscriber.read().texts()[2..].join(" ");
            starts.retain(|start| !event.starts_with(start));
        }
    };
    old.signal("STOP");
    let sentinel = format!("sentinel {id:040x} 127.0.0.1 {port} @ mymaster 127.0.0.1 ");
    let replica = format!("slave 127.0.0.1:{port} 127.0.0.1 {port} @ mymaster 127.0.0.1 ");
    expect(&[format!("+slave {replica}"), format!("+sdown {sentinel}")]);
    old.signal("CONT");
    expect(&[format!("-sdown {sentinel}")]);
}
