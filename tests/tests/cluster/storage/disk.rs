//! A cluster of real processes with full disks, interrupted or damaged snapshots, and a node of
//! another cluster at a member's address.
#![allow(clippy::unwrap_used, clippy::print_stdout)]

use std::fs;
use std::io::Write;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::{Duration, Instant};

use holdfast_tests::client::{Client, Received};
use holdfast_tests::cluster::{Cluster, Node, Place};
use holdfast_tests::wait::{TIME_LIMIT, is_true_within, wait_until, wait_until_within};
use holdfast_tests::{skip, slow_disk};

/// Every client must get a reply within this time, whatever the disk does.
const ANSWERED_WITHIN: Duration = Duration::from_secs(8);

fn snapshots(node: &Node, ending: &str) -> Vec<PathBuf> {
    let dir = fs::read_dir(node.dir().join("raft/snapshot"));
    let paths = dir.into_iter().flatten().flatten().map(|entry| entry.path());
    paths.filter(|path| path.extension().is_some_and(|found| found == ending)).collect()
}

/// Writes `count` keys of 20 kB, and waits until the leader has a snapshot.
fn fill(cluster: &mut Cluster, count: usize) {
    let mut client = cluster.client();
    let value = "x".repeat(20_000);
    for number in 0..count {
        assert!(client.cmd(&["SET", &format!("key:{number}"), &value]).is_ok());
    }
    let leader = cluster.leader();
    wait_until("the leader has made a snapshot", || {
        cluster.nodes[leader].number("raft_snapshot_index") > 0
    });
}

#[test]
fn a_snapshot_that_breaks_off_is_sent_again() {
    let small = ["--raft-snapshot-log-size", "1mb"];
    let mut cluster = Cluster::new(3, &small);
    let leader = cluster.leader();
    let lagging = (leader + 1) % 3;
    cluster.nodes[lagging].kill();
    fill(&mut cluster, 2_000);
    // Kill the receiver during the transfer, several times, and then the sender.
    let mut caught = 0;
    for _ in 0..6 {
        cluster.nodes[lagging].spawn();
        let deadline = Instant::now() + Duration::from_secs(10);
        let begun = |node: &Node| {
            let parts = snapshots(node, "part");
            parts.iter().any(|path| fs::metadata(path).is_ok_and(|file| file.len() > 0))
        };
        while !begun(&cluster.nodes[lagging]) && Instant::now() < deadline {
            // A transfer is short, so look often.
            std::thread::sleep(Duration::from_micros(200));
        }
        let received = cluster.nodes[lagging].number("raft_snapshot_index") > 0;
        cluster.nodes[lagging].kill();
        if received {
            break;
        }
        caught += 1;
    }
    println!("broken off {caught} times");
    cluster.nodes[lagging].spawn();
    let leader = cluster.leader();
    cluster.nodes[leader].kill();
    cluster.nodes[leader].start();
    cluster.assert_alike();
    // A part file may also belong to a transfer in progress. That one ends.
    wait_until("no broken part is left", || snapshots(&cluster.nodes[lagging], "part").is_empty());
}

#[test]
fn a_snapshot_that_was_cut_is_refused_at_the_start() {
    let mut cluster = Cluster::new(3, &["--raft-snapshot-log-size", "1mb"]);
    fill(&mut cluster, 300);
    let leader = cluster.leader();
    let place = (leader + 1) % 3;
    let node = &mut cluster.nodes[place];
    wait_until("the node has a snapshot", || !snapshots(node, "snap").is_empty());
    assert_eq!(node.stop(), Some(0));
    let path = snapshots(node, "snap").pop().unwrap();
    let whole = fs::read(&path).unwrap();
    let mut flipped = whole.clone();
    flipped[whole.len() / 2] ^= 1;
    for damaged in [&whole[..whole.len() / 2], &flipped] {
        fs::write(&path, damaged).unwrap();
        node.spawn();
        assert_eq!(node.wait_exit(TIME_LIMIT), Some(1));
        assert!(node.log().contains("is corrupt"), "{}", node.log());
        assert!(node.log().contains("RAFT.NODE REMOVE"), "{}", node.log());
    }
    fs::write(&path, &whole).unwrap();
    node.start();
    cluster.assert_alike();
}

/// A small file system; unmounted when dropped.
struct Mount(tempfile::TempDir);

impl Mount {
    /// One in memory.
    fn new(size: &str) -> Result<Self, String> {
        let dir = tempfile::tempdir().map_err(|error| error.to_string())?;
        mount(&["-t", "tmpfs", "-o", &format!("size={size}"), "tmpfs"], dir.path())?;
        Ok(Self(dir))
    }

    /// A Btrfs in a file, which is freed with it.
    fn btrfs(mkfs: &Path) -> Result<Self, String> {
        let image = tempfile::NamedTempFile::new().unwrap();
        image.as_file().set_len(256 << 20).unwrap();
        let made = Command::new(mkfs).arg(image.path()).output().unwrap();
        assert!(made.status.success(), "{made:?}");
        let dir = tempfile::tempdir().unwrap();
        mount(&["-o", "loop", image.path().to_str().unwrap()], dir.path())?;
        Ok(Self(dir))
    }

    /// Takes all free space, as another program might. Returns the file.
    fn fill(&self) -> PathBuf {
        let ballast = self.0.path().join("ballast");
        let mut file = fs::File::create(&ballast).unwrap();
        // A sync of Btrfs frees the blocks that were replaced, and those that it had set aside.
        for _ in 0..3 {
            while file.write_all(&[0; 4096]).is_ok() {}
            Command::new("sync").arg("-f").arg(&ballast).status().unwrap();
        }
        ballast
    }
}

impl Drop for Mount {
    fn drop(&mut self) {
        let _ = Command::new("umount").arg("-l").arg(self.0.path()).status();
    }
}

fn mount(args: &[&str], path: &Path) -> Result<(), String> {
    let done = Command::new("mount").args(args).arg(path).output();
    let done = done.map_err(|error| format!("mount: {error}"))?;
    match done.status.success() {
        true => Ok(()),
        false => Err(String::from_utf8_lossy(&done.stderr).trim().to_owned()),
    }
}

/// Sets keys of 1 MB until the node reports that its log has no room. Returns the acknowledged
/// keys. Every command must get a reply in time.
fn fill_disk(node: &Node) -> Vec<String> {
    let value = "x".repeat(1 << 20);
    let mut acknowledged = Vec::new();
    let deadline = Instant::now() + Duration::from_secs(90);
    for turn in 0.. {
        let has_room =
            || !node.info("raft_error").is_some_and(|error| error.contains("No space left"));
        // A snapshot that fails gives its room back.
        if !is_true_within(Duration::from_secs(1), has_room) {
            println!("full after {turn} MB");
            return acknowledged;
        }
        assert!(Instant::now() < deadline, "the disk does not fill");
        let key = format!("key:{turn}");
        let mut client = node.client();
        client.send(&["SET", &key, &value]).unwrap();
        match client.receive(ANSWERED_WITHIN) {
            Received::Reply(reply) if reply.is_ok() => acknowledged.push(key),
            Received::Reply(reply) => assert!(reply.is_any_error(), "{reply:?}"),
            // This replaces the errors of an outage.
            Received::Closed => {}
            Received::Nothing => panic!("SET {key} is not answered"),
        }
    }
    acknowledged
}

fn assert_kept(client: &mut Client, keys: &[String]) {
    for key in keys {
        assert_eq!(client.cmd(&["EXISTS", key]).int(), 1, "{key} is gone");
    }
}

#[test]
fn a_full_disk_holds_up_its_node_alone_until_there_is_room() {
    // The log has room for two files.
    let disk = match Mount::new("150m") {
        Ok(disk) => disk,
        Err(why) => return skip::unsupported(&format!("a full disk: {why}")),
    };
    let mut cluster = Cluster::new(2, &[]);
    let dir = disk.0.path().display().to_string();
    let full = cluster.add(&["--dir", &dir]);
    let id = cluster.nodes[full].number("raft_node_id").to_string();
    let moved = cluster.client().cmd(&["RAFT.TRANSFER_LEADER", &id]).text();
    assert!(moved.starts_with("OK"), "{moved}");
    assert_eq!(cluster.leader(), full);
    let acknowledged = fill_disk(&cluster.nodes[full]);
    let log = cluster.nodes[full].log();
    assert!(log.contains("has no room on its disk: No space left"), "{log}");
    // Another node takes over, and no acknowledged write is lost.
    wait_until("another node leads", || cluster.leader() != full);
    let mut client = cluster.client();
    assert!(client.line("SET k v").is_ok());
    assert_kept(&mut client, &acknowledged);
    // Once there is room again, the node continues without a restart.
    mount(&["-o", "remount,size=2g"], disk.0.path()).unwrap();
    wait_until("the node writes again", || {
        cluster.nodes[full].info("raft_error").as_deref() == Some("")
    });
    cluster.assert_alike();
    assert!(cluster.nodes[full].client().line("SET k w").is_ok());
    drop(cluster);
}

#[test]
fn a_cluster_whose_disks_are_full_answers_and_goes_on_once_there_is_room() {
    let disk = match Mount::new("150m") {
        Ok(disk) => disk,
        Err(why) => return skip::unsupported(&format!("a full disk: {why}")),
    };
    let dir = disk.0.path().display().to_string();
    let admin = holdfast_tests::server::free_port();
    let mut cluster = Cluster::new(1, &["--dir", &dir, "--admin-port", &admin.to_string()]);
    let acknowledged = fill_disk(&cluster.nodes[0]);
    let page = crate::autopilot::readiness(admin);
    assert!(!page.contains("not ready"), "a load balancer must let reads through: {page}");
    let began = Instant::now();
    let told = cluster.nodes[0].client().line("SET k v").text();
    assert!(told.contains("MISCONF the Raft log cannot be written: No space left"), "{told}");
    assert!(told.contains("goes on by itself"), "{told}");
    assert!(began.elapsed() < Duration::from_secs(2), "refused at once");
    let status = crate::autopilot::page(admin, "/status");
    assert!(status.contains(r#""write_error":"MISCONF No space left"#), "{status}");
    mount(&["-o", "remount,size=2g"], disk.0.path()).unwrap();
    wait_until("the node writes again", || cluster.nodes[0].client().succeeds("SET k v"));
    cluster.nodes[0].kill();
    cluster.nodes[0].start();
    assert_kept(&mut cluster.client(), &acknowledged);
    drop(cluster);
}

#[test]
fn a_leader_whose_disk_fills_hands_over_without_an_error() {
    let disk = match Mount::new("150m") {
        Ok(disk) => disk,
        Err(why) => return skip::unsupported(&format!("a full disk: {why}")),
    };
    let admin = holdfast_tests::server::free_port();
    let mut cluster = Cluster::new(
        1,
        &["--dir", disk.0.path().to_str().unwrap(), "--admin-port", &admin.to_string()],
    );
    cluster.add(&[]);
    cluster.add(&[]);
    disk.fill();
    let value = "x".repeat(1 << 18);
    let mut clients = [0, 1].map(|place| cluster.nodes[place].client());
    let mut write = || {
        for client in &mut clients {
            assert_eq!(client.cmd(&["SET", "k", &value]).text(), "OK");
        }
    };
    // More than its reserve.
    (0..150).for_each(|_| write());
    wait_until("it says so", || crate::autopilot::readiness(admin).contains("its disk is full"));
    assert_eq!(clients[0].info("raft", "raft_role"), "follower");
    assert_eq!(clients[0].line("STRLEN k").int(), 1 << 18);
    drop(cluster);
}

#[test]
fn with_all_disks_full_reads_and_the_way_out_stay_open() {
    let disks: Vec<Mount> = match (0..3).map(|_| Mount::new("220m")).collect() {
        Ok(disks) => disks,
        Err(why) => return skip::unsupported(&format!("a full disk: {why}")),
    };
    let start = |disk: &Mount| {
        Node::new(&["--dir", disk.0.path().to_str().unwrap(), "--raft-snapshot-log-size", "1gb"])
    };
    let mut cluster = Cluster::form(disks.iter().map(start));
    let mut client = cluster.nodes[1].client();
    let value = "x".repeat(1 << 20);
    let mut set = |nth: usize| client.cmd(&["SET", &format!("key:{nth}"), &value]);
    // The log gets a second segment, and no snapshot of this fits into the reserve.
    (0..70).for_each(|nth| assert!(set(nth).is_ok()));
    cluster.settle();
    for disk in &disks {
        // What the two segments and the reserve take.
        mount(&["-o", "remount,size=145m"], disk.0.path()).unwrap();
    }
    let refusal = (70..300).map(set).find(|reply| !reply.is_ok()).unwrap();
    assert!(refusal.is_error("MISCONF"), "{refusal:?}");

    let leader = cluster.leader();
    cluster.nodes[leader].kill();
    cluster.nodes[leader].start();
    cluster.settle();
    for (nth, node) in cluster.nodes.iter().enumerate() {
        assert_eq!(node.client().line("STRLEN key:9").int(), 1 << 20);
        assert_eq!(node.client().line(&format!("DEL key:{nth}")).int(), 1);
    }
    let mut client = cluster.client();
    // The node that has restarted may lead, and takes writes into its reserve until the others have reported.
    wait_until("the leader knows all disks", || {
        client.attempt("SET k v").is_some_and(|reply| reply.is_error("MISCONF"))
    });
    assert!(client.line("FLUSHALL").is_ok());
    wait_until("it saves", || client.line("SAVE").is_ok());
    wait_until("the log has made room", || client.succeeds("SET k v"));
    drop(cluster);
}

#[test]
fn deletions_go_on_when_a_btrfs_is_full() {
    const KEYS: usize = 200;
    let Some(mkfs) = holdfast_tests::server::find("mkfs.btrfs") else {
        return skip::missing_tool("mkfs.btrfs");
    };
    let disk = match Mount::btrfs(&mkfs) {
        Ok(disk) => disk,
        Err(why) => return skip::unsupported(&format!("a full Btrfs: {why}")),
    };
    let mut cluster = Cluster::new(1, &["--dir", disk.0.path().to_str().unwrap()]);
    let mut client = cluster.client();
    (0..KEYS).for_each(|nth| assert!(client.line(&format!("SET key:{nth} v")).is_ok()));
    disk.fill();
    wait_until("writes are refused", || client.line("SET k v").is_error("MISCONF"));
    for nth in 0..KEYS {
        let reply = client.line(&format!("DEL key:{nth}"));
        assert!(!reply.is_any_error() && reply.int() == 1, "key {nth}: {reply:?}");
    }
    drop(cluster);
}

#[test]
fn a_split_on_a_full_disk_waits_for_room_also_after_a_start() {
    let disk = match Mount::new("300m") {
        Ok(disk) => disk,
        Err(why) => return skip::unsupported(&format!("a full disk: {why}")),
    };
    let dir = disk.0.path().display().to_string();
    let mut cluster = Cluster::new(1, &["--dir", &dir]);
    let node = &mut cluster.nodes[0];
    assert!(node.client().line("MSET a 1 b 2").is_ok());
    // The log has its file already, and so takes the entry of the split.
    let ballast = disk.fill();
    let mut operator = node.client();
    operator.send(&["RAFT.GROUP", "SPLIT", "0"]).unwrap();
    for _ in 0..2 {
        node.wait_logged("waits for room on this node's disk");
        // `b` is in the lower half, which stays in group 0.
        wait_until("the old group serves", || node.client().line("GET b").text() == "2");
        node.kill();
        node.start();
    }
    fs::remove_file(ballast).unwrap();
    wait_until("the new group serves", || node.client().line("GET a").text() == "1");
    assert_eq!(cluster.groups().len(), 2);
    drop(cluster);
}

#[test]
fn messages_from_another_cluster_are_ignored() {
    let mut cluster = Cluster::new(3, &[]);
    let leader = cluster.leader();
    let place = (leader + 1) % 3;
    cluster.nodes[place].kill();
    let mut stranger = Node::new(&[]);
    assert!(stranger.client().line("RAFT.CLUSTER INIT").text().starts_with("OK"));
    stranger.stop();
    (stranger.port, stranger.raft_port) =
        (cluster.nodes[place].port, cluster.nodes[place].raft_port);
    stranger.start();
    assert!(cluster.client().line("SET k v").is_ok());
    stranger.wait_logged("belongs to another cluster");
    assert!(stranger.client().line("GET k").is_nil());
    assert!(stranger.client().line("SET other 1").is_ok());
    drop(stranger);
    cluster.nodes[place].start();
    cluster.assert_alike();
}

/// Three nodes whose disks can be slow or fail. `None`, reported loudly, if that is not possible here.
fn with_disks_that_fail() -> Option<Cluster> {
    let probe = tempfile::tempdir().unwrap();
    if let Err(why) = slow_disk::environment(probe.path()) {
        skip::unsupported(&format!("slow disks: {why}"));
        return None;
    }
    let place = Place { slow_disk: true, ..Place::default() };
    Some(Cluster::at(&vec![place; 3], &[]))
}

/// A member that cannot sync its log ends, so that it is noticed and started again.
#[test]
fn a_leader_whose_disk_fails_ends_and_another_leads() {
    let Some(mut cluster) = with_disks_that_fail() else { return };
    let before = cluster.leader();
    assert!(cluster.client().line("SET k before").is_ok());
    slow_disk::fail(cluster.nodes[before].dir());
    let mut client = cluster.nodes[before].client();
    let _ = client.send(&["SET", "k", "unknown"]);
    assert_eq!(cluster.nodes[before].wait_exit(TIME_LIMIT), Some(1));
    assert!(cluster.nodes[before].log().contains("Raft has stopped"));
    assert!(cluster.client().line("SET k after").is_ok());
    slow_disk::set_delay(cluster.nodes[before].dir(), 0);
    cluster.nodes[before].start();
    assert_eq!(cluster.nodes[before].client().line("GET k").text(), "after");
    cluster.assert_alike();
}

/// The leader's disk becomes slow, and leadership moves to a member whose disk is not.
#[test]
fn a_leader_with_a_slow_disk_hands_over() {
    let Some(mut cluster) = with_disks_that_fail() else { return };
    let before = cluster.leader();
    slow_disk::set_delay(cluster.nodes[before].dir(), 200);
    let mut total = 0;
    wait_until_within(TIME_LIMIT * 2, "another node leads", || {
        total += 1;
        let mut client = cluster.nodes[(before + 1) % 3].client();
        assert_eq!(client.line("INCR n").int(), total);
        cluster.leader() != before
    });
    slow_disk::set_delay(cluster.nodes[before].dir(), 0);
    cluster.assert_alike();
}

#[test]
fn a_transfer_to_a_stalled_disk_is_given_up_after_two_elections() {
    let place = Place { slow_disk: true, ..Place::default() };
    if !place.is_possible() {
        return;
    }
    let mut cluster = Cluster::at(&vec![place; 5], &[]);
    let leader = cluster.leader();
    let (target, asked) = (&cluster.nodes[(leader + 1) % 5], &cluster.nodes[(leader + 2) % 5]);
    let (id, term) = (target.number("raft_node_id"), asked.number("raft_term"));
    slow_disk::stall(target.dir());
    let reply = asked.client().line(&format!("RAFT.GROUP TRANSFER 0 {id}"));
    assert!(reply.text().contains("has not taken over"), "{reply:?}");
    assert!(asked.client().line("SET k v").is_ok());
    // A leader that steps down uses up a term too.
    assert!(asked.number("raft_term") <= term + 5, "{term}, then {}", asked.number("raft_term"));
}
