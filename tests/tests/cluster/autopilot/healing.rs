//! Lost and damaged disks, spare nodes, zones, and groups that grow.

use std::collections::BTreeSet;
use std::fs::{self, File};
use std::hash::{BuildHasher, RandomState};
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::{Duration, Instant};

use holdfast_tests::cluster::Node;
use holdfast_tests::load::Load;
use holdfast_tests::process::Process;
use holdfast_tests::server::{Kind, free_port};
use holdfast_tests::wait::wait_until;

use super::{assert_waits_for, formed, planned, status, wait_until_whole};

/// The files of a member whose names end like this.
fn files(dir: &Path, end: &str) -> Vec<PathBuf> {
    let paths = fs::read_dir(dir)
        .unwrap()
        .map(|entry| entry.unwrap().path())
        .filter(|path| !path.ends_with("set-aside"));
    paths
        .flat_map(|path| if path.is_dir() { files(&path, end) } else { vec![path] })
        .filter(|path| path.to_str().unwrap().ends_with(end))
        .collect()
}

fn below(bound: usize) -> usize {
    RandomState::new().hash_one(()) as usize % bound
}

/// Does one of 13 kinds of harm to a node's directory, and says which.
fn harm(node: &mut Node, kind: usize) -> String {
    node.kill();
    let found = [".log", ".snap", "identity", "place"]
        .get(kind / 3)
        .map(|end| files(&node.dir().join("raft"), end))
        .unwrap_or_default();
    if found.is_empty() {
        node.wipe();
        return "wiped".into();
    }
    let path = &found[below(found.len())];
    let file = File::options().read(true).write(true).open(path).unwrap();
    // The end of a log is unused room.
    let (at, mut byte) = (below(file.metadata().unwrap().len().min(1000) as usize) as u64, [0]);
    // Bit 5 is the case of a letter, which means nothing in the identity's checksum.
    let bits: &[u8] =
        if path.ends_with("identity") { &[0, 1, 2, 3, 4, 6, 7] } else { &[0, 1, 2, 3, 4, 5, 6, 7] };
    match kind % 3 {
        0 => file
            .read_exact_at(&mut byte, at)
            .and_then(|()| file.write_all_at(&[byte[0] ^ 1 << bits[below(bits.len())]], at)),
        1 => file.set_len(at),
        _ => fs::remove_file(path),
    }
    .unwrap();
    format!("{} {} at {at}", ["flipped", "cut", "removed"][kind % 3], path.display())
}

/// HOLDFAST_HEAL_ROUNDS sets the number of rounds, and HOLDFAST_HEAL_GROUPS that of groups.
#[test]
#[allow(clippy::print_stdout, reason = "it tells which harm was done")]
fn redundancy_returns_after_any_harm_to_one_directory() {
    let setting = |name, usual: &str| std::env::var(name).unwrap_or(usual.into());
    let (mut cluster, _) = formed(
        3,
        &[
            "--raft-groups",
            &setting("HOLDFAST_HEAL_GROUPS", "2"),
            "--raft-snapshot-log-size",
            "65536",
        ],
    );
    let load = Load::begin(cluster.nodes.iter().map(Node::addr).collect(), None);
    for round in 0..setting("HOLDFAST_HEAL_ROUNDS", "13").parse().unwrap() {
        let node = &mut cluster.nodes[below(3)];
        // A backup beside the directory must not pass for data of its own.
        if round % 12 == 0 {
            assert!(node.operate("SAVE").is_ok());
        }
        let (done, began) = (harm(node, round % 13), Instant::now());
        println!("{done}");
        node.spawn();
        wait_until_whole(&mut cluster);
        let pause = load.longest_pause();
        println!("  whole after {:.1?}, longest pause {pause:.0?}", began.elapsed());
        assert!(cluster.alive().len() == 3 && pause < Duration::from_secs(5));
    }
    load.end(cluster.nodes[0].addr());
    cluster.assert_groups_alike();
}

#[test]
fn damaged_files_stay_until_the_others_have_a_majority() {
    let (mut cluster, _) = formed(3, &[]);
    cluster.nodes[1].kill();
    harm(&mut cluster.nodes[0], 6);
    cluster.nodes[0].spawn();
    cluster.nodes[0].wait_logged("this node waits for a majority");
    for line in ["RAFT.STATUS", "RAFT.CLUSTER LOCATE 0"] {
        assert!(cluster.nodes[0].client().line(line).is_error("LOADING"), "{line}");
    }
    let aside = cluster.nodes[0].dir().join("raft/set-aside");
    assert!(!aside.exists());
    cluster.nodes[1].start();
    wait_until_whole(&mut cluster);
    assert!(aside.join("identity").exists() && cluster.nodes[0].id() > 3);
}

#[test]
fn a_leader_sends_no_bytes_that_its_disk_has_changed() {
    let (mut cluster, _) = formed(3, &[]);
    let (leader, mut client) = (cluster.leader(), cluster.client());
    (0..1500).for_each(|_| assert!(client.line("INCR n").int() > 0));
    assert!(!client.line("BGREWRITEAOF").is_any_error());
    wait_until("the log is purged", || cluster.nodes[leader].number("raft_log_entries") < 1200);
    let file = File::options()
        .write(true)
        .open(&files(&cluster.nodes[leader].dir().join("raft"), ".snap")[0])
        .unwrap();
    file.write_all_at(b"rot", file.metadata().unwrap().len() - 20).unwrap();
    cluster.nodes[(leader + 1) % 3].wipe();
    cluster.nodes[(leader + 1) % 3].start();
    wait_until_whole(&mut cluster);
    cluster.assert_alike();
}

#[test]
fn a_spare_replaces_a_silent_member_unless_the_autopilot_is_paused() {
    let args = ["--raft-groups", "2", "--raft-replace-after", "2"];
    let (mut cluster, peers) = formed(3, &args);
    let (leader, load) =
        (cluster.leader(), Load::begin(cluster.nodes.iter().map(Node::addr).collect(), None));
    let other = (leader + 1) % 3;
    assert!(cluster.nodes[other].client().line("RAFT.AUTOPILOT PAUSE").is_ok());
    cluster.nodes[leader].kill();
    assert_waits_for(&cluster.nodes[other], "RAFT.AUTOPILOT RESUME");
    assert!(cluster.nodes[other].client().line("RAFT.AUTOPILOT RESUME").is_ok());
    assert_waits_for(&cluster.nodes[other], "or for a spare node");
    assert!(cluster.nodes[other].groups().iter().all(|group| group.voters.len() == 3));

    cluster.nodes.push(Node::new(&[&["--raft-peers", &peers], &args[..]].concat()));
    wait_until_whole(&mut cluster);
    wait_until("it is told", || status(&cluster.nodes[3], 5).contains("is replaced"));
    assert!(cluster.nodes[3].client().line("CONFIG SET raft-replace-after 300").is_ok());
    // It comes back as the spare, and an operator can remove it for good.
    cluster.nodes[leader].spawn();
    cluster.nodes[leader].wait_logged("as node 5");
    wait_until_whole(&mut cluster);
    assert!(
        cluster.nodes[3]
            .operate(&format!("RAFT.NODE REMOVE {}", cluster.nodes[leader].id()))
            .is_ok()
    );
    assert_waits_for(&cluster.nodes[leader], "it was removed");
    load.end(cluster.nodes[3].addr());
}

#[test]
fn groups_that_grow_are_split_and_spread_over_the_zones() {
    let ((mut cluster, peers), zones) = (planned(6, &[]), ["a", "a", "a", "b", "b", "c"]);
    for (node, zone) in cluster.nodes.iter_mut().zip(zones) {
        node.set_args(&[
            "--raft-peers",
            &peers,
            "--availability-zone",
            zone,
            "--raft-split-size",
            "1mb",
        ]);
        node.start();
    }
    wait_until_whole(&mut cluster);
    // A join and the autopilot may each add the fifth voter. One of the two is then demoted.
    let mut learner = None;
    wait_until("one node is a learner", || {
        learner =
            cluster.nodes.iter().position(|node| node.info("raft_role").unwrap() == "learner");
        learner.is_some()
    });
    let learner = learner.unwrap();
    let mut client = cluster.nodes[learner].client();
    assert_eq!(client.info("server", "availability_zone"), zones[learner]);
    assert_eq!(client.line("HELLO 2").elements().last().unwrap().text(), zones[learner]);
    (0..100).for_each(|nth| {
        assert!(client.cmd(&["SET", &nth.to_string(), &"x".repeat(30_000)]).is_ok())
    });
    let ids: Vec<_> = cluster.nodes.iter().map(Node::id).collect();
    wait_until("four groups are in three zones each, and their leaders are spread", || {
        let groups = cluster.nodes[learner].groups();
        let used = |voters: &[i64]| {
            ids.iter()
                .zip(zones)
                .filter(|of| voters.contains(of.0))
                .map(|of| of.1)
                .collect::<BTreeSet<_>>()
                .len()
        };
        groups.len() == 4
            && groups.iter().all(|of| used(&of.voters) == 3)
            && groups.iter().map(|of| of.leader).collect::<BTreeSet<_>>().len() >= 3
    });
    wait_until_whole(&mut cluster);
    assert_eq!(client.line("DBSIZE").int(), 100);
    assert!(client.line("SETRANGE large 20000000 x").int() > 0);
    assert_waits_for(&cluster.nodes[0], "most of it is in one slot");
}

#[test]
fn a_restart_keeps_the_directives_from_standard_input() {
    let (mut process, port) = (Process::new("piped"), free_port());
    fs::create_dir(process.dir().join("raft")).unwrap();
    fs::write(process.dir().join("raft/identity"), "damaged").unwrap();
    let script =
        format!("exec \"$0\" - <<END\nport {port}\nraft yes\nraft-peers 127.0.0.1:{port}\nEND");
    process.spawn(
        Command::new("sh")
            .args(["-c", &script])
            .arg(Kind::Ours.binary().unwrap())
            .current_dir(process.dir()),
    );
    wait_until("it has restarted", || process.log().contains("this node waits for a majority"));
}
