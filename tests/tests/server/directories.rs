//! Data directories: one process at a time, files readable only by their owner, and no start that
//! would ignore existing data.
#![allow(clippy::unwrap_used)]

use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::process::{Command, Output, Stdio};

use holdfast_tests::process::Process;
use holdfast_tests::server::{Kind, Server, free_port};
use holdfast_tests::wait::{TIME_LIMIT, is_true_within, wait_until};

fn text(path: &Path) -> String {
    path.to_str().unwrap().to_owned()
}

/// Runs a second server in `dir` until it ends.
fn second(dir: &Path, args: &[&str]) -> Output {
    let socket = text(&dir.join("second.sock"));
    let mut child = Command::new(Kind::Ours.binary().unwrap())
        .args(["--port", "0", "--raft-port", "1", "--unixsocket", &socket, "--dir", &text(dir)])
        .args(args)
        .stdout(Stdio::piped())
        .spawn()
        .unwrap();
    // If the server starts against expectation, it would never end.
    let _ = is_true_within(TIME_LIMIT, || child.try_wait().unwrap().is_some());
    let _ = child.kill();
    child.wait_with_output().unwrap()
}

fn refused(output: &Output, by: u32) {
    let told = String::from_utf8_lossy(&output.stdout).into_owned();
    assert!(!output.status.success(), "{told}");
    assert!(told.contains("another server uses this directory"), "{told}");
    assert!(told.contains(&format!("process {by}")), "{told}");
}

fn names(dir: &Path) -> Vec<String> {
    let mut names: Vec<String> =
        fs::read_dir(dir).unwrap().map(|e| e.unwrap().file_name().into_string().unwrap()).collect();
    names.sort();
    names
}

#[test]
fn of_two_servers_that_keep_state_in_one_directory_the_second_does_not_start() {
    for first in [&["--raft", "yes"][..], &["--appendonly", "yes"], &["--save", "3600 1"]] {
        let mut server = Server::start(Kind::Ours, first);
        let dir = server.dir().to_owned();
        if first[0] == "--raft" {
            assert!(!server.client().line("RAFT.CLUSTER INIT").is_any_error());
        }
        for other in [&["--raft", "yes"][..], &["--appendonly", "yes"], &["--save", "60 1"]] {
            // If a member's data exists, a server without Raft is also refused because of that.
            refused(&second(&dir, other), server.pid());
        }
        if first[0] == "--appendonly" {
            let repair = Command::new(Kind::Ours.binary().unwrap())
                .args(["--repair-journal", &text(&dir.join("appendonlydir"))])
                .output()
                .unwrap();
            let told = String::from_utf8_lossy(&repair.stderr).into_owned();
            assert!(!repair.status.success() && told.contains("is held by process"), "{told}");
        }
        // The lock on the directory ends with the process, even after a crash.
        server.crash();
        server.start_again(first).unwrap();
    }
}

#[test]
fn servers_that_write_no_file_run_in_one_directory_until_one_grants_a_lock_or_saves() {
    let first = Server::start(Kind::Ours, &[]);
    let dir = text(first.dir());
    let other = Server::start(Kind::Ours, &["--dir", &dir]);
    assert!(first.client().line("SET key first").is_ok());
    assert!(other.client().line("SET key other").is_ok());
    assert_eq!(names(first.dir()), ["log"], "nothing is written unasked");
    assert!(other.client().line("SAVE").is_ok());
    // No server overwrites the snapshot or the locks of another one.
    let held = format!("process {}", other.pid());
    for words in [
        &["SAVE"][..],
        &["LOCK.ACQUIRE", "lock", "owner", "1000"],
        &["CONFIG", "SET", "appendonly", "yes"],
        &["CONFIG", "SET", "save", "60 1"],
    ] {
        let reply = first.client().cmd(words);
        assert!(reply.is_any_error() && reply.text().contains(&held), "{words:?}: {reply:?}");
    }
    assert_eq!(first.client().line("CONFIG GET appendonly").elements()[1].text(), "no");
    assert!(!other.client().line("LOCK.ACQUIRE lock owner 60000").is_any_error());
    // A new server would take over the quarantine and the tokens of the running one.
    refused(&second(first.dir(), &["--save", ""]), other.pid());
    drop(other);
    // This server does not know the tokens that the other one granted.
    let reply = first.client().line("LOCK.ACQUIRE lock owner 1000");
    assert!(reply.text().contains("another server has granted locks"), "{reply:?}");
}

#[test]
fn a_members_data_is_not_started_without_raft() {
    let mut server = Server::start(Kind::Ours, &["--raft", "yes"]);
    let mut c = server.client();
    assert!(!c.line("RAFT.CLUSTER INIT").is_any_error());
    assert!(c.line("SET key value").is_ok());
    let log = server.start_again(&[]).unwrap_err();
    assert!(log.contains("holds the data of a cluster's member"), "{log}");
    assert!(log.contains("--raft yes"), "{log}");
    server.start_again(&["--raft", "yes"]).unwrap();
    let mut c = server.client();
    wait_until("the member leads and has its key", || c.line("GET key").text() == "value");
    // A node that was never in a cluster has no data that could be lost.
    let mut server = Server::start(Kind::Ours, &["--raft", "yes"]);
    server.start_again(&[]).unwrap();
}

fn modes(dir: &Path, found: &mut Vec<(PathBuf, u32)>) {
    for entry in fs::read_dir(dir).unwrap() {
        let path = entry.unwrap().path();
        let meta = fs::metadata(&path).unwrap();
        found.push((path.clone(), meta.permissions().mode() & 0o777));
        if meta.is_dir() {
            modes(&path, found);
        }
    }
}

#[test]
fn files_of_state_are_the_servers_alone() {
    let acl = ["--aclfile", "users.acl"];
    let files: &[(&str, &[u8])] = &[("users.acl", b"user default on nopass ~* &* +@all\n")];
    for args in [&["--appendonly", "yes", "--save", "3600 1"][..], &["--raft", "yes"]] {
        let server = Server::start_with_files(Kind::Ours, &[args, &acl].concat(), files);
        fs::set_permissions(server.dir().join("users.acl"), fs::Permissions::from_mode(0o640))
            .unwrap();
        let mut c = server.client();
        let raft = args[0] == "--raft";
        if raft {
            assert!(!c.line("RAFT.CLUSTER INIT").is_any_error());
        } else {
            assert!(c.line("SAVE").is_ok());
            assert!(!c.line("BGREWRITEAOF").is_any_error());
        }
        assert!(!c.line("LOCK.ACQUIRE lock owner 1000").is_any_error());
        assert!(c.line("ACL SAVE").is_ok());
        let mut found = Vec::new();
        modes(server.dir(), &mut found);
        assert!(found.len() > 5, "{found:?}");
        for (path, mode) in found {
            let name = path.file_name().unwrap().to_str().unwrap();
            let expected = match name {
                // The log belongs to the test harness.
                "log" if path.is_file() => continue,
                "users.acl" => 0o640,
                _ if path.is_dir() => 0o700,
                _ => 0o600,
            };
            assert_eq!(mode, expected, "{}: {mode:o}", path.display());
        }
    }
}

/// As after a start by root, whose files the service's user cannot open.
#[test]
fn a_start_that_may_not_open_a_file_names_it() {
    // Root ignores the modes of files unless it gives up that right.
    let powerless = ["setpriv", "--bounding-set", "-dac_override,-dac_read_search"];
    let can_give_up = Command::new(powerless[0]).args(&powerless[1..]).arg("true").output();
    let prefix =
        if can_give_up.is_ok_and(|of| of.status.success()) { &powerless[..] } else { &["env"] };
    for args in [["--appendonly", "yes"], ["--save", "3600 1"], ["--raft", "yes"]] {
        let mut server = Server::start(Kind::Ours, &args);
        let mut c = server.client();
        c.line("RAFT.CLUSTER INIT");
        for line in ["LOCK.ACQUIRE lock owner 1", "SAVE", "BGREWRITEAOF"] {
            assert!(!c.line(line).is_any_error(), "{line}");
        }
        wait_until("the snapshot is written", || match args[0] {
            "--raft" => c.info("raft", "raft_snapshot_index") != "0",
            _ => c.info("persistence", "aof_rewrites") == "1",
        });
        assert_eq!(server.stop(), Some(0));
        let (mut found, mut refusals) = (Vec::new(), 0);
        modes(server.dir(), &mut found);
        for (path, mode) in found {
            if fs::set_permissions(&path, fs::Permissions::from_mode(0o0)).is_err() {
                // An earlier start has removed it.
                continue;
            }
            let mut start = Process::new("a server without rights");
            let mut command = Command::new(prefix[0]);
            command.args(&prefix[1..]).arg(Kind::Ours.binary().unwrap()).args(args);
            command.args(["--bind", "127.0.0.1", "--dir", &text(server.dir())]);
            for port in ["--port", "--raft-port"] {
                command.args([port, &free_port().to_string()]);
            }
            start.spawn(&mut command);
            wait_until("it serves or ends", || {
                !start.is_alive() || start.log().contains("Ready to accept")
            });
            if !start.is_alive() {
                refusals += 1;
                assert!(start.log().contains(&text(&path)), "{}: {}", path.display(), start.log());
            }
            start.kill();
            let _ = fs::set_permissions(&path, fs::Permissions::from_mode(mode));
        }
        if refusals == 0 {
            return holdfast_tests::skip::unsupported("the modes of files do not bind this user");
        }
    }
}

/// Otherwise a power failure could take a directory away, with all that was synced in it.
#[test]
fn a_new_directory_is_synced_in_its_parent_before_its_files() {
    let Ok(probe) = Command::new("strace").arg("true").output() else {
        return holdfast_tests::skip::missing_tool("strace is missing");
    };
    if !probe.status.success() {
        return holdfast_tests::skip::unsupported("strace may not trace a process here");
    }
    let modes: [(&[&str], &str); 2] =
        [(&["--appendonly", "yes"], "appendonlydir"), (&["--raft", "yes"], "raft")];
    for (args, name) in modes {
        let mut server = Process::new("a traced server");
        let dir = server.dir().canonicalize().unwrap();
        let [port, raft_port] = [(); 2].map(|()| free_port());
        let mut command = Command::new("strace");
        // With -D the server is the child, so it ends with the test.
        command.args([
            "-D",
            "-f",
            "-y",
            "-e",
            "trace=mkdir,mkdirat,fsync,fdatasync",
            "-o",
            "trace",
        ]);
        command.arg(Kind::Ours.binary().unwrap()).args(args).args(["--bind", "127.0.0.1"]);
        command.args(["--port", &port.to_string(), "--raft-port", &raft_port.to_string()]);
        server.spawn(command.current_dir(&dir));
        server.wait_logged("Ready to accept connections");
        let client = holdfast_tests::client::Client::connect(([127, 0, 0, 1], port).into());
        client.unwrap().line("RAFT.CLUSTER INIT");
        let (inside, mut trace) = (format!("<{}/{name}/", dir.display()), String::new());
        wait_until("a file in it is synced", || {
            trace = fs::read_to_string(dir.join("trace")).unwrap();
            trace.contains(&inside)
        });
        let (_, after) = trace.split_once(&format!("/{name}\"")).unwrap();
        let (between, _) = after.split_once(&inside).unwrap();
        assert!(between.contains(&format!("<{}>", dir.display())), "{trace}");
    }
}
