//! What operators do wrong under pressure, and what nodes tell them.

use std::fs;

use holdfast_tests::cluster::Node;
use holdfast_tests::program::run;
use holdfast_tests::wait::wait_until;

use super::{assert_waits_for, formed, planned, wait_until_whole};

#[track_caller]
fn assert_answers(node: &Node, line: &str, part: &str) {
    let reply = node.operate(line).text();
    assert!(reply.contains(part), "{line}: {reply}");
}

fn token(node: &Node, lock: &str) -> i64 {
    node.client().line(&format!("LOCK.ACQUIRE {lock} me 60000")).elements()[0].int()
}

#[test]
fn a_restore_on_one_member_neither_vanishes_nor_changes_the_cluster() {
    let (mut cluster, _) = formed(3, &[]);
    let (file, dir) = (cluster.nodes[0].dir().join("dump.rdb"), cluster.nodes[2].dir().to_owned());
    for line in ["SET k old", "ACL SETUSER alice on >old +@all", "SAVE", "SET k new"] {
        assert_answers(&cluster.nodes[0], line, "OK");
    }
    assert_answers(&cluster.nodes[0], "ACL DELUSER alice", "1");
    let node = &mut cluster.nodes[2];
    node.wipe();
    assert!(
        run(&["--restore", file.to_str().unwrap(), "--dir", dir.to_str().unwrap()])
            .status
            .success()
    );
    node.start();
    assert_waits_for(node, "it has data of its own");
    fs::remove_file(dir.join("dump.rdb")).unwrap();
    node.start();
    assert_waits_for(node, "restored.acl");
    // Nor do the users count on a node that is a member already.
    let users = fs::read(dir.join("restored.acl")).unwrap();
    fs::remove_file(dir.join("restored.acl")).unwrap();
    node.start();
    wait_until_whole(&mut cluster);
    fs::write(dir.join("restored.acl"), users).unwrap();
    cluster.nodes[2].start();
    cluster.nodes[2].wait_logged("did not found its cluster with them");
    wait_until_whole(&mut cluster);
    for node in &cluster.nodes {
        assert_answers(node, "GET k", "new");
        assert_eq!(node.client().line("ACL USERS").texts(), ["default"]);
    }
}

#[test]
fn init_founds_no_second_cluster_and_recover_revives_the_first() {
    let (mut cluster, _) = formed(3, &[]);
    let before = token(&cluster.nodes[0], "held");
    cluster.settle();
    let [survivor, lost @ ..] = &mut cluster.nodes[..] else { unreachable!() };
    assert_answers(&lost[0], "SAVE", "OK");
    survivor.kill();
    lost.iter_mut().for_each(Node::wipe);
    lost[1].start();
    assert_waits_for(&lost[1], &survivor.addr().to_string());
    assert_answers(&lost[1], "GET k", "CLOSED");
    assert_answers(&lost[1], "CONFIG SET raft-outage error", "OK");
    for line in ["RAFT.CLUSTER INIT", "GET k"] {
        assert_answers(&lost[1], line, &format!("waits for {}", survivor.addr()));
    }
    assert_answers(&lost[1], "CONFIG SET raft-outage disconnect", "OK");
    lost[0].start();
    survivor.start();
    assert_answers(&lost[1], "RAFT.CLUSTER INIT", "waits for a majority in cluster");
    assert_answers(survivor, "RAFT.GROUP RECOVER 0", "OK");
    wait_until_whole(&mut cluster);
    assert_answers(&cluster.nodes[2], "EXISTS held", "1");
    assert!(token(&cluster.nodes[2], "next") > before);
}

#[test]
fn empty_nodes_do_not_replace_the_cluster_in_their_backup() {
    let (mut cluster, peers) = planned(3, &[]);
    let url = format!("file://{}/store", cluster.nodes[0].dir().display());
    for node in &mut cluster.nodes {
        node.set_args(&["--raft-peers", &peers, "--backup-url", &url, "--backup-lag", "1"]);
        node.start();
    }
    wait_until_whole(&mut cluster);
    wait_until("there is a backup", || run(&["--list-backups", &url]).status.success());
    let before = token(&cluster.nodes[0], "lock");
    for node in &mut cluster.nodes {
        node.wipe();
        fs::remove_file(node.dir().join("raft.cluster")).unwrap();
    }
    cluster.start_all();
    for node in &cluster.nodes {
        assert_waits_for(node, "Mount their volumes");
        assert_waits_for(node, "--restore");
        assert_answers(node, "GET k", "CLOSED");
    }
    assert_answers(&cluster.nodes[1], "RAFT.CLUSTER INIT", "the backup of an earlier cluster");
    assert_answers(&cluster.nodes[1], "RAFT.CLUSTER INIT FORCE", "OK");
    wait_until_whole(&mut cluster);
    let forced = token(&cluster.nodes[2], "lock");
    assert!(forced > before);
    cluster.assert_alike();

    // Without raft-peers, INIT is the operator's decision already.
    let alone = Node::new(&["--backup-url", &url]);
    assert_answers(&alone, "RAFT.CLUSTER INIT", "OK");
    assert!(token(&alone, "lock") > forced);
}

#[test]
fn a_store_that_cannot_be_read_does_not_pass_for_an_empty_one() {
    let url = concat!("file://", env!("CARGO_MANIFEST_DIR"), "/releases/backup-1/encrypted");
    let node = &mut planned(1, &["--backup-url", url]).0.nodes[0];
    node.start();
    assert_waits_for(node, "the store of backup-url");

    // Nor does one that has lost its snapshots.
    let latest = concat!(env!("CARGO_MANIFEST_DIR"), "/releases/backup-1/server/latest");
    fs::copy(latest, node.dir().join("latest")).unwrap();
    let url = format!("file://{}", node.dir().display());
    let other = &mut planned(1, &["--backup-url", &url]).0.nodes[0];
    other.start();
    assert_waits_for(other, "is missing");
}

#[test]
#[cfg(target_os = "linux")]
fn a_damaged_member_tells_systemd_what_it_waits_for() {
    use holdfast_tests::cluster::Place;
    use holdfast_tests::wait::TIME_LIMIT;

    let peer = Node::unstarted(&Place::default(), &Vec::new());
    let path = peer.dir().join("notify");
    let systemd = std::os::unix::net::UnixDatagram::bind(&path).unwrap();
    systemd.set_read_timeout(Some(TIME_LIMIT)).unwrap();
    let wait_to_hear = |parts: &[&str]| {
        wait_until("systemd hears it", || {
            let mut heard = [0; 1024];
            let len = systemd.recv(&mut heard).unwrap();
            parts.iter().all(|part| String::from_utf8_lossy(&heard[..len]).contains(part))
        });
    };
    let prefix = vec!["env".to_owned(), format!("NOTIFY_SOCKET={}", path.display())];
    let mut node = Node::unstarted(&Place { prefix, ..Place::default() }, &Vec::new());
    node.set_args(&["--supervised", "systemd", "--raft-peers", &node.addr().to_string()]);
    node.start();
    wait_to_hear(&["STATUS=Ready"]);
    node.kill();
    fs::write(node.dir().join("raft/identity"), "damaged").unwrap();
    node.spawn();
    wait_to_hear(&["READY=1\nSTATUS=Not ready: its Raft files", "waits for a majority"]);
}

#[test]
fn a_removed_member_whose_files_lack_the_password_names_it() {
    let (mut cluster, _) = formed(3, &["--raft-secret", ""]);
    let leader = cluster.leader();
    let (mut operator, removed) = (cluster.client(), &mut cluster.nodes[(leader + 1) % 3]);
    let id = removed.number("raft_node_id");
    assert!(operator.line("CONFIG SET requirepass secret").is_ok());
    assert_eq!(removed.stop(), Some(0));
    wait_until("it is removed", || operator.succeeds(&format!("RAFT.NODE REMOVE {id}")));
    removed.spawn();
    removed.wait_logged("start it with the current requirepass");
    assert!(!removed.log().contains("recovery.md"), "{}", removed.log());
}
