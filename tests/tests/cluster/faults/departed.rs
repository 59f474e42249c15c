//! Clients that time out and reconnect while all disks stall.
#![allow(clippy::unwrap_used)]

use std::path::Path;

use holdfast_tests::client::Client;
use holdfast_tests::cluster::{Cluster, Place};
use holdfast_tests::followers::send;
use holdfast_tests::process::Process;
use holdfast_tests::server::{Kind, Server};
use holdfast_tests::slow_disk;
use holdfast_tests::wait::wait_until;

const MAXCLIENTS: [&str; 2] = ["--maxclients", "20"];
/// Several times as many.
const DEPARTED: i64 = 60;

fn assert_make_room(connect: impl Fn() -> Client, disks: &[&Path]) {
    let mut patient = connect();
    assert!(patient.line("MSET n 0 other v").is_ok());
    let mut observer = connect();
    disks.iter().for_each(|dir| slow_disk::stall(dir));
    send(&mut patient, "SET patient 1");
    for _ in 0..DEPARTED {
        wait_until("a new reader gets in", || {
            let mut client = connect();
            let is_in = client.attempt("GET other").is_some_and(|reply| reply.text() == "v");
            if is_in {
                send(&mut client, "INCR n");
            }
            is_in
        });
    }
    wait_until("it keeps no more than `maxclients`", || {
        observer.line("CLIENT LIST").text().matches("cmd=incr").count() < 20
    });
    disks.iter().for_each(|dir| slow_disk::set_delay(dir, 0));
    assert!(patient.read().is_ok());
    wait_until("all their writes have run", || observer.line("GET n").int() == DEPARTED);
}

#[test]
fn those_that_have_left_make_room_at_a_leader_and_at_a_follower() {
    let place = Place { slow_disk: true, ..Place::default() };
    if !place.is_possible() {
        return;
    }
    let mut cluster = Cluster::at(&vec![place; 2], &MAXCLIENTS);
    cluster.catch_up();
    let disks: Vec<_> = cluster.nodes.iter().map(|node| node.dir()).collect();
    for node in &cluster.nodes {
        assert_make_room(|| node.client(), &disks);
    }
}

#[test]
fn those_that_have_left_make_room_on_one_server() {
    if !(Place { slow_disk: true, ..Place::default() }).is_possible() {
        return;
    }
    let disk = Process::new("the disk");
    let environment = slow_disk::environment(disk.dir()).unwrap();
    let args = [["--appendonly", "yes"], MAXCLIENTS].concat();
    let server = Server::start_in(Kind::Ours, &args, &environment);
    assert_make_room(|| server.client(), &[disk.dir()]);
}
