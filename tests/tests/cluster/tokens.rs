//! Fencing tokens as users get them: the counter rises to the clock. Other tests count from 1.
#![allow(clippy::unwrap_used)]

use std::path::Path;
use std::process::Command;
use std::time::{SystemTime, UNIX_EPOCH};

use holdfast_tests::client::Client;
use holdfast_tests::cluster::{Cluster, Node, Place};
use holdfast_tests::process::Process;
use holdfast_tests::program::{run, succeeded};
use holdfast_tests::server::{Kind, Server};
use holdfast_tests::wait::wait_until;
use holdfast_tests::wall_clock;

use crate::operations::upgrade::make_leader;

/// The clock of a server may differ from the test's by this many microseconds.
const CLOCK_ERROR_US: i64 = 1_000_000;
const JOURNAL: [&str; 2] = ["--appendonly", "yes"];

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
fn a_counter_of_small_tokens_rises_unless_a_small_floor_is_given() {
    let began_us = now_us();
    let mut server = Server::start(Kind::Ours, &[]);
    assert_eq!(token(&mut server.client(), "a"), 1);
    assert!(server.client().line("SAVE").is_ok());
    for (key, floor) in [("b", "0"), ("c", "5000000"), ("d", "1000000000000000")] {
        assert_eq!(server.stop(), Some(0));
        server.start_again(&["--lock-quarantine", "no", "--lock-token-floor", floor]).unwrap();
        let next = token(&mut server.client(), key);
        match floor.len() {
            16 => assert_from_clock(next, began_us),
            _ => assert!(next < i64::from(i32::MAX), "{next}"),
        }
    }
}

/// Returns the last token of 50 grants.
fn grant_many(client: &mut Client) -> i64 {
    (0..50).map(|nth| token(client, &format!("many:{nth}"))).last().unwrap()
}

#[test]
fn a_start_on_an_old_dump_repeats_no_token() {
    let original = server();
    token(&mut original.client(), "a");
    assert!(original.client().line("SAVE").is_ok());
    let dump = original.dir().join("dump.rdb");
    let mut last = grant_many(&mut original.client());

    let mut copy = server();
    copy.kill();
    std::fs::copy(&dump, copy.dir().join("dump.rdb")).unwrap();
    copy.start_again(&[]).unwrap();
    assert_eq!(copy.client().line("EXISTS a").int(), 1);
    assert!(token(&mut copy.client(), "b") > last);
    last = grant_many(&mut copy.client());

    let founder = node();
    std::fs::copy(&dump, founder.dir().join("dump.rdb")).unwrap();
    assert!(token(&mut Cluster::form([started(founder)].into_iter()).client(), "b") > last);
}

#[test]
fn a_start_on_a_copy_of_a_directory_repeats_no_token_however_soon_after_a_crash() {
    let mut server = server();
    server.start_again(&JOURNAL).unwrap();
    token(&mut server.client(), "a");
    server.kill();
    let copy = tempfile::tempdir().unwrap();
    let copy_files = |from: &Path, to: &Path| {
        succeeded(&Command::new("cp").arg("-aT").args([from, to]).output().unwrap());
    };
    copy_files(server.dir(), copy.path());
    let mut last = 0;
    for _ in 0..3 {
        server.start_again(&JOURNAL).unwrap();
        assert_eq!(server.client().line("DBSIZE").int(), 1);
        assert!(token(&mut server.client(), "b") > last);
        last = grant_many(&mut server.client());
        server.kill();
        std::fs::remove_dir_all(server.dir().join("appendonlydir")).unwrap();
        copy_files(copy.path(), server.dir());
    }
}

#[test]
fn a_cluster_on_copies_of_its_directories_repeats_no_token() {
    let mut cluster = Cluster::form((0..3).map(|_| started(node())));
    token(&mut cluster.client(), "a");
    cluster.settle();
    for node in &mut cluster.nodes {
        node.kill();
        node.copy_data();
    }
    cluster.start_all();
    let last = grant_many(&mut cluster.client());
    cluster.nodes.iter_mut().for_each(Node::roll_back);
    cluster.start_all();
    assert_eq!(cluster.client().line("EXISTS a many:0").int(), 1);
    assert!(token(&mut cluster.client(), "b") > last);
    cluster.assert_alike();
}

#[test]
fn each_leader_raises_the_counter_once() {
    let mut cluster = Cluster::form((0..2).map(|_| started(node())));
    let mut last = 0;
    for (nth, leader) in [0, 1, 0].into_iter().enumerate() {
        make_leader(&mut cluster, leader);
        let client = &mut cluster.client();
        let first = token(client, &format!("first:{nth}"));
        assert!(first > last + 1, "{first} follows {last}");
        last = token(client, &format!("second:{nth}"));
        assert_eq!(last, first + 1);
        cluster.assert_alike();
    }
}

#[test]
fn a_boot_with_a_clock_that_is_years_ahead_leaves_tokens_that_other_servers_accept() {
    const YEAR_S: i64 = 365 * 86_400;
    let clock = Process::new("wall clock");
    let other = server();
    token(&mut other.client(), "a");
    let mut server = server();
    server.set_environment(wall_clock::environment(clock.dir()).unwrap());
    let mut last = 0;
    for (nth, years) in [0, 70, 70, 0, 5, 0].into_iter().enumerate() {
        server.kill();
        // Without this file, a start counts as a new boot.
        let _ = std::fs::remove_file(server.dir().join("holdfast-clock"));
        wall_clock::set(clock.dir(), years * YEAR_S);
        server.start_again(&["--appendonly", "yes", "--lock-quarantine", "no"]).unwrap();
        let next = token(&mut server.client(), &format!("lock:{nth}"));
        assert!(next > last, "{next} follows {last}");
        assert_eq!(
            other.client().line(&format!("LOCK.RENEW a owner 600000 FENCE {next}")).int(),
            next
        );
        last = next;
    }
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
    assert!(token(&mut old.client(), "b") > last);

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
