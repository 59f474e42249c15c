//! A queue's backlog is one key. Saving or loading it must take no second copy, and must not keep memory from its clients.
#![allow(clippy::unwrap_used)]

use holdfast_tests::cluster::{Cluster, Node};
use holdfast_tests::slow_disk;
use holdfast_tests::wait::wait_until;

use crate::capacity::memory::{counted, refused};
use crate::storage::large_files::{lens, place};

const VALUE_LEN: usize = 32 << 20;
/// The arguments of a call that adds the element `e` with the number `n`, and the length of an element.
const ADDITIONS: [(&str, usize); 9] = [
    ("'rpush', 'large', e", 4000),
    ("'sadd', 'large', e", 4000),
    ("'zadd', 'large', n, e", 4000),
    ("'zadd', 'large', n, e", 220),
    ("'zadd', 'large', n, e", 250_000),
    ("'hset', 'large', n, e", 4000),
    ("'xadd', 'large', '*', 'job', e", 4000),
    ("'xadd', 'large', 'delay', 9000000, '*', 'job', e", 4000),
    ("'setrange', 'large', 32 * 2^20, n", VALUE_LEN / 2),
];

const ONE_SERVER: &[&str] =
    &["--raft", "no", "--rdbcompression", "no", "--enable-debug-command", "yes"];

fn fill(node: &Node, addition: (&str, usize)) {
    fill_to(node, addition, VALUE_LEN);
}

fn fill_to(node: &Node, (arguments, len): (&str, usize), total_len: usize) {
    let script = format!(
        "local filler = string.rep('x', math.min({len}, 1e6)) \
         for n = 0 + ARGV[1], ARGV[2] - 1 do local e = n .. filler redis.call({arguments}) end"
    );
    let per_script = (250_000 / len).max(1);
    let mut client = node.client();
    for first in (0..total_len / len).step_by(per_script) {
        let bounds = [first, first + per_script].map(|bound| bound.to_string());
        assert!(client.cmd(&["EVAL", &script, "1", "large", &bounds[0], &bounds[1]]).is_nil());
    }
}

fn used(node: &Node) -> usize {
    node.client().info("memory", "used_memory").parse().unwrap()
}

fn restart(node: &mut Node) {
    wait_until("the file is in place", || node.dir().join("dump.rdb").exists());
    node.kill();
    node.start();
    wait_until("it has loaded", || node.client().info("persistence", "loading") == "0");
}

/// Stalls `command` within its file, and deletes the value meanwhile.
fn assert_saved_in_place(node: &Node, command: &str, dir: &str, ending: &str) {
    let mut client = node.client();
    let before = (used(node), counted(&mut client));
    slow_disk::stall_files(node.dir(), ending);
    let files = lens(node, dir, ending).len();
    assert!(!client.line(command).is_any_error());
    wait_until("a part is written", || {
        lens(node, dir, ending).iter().filter(|len| **len > 0).count() > files
    });
    let growth = used(node).saturating_sub(before.0);
    assert!(growth < VALUE_LEN / 4, "{command} takes {growth} bytes");
    assert!(counted(&mut client) < before.1 + (1 << 19), "{command} counts as data");

    assert_eq!(client.line("DEL large").int(), 1);
    wait_until("the value no longer counts", || {
        counted(&mut client) < before.1 - VALUE_LEN * 9 / 10
    });
    slow_disk::set_delay(node.dir(), 0);
    wait_until("the snapshot has ended", || client.info("memory", "mem_snapshot_copies") == "0");
}

#[test]
fn a_value_of_any_type_is_saved_whole_without_a_second_copy() {
    let Some(place) = place() else { return };
    for addition in ADDITIONS {
        eprintln!("{addition:?}");
        let mut node = Node::at(&place, ONE_SERVER);
        fill(&node, addition);
        let digest = node.client().line("DEBUG DIGEST").text();
        assert_saved_in_place(&node, "BGSAVE", "", "dump.rdb");
        restart(&mut node);
        assert_eq!(node.client().line("DEBUG DIGEST").text(), digest);
    }
}

#[test]
fn a_rewrite_of_the_journal_needs_no_second_copy() {
    let Some(place) = place() else { return };
    let node = Node::at(&place, &["--raft", "no", "--appendonly", "yes", "--rdbcompression", "no"]);
    fill(&node, ADDITIONS[2]);
    assert_saved_in_place(&node, "BGREWRITEAOF", "appendonlydir", ".rdb");
}

#[test]
fn a_member_needs_no_second_copy() {
    let Some(place) = place() else { return };
    for (command, dir, ending) in
        [("BGREWRITEAOF", "raft/snapshot", ".part"), ("BGSAVE", "", "dump.rdb")]
    {
        let cluster = Cluster::at(
            std::slice::from_ref(&place),
            &["--rdbcompression", "no", "--maxmemory", "100mb"],
        );
        fill(&cluster.nodes[0], ADDITIONS[2]);
        assert_saved_in_place(&cluster.nodes[0], command, dir, ending);
    }
}

#[test]
fn a_queue_that_nearly_fills_memory_goes_on_during_a_snapshot() {
    let Some(place) = place() else { return };
    let cluster = Cluster::at(&[place], &[]);
    let node = &cluster.nodes[0];
    let client = &mut node.client();
    fill(node, ADDITIONS[0]);
    crate::capacity::memory::limit(client, 1 << 20, "noeviction");
    slow_disk::stall_files(node.dir(), ".part");
    assert!(!client.line("BGREWRITEAOF").is_any_error());
    wait_until("a part is written", || {
        lens(node, "raft/snapshot", ".part").iter().any(|len| *len > 0)
    });
    for _ in 0..100 {
        assert_eq!(client.line("LPOP large 20").elements().len(), 20);
        assert_eq!(refused(client, 20, "RPUSH large $", 4000), 0);
    }
}

fn begin_stalled_save(node: &Node) {
    slow_disk::stall_files(node.dir(), "dump.rdb");
    assert!(!node.client().line("BGSAVE").is_any_error());
    wait_until("a part is written", || lens(node, "", "dump.rdb").iter().any(|len| *len > 0));
}

#[test]
fn a_snapshot_does_not_copy_the_indexes_of_short_elements() {
    const COUNT: usize = 50_000;
    let Some(place) = place() else { return };
    for arguments in ["'sadd', 'large', e", "'zadd', 'large', n, e", "'hset', 'large', n, e"] {
        let node = Node::at(&place, ONE_SERVER);
        fill_to(&node, (arguments, 25), COUNT * 25);
        begin_stalled_save(&node);
        let kept: usize = node.client().info("memory", "mem_snapshot_copies").parse().unwrap();
        // That includes the buffer of the file.
        assert!(kept < 16 * COUNT, "{arguments}: {kept} bytes");
    }
}

#[test]
fn scattered_writes_during_a_snapshot_copy_only_what_they_change() {
    const LEN: usize = 4 << 20;
    let Some(place) = place() else { return };
    let sorted = ("'zadd', 'large', n * 7919 % 10007, e", 200);
    for (addition, changes) in [
        (sorted, &["ZPOPMIN large", "ZADD large # #$"][..]),
        (sorted, &["ZINCRBY large 1 #$"]),
        (("'sadd', 'large', e", 200), &["SPOP large", "SADD large -#$"]),
        (("'xadd', 'large', n + 1, 'job', e", 200), &["XDEL large #"]),
        (("'zadd', n % 61, n, e", 200), &["ZPOPMIN %"]),
    ] {
        let mut node = Node::at(&place, ONE_SERVER);
        fill_to(&node, addition, LEN);
        let client = &mut node.client();
        let digest = client.line("DEBUG DIGEST").text();
        begin_stalled_save(&node);
        let before = used(&node);
        for number in (1..LEN / 200).step_by(30) {
            for change in changes {
                let line = change
                    .replace('#', &number.to_string())
                    .replace('%', &(number % 61).to_string());
                assert!(!client.line(&line.replace('$', &"x".repeat(200))).is_any_error());
            }
        }
        let growth = used(&node).saturating_sub(before);
        assert!(growth < LEN / 3, "{changes:?} take {growth} bytes");
        assert_ne!(client.line("DEBUG DIGEST").text(), digest);
        slow_disk::set_delay(node.dir(), 0);
        restart(&mut node);
        assert_eq!(node.client().line("DEBUG DIGEST").text(), digest, "{changes:?}");
    }
}

fn resident_peak(node: &Node) -> Option<usize> {
    let status = std::fs::read_to_string(format!("/proc/{}/status", node.pid())).ok()?;
    let line = status.lines().find_map(|line| line.strip_prefix("VmHWM:"))?;
    Some(line.trim().trim_end_matches(" kB").parse::<usize>().ok()? << 10)
}

#[test]
fn a_value_is_loaded_without_a_second_copy() {
    let mut doubled = Vec::new();
    for addition in [
        ADDITIONS[7],
        ADDITIONS[8],
        ("'sadd', 'large', e) redis.call('spexpire', 'large', 9000000, 'members', 1, e", 4000),
        ("'zadd', 'large', n, e) redis.call('zpexpire', 'large', 9000000, 'members', 1, e", 4000),
    ] {
        let mut node = Node::new(ONE_SERVER);
        let Some(empty) = resident_peak(&node) else {
            return holdfast_tests::skip::unsupported(
                "the peak of a process's memory cannot be read",
            );
        };
        fill(&node, addition);
        let digest = node.client().line("DEBUG DIGEST").text();
        assert!(node.client().line("SAVE").is_ok());
        restart(&mut node);
        let growth = resident_peak(&node).unwrap() - empty;
        if growth > VALUE_LEN * 8 / 5 {
            doubled.push((addition, growth));
        }
        assert_eq!(node.client().line("DEBUG DIGEST").text(), digest);
    }
    assert_eq!(doubled, []);
}
