//! What a server keeps when it is told nothing, or little, also in a directory that others use.
#![allow(clippy::unwrap_used)]

use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::path::Path;
use std::process::Command;
use std::time::Duration;

use holdfast_tests::client::Client;
use holdfast_tests::process::{Process, signal};
use holdfast_tests::server::{Kind, Server, free_port, is_available};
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
            let cache = Bare::spawn(dir.dir(), &["--save", ""]);
            assert_eq!(cache.client().line("DBSIZE").int(), 0, "{args:?}");
        }
    }
}

#[test]
fn the_data_follows_to_another_port_only_after_an_orderly_stop() {
    for args in [&[][..], &["--appendonly", "no"], &["--dbfilename", "test.rdb"]] {
        for end in ["KILL", "SHUTDOWN NOSAVE"] {
            let dir = Process::new("the working directory");
            let mut first = Bare::spawn(dir.dir(), args);
            assert!(first.client().line("SET report worker-1 NX PX 600000").is_ok());
            assert_eq!(first.process.stop(), Some(0));

            let second = Bare::spawn(dir.dir(), args);
            assert!(second.client().line("SET report worker-2 NX PX 600000").is_nil(), "{args:?}");
            // As `redis-cli shutdown` does, this waits only for the connection to close.
            let mut client = second.client();
            client.send(&["SHUTDOWN"]).unwrap();
            assert!(client.closed_within(Duration::from_secs(30)));

            let mut third = Bare::spawn(dir.dir(), args);
            assert_eq!(third.client().line("GET report").text(), "worker-1", "{args:?}");
            match end {
                "KILL" => third.process.kill(),
                _ => third.client().send(&["SHUTDOWN", "NOSAVE"]).unwrap(),
            }
            wait_until("it ends", || !third.process.is_alive());

            let fourth = Bare::spawn(dir.dir(), args);
            assert_eq!(fourth.client().line("DBSIZE").int(), 0, "{args:?} {end}");
            fourth.process.wait_logged(&format!("the data of the server with port {}", third.port));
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
fn a_redis_that_runs_in_the_working_directory_can_start_again() {
    if !is_available(Kind::Oracle) {
        return;
    }
    for args in [["--appendonly", "yes"], ["--save", "3600 1"]] {
        let mut redis = Server::start(Kind::Oracle, &args);
        assert!(redis.client().line("SET k v").is_ok() && redis.client().line("SAVE").is_ok());
        let mut ours = Bare::spawn(redis.dir(), &[]);
        ours.process.wait_logged("stop it first");
        wait_until("it ends", || !ours.process.is_alive());
        redis.start_again(&args).unwrap();
        assert_eq!(redis.client().line("GET k").text(), "v");
        assert_eq!(redis.stop(), Some(0));
        assert_eq!(ours.start_again().line("GET k").text(), "v");
    }
}

#[test]
fn a_script_by_the_name_of_redis_is_not_taken_for_it() {
    let dir = Process::new("the working directory");
    let (script, port) = (dir.dir().join("redis-server"), free_port());
    // Another process writes it, or a test that forks meanwhile could keep it from being run.
    let write = r#"printf '#!/bin/sh\n"$@"\nexit $?\n' >"$0"; chmod +x "$0""#;
    assert!(Command::new("sh").args(["-c", write]).arg(&script).status().unwrap().success());
    let mut command = Command::new(script);
    command.current_dir(dir.dir()).arg(Kind::Ours.binary().unwrap());
    command.args(["--port", &port.to_string(), "--bind", "127.0.0.1"]);
    let mut server = Bare { process: Process::new("a script"), command, port };
    server.start_again().send(&["SHUTDOWN"]).unwrap();
    assert_eq!(server.process.wait_exit(Duration::from_secs(30)), Some(0));
}

#[test]
fn a_replica_leaves_the_directory_to_its_source_that_starts_later() {
    let dir = Process::new("the working directory");
    let mut source = Bare::spawn(dir.dir(), &[]);
    assert!(source.client().line("SET k v").is_ok());
    assert_eq!(source.process.stop(), Some(0));
    let replica = Bare::spawn(dir.dir(), &["--replicaof", "127.0.0.1", &source.port.to_string()]);
    assert_eq!(replica.client().line("DBSIZE").int(), 0);
    assert_eq!(source.start_again().line("GET k").text(), "v");
}

#[test]
fn a_backup_that_is_opened_by_its_name_keeps_it() {
    let dir = Process::new("the working directory");
    let mut writer = Bare::spawn(dir.dir(), &["--save", "", "--dbfilename", "monday.rdb"]);
    assert!(writer.client().line("SET k v").is_ok() && writer.client().line("SAVE").is_ok());
    assert_eq!(writer.process.stop(), Some(0));
    let reader = Bare::spawn(dir.dir(), &["--dir", ".", "--dbfilename", "monday.rdb"]);
    assert_eq!(reader.client().line("GET k").text(), "v");
    assert!(dir.dir().join("monday.rdb").exists());
}

/// The command for a server that the modes of files bind.
fn without_rights(working_dir: &Path, port: u16) -> Command {
    // Root ignores the modes of files unless it gives up that right.
    let prefix: &[&str] = match rustix::process::geteuid().is_root() {
        true => &["setpriv", "--bounding-set", "-dac_override,-dac_read_search"],
        false => &["env"],
    };
    let mut command = Command::new(prefix[0]);
    command.args(&prefix[1..]).arg(Kind::Ours.binary().unwrap()).current_dir(working_dir);
    command.args(["--port", &port.to_string(), "--bind", "127.0.0.1"]);
    command
}

#[test]
fn a_directory_that_cannot_be_written_stops_the_start_and_both_remedies_are_named() {
    let dir = Process::new("the working directory");
    fs::set_permissions(dir.dir(), fs::Permissions::from_mode(0o555)).unwrap();
    let mut server = Process::new("a server without rights");
    let mut command = without_rights(dir.dir(), free_port());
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

#[test]
fn a_cache_starts_beside_the_files_of_another_user() {
    let dir = Process::new("the working directory");
    let mut owner = Bare::spawn(dir.dir(), &[]);
    for line in ["SET k v", "LOCK.ACQUIRE lock owner 1", "SAVE"] {
        assert!(!owner.client().line(line).is_any_error(), "{line}");
    }
    assert_eq!(owner.process.stop(), Some(0));
    let set_modes = |mode| {
        for entry in fs::read_dir(dir.dir()).unwrap() {
            fs::set_permissions(entry.unwrap().path(), fs::Permissions::from_mode(mode)).unwrap();
        }
    };
    set_modes(0);
    for args in [&["--save", ""][..], &["--save", "", "--dir", "."]] {
        let mut command = without_rights(dir.dir(), owner.port);
        command.args(args);
        let mut cache = Bare { process: Process::new("a cache"), command, port: owner.port };
        assert!(cache.start_again().line("SET k other NX").is_ok(), "{args:?}");
        assert_eq!(cache.process.stop(), Some(0));
    }
    set_modes(0o700);
    assert_eq!(owner.start_again().line("GET k").text(), "v");
}

#[test]
fn a_start_in_the_background_fails_with_its_reason_or_ends_once_the_server_is_ready() {
    let dir = Process::new("the working directory");
    let port = free_port();
    let start = |args: &[&str]| {
        without_rights(dir.dir(), port).args(["--daemonize", "yes"]).args(args).output().unwrap()
    };
    let assert_fails = |args: &[&str], reason| {
        let output = start(args);
        let told = String::from_utf8_lossy(&output.stderr);
        assert!(!output.status.success() && told.contains(reason), "{args:?}: {output:?}");
    };
    fs::set_permissions(dir.dir(), fs::Permissions::from_mode(0o555)).unwrap();
    assert_fails(&[], "Name a writable directory");
    assert_fails(&["--save", "", "--logfile", "server.log"], "Can't open the log file");
    fs::set_permissions(dir.dir(), fs::Permissions::from_mode(0o700)).unwrap();
    fs::write(dir.dir().join("damaged.rdb"), "REDIS0009").unwrap();
    assert_fails(&["--dbfilename", "damaged.rdb"], "damaged.rdb cannot be loaded");

    // A member does not wait for the others.
    let raft_port = free_port();
    let peers = [raft_port, free_port(), free_port()].map(|port| format!("127.0.0.1:{port}"));
    let member =
        ["--raft", "yes", "--raft-port", &raft_port.to_string(), "--raft-peers", &peers.join(" ")];
    for args in [&[][..], &member] {
        let output = start(args);
        assert!(output.status.success(), "{output:?}");
        let mut client = Client::connect(([127, 0, 0, 1], port).into()).unwrap();
        let pid = client.info("server", "process_id");
        let second = start(&["--save", ""]);
        signal(pid.parse().unwrap(), "KILL");
        assert!(!second.status.success(), "the port is taken: {second:?}");
        wait_until("it has ended", || Client::connect(([127, 0, 0, 1], port).into()).is_err());
    }
}
