//! What the clients of a replica get, whichever side is ours.
#![allow(clippy::unwrap_used)]

use std::net::SocketAddr;

use holdfast_tests::client::Client;
use holdfast_tests::cluster::Cluster;
use holdfast_tests::server::{Kind, Server, is_available};
use holdfast_tests::wait::wait_until;

fn follow(replica: &mut Client, source: SocketAddr) {
    assert!(replica.line(&format!("REPLICAOF {} {}", source.ip(), source.port())).is_ok());
    wait_until("the link is up", || replica.info("replication", "master_link_status") == "up");
}

#[test]
fn subscribers_at_a_redis_replica_get_each_message_once() {
    if !is_available(Kind::Oracle) {
        return;
    }
    let server = Server::start(Kind::Ours, &[]);
    publish_to_replica(server.addr(), vec![server.client()]);
    let mut cluster = Cluster::new(3, &[]);
    let leader = cluster.leader();
    for source in [leader, (leader + 1) % 3] {
        let publishers = cluster.nodes.iter().map(|node| node.client()).collect();
        publish_to_replica(cluster.nodes[source].addr(), publishers);
    }
}

fn publish_to_replica(source: SocketAddr, publishers: Vec<Client>) {
    let replica = Server::start(Kind::Oracle, &[]);
    let mut reader = replica.client();
    follow(&mut reader, source);
    let mut subscriber = replica.client();
    subscriber.line("SUBSCRIBE news");
    subscriber.line("SSUBSCRIBE shard");
    for (nth, mut publisher) in publishers.into_iter().enumerate() {
        let ways = [
            ("message news", "PUBLISH news TEXT"),
            ("smessage shard", "SPUBLISH shard TEXT"),
            ("message news", "MULTI;PUBLISH news TEXT;SET k TEXT;EXEC"),
            ("message news", "EVAL return(redis.call('publish','news','TEXT')) 0"),
            ("message news", "SET k TEXT;PUBLISH news TEXT"),
        ];
        for (way, (kind, lines)) in ways.into_iter().enumerate() {
            let text = format!("{}-{nth}-{way}", replica.addr().port());
            for line in lines.replace("TEXT", &text).split(';') {
                assert!(!publisher.line(line).is_any_error(), "{line}");
            }
            assert_eq!(subscriber.read().texts().join(" "), format!("{kind} {text}"));
            if lines.contains("SET") {
                assert_eq!(reader.line("GET k").text(), text, "the write comes first: {lines}");
            }
        }
    }
}
