//! Raft directories of protocol 4 open with their unconfirmed jobs.
//!
//! The snapshot keeps `a` and `b`. The log keeps `c` and the member `m`, confirms `f`, and puts `e` back.

use std::path::Path;
use std::time::Duration;

use holdfast_tests::cluster::{Node, Place};
use holdfast_tests::wait::{wait_until, wait_until_within};

use super::data::{pack, unpack, wait_until_serving};
use super::folders;

const ARCHIVE: &str = "data/jobs.tar.gz";
/// The first release that wrote protocol 4.
const FIRST: usize = 8;

pub(super) fn record(program: &Path, folder: &Path) {
    let place = Place { program: Some(program.to_owned()), ..Place::default() };
    let mut node = Node::at(&place, &["--redeliver-keys", "queue:*"]);
    assert!(!node.operate("RAFT.CLUSTER INIT").is_any_error());
    wait_until_serving(&node);
    let wait_for = |field: &str, value: &str| {
        wait_until(&format!("{field} is {value}"), || node.client().info("stats", field) == value);
    };
    wait_for("redelivery", "on");
    let mut client = node.client();
    client.line("RPUSH queue:list a b c d e f");
    client.line("ZADD queue:set 1.5 m");
    let _in_snapshot = node.stuck_client(&["LPOP queue:list 2"]);
    wait_for("unconfirmed_jobs", "2");
    let popped = node.number("raft_applied_index");
    client.line("BGREWRITEAOF");
    wait_until("the snapshot is written", || node.number("raft_snapshot_index") >= popped);

    assert_eq!(client.line("RPOP queue:list").text(), "f");
    wait_for("unconfirmed_jobs", "2");
    let _in_log = node.stuck_client(&["LPOP queue:list", "ZPOPMIN queue:set"]);
    let leaving = node.stuck_client(&["RPOP queue:list"]);
    wait_for("unconfirmed_jobs", "5");
    drop(leaving);
    wait_for("returned_jobs", "1");
    node.kill();
    pack(&node, &folder.join(ARCHIVE));
}

#[test]
fn raft_directories_with_unconfirmed_jobs_open() {
    let earliest = Path::new(env!("CARGO_MANIFEST_DIR")).join("releases/protocol-4");
    let open = |folder: &Path| {
        let mut node = Node::new(&[]);
        node.kill();
        unpack(&node, &folder.join(ARCHIVE));
        node.start();
        node
    };
    let nodes: Vec<_> = folders()[FIRST..].iter().chain([&earliest]).map(|it| open(it)).collect();
    for node in nodes {
        wait_until_serving(&node);
        let client = &mut node.client();
        // They wait about 10 s for a confirmation.
        wait_until_within(Duration::from_secs(30), "the jobs return", || {
            client.info("stats", "returned_jobs") == "5"
        });
        assert_eq!(client.line("LRANGE queue:list 0 -1").texts(), ["a", "b", "c", "d", "e"]);
        assert_eq!(client.line("ZSCORE queue:set m").text(), "1.5");
        assert_eq!(client.info("stats", "unconfirmed_jobs"), "0");
    }
}
