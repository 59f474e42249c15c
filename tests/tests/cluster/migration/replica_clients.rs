//! What the clients of a replica get, whichever side is ours.
#![allow(clippy::unwrap_used)]

use std::net::SocketAddr;

use holdfast_tests::client::Client;
use holdfast_tests::cluster::{Cluster, Node};
use holdfast_tests::server::{Kind, Server, available, is_available};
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
        let publishers = cluster.nodes.iter().map(Node::client).collect();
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

const NOT_STALE: [&str; 2] = ["--replica-serve-stale-data", "no"];
const MASTER_DOWN: &str =
    "MASTERDOWN Link with MASTER is down and replica-serve-stale-data is set to 'no'.";

#[test]
fn a_replica_that_must_not_be_stale_refuses_reads_while_its_source_is_down() {
    for kind in available() {
        let replica = Server::start(kind, &NOT_STALE);
        lose_the_source(&[replica.addr()]);
    }
    let cluster = Cluster::new(3, &NOT_STALE);
    lose_the_source(&cluster.nodes.iter().map(Node::addr).collect::<Vec<_>>());
}

fn lose_the_source(nodes: &[SocketAddr]) {
    let mut clients: Vec<_> = nodes.iter().map(|addr| Client::connect(*addr).unwrap()).collect();
    let mut source = Server::start(Kind::Ours, &[]);
    assert!(source.client().line("SET k v").is_ok());
    follow(&mut clients[0], source.addr());
    for client in &mut clients {
        wait_until("it serves", || client.line("GET k").text() == "v");
        assert!(client.line("MULTI").is_ok());
        assert_eq!(client.line("GET k").text(), "QUEUED");
    }
    source.crash();
    for (client, addr) in clients.iter_mut().zip(nodes) {
        let mut watcher = Client::connect(*addr).unwrap();
        wait_until("it refuses", || watcher.line("GET k").is_error(MASTER_DOWN));
        let discarded = format!("EXECABORT Transaction discarded because of: {MASTER_DOWN}");
        assert!(client.line("EXEC").is_error(&discarded));
        for line in ["PING", "DBSIZE", "SCAN 0", "EVAL_RO return(1) 0"] {
            assert!(client.line(line).is_error(MASTER_DOWN), "{line}");
        }
        assert!(client.line("SET k w").is_error("READONLY"));
        assert!(!client.line("RAFT.AUTOPILOT RESUME").is_error(MASTER_DOWN));
        assert_eq!(client.info("replication", "master_link_status"), "down");
        let mut run = |call: &str| {
            let script = format!("#!lua flags=no-writes,allow-stale\nreturn redis.call({call})");
            client.cmd(&["EVAL_RO", &script, "1", "k"])
        };
        assert_eq!(run("'echo','x'").text(), "x");
        assert!(run("'get','k'").is_error("ERR Can not execute the command on a stale replica"));
        assert!(client.line("CONFIG SET replica-serve-stale-data yes").is_ok());
        assert_eq!(client.line("GET k").text(), "v");
        assert!(client.line("CONFIG SET replica-serve-stale-data no").is_ok());
    }
    assert!(clients[0].line("REPLICAOF NO ONE").is_ok());
    for client in &mut clients {
        wait_until("it serves again", || client.line("GET k").text() == "v");
    }
}
