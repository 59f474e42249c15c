//! The data of the releases needs no more memory than `tests/releases/memory.txt` allows. Otherwise a server near
//! its `maxmemory` would evict keys after an upgrade.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use holdfast_tests::client::{Client, encode};
use holdfast_tests::cluster::{Node, Place};
use holdfast_tests::wait::{is_true_within, wait_until};
use holdfast_tests::wire::Reply;

/// One key is too small for the allocator's count, so this many copies are measured.
const COPIES: i64 = 10_000;
/// The random hash seed moves the size of the tables by up to this many bytes for each key.
const NOISE: i64 = 4;
/// So few commands are sent at once that no buffer grows.
const BATCH: i64 = 20;
const SWEEP_LIMIT: Duration = Duration::from_secs(5);

fn releases() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("releases")
}

fn open(release: &str, fixture: &str) -> Node {
    let mut node = Node::unstarted(&Place::default(), &Vec::new());
    let archive = releases().join(format!("{release}/data/{fixture}.tar.gz"));
    let mut tar = Command::new("tar");
    tar.args(["--no-same-owner", "-xzf"]).arg(archive).current_dir(node.dir());
    assert!(tar.status().unwrap().success(), "{tar:?}");
    node.set_args(match fixture {
        "rdb" => &["--raft", "no", "--worker-threads", "1", "--databases", "256"],
        "journal" => &["--raft", "no", "--appendonly", "yes"],
        _ => &[],
    });
    node.start();
    wait_until("all groups serve", || !node.operate("DBSIZE").is_any_error());
    node
}

fn usage_of_all(client: &mut Client) -> i64 {
    let keys = client.line("KEYS *").texts();
    assert!(!keys.is_empty());
    keys.iter().map(|key| client.cmd(&["MEMORY", "USAGE", key, "SAMPLES", "0"]).int()).sum()
}

fn counted(client: &mut Client) -> i64 {
    let info = client.line("INFO memory").text();
    let field = |name| -> i64 {
        info.lines().find_map(|line| line.strip_prefix(name)?.parse().ok()).unwrap()
    };
    field("used_memory:") - field("mem_not_counted_for_evict:")
}

/// The copies stay in the empty database `db`, because memory is freed in the background.
fn counted_per_copy(client: &mut Client, key: &str, db: usize) -> i64 {
    let Reply::Bulk(value) = client.cmd(&["DUMP", key]) else { panic!("no key {key}") };
    let ttl = client.cmd(&["PTTL", key]).int().max(0).to_string();
    let copy = |nth: i64| {
        encode(&[b"RESTORE".as_slice(), nth.to_string().as_bytes(), ttl.as_bytes(), &value])
    };
    assert!(client.line(&format!("SELECT {db}")).is_ok());
    let before = counted(client);
    for first in (0..COPIES).step_by(BATCH as usize) {
        client.send_raw(&Vec::from_iter((first..first + BATCH).flat_map(copy))).unwrap();
        assert!((0..BATCH).all(|_| client.read().is_ok()), "{key}");
    }
    (counted(client) - before) / COPIES
}

#[test]
fn released_data_needs_no_more_memory() {
    let limits = fs::read_to_string(releases().join("memory.txt")).unwrap();
    let mut node = None;
    let mut grown = Vec::new();
    for (db, line) in (16..).zip(limits.lines().filter(|line| !line.starts_with('#'))) {
        let (what, limit) = line.rsplit_once(' ').unwrap();
        let limit: i64 = limit.parse().unwrap();
        let (bytes, noise) = match what.trim().split_once('/') {
            Some((release, fixture)) => {
                let client = &mut node.insert(open(release, fixture)).client();
                // Fields that have expired count until the leader has swept them.
                let _ = is_true_within(SWEEP_LIMIT, || usage_of_all(client) <= limit);
                (usage_of_all(client), 0)
            }
            None => {
                (counted_per_copy(&mut node.as_ref().unwrap().client(), what.trim(), db), NOISE)
            }
        };
        if bytes > limit + noise {
            grown.push(format!("{what} {bytes}"));
        }
    }
    assert!(grown.is_empty(), "these need more than memory.txt allows:\n{}", grown.join("\n"));
}
