//! Backups of a cluster: written on any member at one position of the log, and restored into a new
//! cluster.
#![allow(clippy::unwrap_used)]

pub(crate) mod continuous;
mod forks;
mod keys;
mod members;
mod mock_s3;
mod recent;
mod s3;
mod shares;
mod stale;
mod stores;

use std::path::Path;
use std::process::Output;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use holdfast_tests::client::Client;
use holdfast_tests::cluster::{Cluster, Node, Place};
use holdfast_tests::program::run;
use holdfast_tests::server::{Kind, Server};
use holdfast_tests::wait::wait_until;

/// Limit on each part of an answer.
const PATIENCE: Duration = Duration::from_secs(10);

fn restore(file: &Path, dir: &Path) -> Output {
    run(&["--restore", file.to_str().unwrap(), "--dir", dir.to_str().unwrap()])
}

/// Has a node write a backup in the background, and waits for it.
fn back_up(node: &Node) {
    let mut client = node.client();
    let saves = client.info("persistence", "rdb_saves");
    assert!(!client.line("BGSAVE").is_any_error());
    wait_until("the backup is written", || {
        client.info("persistence", "rdb_bgsave_in_progress") == "0"
            && client.info("persistence", "rdb_saves") != saves
    });
    assert_eq!(client.info("persistence", "rdb_last_bgsave_status"), "ok");
}

/// Two keys that each transaction changes together are equal in a backup from any member, which
/// also says where in the log it was taken.
#[test]
fn every_member_writes_a_backup_at_one_position_of_the_log() {
    let mut cluster = Cluster::new(3, &[]);
    let ends = Arc::new(AtomicBool::new(false));
    assert!(cluster.client().line("MSET a 0 b 0").is_ok());
    cluster.settle();
    let (mut writer, stop) = (cluster.client(), Arc::clone(&ends));
    let writing = std::thread::spawn(move || {
        while !stop.load(Ordering::Relaxed) {
            writer.line("MULTI");
            writer.line("INCR a");
            writer.line("INCR b");
            writer.line("EXEC");
        }
    });
    for node in &cluster.nodes {
        back_up(node);
        let file = std::fs::read(node.dir().join("dump.rdb")).unwrap();
        for field in ["raft-cluster-id", "raft-term", "raft-index"] {
            assert!(file.windows(field.len()).any(|part| part == field.as_bytes()), "{field}");
        }
        let parent = tempfile::tempdir().unwrap();
        let place = parent.path().join("restored");
        let done = restore(&node.dir().join("dump.rdb"), &place);
        assert!(done.status.success(), "{done:?}");
        let told = String::from_utf8_lossy(&done.stdout).into_owned();
        assert!(told.contains(&node.info("raft_cluster_id").unwrap()), "{told}");
        let dump = std::fs::read(place.join("dump.rdb")).unwrap();
        let server = Server::start_with_files(Kind::Ours, &[], &[("dump.rdb", &dump[..])]);
        let values = server.client().line("MGET a b").texts();
        assert_eq!(values[0], values[1], "half of a transaction is in the backup");
    }
    ends.store(true, Ordering::Relaxed);
    writing.join().unwrap();
    cluster.assert_alike();
}

#[test]
fn a_backup_founds_a_new_cluster_with_greater_tokens() {
    let mut cluster = Cluster::new(1, &[]);
    let mut client = cluster.client();
    assert!(client.line("SET k v").is_ok());
    let last = token(&mut client, "before");
    assert!(client.line("SAVE").is_ok());
    let backup = cluster.nodes[0].dir().join("dump.rdb");
    // Not into the directory of a member, whether it runs or not.
    let told = restore(&backup, cluster.nodes[0].dir());
    assert!(!told.status.success(), "{told:?}");
    assert!(String::from_utf8_lossy(&told.stderr).contains("another server uses"), "{told:?}");
    cluster.nodes[0].kill();
    let told = restore(&backup, cluster.nodes[0].dir());
    assert!(String::from_utf8_lossy(&told.stderr).contains("holds a member"), "{told:?}");

    let mut node = Node::new(&[]);
    assert_eq!(node.stop(), Some(0));
    // Nothing of a cut file is taken over.
    let whole = std::fs::read(&backup).unwrap();
    let cut = node.dir().join("cut");
    std::fs::write(&cut, &whole[..whole.len() - 9]).unwrap();
    let told = restore(&cut, node.dir());
    assert!(!told.status.success(), "{told:?}");
    assert!(String::from_utf8_lossy(&told.stderr).contains("cannot be restored"), "{told:?}");
    assert!(!node.dir().join("dump.rdb").exists());

    let told = restore(&backup, node.dir());
    assert!(told.status.success(), "{told:?}");
    node.start();
    let mut restored = Cluster::form(std::iter::once(node));
    restored.add(&[]);
    let mut client = restored.client();
    assert_eq!(client.line("GET k").text(), "v");
    end_quarantine(&mut client);
    assert!(token(&mut client, "after") > last + 1_000_000);
    restored.assert_alike();
}

/// Ends the wait that follows the restore of a recent backup, as an operator would.
pub(crate) fn end_quarantine(client: &mut Client) {
    let is_refused = |client: &mut Client| {
        let is_refused = client.line("LOCK.ACQUIRE probe owner 1000").is_error("QUARANTINE");
        client.line("LOCK.RELEASE probe owner");
        is_refused
    };
    assert!(is_refused(client));
    assert!(client.line("CONFIG SET lock-quarantine no").is_ok());
    wait_until("the quarantine is over", || !is_refused(client));
}

/// Takes a lock and returns its token.
fn token(client: &mut Client, key: &str) -> i64 {
    client.line(&format!("LOCK.ACQUIRE {key} owner 100000")).elements()[0].int()
}

/// What `redis-cli --rdb` sends.
#[test]
fn sync_sends_a_snapshot_to_clients_that_want_no_more() {
    let cluster = Cluster::new(2, &[]);
    assert!(cluster.nodes[0].client().line("SET k v").is_ok());
    for node in &cluster.nodes {
        let mut client = node.client();
        assert!(client.line("REPLCONF rdb-only 1").is_ok());
        client.send_raw(b"SYNC\r\nPING\r\n").unwrap();
        let mut header = Vec::new();
        while !header.ends_with(b"\r\n") {
            let next = client.receive_raw(1, PATIENCE);
            assert!(!next.is_empty(), "the server sent only {header:?}");
            header.extend(next);
        }
        let len = String::from_utf8_lossy(&header[1..]).trim().parse::<usize>().unwrap();
        let file = client.receive_raw(len, PATIENCE);
        assert!(file.starts_with(b"REDIS") && file.len() == len, "{} of {len}", file.len());
        assert_eq!(client.read().text(), "PONG");
    }
}

/// Gives a server one of each thing that is no plain key. Returns the id of a lease.
fn furnish(client: &mut Client) -> i64 {
    let lease = client.line("LEASE.GRANT 600000").int();
    let library = "#!lua name=lib\nredis.register_function('seven', function() return 7 end)";
    assert!(!client.cmd(&["FUNCTION", "LOAD", library]).is_any_error());
    let tied = ["t1", "t2", "t3", "t4"].map(|key| format!("SET {key} v LEASE {lease}"));
    let others = [
        "ACL SETUSER alice on >wonder ~* +get",
        "CONFIG SET hash-max-listpack-entries 7",
        "LOCK.ACQUIRE held me 600000",
        "XADD later AT 9000000000000 * f v",
    ];
    for line in others.into_iter().chain(tied.iter().map(String::as_str)) {
        assert!(!client.line(line).is_any_error(), "{line}");
    }
    lease
}

fn assert_furnished(client: &mut Client, lease: i64) {
    assert_eq!(client.line("FCALL seven 0").int(), 7);
    assert_eq!(client.line("CONFIG GET hash-max-listpack-entries").texts()[1], "7");
    assert!(client.line("LOCK.ACQUIRE held you 1000").is_nil());
    assert_eq!(
        [client.line("XLEN later").int(), client.line("XDEL later 9000000000000-0").int()],
        [0, 1]
    );
    assert_eq!(client.line("EXISTS t1 t2 t3 t4").int(), 4);
    assert_eq!(client.line(&format!("LEASE.REVOKE {lease}")).int(), 1);
    assert_eq!(client.line("EXISTS t1 t2 t3 t4").int(), 0);
    assert!(client.line("AUTH alice wonder").is_ok());
}

#[test]
fn a_file_has_users_settings_and_leases_at_any_number_of_groups() {
    for groups in [1, 4] {
        let cluster = Cluster::with_groups(&[Place::default()], groups, &[]);
        let mut client = cluster.nodes[0].client();
        let lease = furnish(&mut client);
        assert!(
            client.line(&format!("LEASE.RENEW {lease}")).int() > 0 && client.line("SAVE").is_ok()
        );
        let mut node = Node::unstarted(&Place::default(), &Vec::new());
        assert!(restore(&cluster.nodes[0].dir().join("dump.rdb"), node.dir()).status.success());
        node.start();
        let mut restored = Cluster::form(std::iter::once(node));
        wait_until("the log has the users", || {
            !restored.nodes[0].dir().join("restored.acl").exists()
        });
        restored.add(&[]);
        assert_furnished(&mut restored.nodes[1].client(), lease);
    }
}

#[test]
fn what_changes_after_the_reply_of_bgsave_is_not_in_the_file() {
    for founding in [None, Some("RAFT.CLUSTER INIT"), Some("RAFT.CLUSTER INIT GROUPS 2")] {
        let node = Node::new(if founding.is_some() { &[] } else { &["--raft", "no"] });
        assert!(founding.is_none_or(|line| !node.operate(line).is_any_error()));
        let mut client = node.client();
        for _ in 0..8 {
            wait_until("it takes writes", || client.succeeds("SET key saved-value"));
            assert!(!client.line("BGSAVE").is_any_error());
            assert_eq!(client.line("DEL key").int(), 1);
            wait_until("the file is written", || {
                client.info("persistence", "rdb_bgsave_in_progress") == "0"
            });
            let file = std::fs::read(node.dir().join("dump.rdb")).unwrap();
            assert!(String::from_utf8_lossy(&file).contains("saved-value"), "{founding:?}");
        }
    }
}
