//! A migration that is run again after its cut-over.
#![allow(clippy::unwrap_used)]

use holdfast_tests::cluster::{Cluster, Node};
use holdfast_tests::server::{Kind, Server};
use holdfast_tests::wait::wait_until;

use super::cut_over::{REDIS, cut_over, redis, run};

const DONE: &str = "accepts writes";
const REFUSED: &str = "already cut over";

fn restart(server: &mut Server) {
    assert!(server.client().line("SAVE").is_ok());
    server.crash();
    server.start_again(REDIS).unwrap();
}

#[test]
fn the_way_back_erases_nothing_after_failovers_of_both_sides() {
    let (Some(old), Some(next)) = (redis(), redis()) else { return };
    let mut cluster = Cluster::new(3, &[]);
    let leader = cluster.leader();
    let back = |from, to: &Server| format!("--migrate-back {from} {} --replace", to.addr());
    let line = back(cluster.nodes[leader].addr(), &old) + " --cut-over";
    run(&line, 0, DONE);
    assert!(old.client().line("SET since v").is_ok());
    run(&line, 1, REFUSED);

    cluster.nodes[leader].kill();
    let leader = cluster.leader();
    next.client().line(&format!("REPLICAOF 127.0.0.1 {}", old.addr().port()));
    wait_until("the replica has the key", || {
        next.client().info("replication", "master_link_status") == "up"
    });
    next.client().line("REPLICAOF NO ONE");
    for target in [&old, &next] {
        run(&back(cluster.nodes[leader].addr(), target), 1, REFUSED);
        assert_eq!(target.client().line("DEL since").int(), 1);
    }
    // The target is empty now, like a drained queue, but the source is still paused.
    run(&back(cluster.nodes[leader].addr(), &old), 1, REFUSED);
}

#[test]
fn each_way_is_taken_once_in_turn_even_if_holdfast_restarts() {
    let Some(old) = redis() else { return };
    let mut new = Server::start(Kind::Ours, REDIS);
    let line = |round, new: &Server| match round {
        2 => format!("--migrate-back {} {} --cut-over --replace", new.addr(), old.addr()),
        _ => cut_over(old.addr(), new.addr()) + " --replace",
    };
    for round in 1..=3 {
        run(&line(round, &new), 0, DONE);
        let target = if round == 2 { &old } else { &new };
        assert_eq!(target.client().line("INCR rounds").int(), round);
        restart(&mut new);
        run(&line(round, &new), 1, REFUSED);
    }
    assert_eq!(new.client().line("INCR rounds").int(), 4);
}

#[test]
fn the_real_run_can_follow_a_rehearsal() {
    let (Some(staging), Some(old)) = (redis(), redis()) else { return };
    let new = Server::start(Kind::Ours, &[]);
    let (mut theirs, mut ours) = (old.client(), new.client());
    run(&cut_over(staging.addr(), new.addr()), 0, DONE);
    assert!(ours.line("SET k trial").is_ok() && theirs.line("SET k real").is_ok());
    run(&format!("--migrate {} {} --replace", old.addr(), new.addr()), 0, "stays a replica");
    assert!(ours.line("REPLICAOF NO ONE").is_ok());
    let line = cut_over(old.addr(), new.addr()) + " --replace";
    run(&line, 0, DONE);

    let named = format!("REPLICAOF 127.0.0.1 {}", old.addr().port());
    for step in [&named, "FLUSHALL"] {
        assert!(theirs.line("CLIENT UNPAUSE").is_ok() && ours.line("SET k trial").is_ok());
        run(&line, 1, &named);
        assert!(ours.line(step).is_ok());
        run(&line, 0, DONE);
        assert_eq!(ours.line("GET k").text(), "real");
    }
}

/// The file is written out here, because later releases must read this version of it.
#[test]
fn a_single_server_takes_its_record_into_the_cluster_that_it_founds() {
    let Some(old) = redis() else { return };
    let mut node = Node::new(&[]);
    node.kill();
    let record = format!("holdfast-cut-over 1\nfrom {}", old.addr());
    std::fs::write(node.dir().join("holdfast-cut-over"), record).unwrap();
    node.start();
    let mut cluster = Cluster::form([node, Node::new(&[])].into_iter());
    assert!(cluster.client().line("SET since v").is_ok());
    cluster.settle();
    run(&(cut_over(old.addr(), cluster.nodes[1].addr()) + " --replace"), 1, REFUSED);
}
