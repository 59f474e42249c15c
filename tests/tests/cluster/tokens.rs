//! Fencing tokens as users get them: a new counter begins at the clock. Other tests count from 1.
#![allow(clippy::unwrap_used)]

use std::time::{SystemTime, UNIX_EPOCH};

use holdfast_tests::client::Client;
use holdfast_tests::cluster::{Cluster, Node, Place};
use holdfast_tests::program::{run, succeeded};
use holdfast_tests::server::{Kind, Server};
use holdfast_tests::wait::wait_until;

/// The clock of a server may differ from the test's by this many microseconds.
const CLOCK_ERROR_US: i64 = 1_000_000;

fn server() -> Server {
    let mut server = Server::start(Kind::Ours, &[]);
    server.counts_tokens_from_one = false;
    server.start_again(&[]).unwrap();
    server
}

fn node() -> Node {
    let mut node = Node::unstarted(&Place::default(), &Vec::new());
    node.counts_tokens_from_one = false;
    node
}

fn started(mut node: Node) -> Node {
    node.start();
    node
}

fn token(client: &mut Client, key: &str) -> i64 {
    client.line(&format!("LOCK.ACQUIRE {key} owner 600000")).elements()[0].int()
}

fn now_us() -> i64 {
    SystemTime::now().duration_since(UNIX_EPOCH).unwrap().as_micros().try_into().unwrap()
}

#[track_caller]
fn assert_from_clock(token: i64, since_us: i64) {
    let times = since_us - CLOCK_ERROR_US..now_us() + CLOCK_ERROR_US;
    assert!(times.contains(&token), "{token} is not in {times:?}");
}

#[test]
fn a_server_with_a_new_disk_passes_the_tokens_of_the_old_one() {
    let began_us = now_us();
    let mut old = server();
    old.start_again(&["--appendonly", "yes"]).unwrap();
    let first = token(&mut old.client(), "a");
    assert_from_clock(first, began_us);
    // Lua's numbers hold all digits, and so do the arguments that are made of them.
    let script = "local t = redis.call('LOCK.ACQUIRE', KEYS[1], 'owner', 600000)[1] \
                  redis.call('LOCK.CHECK', KEYS[1], t) return t";
    assert_eq!(old.client().cmd(&["EVAL", script, "1", "b"]).int(), first + 1);
    old.start_again(&["--appendonly", "yes"]).unwrap();
    assert!(old.client().line(&format!("LOCK.CHECK a {first}")).is_ok());
    assert!(token(&mut old.client(), "c") > first + 1);
    assert!(server().client().line("LEASE.GRANT 1000").int() > first + 1);
}

#[test]
fn a_counter_that_has_begun_goes_on() {
    let mut server = Server::start(Kind::Ours, &[]);
    assert_eq!(token(&mut server.client(), "a"), 1);
    assert!(server.client().line("SAVE").is_ok());
    let dump = std::fs::read(server.dir().join("dump.rdb")).unwrap();
    assert_eq!(server.stop(), Some(0));
    server.counts_tokens_from_one = false;
    server.start_again(&[]).unwrap();
    assert!(token(&mut server.client(), "b") < i64::from(i32::MAX));

    let founder = node();
    std::fs::write(founder.dir().join("dump.rdb"), dump).unwrap();
    assert_eq!(token(&mut Cluster::form([started(founder)].into_iter()).client(), "b"), 2);
}

#[test]
fn a_cluster_on_new_volumes_passes_the_tokens_of_the_old_one() {
    let began_us = now_us();
    let mut old = Cluster::form((0..2).map(|_| started(node())));
    let last = token(&mut old.client(), "a");
    assert_from_clock(last, began_us);
    old.assert_alike();
    for node in &mut old.nodes {
        node.start();
    }
    assert_eq!(token(&mut old.client(), "b"), last + 1);

    // The data of a server that has never granted a lock has no counter yet.
    let (shop, founder) = (server(), node());
    assert!(shop.client().line("SET k v").is_ok() && shop.client().line("SAVE").is_ok());
    std::fs::copy(shop.dir().join("dump.rdb"), founder.dir().join("dump.rdb")).unwrap();
    let mut new = Cluster::form([started(founder)].into_iter());
    assert_eq!(new.client().line("GET k").text(), "v");
    assert!(token(&mut new.client(), "a") > last + 1);
}

#[test]
fn every_group_begins_at_the_clock() {
    let (began_us, node) = (now_us(), started(node()));
    assert!(node.operate("RAFT.CLUSTER INIT GROUPS 4").text().starts_with("OK"));
    let mut client = node.client();
    wait_until("it serves", || client.succeeds("DBSIZE"));
    let keys = ["a", "b", "c", "d"];
    assert!(client.line("MULTI").is_ok());
    for key in keys {
        client.line(&format!("LOCK.ACQUIRE {key} owner 600000"));
    }
    let grants = client.line("EXEC");
    assert_eq!(grants.elements().len(), keys.len());
    for grant in grants.elements() {
        assert_from_clock(grant.elements()[0].int(), began_us);
    }
}

#[test]
fn restores_of_one_file_repeat_no_token_and_stay_behind_the_clock() {
    let (began_us, original) = (now_us(), server());
    let mut last = token(&mut original.client(), "a");
    assert!(original.client().line("SAVE").is_ok());
    let file = original.dir().join("dump.rdb").display().to_string();
    for _ in 0..2 {
        let mut copy = server();
        copy.kill();
        succeeded(&run(&["--restore", &file, "--dir", copy.dir().to_str().unwrap()]));
        copy.start_again(&["--lock-quarantine", "no"]).unwrap();
        let next = token(&mut copy.client(), "b");
        assert!(std::mem::replace(&mut last, next) < next);
        assert_from_clock(next, began_us);
    }
}
