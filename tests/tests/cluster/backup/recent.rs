//! After the restore of a recent backup, the locks that it lacks may still be held.

use std::path::Path;

use holdfast_tests::client::Client;
use holdfast_tests::cluster::{Cluster, Node, Place};
use holdfast_tests::program::{run, succeeded};
use holdfast_tests::server::{Kind, Server};
use holdfast_tests::wait::wait_until;

use super::{end_quarantine, restore, token};

#[track_caller]
fn assert_waits_a_minute_at_most(client: &mut Client) {
    let reply = client.line("LOCK.ACQUIRE job second 60000");
    assert!(reply.is_error("QUARANTINE"), "{reply:?}");
    let left_ms: u64 = reply.text().split(' ').nth(1).unwrap().parse().unwrap();
    assert!(left_ms <= 60_000, "{reply:?}");
    assert!(client.line("SET other value").is_ok());
}

fn server_from(file: &Path) -> Server {
    let mut server = Server::start(Kind::Ours, &[]);
    server.kill();
    succeeded(&restore(file, server.dir()));
    server.start_again(&[]).unwrap();
    server
}

#[test]
fn a_restored_cluster_serves_at_once_and_refuses_locks_under_every_leader() {
    let mut node = Node::unstarted(&Place::default(), &Vec::new());
    let url = format!("file://{}/store", node.dir().display());
    let mut old = Cluster::new(1, &["--backup-url", &url]);
    wait_until("there is a backup", || run(&["--list-backups", &url]).status.success());
    let held = token(&mut old.client(), "job");
    old.nodes[0].kill();
    let told = succeeded(&run(&["--restore", &url, "--dir", node.dir().to_str().unwrap()]));
    assert!(told.contains("none is granted for the next 60 s"), "{told}");
    node.start();
    let mut new = Cluster::form(std::iter::once(node));
    // The backup may have got the lock in its last moment.
    new.client().line("DEL job");
    assert_waits_a_minute_at_most(&mut new.client());
    new.add(&[]);
    assert!(new.nodes[0].operate("RAFT.TRANSFER_LEADER 2").text().starts_with("OK"));
    wait_until("the new member leads", || new.leader() == 1);
    assert_waits_a_minute_at_most(&mut new.client());
    end_quarantine(&mut new.nodes[0].client());
    assert!(token(&mut new.client(), "job") > held);
    new.assert_alike();
}

#[test]
fn a_restored_server_waits_across_restarts_until_it_is_told_not_to() {
    let old = Server::start(Kind::Ours, &[]);
    assert!(old.client().line("SAVE").is_ok());
    let held = token(&mut old.client(), "job");
    let mut new = server_from(&old.dir().join("dump.rdb"));
    assert_waits_a_minute_at_most(&mut new.client());
    assert_ne!(new.client().info("locks", "locks_quarantine_left_ms"), "0");
    new.start_again(&[]).unwrap();
    assert_waits_a_minute_at_most(&mut new.client());
    new.start_again(&["--lock-quarantine", "no"]).unwrap();
    new.start_again(&[]).unwrap();
    assert!(token(&mut new.client(), "job") > held);
}

#[test]
fn the_wait_ends_by_itself_and_an_old_backup_causes_none() {
    let old = Server::start(Kind::Ours, &[]);
    let now_s: u64 = old.client().line("TIME").elements()[0].text().parse().unwrap();
    let backup_of = |age_s: u64| {
        let file = old.dir().join("backup.rdb");
        // An RDB file that has only its time, and no checksum.
        let time = (now_s - age_s).to_string();
        let bytes = [b"REDIS0009\xfa\x05ctime\x0a", time.as_bytes(), b"\xff", &[0; 8]].concat();
        std::fs::write(&file, bytes).unwrap();
        file
    };
    let recent = server_from(&backup_of(115));
    wait_until("the wait is over", || {
        !recent.client().line("LOCK.ACQUIRE job owner 1000").is_any_error()
    });
    let stale = server_from(&backup_of(121));
    assert!(token(&mut stale.client(), "job") > 0);
}
