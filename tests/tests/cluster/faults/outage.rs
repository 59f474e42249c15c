//! What the clients of a node get while it reaches no majority.
#![allow(clippy::unwrap_used)]

use std::time::Instant;

use holdfast_tests::client::Received;
use holdfast_tests::cluster::{Cluster, Node};
use holdfast_tests::wait::{TIME_LIMIT, wait_until_blocked};
use holdfast_tests::wire::Protocol;

/// Kills all nodes but one, and returns that.
fn leave_alone(cluster: &mut Cluster, survivor: usize) -> &Node {
    cluster.nodes[(survivor + 1) % 3].kill();
    cluster.nodes[(survivor + 2) % 3].kill();
    &cluster.nodes[survivor]
}

#[test]
fn by_default_a_closed_connection_replaces_the_errors_of_an_outage() {
    for after_leader in [0, 1] {
        let mut cluster = Cluster::new(3, &[]);
        let survivor = (cluster.leader() + after_leader) % 3;
        let mut operator = cluster.nodes[survivor].client();
        for text in ["UNKNOWN job", "TRYAGAIN later", "TRYAGAIN later; nothing was done"] {
            let reply = operator.cmd(&["EVAL", "return redis.error_reply(ARGV[1])", "0", text]);
            assert!(reply.is_error(text), "a script's error is no outage: {reply:?}");
        }
        assert!(operator.line("CONFIG SET raft-wait-timeout 500").is_ok());
        let node = leave_alone(&mut cluster, survivor);
        let cases: [(&str, &[&str]); 9] = [
            ("SET a 1", &[]),
            ("ECHO before\r\nGET a", &["before"]),
            ("BRPOP jobs 1", &[]),
            ("WATCH a", &[]),
            ("PUBSUB NUMSUB news", &[]),
            ("PUBSUB CHANNELS", &[]),
            ("PUBLISH news 1", &[]),
            ("SCRIPT LOAD return", &[]),
            ("MULTI\r\nINCR a\r\nEXEC", &["OK", "QUEUED"]),
        ];
        for (lines, replies) in cases {
            let mut client = node.client();
            client.send_raw(format!("{lines}\r\nECHO after\r\n").as_bytes()).unwrap();
            for reply in replies {
                assert_eq!(client.read().text(), *reply);
            }
            assert_eq!(client.receive(TIME_LIMIT), Received::Closed, "{lines}");
        }
        assert_ne!(operator.info("errorstats", "errorstat_CLUSTERDOWN"), "");
        assert!(operator.line("RAFT.NODE REMOVE 9").is_any_error());
        assert!(operator.line("CONFIG SET raft-outage error").is_ok());
        assert!(operator.line("GET a").is_error("CLUSTERDOWN"));
    }
}

#[test]
fn a_full_follower_has_an_outage_like_any_other() {
    let mut cluster = Cluster::new(3, &["--raft-stale-reads", "yes"]);
    let follower = (cluster.leader() + 1) % 3;
    let [mut operator, mut reader] = [(); 2].map(|()| cluster.nodes[follower].client());
    assert!(operator.line("CONFIG SET raft-wait-timeout 500").is_ok());
    assert!(operator.line("CONFIG SET maxmemory 1").is_ok());
    assert!(operator.line("SET a 1").is_error("OOM"));
    assert!(reader.line("READONLY").is_ok());
    let node = leave_alone(&mut cluster, follower);
    for line in ["SET a 1", "EVAL return 0"] {
        let mut client = node.client();
        client.send_raw(format!("{line}\r\n").repeat(100).as_bytes()).unwrap();
        assert_eq!(client.receive(TIME_LIMIT), Received::Closed, "{line}");
    }
    assert_eq!(reader.cmd(&["EVAL_RO", "return 1", "0"]).int(), 1);

    assert!(operator.line("CONFIG SET raft-outage error").is_ok());
    let began = Instant::now();
    operator.send_raw("SET a 1\r\nEVAL return 0\r\nSELECT 0\r\n".repeat(1000).as_bytes()).unwrap();
    for _ in 0..1000 {
        assert!(operator.read().is_error("CLUSTERDOWN"));
        assert!(operator.read().is_error("CLUSTERDOWN"));
        assert!(operator.read().is_ok());
        assert!(began.elapsed() < TIME_LIMIT, "each command waits for a leader by itself");
    }
    assert!(operator.line("MULTI").is_ok());
    assert!(operator.line("SET a 1").is_error("CLUSTERDOWN"));
    assert!(operator.line("EXEC").is_error("EXECABORT Transaction discarded because of previous"));
}

#[test]
fn a_node_that_is_cut_off_releases_all_who_wait_for_news() {
    let mut cluster = Cluster::new(3, &[]);
    let follower = (cluster.leader() + 1) % 3;
    let [mut caching, mut popping, mut reading, mut idle] =
        [(); 4].map(|()| cluster.nodes[follower].client());
    caching.hello(Protocol::Resp3);
    assert!(caching.line("CLIENT TRACKING on").is_ok());
    assert!(caching.line("GET k").is_nil());
    popping.send(&["BRPOP", "jobs", "0"]).unwrap();
    reading.send(&["XREAD", "BLOCK", "0", "STREAMS", "news", "$"]).unwrap();
    wait_until_blocked(&mut idle, 2);
    let node = leave_alone(&mut cluster, follower);
    assert!(caching.closed_within(TIME_LIMIT));
    assert_eq!(popping.receive(TIME_LIMIT), Received::Closed);
    assert_eq!(reading.receive(TIME_LIMIT), Received::Closed);
    let mut late = node.client();
    late.send(&["SUBSCRIBE", "news"]).unwrap();
    assert!(late.closed_within(TIME_LIMIT), "one that comes back is released again");
    assert_eq!(idle.line("PING").text(), "PONG");
}
