//! A cluster starts on wrong wall clocks, which are then corrected. Dates follow, and no deadline moves.
#![allow(clippy::unwrap_used)]

use holdfast_tests::cluster::{Cluster, Node};
use holdfast_tests::dates::{self, TWO_HOURS_S};
use holdfast_tests::process::Process;
use holdfast_tests::wait::wait_until;
use holdfast_tests::{program, wall_clock};

#[track_caller]
fn assert_all_is_right(cluster: &mut Cluster) {
    cluster.settle();
    for node in &cluster.nodes {
        dates::assert_deadlines_stay(&mut node.client());
        dates::assert_right(&mut node.client(), "");
        assert!(node.client().line("LOCK.ACQUIRE lock second 1").is_nil());
    }
    cluster.assert_alike();
}

/// Starts a member again once the leader's log lacks the entry that has set the offset.
fn bring_back_by_snapshot(cluster: &mut Cluster, absent: usize) {
    let leader = cluster.leader();
    let leader = &cluster.nodes[leader];
    let corrected = leader.number("raft_applied_index");
    let mut client = leader.client();
    wait_until("the leader has purged its log", || {
        (0..500).for_each(|_| assert!(client.line("SET padding x").is_ok()));
        client.line("BGREWRITEAOF");
        leader.number("raft_last_index") > corrected + leader.number("raft_log_entries")
    });
    cluster.nodes[absent].start();
}

fn correct(wrong_s: i64) {
    let store = Process::new("the store and the wall clock");
    let environment = wall_clock::environment(store.dir()).unwrap();
    wall_clock::set(store.dir(), wrong_s);
    let url = format!("file://{}/backup", store.dir().display());
    let args = ["--backup-url", &url, "--backup-lag", "1"];
    let mut cluster = Cluster::form((0..3).map(|_| Node::within(&environment, &args)));
    dates::write_deadlines(&mut cluster.client());
    if wrong_s > 0 {
        let absent = (cluster.leader() + 1) % 3;
        cluster.nodes[absent].kill();
        wall_clock::set(store.dir(), 0);
        dates::wait_until_right(&mut cluster.client());
        bring_back_by_snapshot(&mut cluster, absent);
    } else {
        wall_clock::set(store.dir(), 0);
        cluster.nodes.iter().for_each(|node| dates::wait_until_right(&mut node.client()));
    }
    assert_all_is_right(&mut cluster);

    // The first restart replays the entry that has set the offset, and the second one loads it from a snapshot.
    for _ in 0..2 {
        cluster.nodes.iter_mut().for_each(|node| node.kill());
        cluster.start_all();
        assert_all_is_right(&mut cluster);
        for node in &cluster.nodes {
            let applied = node.number("raft_applied_index");
            wait_until("there is a snapshot", || {
                node.client().line("BGREWRITEAOF");
                node.number("raft_snapshot_index") >= applied
            });
        }
    }

    // On clocks that were set back, each start moves the dates, and so begins a new chain of the backup.
    let after_the_start = soon();
    wait_until("the backup has the real date", || {
        program::run(&["--verify-backup", &url, "--until", &after_the_start]).status.success()
    });
    let leader = cluster.leader();
    let node = &cluster.nodes[leader];
    let until = dates::flush_and_wait_for_backup(node, &mut node.client(), &url, 0);
    let restored = program::restored(&[&url, "--until", &until]);
    dates::assert_deadlines_stay(&mut restored.client());
}

/// The real date of the next full second, as `--until` takes it.
fn soon() -> String {
    let mut date = std::process::Command::new("date");
    let output = date.args(["-u", "-d", "1 second", "+%FT%TZ"]).output().unwrap();
    String::from_utf8(output.stdout).unwrap().trim().to_owned()
}

#[test]
fn dates_follow_wall_clocks_that_were_ahead_or_behind() {
    // Both spend most of their time waiting for the clocks to have agreed for long enough.
    std::thread::scope(|scope| {
        for wrong_s in [TWO_HOURS_S, -TWO_HOURS_S] {
            scope.spawn(move || correct(wrong_s));
        }
    });
}
