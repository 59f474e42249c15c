//! Snapshots and old segments of the log are large. Writing and freeing them must not hold up the log.
#![allow(clippy::unwrap_used)]

use std::fs;
use std::thread::sleep;
use std::time::Duration;

use holdfast_tests::cluster::{Cluster, Node, Place};
use holdfast_tests::slow_disk;
use holdfast_tests::wait::wait_until;

/// The bytes of a large file before its first sync.
const STEP_LEN: u64 = 256 << 10;

pub(crate) fn place() -> Option<Place> {
    let place = Place { slow_disk: true, ..Place::default() };
    place.is_possible().then_some(place)
}

/// Writes keys of one slot, each in an entry of its own.
pub(crate) fn fill(node: &Node, count: usize, len: usize) {
    let (mut client, value) = (node.client(), "x".repeat(len));
    for number in 0..count {
        assert!(client.cmd(&["SET", &format!("{{b}}{number}"), &value]).is_ok());
    }
}

/// The lengths of the files with this ending in a directory of a node.
pub(crate) fn lens(node: &Node, dir: &str, ending: &str) -> Vec<u64> {
    let files = fs::read_dir(node.dir().join(dir)).unwrap().flatten();
    let named = files.filter(|file| file.file_name().to_string_lossy().ends_with(ending));
    named.filter_map(|file| Some(file.metadata().ok()?.len())).collect()
}

/// Asserts that a file whose syncs are stalled grows by one step, and no further.
fn assert_one_step(node: &Node, dir: &str, ending: &str) {
    wait_until("a step is written", || lens(node, dir, ending).iter().any(|len| *len >= STEP_LEN));
    sleep(Duration::from_millis(300));
    assert_eq!(lens(node, dir, ending), [STEP_LEN]);
}

#[test]
fn writes_go_on_while_old_segments_are_freed() {
    let Some(place) = place() else { return };
    let cluster = Cluster::at(&[place], &["--raft-snapshot-log-size", "4mb"]);
    let node = &cluster.nodes[0];
    slow_disk::stall_files(node.dir(), "(deleted)");
    let first = node.dir().join("raft/log/0000000000000001.log");
    assert!(first.exists());
    wait_until("the first segment is deleted", || {
        fill(node, 20, 50_000);
        !first.exists()
    });
    fill(node, 20, 50_000);
}

#[test]
fn snapshots_are_synced_in_steps_and_save_waits_for_them() {
    let Some(place) = place() else { return };
    let node = Node::at(&place, &["--raft-snapshot-log-size", "16mb"]);
    assert!(node.client().line("RAFT.CLUSTER INIT GROUPS 2").text().starts_with("OK"));
    wait_until("the split is saved", || node.number("raft_snapshot_index") > 0);
    slow_disk::stall_files(node.dir(), ".part");
    fill(&node, 20, 1 << 20);
    assert_one_step(&node, "raft/snapshot", ".part");
    let mut client = node.client();
    client.send(&["SAVE"]).unwrap();
    // Longer than all tries of a backup take.
    sleep(Duration::from_secs(11));
    slow_disk::stall_files(node.dir(), "dump.rdb");
    assert_one_step(&node, "", "dump.rdb");
    slow_disk::set_delay(node.dir(), 0);
    assert!(client.read().is_ok());
}

#[test]
fn a_snapshot_is_received_in_steps_and_replaces_the_fragments_of_others() {
    let Some(place) = place() else { return };
    let mut cluster = Cluster::at(&vec![place; 3], &["--raft-snapshot-log-size", "1mb"]);
    let leader = cluster.leader();
    let lagging = (leader + 1) % 3;
    cluster.nodes[lagging].kill();
    for _ in 0..5 {
        fill(&cluster.nodes[leader], 800, 8_000);
    }
    // The others are down, so that the fragment appears after the start, which would remove it.
    cluster.nodes.iter_mut().for_each(|node| node.kill());
    cluster.nodes[lagging].start();
    let dir = cluster.nodes[lagging].dir().to_owned();
    fs::write(dir.join("raft/snapshot/receive-7-100-0000abcd.part"), "half").unwrap();
    slow_disk::stall_files(&dir, ".part");
    // Neither is ready alone, because the stalled node cannot help it to commit.
    cluster.nodes[(lagging + 1) % 3].spawn();
    cluster.nodes[(lagging + 2) % 3].start();
    assert_one_step(&cluster.nodes[lagging], "raft/snapshot", ".part");
    slow_disk::set_delay(&dir, 0);
    cluster.assert_alike();
}

#[test]
fn members_that_start_together_make_their_snapshots_at_different_entries() {
    let mut cluster = Cluster::new(3, &["--raft-snapshot-log-size", "3mb"]);
    let leader = cluster.leader();
    let saved =
        || cluster.nodes.iter().filter(|node| node.number("raft_snapshot_index") > 0).count();
    for count in 1..=3 {
        (0..12).for_each(|_| fill(&cluster.nodes[leader], 1, 100_000));
        wait_until("one more member has a snapshot", || saved() >= count);
        assert_eq!(saved(), count);
    }
}

#[test]
fn a_member_waits_for_the_snapshot_of_another_until_its_log_is_too_long() {
    let Some(place) = place() else { return };
    let mut cluster = Cluster::at(&vec![place; 2], &["--raft-snapshot-log-size", "8mb"]);
    let leader = cluster.leader();
    let write = |count| (0..count).for_each(|_| fill(&cluster.nodes[leader], 1, 1 << 19));
    let [first, second] = &cluster.nodes[..] else { unreachable!() };
    slow_disk::stall_files(second.dir(), ".part");
    write(9);
    assert_one_step(second, "raft/snapshot", ".part");
    write(8);
    sleep(Duration::from_millis(300));
    assert_eq!(first.number("raft_snapshot_index"), 0);
    write(4);
    wait_until("it waits no longer", || first.number("raft_snapshot_index") > 0);
}

/// After `sendfile`, a socket still refers to the pages of a closed file. A handle with `O_PATH` is as invisible to
/// the server, and shows any shrinking, whatever the file system does to those pages.
#[cfg(target_os = "linux")]
#[test]
fn a_file_that_users_may_copy_stays_whole_after_the_server_has_replaced_it() {
    use std::os::unix::fs::MetadataExt;

    use rustix::fs::{Mode, OFlags};

    let node = Node::new(&["--raft", "no", "--appendonly", "yes", "--rdbcompression", "no"]);
    fill(&node, 3, 1 << 20);
    assert!(node.client().line("SAVE").is_ok());
    // The first rewrite replaces a log, and the second a snapshot.
    for (command, dir) in
        [("SAVE", ""), ("BGREWRITEAOF", "appendonlydir"), ("BGREWRITEAOF", "appendonlydir")]
    {
        let files = fs::read_dir(node.dir().join(dir)).unwrap().flatten();
        let path = files.max_by_key(|file| file.metadata().unwrap().len()).unwrap().path();
        let old = fs::File::from(
            rustix::fs::open(&path, OFlags::PATH | OFlags::CLOEXEC, Mode::empty()).unwrap(),
        );
        assert!(!node.client().line(command).is_any_error());
        wait_until("the server has removed and closed the old file", || {
            let open = fs::read_dir(format!("/proc/{}/fd", node.pid())).unwrap().flatten();
            let mut names = open.flat_map(|file| fs::read_link(file.path()));
            old.metadata().unwrap().nlink() == 0
                && node.client().info("persistence", "aof_rewrite_in_progress") == "0"
                && names.all(|name| !name.to_string_lossy().ends_with("(deleted)"))
        });
        assert!(old.metadata().unwrap().len() > 3 << 20, "{path:?} has shrunk");
    }
}

#[test]
fn a_member_that_catches_up_does_not_hold_the_log_in_memory_while_its_disk_is_slow() {
    let Some(place) = place() else { return };
    let args = ["--maxmemory", "100mb", "--raft-snapshot-log-size", "1gb"];
    let mut cluster = Cluster::at(&vec![place; 3], &args);
    let leader = cluster.leader();
    let late = (leader + 1) % 3;
    cluster.nodes[late].kill();
    (0..300).for_each(|_| fill(&cluster.nodes[leader], 1, 200_000));
    slow_disk::set_delay(cluster.nodes[late].dir(), 200);
    cluster.nodes[late].spawn();
    let last = cluster.nodes[leader].number("raft_last_index");
    let mut peak = 0;
    wait_until("it has caught up", || {
        peak = peak.max(cluster.nodes[late].number("raft_log_cached_bytes"));
        cluster.nodes[late].number("raft_applied_index") >= last
    });
    assert!((1 << 20..16 << 20).contains(&peak), "{peak} bytes of the log were in memory");
}
