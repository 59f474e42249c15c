//! File systems that are frozen, as for a snapshot of their volumes.
#![allow(clippy::unwrap_used)]

use std::time::Duration;

use holdfast_tests::client::{Client, Received};
use holdfast_tests::cluster::{Cluster, Place};
use holdfast_tests::followers::send;
use holdfast_tests::slow_disk;
use holdfast_tests::wait::wait_until;

const ARGS: &[&str] = &["--worker-threads", "1", "--raft-wait-timeout", "2000"];
/// Longer than that timeout, and than a node takes to count as cut off.
const FREEZE: Duration = Duration::from_secs(4);

/// Members that have just started after a crash, and so have noted the entries of their replay in a file.
fn restarted() -> Option<Cluster> {
    let place = Place { slow_disk: true, ..Place::default() };
    let mut cluster = place.is_possible().then(|| Cluster::at(&vec![place; 3], ARGS))?;
    for node in &mut cluster.nodes {
        node.kill();
        let log = node.dir().join("frozen.log");
        node.set_args(&[ARGS, &["--logfile", log.to_str().unwrap()]].concat());
    }
    cluster.nodes.iter_mut().for_each(|node| node.start());
    wait_until("it serves", || cluster.client().succeeds("SET n 0"));
    cluster.catch_up();
    Some(cluster)
}

/// Has a node log a line, and expects an answer.
fn assert_answers(client: &mut Client) {
    assert!(client.line("DEBUG LOG frozen").is_ok());
}

#[test]
fn the_others_serve_while_the_leader_is_frozen_and_it_still_answers() {
    let Some(mut cluster) = restarted() else { return };
    let leader = cluster.leader();
    let mut own = cluster.nodes[leader].client();
    let mut writer = cluster.nodes[(leader + 1) % 3].client();
    slow_disk::freeze(cluster.nodes[leader].dir());
    assert_answers(&mut own);
    for count in 1..=20 {
        assert_eq!(writer.line("INCR n").int(), count);
        assert_answers(&mut own);
    }
    slow_disk::thaw(cluster.nodes[leader].dir());
    cluster.assert_alike();
    let node = &mut cluster.nodes[leader];
    assert_eq!(node.stop(), Some(0));
    let log = std::fs::read_to_string(node.dir().join("frozen.log")).unwrap();
    assert_eq!(log.matches("DEBUG LOG: frozen").count(), 21, "{log}");
    assert!(log.trim_end().ends_with("bye bye..."), "{log}");
}

#[test]
fn no_connection_is_closed_while_all_are_frozen() {
    let Some(mut cluster) = restarted() else { return };
    let mut writers: Vec<_> = cluster.nodes.iter().map(|node| node.client()).collect();
    let mut operators: Vec<_> = cluster.nodes.iter().map(|node| node.client()).collect();
    cluster.nodes.iter().for_each(|node| slow_disk::freeze(node.dir()));
    writers.iter_mut().for_each(|writer| send(writer, "INCR n"));
    operators.iter_mut().for_each(assert_answers);
    assert_eq!(writers[0].receive(FREEZE), Received::Nothing);
    operators.iter_mut().for_each(assert_answers);
    cluster.nodes.iter().for_each(|node| slow_disk::thaw(node.dir()));
    writers.iter_mut().for_each(|writer| assert!(writer.read().int() > 0));
    assert_eq!(cluster.client().line("GET n").int(), 3);
}
