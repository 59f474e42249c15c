//! Unconfirmed jobs whose keys expire, or are deleted.
#![allow(clippy::unwrap_used)]

use std::time::Duration;

use holdfast_tests::client::Client;
use holdfast_tests::cluster::{Cluster, Node};
use holdfast_tests::server::{Kind, Server};
use holdfast_tests::wait::{wait_until, wait_until_within};

/// The beginning of the year 2100, in Unix seconds.
const LATE: i64 = 4_102_444_800;

fn run(client: &mut Client, lines: &[&str]) {
    lines.iter().for_each(|line| assert!(!client.line(line).is_any_error(), "{line}"));
}

fn wait_for_unconfirmed(client: &mut Client, count: usize) {
    wait_until_within(Duration::from_secs(40), &format!("{count} jobs are unconfirmed"), || {
        client.info("stats", "unconfirmed_jobs") == count.to_string()
    });
}

fn expiry(client: &mut Client, key: &str) -> i64 {
    client.cmd(&["EXPIRETIME", key]).int()
}

#[test]
fn a_job_follows_the_expiry_of_its_key() {
    let mut cluster = Cluster::new(2, &[]);
    let client = &mut cluster.client();
    let names = ["emptied", "extended", "persisted", "renewed", "expired"];
    for (name, jobs) in names.into_iter().zip(["a", "a b", "a b", "a", "a b"]) {
        let expire = format!("EXPIREAT queue:{name} {LATE}");
        run(client, &[&format!("RPUSH queue:{name} {jobs}"), &expire]);
    }
    let pops = names.map(|name| format!("BLPOP none queue:{name} 0"));
    let worker = cluster.nodes[1].stuck_client(&pops.each_ref().map(String::as_str));
    wait_for_unconfirmed(client, 5);
    run(
        client,
        &[
            &format!("EXPIREAT queue:extended {}", LATE + 1),
            "LTRIM queue:extended 1 0",
            "PERSIST queue:persisted",
            "LTRIM queue:persisted 1 0",
            "RPUSH queue:renewed b",
            "PEXPIRE queue:expired 1",
        ],
    );
    wait_until("the key expires", || expiry(client, "queue:expired") == -2);
    drop(worker);
    wait_for_unconfirmed(client, 0);
    let found = names.map(|name| expiry(client, &format!("queue:{name}")));
    assert_eq!(found, [LATE, LATE + 1, -1, -1, -2]);
    assert_eq!(client.line("LRANGE queue:renewed 0 -1").texts(), ["a", "b"]);
    assert_eq!(client.info("stats", "returned_jobs"), "4");
    cluster.assert_alike();
}

#[test]
fn deleting_a_key_drops_its_jobs_even_if_their_pop_has_emptied_it() {
    let mut cluster = Cluster::new(2, &[]);
    let client = &mut cluster.client();
    let keys = [1, 2, 3, 4, 5, 6].map(|nth| format!("queue:{nth}"));
    keys.iter().for_each(|key| run(client, &[&format!("RPUSH {key} job")]));
    let pops = keys.each_ref().map(|key| format!("LPOP {key}"));
    let worker = cluster.nodes[1].stuck_client(&pops.each_ref().map(String::as_str));
    wait_for_unconfirmed(client, 6);
    assert_eq!(client.line("DEL queue:1").int(), 0);
    run(client, &["MULTI", "UNLINK queue:2", "RPUSH queue:2 newer", "EXEC"]);
    run(client, &["EVAL redis.call('del','queue:3') 0", "DELEX queue:4"]);
    run(client, &["RPUSH queue:5 newer", "EXPIRE queue:5 0"]);
    run(client, &["SELECT 1", "DEL queue:6", "SELECT 0"]);
    cluster.nodes.iter().for_each(|node| wait_for_unconfirmed(&mut node.client(), 1));
    drop(worker);
    wait_for_unconfirmed(client, 0);
    assert_eq!(keys.map(|key| client.cmd(&["LLEN", &key]).int()), [0, 1, 0, 0, 0, 1]);
    cluster.assert_alike();
}

#[test]
fn deadlines_outlast_a_restart_from_a_snapshot_and_from_the_log() {
    let mut cluster = Cluster::new(1, &[]);
    let node = &cluster.nodes[0];
    let client = &mut node.client();
    run(client, &["ZADD queue:saved 1 a", "RPUSH queue:logged a"]);
    run(
        client,
        &[&format!("EXPIREAT queue:saved {LATE}"), &format!("EXPIREAT queue:logged {LATE}")],
    );
    let _saved = node.stuck_client(&["ZPOPMIN queue:saved"]);
    wait_for_unconfirmed(client, 1);
    run(client, &["SET committed 1"]);
    let last = node.number("raft_applied_index");
    client.line("BGREWRITEAOF");
    wait_until("the snapshot is written", || node.number("raft_snapshot_index") >= last);
    let _logged = node.stuck_client(&["RPOP queue:logged"]);
    wait_for_unconfirmed(client, 2);
    run(client, &["SET committed 2"]);

    cluster.nodes.iter_mut().for_each(|node| node.kill());
    cluster.nodes.iter_mut().for_each(Node::start);
    let client = &mut cluster.client();
    wait_until_within(Duration::from_secs(40), "the jobs return", || {
        client.info("stats", "returned_jobs") == "2"
    });
    assert_eq!(["queue:saved", "queue:logged"].map(|key| expiry(client, key)), [LATE; 2]);
}

/// The dump keeps a job of each key. `queue:late` expires at [`LATE`], `queue:past` has expired, and `queue:plain` never does.
#[test]
fn a_dump_with_deadlines_of_format_1_opens() {
    let dump = include_bytes!("../../../releases/job-deadlines-1.rdb.bin");
    let server = Server::start_with_files(Kind::Ours, &[], &[("dump.rdb", dump)]);
    let client = &mut server.client();
    let found = ["queue:late", "queue:past", "queue:plain"].map(|key| expiry(client, key));
    assert_eq!(found, [LATE, -2, -1]);
}
