//! Somebody tries this server in Redis's directory, or has scripts that copy `dump.rdb`.
#![allow(clippy::unwrap_used)]

use std::fs;
use std::os::unix::fs::chown;
use std::path::Path;
use std::process::Command;

use holdfast_tests::client::Client;
use holdfast_tests::feeds::run;
use holdfast_tests::process::Process;
use holdfast_tests::server::{Kind, Server, free_port, is_available};
use holdfast_tests::skip;
use holdfast_tests::wait::TIME_LIMIT;

/// A server of either kind that gets none of the harness's directives but its address.
struct Plain {
    process: Process,
    port: u16,
}

impl Plain {
    /// `prefix` comes before the program.
    fn spawn(prefix: &[&str], kind: Kind, dir: &Path, args: &[&str]) -> Self {
        let (mut process, port) = (Process::new(kind.name()), free_port());
        let mut command = Command::new("env");
        command.args(prefix).arg(kind.binary().unwrap()).arg("--dir").arg(dir).args(args);
        process.spawn(command.args(["--port", &port.to_string(), "--bind", "127.0.0.1"]));
        Self { process, port }
    }

    fn client(&self) -> Client {
        self.process.wait_logged("Ready to accept");
        Client::connect(([127, 0, 0, 1], self.port).into()).unwrap()
    }

    /// Starts a server, runs these commands, and stops it in order.
    fn visit(kind: Kind, dir: &Path, args: &[&str], lines: &str) {
        let mut server = Self::spawn(&[], kind, dir, args);
        run(&mut server.client(), lines);
        assert_eq!(server.process.stop(), Some(0));
    }
}

/// What a file has for the key `n`.
fn n_in(dump: &Path) -> Option<String> {
    let server =
        Server::start_with_files(Kind::Ours, &[], &[("dump.rdb", &fs::read(dump).unwrap())]);
    Some(server.client().line("GET n")).filter(|reply| !reply.is_nil()).map(|reply| reply.text())
}

#[test]
fn redis_starts_again_with_all_data_once_the_journal_is_removed() {
    if !is_available(Kind::Oracle) {
        return;
    }
    for args in [&[][..], &["--appendonly", "yes"], &["--dbfilename", "dump.rdb"]] {
        let dir = tempfile::tempdir().unwrap();
        Plain::visit(Kind::Oracle, dir.path(), &[], "SET n 1");
        Plain::visit(Kind::Ours, dir.path(), args, "INCR n");
        Plain::visit(Kind::Ours, dir.path(), args, "INCR n");
        fs::remove_dir_all(dir.path().join("appendonlydir")).unwrap();
        let redis = Plain::spawn(&[], Kind::Oracle, dir.path(), &[]);
        assert_eq!(redis.client().line("GET n").text(), "3", "{args:?}");
    }
}

#[test]
fn only_a_dump_that_exists_and_is_this_servers_stays_fresh() {
    let dir = tempfile::tempdir().unwrap();
    let (dir, dump) = (dir.path(), &dir.path().join("dump.rdb"));
    Plain::visit(Kind::Ours, dir, &[], "SET n 1");
    assert!(!dump.exists());
    Plain::visit(Kind::Ours, dir, &[], "SAVE;SET n 2");
    assert_eq!(n_in(dump).unwrap(), "2");
    Plain::visit(Kind::Ours, dir, &["--appendonly", "yes", "--save", ""], "SET n 3");
    assert_eq!(n_in(dump).unwrap(), "2");

    let backup = fs::read(dump).unwrap();
    let mut server = Plain::spawn(&[], Kind::Ours, dir, &[]);
    run(&mut server.client(), "SAVE");
    fs::write(dump, &backup).unwrap();
    assert_eq!(server.process.stop(), Some(0));
    assert!(fs::read(dump).unwrap() == backup, "somebody wants to restore it");

    let other = tempfile::tempdir().unwrap();
    let named = other.path().join("backup.rdb");
    fs::write(&named, &backup).unwrap();
    Plain::visit(Kind::Ours, other.path(), &["--dbfilename", "backup.rdb"], "SET n 4");
    assert!(fs::read(named).unwrap() == backup, "somebody has only looked at it");
}

#[test]
fn a_dump_that_cannot_be_refreshed_does_not_prevent_a_stop() {
    let dir = tempfile::tempdir().unwrap();
    let mut server = Plain::spawn(&[], Kind::Ours, dir.path(), &[]);
    let mut client = server.client();
    run(&mut client, "SAVE");
    fs::create_dir(dir.path().join(format!("temp-{}-dump.rdb", server.process.pid()))).unwrap();
    run(&mut client, "SET n 1");
    assert_eq!(server.process.stop(), Some(0));
    assert!(server.process.log().contains("Error saving"));
    assert_eq!(Plain::spawn(&[], Kind::Ours, dir.path(), &[]).client().line("GET n").text(), "1");
}

/// Starts ours beside a Redis with and without an append-only file. The prefixes come before their programs.
fn assert_refused(dir: &Path, of_redis: &[&str], of_ours: &[&str]) {
    for (appendonly, reason) in
        [("no", "Redis is running in"), ("yes", "probably Redis, is writing")]
    {
        let redis = Plain::spawn(of_redis, Kind::Oracle, dir, &["--appendonly", appendonly]);
        run(&mut redis.client(), "SET n 1");
        for args in [&[][..], &["--appendonly", "yes"]] {
            let mut ours = Plain::spawn(of_ours, Kind::Ours, dir, args).process;
            assert_eq!(ours.wait_exit(TIME_LIMIT), Some(1));
            assert!(ours.log().contains(reason), "{}", ours.log());
        }
        let cache = Plain::spawn(of_ours, Kind::Ours, dir, &["--save", ""]);
        let reply = cache.client().line("CONFIG SET appendonly yes");
        assert!(reply.text().contains("Redis is running in"), "{reply:?}");
    }
}

#[test]
fn no_journal_begins_beside_a_running_redis() {
    if is_available(Kind::Oracle) {
        assert_refused(tempfile::tempdir().unwrap().path(), &[], &[]);
    }
}

#[test]
fn root_in_a_container_sees_the_redis_of_another_user() {
    let dir = tempfile::tempdir().unwrap();
    if chown(dir.path(), Some(4321), Some(4321)).is_err() {
        return skip::unsupported("a server of another user: this needs root");
    }
    if is_available(Kind::Oracle) {
        let other_user = ["setpriv", "--reuid=4321", "--regid=4321", "--clear-groups"];
        assert_refused(
            dir.path(),
            &other_user,
            &["setpriv", "--bounding-set", "-lease,-sys_ptrace"],
        );
    }
}
