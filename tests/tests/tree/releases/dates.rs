//! A journal and a Raft directory of protocol 5 open with their offset of dates.
//!
//! Each was written on a wall clock that was corrected twice: before its snapshot, and after it.

use std::path::{Path, PathBuf};
use std::time::Duration;

use holdfast_tests::client::Client;
use holdfast_tests::cluster::Node;
use holdfast_tests::dates::{TWO_HOURS_S, real_ms};
use holdfast_tests::process::Process;
use holdfast_tests::server::{Kind, Server};
use holdfast_tests::wait::wait_until_within;
use holdfast_tests::wall_clock;

use super::data::{pack, unpack, wait_until_serving};

const JOURNAL: [&str; 2] = ["--appendonly", "yes"];
/// The first day of the year 2200, at which the keys `0`, `1` and `2` were told to expire.
const DATE_MS: i64 = 7_258_118_400_000;
/// How far the wall clock was ahead when each of them was written.
const WRONG_S: [i64; 3] = [TWO_HOURS_S, -TWO_HOURS_S, 0];

fn archive(name: &str) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join(format!("releases/protocol-5/{name}.tar.gz"))
}

fn write(clock: &Process, client: &mut Client) {
    for (key, wrong_s) in WRONG_S.into_iter().enumerate() {
        wall_clock::set(clock.dir(), wrong_s);
        wait_until_within(Duration::from_secs(60), "dates follow the wall clock", || {
            let time_s: i64 = client.line("TIME").texts()[0].parse().unwrap();
            (time_s - wrong_s - real_ms() / 1000).abs() < 3
        });
        assert!(client.line(&format!("SET {key} v PXAT {DATE_MS}")).is_ok());
        if key == 1 {
            assert!(!client.line("BGREWRITEAOF").is_any_error());
            std::thread::sleep(Duration::from_secs(2));
        }
    }
}

#[test]
#[ignore = "writes the fixtures, which must stay as they are"]
fn write_fixtures() {
    let clock = Process::new("wall clock");
    let environment = wall_clock::environment(clock.dir()).unwrap();
    wall_clock::set(clock.dir(), WRONG_S[0]);
    let mut server = Server::start_in(Kind::Ours, &JOURNAL, &environment);
    write(&clock, &mut server.client());
    server.crash();
    pack(&server, &archive("journal"));

    wall_clock::set(clock.dir(), WRONG_S[0]);
    let mut node = Node::within(&environment, &[]);
    assert!(!node.operate("RAFT.CLUSTER INIT").is_any_error());
    wait_until_serving(&node);
    write(&clock, &mut node.client());
    node.kill();
    pack(&node, &archive("raft"));
}

/// No deadline has moved, so each key expires as much earlier as the clock was ahead when it was written. That clock
/// was set back, so the time since the recording does not count.
fn assert_dates(client: &mut Client) {
    /// When the fixtures were written, to within a few minutes.
    const RECORDED_MS: i64 = 1_799_176_361_000;
    let left_ms = client.line("PTTL 2").int();
    assert!((left_ms - (DATE_MS - RECORDED_MS)).abs() < 600_000, "{left_ms}");
    let last_ms = client.line("PEXPIRETIME 2").int();
    assert!((last_ms - left_ms - real_ms()).abs() < 60_000, "{last_ms}");
    for (key, wrong_s) in WRONG_S.into_iter().enumerate() {
        let date_ms = client.line(&format!("PEXPIRETIME {key}")).int();
        assert!((date_ms + wrong_s * 1000 - last_ms).abs() < 1000, "{key}: {date_ms}");
    }
}

#[test]
fn data_with_an_offset_of_dates_opens() {
    let mut server = Server::start(Kind::Ours, &JOURNAL);
    server.crash();
    unpack(&server, &archive("journal"));
    server.start_again(&JOURNAL).unwrap();
    assert_dates(&mut server.client());

    let mut node = Node::new(&[]);
    node.kill();
    unpack(&node, &archive("raft"));
    node.start();
    wait_until_serving(&node);
    assert_dates(&mut node.client());
}

/// Its writer's wall clock was set ahead by a day and back by two hours. The session then had ten minutes left.
#[test]
fn the_age_of_a_dump_from_a_clock_that_was_set_back_does_not_count() {
    let dump = include_bytes!("../../../releases/set-back-1.rdb.bin");
    let server = Server::start_with_files(Kind::Ours, &[], &[("dump.rdb", dump)]);
    assert!((500..=600).contains(&server.client().line("TTL session").int()));
}
