//! What a server keeps when it is told nothing, or little, also in a directory that others use.
#![allow(clippy::unwrap_used)]

use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::path::Path;
use std::process::Command;

use holdfast_tests::client::Client;
use holdfast_tests::process::Process;
use holdfast_tests::server::{Kind, Server, free_port};
use holdfast_tests::slow_disk;
use holdfast_tests::wait::wait_until;

/// A server that gets none of the harness's directives but its address.
struct Bare {
    process: Process,
    command: Command,
    port: u16,
}

impl Bare {
    fn spawn(working_dir: &Path, args: &[&str]) -> Self {
        let port = free_port();
        let mut command = Command::new(Kind::Ours.binary().unwrap());
        command.current_dir(working_dir).args(args);
        command.args(["--port", &port.to_string(), "--bind", "127.0.0.1"]);
        let mut process = Process::new("a bare server");
        process.spawn(&mut command);
        Self { process, command, port }
    }

    fn client(&self) -> Client {
        self.process.wait_logged("Ready to accept");
        Client::connect(([127, 0, 0, 1], self.port).into()).unwrap()
    }

    /// Kills it if it runs.
    fn start_again(&mut self) -> Client {
        self.process.spawn(&mut self.command);
        self.client()
    }
}

#[test]
fn the_lock_of_the_readme_is_still_held_after_a_kill() {
    let dir = Process::new("the working directory");
    let mut server = Bare::spawn(dir.dir(), &[]);
    assert!(server.client().line("SET report worker-1 NX PX 30000").is_ok());
    let first_lines = server.process.log().lines().take(3).collect::<String>();
    assert!(
        first_lines.contains("appendonlydir") && first_lines.contains("--save \"\""),
        "{first_lines}"
    );
    assert!(server.start_again().line("SET report worker-2 NX PX 30000").is_nil());
}

#[test]
fn a_stock_configuration_saves_at_a_stop_and_a_cache_writes_nothing() {
    let dir = Process::new("the working directory");
    let mut cache = Bare::spawn(dir.dir(), &["--save", ""]);
    assert!(cache.client().line("SET k v").is_ok());
    assert_eq!(cache.process.stop(), Some(0));
    assert_eq!(fs::read_dir(dir.dir()).unwrap().count(), 0);

    let mut server = Bare::spawn(dir.dir(), &["--appendonly", "no"]);
    assert!(server.client().line("SET k v").is_ok());
    assert_eq!(server.process.stop(), Some(0));
    assert_eq!(server.start_again().line("GET k").text(), "v");
}

#[test]
fn a_kill_loses_nothing_acknowledged_under_any_policy() {
    for policy in ["everysec", "no"] {
        let args = ["--appendonly", "yes", "--appendfsync", policy];
        let mut server = Server::start(Kind::Ours, &args);
        for round in 1..=10 {
            let mut client = server.client();
            let mut acknowledged = 0;
            for _ in 0..200 {
                acknowledged = client.line("INCR n").int();
            }
            server.start_again(&args).unwrap();
            assert_eq!(acknowledged, round * 200, "{policy}");
        }
    }
}

#[test]
fn with_everysec_no_reply_waits_for_a_sync() {
    let disk = Process::new("the disk");
    let environment = slow_disk::environment(disk.dir()).unwrap();
    let args = ["--appendonly", "yes", "--appendfsync", "everysec"];
    let server = Server::start_in(Kind::Ours, &args, &environment);
    let mut client = server.client();
    slow_disk::stall(disk.dir());
    assert_eq!(client.line("INCR n").int(), 1);
    wait_until("a sync hangs", || client.info("persistence", "aof_pending_bio_fsync") == "1");
    assert_eq!(client.line("INCR n").int(), 2);
    assert_eq!(client.line("WAITAOF 1 0 50").elements()[0].int(), 0);
    slow_disk::set_delay(disk.dir(), 0);
    assert_eq!(client.line("WAITAOF 1 0 0").elements()[0].int(), 1);
}

/// Starts servers at once, and later in the opposite order, one by one. Each must find only its own data.
fn assert_apart(dir: &Path, args: [&[&str]; 3]) {
    let mut servers = args.map(|args| Bare::spawn(dir, args));
    for server in &servers {
        let mut client = server.client();
        assert_eq!(client.line("DBSIZE").int(), 0, "{args:?}");
        for line in [&format!("SET port {}", server.port), "LOCK.ACQUIRE lock owner 1", "SAVE"] {
            assert!(!client.line(line).is_any_error(), "{args:?}: {line}");
        }
    }
    servers.iter_mut().for_each(|server| assert_eq!(server.process.stop(), Some(0)));
    for server in servers.iter_mut().rev() {
        assert_eq!(
            server.start_again().line("GET port").text(),
            server.port.to_string(),
            "{args:?}"
        );
        assert_eq!(server.process.stop(), Some(0));
    }
}

#[test]
fn servers_on_different_ports_share_a_directory() {
    for args in [&[][..], &["--appendonly", "no"], &["--dbfilename", "test.rdb"], &["--dir", "."]] {
        let dir = Process::new("the working directory");
        assert_apart(dir.dir(), [args; 3]);
        if !args.contains(&"--dir") {
            for later in [args, &["--save", ""]] {
                assert_eq!(
                    Bare::spawn(dir.dir(), later).client().line("DBSIZE").int(),
                    0,
                    "{later:?}"
                );
            }
        }
    }
}

#[test]
fn servers_with_different_dbfilenames_share_a_directory() {
    for mode in [&[][..], &["--appendonly", "no"], &["--save", "900 1"], &["--appendonly", "yes"]] {
        let dir = Process::new("the data directory");
        let names = ["dump.rdb", "dump-a.rdb", "dump-b.rdb"];
        let args = names.map(|name| [mode, &["--dir", ".", "--dbfilename", name]].concat());
        assert_apart(dir.dir(), args.each_ref().map(Vec::as_slice));
        assert!(names.iter().all(|name| dir.dir().join(name).is_file()));
    }
}

#[test]
fn a_chosen_directory_keeps_its_data_when_the_port_changes() {
    let dir = Process::new("the data directory");
    assert!(Bare::spawn(dir.dir(), &[]).client().line("SET k v").is_ok());
    for args in [["--dir", "."], ["--appendonly", "yes"]] {
        assert_eq!(Bare::spawn(dir.dir(), &args).client().line("GET k").text(), "v");
    }
}

#[test]
fn an_earlier_owner_is_refused_rather_than_started_empty() {
    let dir = Process::new("the data directory");
    let args = |name| ["--appendonly", "yes", "--dbfilename", name, "--appendfilename", name];
    let mut first = Bare::spawn(dir.dir(), &args("a"));
    assert!(first.client().line("SET k v").is_ok());
    first.process.kill();
    let second = Bare::spawn(dir.dir(), &args("b"));
    second.client();
    first.process.spawn(&mut first.command);
    first.process.wait_logged("another server uses this directory");
    drop(second);
    assert_eq!(first.start_again().line("GET k").text(), "v");
}

#[test]
fn a_rewritten_configuration_finds_the_same_data() {
    let dir = Process::new("the working directory");
    let files = ["owner.conf", "guest.conf"];
    for file in files {
        fs::write(dir.dir().join(file), "enable-protected-configs yes\n").unwrap();
        let mut server = Bare::spawn(dir.dir(), &[file]);
        let mut client = server.client();
        let rename = format!("CONFIG SET dbfilename {file}.rdb");
        for line in [&format!("SET file {file}"), &rename, "CONFIG REWRITE"] {
            assert!(client.line(line).is_ok(), "{line}");
        }
        let elsewhere = server.process.dir().to_str().unwrap();
        assert!(client.cmd(&["CONFIG", "SET", "dir", elsewhere]).is_ok());
        assert!(client.line("CONFIG REWRITE").text().contains("would not find it"));
        assert_eq!(server.start_again().line("GET file").text(), file);
    }
}

#[test]
fn a_directory_that_cannot_be_written_stops_the_start_and_both_remedies_are_named() {
    let dir = Process::new("the working directory");
    fs::set_permissions(dir.dir(), fs::Permissions::from_mode(0o555)).unwrap();
    // Root ignores the modes of files unless it gives up that right.
    let prefix: &[&str] = match rustix::process::geteuid().is_root() {
        true => &["setpriv", "--bounding-set", "-dac_override"],
        false => &["env"],
    };
    let mut server = Process::new("a server without rights");
    let mut command = Command::new(prefix[0]);
    command.args(&prefix[1..]).arg(Kind::Ours.binary().unwrap()).current_dir(dir.dir());
    command.args(["--port", &free_port().to_string(), "--bind", "127.0.0.1"]);
    server.spawn(&mut command);
    wait_until("it ends", || !server.is_alive());
    let log = server.log();
    assert!(
        log.contains("--dir") && log.contains("--save \"\"") && !log.contains("Ready"),
        "{log}"
    );
    server.spawn(command.args(["--save", ""]));
    server.wait_logged("Ready to accept");
}
