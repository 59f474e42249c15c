//! A cluster as a replica of Redis, and Redis as a replica of a member.
#![allow(clippy::unwrap_used)]

use holdfast_tests::cluster::{Cluster, Place};
use holdfast_tests::samples::{assert_alike, catch_up, renew_while_the_link_is_down, write_all};
use holdfast_tests::server::{Kind, Server, available};
use holdfast_tests::wait::wait_until;
use holdfast_tests::wire::Reply;

#[test]
fn the_next_leader_goes_on_where_the_last_one_was() {
    replicate_through_failovers(1);
}

#[test]
fn several_groups_replicate_a_server() {
    replicate_through_failovers(4);
}

fn replicate_through_failovers(groups: usize) {
    if !available().contains(&Kind::Oracle) {
        return;
    }
    let at_once = ["--save", "", "--repl-diskless-sync-delay", "0"];
    let source = Server::start(Kind::Oracle, &at_once);
    let mut cluster = Cluster::with_groups(&vec![Place::default(); 3], groups, &[]);
    let mut theirs = source.client();
    write_all(&mut theirs);
    cluster.client().line("SET old data");
    // Any node passes it on to the leader.
    let follower = (cluster.leader() + 1) % 3;
    let port = source.addr().port().to_string();
    let told = cluster.nodes[follower].client().cmd(&["REPLICAOF", "127.0.0.1", &port]);
    assert!(told.is_ok(), "{told:?}");
    // Any node shows the leader's link.
    let mut ours = cluster.nodes[follower].client();
    catch_up(&mut theirs, &mut ours);
    renew_while_the_link_is_down(&mut theirs, &mut ours);
    theirs.line("FLUSHALL");
    write_all(&mut theirs);
    for round in 1..=2 {
        theirs.line("INCR rounds");
        let leader = cluster.leader();
        cluster.nodes[leader].kill();
        theirs.line("INCR rounds");
        let mut ours = cluster.client();
        catch_up(&mut theirs, &mut ours);
        assert_eq!(ours.line("GET rounds").int(), 2 * round);
        assert!(ours.line("SET k v").is_error("READONLY"));
        cluster.nodes[leader].start();
    }
    assert_eq!(theirs.info("stats", "sync_full"), "1");
    let mut ours = cluster.client();
    assert_alike(&mut theirs, &mut ours);
    assert!(ours.line("REPLICAOF NO ONE").is_ok());
    assert!(ours.line("SET k v").is_ok());
    let expired = cluster.nodes[0].client().info("stats", "expired_keys");
    assert!(ours.line("SET a v PX 1").is_ok());
    wait_until("keys expire again", || {
        cluster.nodes[0].client().info("stats", "expired_keys") != expired
    });
    cluster.assert_groups_alike();
}

#[test]
fn all_nodes_refuse_or_take_writes_as_soon_as_replicaof_is_answered() {
    let silent = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
    let follow = format!("REPLICAOF 127.0.0.1 {}", silent.local_addr().unwrap().port());
    for groups in [1, 4] {
        let cluster = Cluster::with_groups(&vec![Place::default(); 3], groups, &[]);
        let mut clients: Vec<_> = cluster.nodes.iter().map(|node| node.client()).collect();
        for round in 0..27 {
            let (operator, writer) = (round % 3, round / 3 % 3);
            assert!(clients[operator].line(&follow).is_ok());
            assert!(clients[writer].line("SET k v").is_error("READONLY"));
            assert!(clients[operator].line("REPLICAOF NO ONE").is_ok());
            assert_eq!(clients[writer].line("SET k v").text(), "OK");
        }
    }
}

/// Sentinel sends its REPLICAOF inside MULTI, to every node that has ever led.
#[test]
fn a_transaction_may_change_the_source_but_neither_begin_nor_end_the_replication() {
    let [first, second] = [(); 2].map(|()| Server::start(Kind::Ours, &[]));
    second.client().line("SET k second");
    let mut cluster = Cluster::new(2, &[]);
    let follower = (cluster.leader() + 1) % 2;
    let mut ours = cluster.nodes[follower].client();
    let follow = |source: &Server| format!("REPLICAOF 127.0.0.1 {}", source.addr().port());
    let in_transaction = |line: &str| {
        let mut client = cluster.nodes[follower].client();
        assert!(client.line("MULTI").is_ok() && !client.line(line).is_any_error());
        client.line("EXEC").elements()[0].clone()
    };
    assert!(in_transaction(&follow(&first)).is_error("ERR REPLICAOF in a cluster is not allowed"));
    assert!(ours.line(&follow(&first)).is_ok());
    catch_up(&mut first.client(), &mut ours);
    assert!(in_transaction("REPLICAOF NO ONE").is_error("ERR REPLICAOF in a cluster is not"));
    assert!(in_transaction(&follow(&second)).text().starts_with("OK"));
    wait_until("the cluster has the data of the second", || {
        ours.line("GET k") == Reply::Bulk("second".into())
    });
}

#[test]
fn a_member_feeds_a_replica_of_redis() {
    if !available().contains(&Kind::Oracle) {
        return;
    }
    let mut cluster = Cluster::new(2, &[]);
    let follower = (cluster.leader() + 1) % 2;
    let mut ours = cluster.client();
    write_all(&mut ours);
    let port = cluster.nodes[follower].port.to_string();
    let args = ["--save", "", "--replicaof", "127.0.0.1", &port];
    let replica = Server::start(Kind::Oracle, &args);
    let mut theirs = replica.client();
    wait_until("the link is up", || theirs.info("replication", "master_link_status") == "up");
    assert_alike(&mut ours, &mut theirs);
    ours.line("FLUSHALL");
    write_all(&mut ours);
    ours.line("SET last change");
    wait_until("the last change is there", || theirs.line("EXISTS last").int() == 1);
    assert_alike(&mut ours, &mut theirs);
    assert_eq!(cluster.nodes[follower].client().info("replication", "repl_backlog_active"), "1");
}
