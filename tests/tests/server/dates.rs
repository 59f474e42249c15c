//! One server starts on a wrong wall clock, which is then corrected. Dates follow, and no deadline moves.
#![allow(clippy::unwrap_used)]

use std::fs;

use holdfast_tests::dates::{self, TWO_HOURS_S};
use holdfast_tests::process::Process;
use holdfast_tests::server::{self, Kind, Server};
use holdfast_tests::wait::wait_until;
use holdfast_tests::{program, wall_clock};

const JOURNAL: [&str; 2] = ["--appendonly", "yes"];

/// Calls `check` with a server whose clock was two hours ahead, and then with one whose clock was behind.
fn after_a_correction(args: &[&str], check: impl Fn(Server)) {
    for wrong_s in [TWO_HOURS_S, -TWO_HOURS_S] {
        let clock = Process::new("the wall clock");
        let environment = wall_clock::environment(clock.dir()).unwrap();
        wall_clock::set(clock.dir(), wrong_s);
        let server = Server::start_in(Kind::Ours, args, &environment);
        dates::write_deadlines(&mut server.client());
        wall_clock::set(clock.dir(), 0);
        dates::wait_until_right(&mut server.client());
        assert_all_is_right(&server);
        check(server);
    }
}

#[track_caller]
fn assert_all_is_right(server: &Server) {
    dates::assert_deadlines_stay(&mut server.client());
    dates::assert_right(&mut server.client(), "");
}

/// A reboot makes the file of the clock useless.
fn forget_clock(server: &Server) {
    fs::remove_file(server.dir().join("holdfast-clock")).unwrap();
}

#[test]
fn a_replay_gives_the_same_data_after_a_crash_and_after_a_reboot() {
    after_a_correction(&JOURNAL, |mut server| {
        for step in ["crash", "reboot", "rewrite and reboot"] {
            let mut client = server.client();
            if step.contains("rewrite") {
                client.line("BGREWRITEAOF");
                wait_until("the journal is rewritten", || {
                    ["aof_rewrite_scheduled", "aof_rewrite_in_progress"]
                        .iter()
                        .all(|field| client.info("persistence", field) == "0")
                });
                dates::assert_right(&mut client, "");
            }
            let queries = ["PEXPIRETIME key", "PEXPIRETIME session", "XRANGE stream - +"];
            let before = queries.map(|query| client.line(query));
            server.crash();
            if step.contains("reboot") {
                forget_clock(&server);
            }
            server.start_again(&JOURNAL).unwrap();
            assert_eq!(queries.map(|query| server.client().line(query)), before, "{step}");
            assert_all_is_right(&server);
            assert!(server.client().line("LOCK.ACQUIRE lock second 1").is_nil(), "{step}");
        }
    });
}

#[test]
fn a_dump_has_dates_for_the_next_start_and_for_other_servers() {
    let args = ["--save", "3600 1"];
    after_a_correction(&args, |mut server| {
        for is_reboot in [false, true] {
            assert_eq!(server.stop(), Some(0));
            let dump = fs::read(server.dir().join("dump.rdb")).unwrap();
            let other = Server::start_with_files(Kind::Ours, &[], &[("dump.rdb", &dump)]);
            dates::assert_deadlines_stay(&mut other.client());
            if is_reboot {
                forget_clock(&server);
            }
            server.start_again(&args).unwrap();
            assert_all_is_right(&server);
        }
    });
}

/// Asserts that a replica has the dates of its source, from the snapshot and from a later write.
fn assert_replicates(source: &Server, replica: &Server) {
    let (mut writer, mut reader) = (source.client(), replica.client());
    assert!(writer.line("SET earlier v EX 600").is_ok());
    assert!(reader.line(&format!("REPLICAOF 127.0.0.1 {}", source.addr().port())).is_ok());
    wait_until("the link is up", || reader.info("replication", "master_link_status") == "up");
    assert!(writer.line("SET later v EX 600").is_ok());
    for query in ["PEXPIRETIME earlier", "PEXPIRETIME later"] {
        wait_until(query, || reader.line(query) == writer.line(query));
    }
}

#[test]
fn replicas_get_dates_and_a_source_is_read_by_them() {
    after_a_correction(&[], |server| {
        for kind in server::available() {
            assert_replicates(&server, &Server::start(kind, &[]));
        }
        assert_replicates(&Server::start(Kind::Ours, &[]), &server);
    });
}

#[test]
fn a_backup_is_restored_by_real_dates() {
    for wrong_s in [TWO_HOURS_S, -TWO_HOURS_S] {
        let store = Process::new("the store and the wall clock");
        let environment = wall_clock::environment(store.dir()).unwrap();
        wall_clock::set(store.dir(), wrong_s);
        let url = format!("file://{}/backup", store.dir().display());
        let args = [&JOURNAL[..], &["--backup-url", &url, "--backup-lag", "1"]].concat();
        let server = Server::start_in(Kind::Ours, &args, &environment);
        dates::write_deadlines(&mut server.client());
        server.wait_logged("the backup has a snapshot");
        wall_clock::set(store.dir(), 0);
        dates::wait_until_right(&mut server.client());
        wait_until("a new chain has begun", || {
            server.log().matches("the backup has a snapshot").count() == 2
        });
        let until = dates::flush_and_wait_for_backup(&server, &mut server.client(), &url);
        dates::assert_deadlines_stay(&mut program::restored(&[&url, "--until", &until]).client());
    }
}

#[test]
fn no_key_comes_back_after_a_reboot_at_an_earlier_date() {
    let clock = Process::new("the wall clock");
    let environment = wall_clock::environment(clock.dir()).unwrap();
    wall_clock::set(clock.dir(), TWO_HOURS_S);
    let mut server = Server::start_in(Kind::Ours, &JOURNAL, &environment);
    dates::write_deadlines(&mut server.client());
    assert!(server.client().line("SET last v").is_ok());
    server.crash();
    forget_clock(&server);
    wall_clock::set(clock.dir(), 0);
    server.start_again(&JOURNAL).unwrap();
    assert_all_is_right(&server);
}
