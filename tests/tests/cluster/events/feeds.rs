//! Change feeds in a cluster: new members and leaders, recovery, a source, and several groups.
#![allow(clippy::unwrap_used)]

use std::process::Command;

use holdfast_tests::client::Client;
use holdfast_tests::cluster::{Cluster, Node, Place};
use holdfast_tests::feeds::{events, next_events, run};
use holdfast_tests::server::{Kind, Server};
use holdfast_tests::wait::{wait_until, wait_until_blocked};

const CREATE: &str = "FEED.CREATE f PREFIX p: MAXLEN 1000 VALUES 16";

/// A client that waits at a node for the next entry of a feed.
fn reader(node: &Node, feed: &str) -> Client {
    let mut reader = node.client();
    reader.send(&["XREAD", "BLOCK", "0", "STREAMS", feed, "$"]).unwrap();
    wait_until_blocked(&mut node.client(), 1);
    reader
}

#[test]
fn a_member_made_from_a_snapshot_goes_on_with_the_feed() {
    let mut cluster = Cluster::new(1, &[]);
    let mut client = cluster.client();
    run(&mut client, &format!("{CREATE};SET p:a 1;BGREWRITEAOF"));
    wait_until("there is a snapshot", || cluster.nodes[0].number("raft_snapshot_index") > 1);
    cluster.add(&[]);
    cluster.add(&[]);
    let mut waiting = reader(&cluster.nodes[2], "f");
    run(&mut cluster.nodes[1].client(), "SET p:b 2 PX 1");
    assert_eq!(next_events(&mut waiting)[..2], ["set p:b=2", "expire p:b=2"]);
    wait_until("the key expires", || client.line("XLEN f").int() == 4);
    cluster.settle();
    cluster.nodes[0].kill();
    wait_until("a new leader deletes", || cluster.client().succeeds("DEL p:a"));
    cluster.nodes[0].start();
    cluster.assert_alike();
    for node in &cluster.nodes {
        let all = events(&mut node.client(), "f").join(", ");
        assert_eq!(all, "set p:a=1, set p:b=2, expire p:b=2, expired p:b=2, del p:a=1");
    }
}

#[test]
fn a_recovery_tells_the_readers_of_lost_entries() {
    let mut cluster = Cluster::new(3, &[]);
    run(&mut cluster.client(), &format!("{CREATE};SET p:a 1"));
    cluster.settle();
    let follower = (cluster.leader() + 1) % 3;
    let mut survivor = cluster.nodes.remove(follower);
    survivor.kill();
    let mut client = cluster.client();
    run(&mut client, "SET p:a lost");
    let position = client.line("XREVRANGE f + - COUNT 1").elements()[0].elements()[0].text();
    drop(cluster);
    let mut force = Command::new(Kind::Ours.binary().unwrap());
    assert!(
        force
            .arg("--dir")
            .arg(survivor.dir())
            .args(["--force-new-cluster", "yes"])
            .output()
            .unwrap()
            .status
            .success()
    );
    survivor.start();
    let mut cluster = Cluster { nodes: vec![survivor] };
    client = cluster.client();
    run(&mut client, "SET p:a 2");
    assert_eq!(events(&mut client, "f"), ["set p:a=1", "reset", "set p:a=2"]);
    let resumed = client.line(&format!("XREAD STREAMS f {position}"));
    assert!(resumed.is_error("FEEDGAP") || format!("{resumed:?}").contains("reset"), "{resumed:?}");
}

#[test]
fn a_cluster_keeps_its_feeds_when_it_copies_a_source() {
    let (source, mut cluster) = (Server::start(Kind::Ours, &[]), Cluster::new(2, &[]));
    let (mut theirs, mut ours) = (source.client(), cluster.client());
    run(&mut theirs, "SET p:a 1;SET both 1");
    run(&mut ours, &format!("{CREATE};FEED.CREATE both PREFIX q: MAXLEN 9"));
    run(&mut ours, &format!("REPLICAOF 127.0.0.1 {}", source.addr().port()));
    wait_until("the link is up", || ours.info("replication", "master_link_status") == "up");
    run(&mut theirs, "SET p:b 2");
    wait_until("the change arrives", || ours.line("GET p:b").text() == "2");
    assert_eq!(events(&mut ours, "f"), ["reset", "restore p:a=1", "set p:b=2"]);
    assert_eq!(ours.line("GET both").text(), "1");
    cluster.assert_alike();
}

#[test]
fn no_split_or_colocation_parts_a_feed_from_its_keys() {
    let mut cluster = Cluster::new(1, &[]);
    let (mut client, node) = (cluster.client(), &cluster.nodes[0]);
    run(&mut client, "FEED.CREATE p:feed PREFIX p: MAXLEN 9");
    assert!(node.operate("RAFT.GROUP SPLIT 0").text().contains("RAFT.CLUSTER COLOCATE"));
    run(&mut client, "RAFT.CLUSTER COLOCATE p:;RAFT.GROUP SPLIT 0;SET p:a 1");
    assert!(client.line("FEED.CREATE g PREFIX q: MAXLEN 9").is_error("CROSSSLOT"));
    assert!(client.line("FEED.CREATE g PREFIX p: MAXLEN 9").is_error("CROSSSLOT"));
    run(&mut client, "FEED.CREATE {t}feed PREFIX {t}: MAXLEN 9;SET {t}:a 1");
    assert!(node.operate("RAFT.CLUSTER COLOCATE {t}:a").text().contains("need one slot"));
    run(&mut client, "RAFT.CLUSTER COLOCATE {;SET {t}:b 1");
    let second = cluster.groups()[1].id;
    run(&mut client, &format!("RAFT.GROUP MERGE 0 {second};SET p:b 1;SET {{t}}:c 1"));
    assert_eq!(events(&mut client, "p:feed"), ["set p:a", "set p:b"]);
    assert_eq!(events(&mut client, "{t}feed"), ["set {t}:a", "set {t}:b", "set {t}:c"]);
    assert_eq!(client.line("FEED.LIST").elements().len(), 2);
}

#[test]
fn work_across_groups_reaches_the_feed_and_cannot_change_it() {
    let mut cluster = Cluster::with_groups(&[Place::default(), Place::default()], 4, &[]);
    cluster.groups();
    let (mut client, feed) = (cluster.nodes[1].client(), "{b}feed");
    // The slot of `b` is in the first group. That of `a` is in the last one, which coordinates.
    run(
        &mut client,
        "FEED.CREATE {b}feed PREFIX {b}: MAXLEN 99 VALUES 9;XGROUP CREATE {b}feed g $",
    );
    for (lines, expected) in [
        ("MULTI;SET {b}:k 1;SET a 1;EXEC", "set {b}:k=1"),
        ("MSET {b}:k 2 a 2", "set {b}:k=2"),
        ("RENAME {b}:k a", "del {b}:k=2"),
        ("EVAL redis.call('incr','a')redis.call('incr',KEYS[1]) 1 {b}:n", "incrby {b}:n=1"),
        ("EVAL redis.call('incr',KEYS[1])redis.call('incr','a') 1 {b}:n", "incrby {b}:n=2"),
        ("FLUSHALL", "reset"),
    ] {
        let mut waiting = reader(&cluster.nodes[0], feed);
        run(&mut client, lines);
        assert_eq!(next_events(&mut waiting), [expected], "{lines}");
    }
    let lease = client.line("LEASE.GRANT 600000").int();
    run(
        &mut client,
        &format!("SET {{b}}:s v LEASE {lease};LEASE.RENEW {lease};LEASE.REVOKE {lease};SET a 1"),
    );
    for line in ["RENAME {b}feed a", "RENAME a {b}feed", "MSET a 1 {b}feed 1"] {
        assert!(client.line(line).text().contains("is a change feed"), "{line}");
    }
    run(&mut client, "MULTI;MSET {b}:k 3 a 3;XGROUP SETID {b}feed g 0;EXEC");
    assert_eq!(
        events(&mut client, feed)[6..],
        ["set {b}:s=v", "expire {b}:s=v", "del {b}:s=v", "set {b}:k=3"]
    );
    assert!(client.line("XINFO GROUPS {b}feed").elements()[0].texts().contains(&"0-0".to_owned()));
    cluster.assert_groups_alike();
}
