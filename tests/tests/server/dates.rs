//! One server starts on a wrong wall clock, which is then corrected. Dates follow, and no deadline moves.
#![allow(clippy::unwrap_used)]

use std::fs;
use std::process::Command;

use holdfast_tests::cluster::{Cluster, Node};
use holdfast_tests::dates::{self, TWO_HOURS_S};
use holdfast_tests::process::Process;
use holdfast_tests::server::{self, Kind, Server};
use holdfast_tests::wait::wait_until;
use holdfast_tests::wire::Reply;
use holdfast_tests::{program, skip, wall_clock};

const JOURNAL: [&str; 2] = ["--appendonly", "yes"];

/// Starts a server on a wall clock that is this far ahead. Also returns what sets that clock.
fn start_wrong(wrong_s: i64, args: &[&str]) -> (Process, Server) {
    let clock = Process::new("the wall clock");
    let environment = wall_clock::environment(clock.dir()).unwrap();
    wall_clock::set(clock.dir(), wrong_s);
    let server = Server::start_in(Kind::Ours, args, &environment);
    (clock, server)
}

fn correct(clock: &Process, server: &Server) {
    wall_clock::set(clock.dir(), 0);
    dates::wait_until_right(&mut server.client());
}

/// Calls `check` with a server whose clock was two hours ahead, and then with one whose clock was behind.
fn after_a_correction(args: &[&str], check: impl Fn(Server)) {
    for wrong_s in [TWO_HOURS_S, -TWO_HOURS_S] {
        let (clock, server) = start_wrong(wrong_s, args);
        dates::write_deadlines(&mut server.client());
        correct(&clock, &server);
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
                rewrite(&server);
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

/// A server with a backup at the returned URL, which has a snapshot.
fn start_with_backup(wrong_s: i64, store: &Process) -> (Process, Server, String) {
    let url = format!("file://{}/backup", store.dir().display());
    let backup = ["--backup-url", &url, "--backup-lag", "1", "--backup-retention", "600"];
    let (clock, server) = start_wrong(wrong_s, &[&JOURNAL[..], &backup].concat());
    wait_for_snapshots(&server, 1);
    (clock, server, url)
}

fn wait_for_snapshots(server: &Server, count: usize) {
    wait_until("a chain has begun", || {
        server.log().matches("the backup has a snapshot").count() >= count
    });
}

#[test]
fn a_backup_is_restored_by_real_dates() {
    for wrong_s in [TWO_HOURS_S, -TWO_HOURS_S] {
        let store = Process::new("the store");
        let (clock, server, url) = start_with_backup(wrong_s, &store);
        dates::write_deadlines(&mut server.client());
        correct(&clock, &server);
        wait_for_snapshots(&server, 2);
        let until = dates::flush_and_wait_for_backup(&server, &mut server.client(), &url, 0);
        dates::assert_deadlines_stay(&mut program::restored(&[&url, "--until", &until]).client());
    }
}

#[test]
fn a_moment_before_the_clock_was_set_ahead_and_back_is_still_restored() {
    let store = Process::new("the store");
    let (clock, server, url) = start_with_backup(TWO_HOURS_S, &store);
    assert!(server.client().line("SET precious v").is_ok());
    let until = dates::flush_and_wait_for_backup(&server, &mut server.client(), &url, TWO_HOURS_S);
    for (nth, ahead_s) in [2 * TWO_HOURS_S, 3 * TWO_HOURS_S, 0].into_iter().enumerate() {
        wall_clock::set(clock.dir(), ahead_s);
        wait_for_snapshots(&server, nth + 2);
    }
    let listed = program::run(&["--list-backups", &url]).stdout;
    assert!(String::from_utf8_lossy(&listed).contains(&format!("--until {until}")));
    let restored = program::restored(&[&url, "--until", &until]);
    assert_eq!(restored.client().line("GET precious").text(), "v");
}

/// A hardware clock in local time makes a machine boot with the same error each time.
#[test]
fn a_reboot_with_the_old_error_frees_no_lock_and_brings_no_key_back() {
    for wrong_s in [TWO_HOURS_S, -TWO_HOURS_S] {
        let (clock, mut server) = start_wrong(wrong_s, &JOURNAL);
        correct(&clock, &server);
        let mut client = server.client();
        assert!(!client.line("LOCK.ACQUIRE lock first 600000").is_any_error());
        assert!(client.line("SET gone v PX 500").is_ok());
        wait_until("the journal has the time of the expiry", || {
            let mut files = fs::read_dir(server.dir().join("appendonlydir")).unwrap();
            files.any(|file| {
                let bytes = fs::read(file.unwrap().path()).unwrap_or_default();
                bytes.windows(6).any(|name| name == b"\x05clock")
            })
        });
        // The last start replays what the reboot has made of the locks.
        for is_reboot in [true, false] {
            server.crash();
            if is_reboot {
                forget_clock(&server);
                wall_clock::set(clock.dir(), wrong_s);
            }
            server.start_again(&JOURNAL).unwrap();
            assert_eq!(server.client().line("EXISTS gone").int(), 0, "{wrong_s}");
            assert!(server.client().line("LOCK.ACQUIRE lock second 1").is_nil(), "{wrong_s}");
        }
    }
}

const DAY_S: i64 = 86_400;
const DUMPS: [&str; 4] = ["--appendonly", "no", "--save", "3600 1"];

/// Stops a server in order, and starts it as on a machine that has booted with a wall clock this far ahead.
fn reboot(clock: &Process, server: &mut Server, args: &[&str], ahead_s: i64) {
    assert_eq!(server.stop(), Some(0));
    forget_clock(server);
    wall_clock::set(clock.dir(), ahead_s);
    server.start_again(args).unwrap();
}

fn rewrite(server: &Server) {
    let mut client = server.client();
    client.line("BGREWRITEAOF");
    wait_until("the journal is rewritten", || {
        ["aof_rewrite_scheduled", "aof_rewrite_in_progress"]
            .iter()
            .all(|field| client.info("persistence", field) == "0")
    });
}

#[test]
fn a_boot_with_an_old_date_and_one_with_the_right_one_end_no_ttl() {
    // The second machine has been corrected forward before, so its offset of dates comes back to 0.
    for (first_s, args, rewrites) in [
        (0, &JOURNAL[..], false),
        (-DAY_S, &JOURNAL, true),
        (0, &DUMPS, false),
        (-DAY_S, &DUMPS, false),
    ] {
        let (clock, mut server) = start_wrong(first_s, args);
        correct(&clock, &server);
        dates::write_deadlines(&mut server.client());
        reboot(&clock, &mut server, args, -DAY_S);
        dates::assert_deadlines_stay(&mut server.client());
        assert!(server.client().line("SET later v EX 600").is_ok());
        if rewrites {
            rewrite(&server);
        }
        reboot(&clock, &mut server, args, 0);
        assert_all_is_right(&server);
        assert!((300..=600).contains(&server.client().line("TTL later").int()), "{args:?}");
    }
}

#[test]
fn a_reboot_counts_unless_the_wall_clock_was_set_back() {
    for args in [&JOURNAL[..], &DUMPS] {
        for (first_s, is_held) in [(0, 0), (3600, 1)] {
            let (clock, mut server) = start_wrong(first_s, args);
            correct(&clock, &server);
            assert!(server.client().line("SET lock first NX EX 600").is_ok());
            reboot(&clock, &mut server, args, 3600);
            assert_eq!(server.client().line("EXISTS lock").int(), is_held, "{args:?}");
        }
    }
}

#[test]
fn a_restart_under_another_boot_clock_ends_no_lock() {
    let shifted = ["unshare", "--time", "--boottime", "3600"];
    if !Command::new(shifted[0]).args(&shifted[1..]).arg("true").status().unwrap().success() {
        return skip::unsupported("another boot clock: it needs a time namespace");
    }
    let mut server = Server::start(Kind::Ours, &JOURNAL);
    assert!(server.client().line("SET lock first NX EX 600").is_ok());
    for prefix in [&shifted[..], &shifted, &[]] {
        server.crash();
        server.start_again_under(prefix, &JOURNAL).unwrap();
        assert!((300..=600).contains(&server.client().line("TTL lock").int()), "{prefix:?}");
    }
}

/// A replica copies all data again only if that lets its keys live longer.
#[test]
fn no_step_of_either_wall_clock_takes_a_key_from_a_replica() {
    for (from_s, to_s) in [(DAY_S, 0), (-DAY_S, 0), (0, DAY_S), (0, -DAY_S)] {
        for is_source_set in [true, false] {
            let (clock, set) = start_wrong(from_s, &["--repl-ping-replica-period", "1"]);
            let right = Server::start(Kind::Ours, &["--repl-ping-replica-period", "1"]);
            let (source, replica) = if is_source_set { (&set, &right) } else { (&right, &set) };
            let (mut writer, mut reader) = (source.client(), replica.client());
            assert!(writer.line("SET key v EX 1800").is_ok());
            assert!(reader.line(&format!("REPLICAOF 127.0.0.1 {}", source.addr().port())).is_ok());
            wait_until("the link is up", || {
                reader.info("replication", "master_link_status") == "up"
            });
            wall_clock::set(clock.dir(), to_s);
            set.wait_logged("this server's date");
            assert!(writer.line("SET later v").is_ok());
            wait_until("the replica has both", || reader.line("EXISTS key later") == Reply::Int(2));
        }
    }
}

#[test]
fn the_wait_for_lost_locks_keeps_its_length() {
    for wrong_s in [TWO_HOURS_S, -TWO_HOURS_S] {
        let (clock, mut server) = start_wrong(wrong_s, &JOURNAL);
        server.crash();
        let end_ms = dates::real_ms() + (wrong_s + 1800) * 1000;
        fs::write(
            server.dir().join("holdfast-lost-locks"),
            format!("holdfast-lost-locks 1\n{end_ms} 0"),
        )
        .unwrap();
        server.start_again(&JOURNAL).unwrap();
        correct(&clock, &server);
        wait_until("about as much is left", || {
            let refusal = server.client().line("LOCK.ACQUIRE lock owner 1").text();
            let left_ms: i64 = refusal.split(' ').nth(1).expect(&refusal).parse().unwrap();
            (1_200_000..=1_803_000).contains(&left_ms)
        });
    }
}

#[test]
fn an_empty_server_whose_clock_was_corrected_can_found_a_cluster_or_join_one() {
    let mut cluster = Cluster::form((0..2).map(|_| {
        let (clock, mut server) = start_wrong(TWO_HOURS_S, &JOURNAL);
        correct(&clock, &server);
        assert_eq!(server.stop(), Some(0));
        let mut node = Node::new(&[]);
        node.kill();
        let journal = "appendonlydir";
        let _ = fs::remove_dir_all(node.dir().join(journal));
        fs::rename(server.dir().join(journal), node.dir().join(journal)).unwrap();
        node.start();
        node
    }));
    cluster.nodes.iter().for_each(|node| dates::assert_right(&mut node.client(), ""));
    cluster.assert_alike();
}
