//! `backup-url` with a directory as the store.

use std::process::{Command, Output};
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::time::{Duration, Instant};

use holdfast_tests::client::Client;
use holdfast_tests::cluster::{Cluster, Node, Place};
use holdfast_tests::load::Load;
use holdfast_tests::process::Process;
use holdfast_tests::program::{restored, run, succeeded};
use holdfast_tests::server::{Kind, Server};
use holdfast_tests::wait::wait_until;

use super::{assert_furnished, furnish, token};

/// Waits until the backup has everything so far.
pub(crate) fn wait_until_backed_up(client: &mut Client) {
    // The clocks of members differ by a little.
    let began = Instant::now() + Duration::from_millis(50);
    wait_until("the backup has caught up", || {
        let passed_s = began.elapsed().as_secs_f64();
        (0.0..passed_s).contains(&client.info("persistence", "backup_age_seconds").parse().unwrap())
    });
}

pub(super) fn assert_refused(told: &Output, why: &str) {
    assert!(
        !told.status.success() && String::from_utf8_lossy(&told.stderr).contains(why),
        "{told:?}"
    );
}

/// A time of the server's clock that is after all of this client's writes so far, and before its next ones.
pub(super) fn moment(client: &mut Client) -> String {
    const MARGIN: Duration = Duration::from_millis(300);
    std::thread::sleep(MARGIN);
    let time = client.line("TIME").texts();
    std::thread::sleep(MARGIN);
    succeeded(
        &Command::new("date")
            .args(["-u", "+%FT%T.%3NZ", "-d", &format!("@{}.{:0>6}", time[0], time[1])])
            .output()
            .unwrap(),
    )
    .trim()
    .to_owned()
}

fn assert_undoes_flushall(client: &mut Client, url: &str, process: &Process) {
    wait_until_backed_up(client);
    let lease = furnish(client);
    // The clocks of groups differ by a little.
    std::thread::sleep(Duration::from_millis(300));
    assert!(client.line("FLUSHALL").is_ok() && client.line("ACL DELUSER alice").int() == 1);
    let mut last = token(client, "after");
    wait_until_backed_up(client);
    let list = succeeded(&run(&["--list-backups", url]));
    let before = list
        .lines()
        .find(|line| line.starts_with("FLUSHALL at"))
        .unwrap()
        .rsplit(' ')
        .next()
        .unwrap();
    process.wait_logged(&format!("--until {before}"));
    // The backup goes on between the restores, and its end is older at the first one.
    for age_ms in [500, 0] {
        assert!(client.line("SET gone 1").is_ok() && client.line("DEL gone").int() == 1);
        wait_until_backed_up(client);
        std::thread::sleep(Duration::from_millis(age_ms));
        let server = restored(&[url, "--until", before]);
        let next = token(&mut server.client(), "after");
        assert!(std::mem::replace(&mut last, next) < next);
        assert_furnished(&mut server.client(), lease);
    }
    let latest = restored(&[url]);
    assert_eq!(latest.client().line("KEYS *").texts(), ["after"]);
    assert_eq!(latest.client().line("ACL USERS").texts(), ["default"]);
    wait_until("digests follow the snapshot", || {
        succeeded(&run(&["--verify-backup", url])).contains("digests of shards match")
    });
    for (time, why) in [
        ("2001-01-01T00:00:00Z", "is outside the backup"),
        ("2999-01-01T00:00:00+02:00", "which covers"),
        ("yesterday", "is no time"),
    ] {
        assert_refused(&run(&["--verify-backup", url, "--until", time]), why);
    }
}

#[test]
fn one_server_undoes_a_flushall_and_keeps_its_url_to_itself() {
    let store = Process::new("store");
    let url = format!("file://{}/backup", store.dir().display());
    let without_journal = ["--check", "--appendonly", "no", "--backup-url", &url];
    assert_refused(&run(&without_journal), "needs 'appendonly yes'");
    let args = ["--appendonly", "yes", "--backup-url", &url, "--backup-lag", "1"];
    let mut server = Server::start(Kind::Ours, &args);
    assert!(server.client().line("SET first 1").is_ok());
    assert_undoes_flushall(&mut server.client(), &url, &server);
    Server::start(Kind::Ours, &args).wait_logged("the backup of another cluster or server");

    server
        .start_again(&[&args[..], &["--backup-lag", "300", "--requirepass", "old"]].concat())
        .unwrap();
    server.wait_logged("the backup has a snapshot");
    let mut client = server.client();
    assert!(client.line("AUTH old").is_ok() && client.line("SET last words").is_ok());
    assert_eq!(server.stop(), Some(0));
    let mut copy = restored(&[&url]);
    assert!(copy.client().line("GET last").is_error("NOAUTH"));
    copy.start_again(&["--requirepass", "new"]).unwrap();
    let mut client = copy.client();
    assert!(client.line("AUTH old").is_any_error() && client.line("AUTH new").is_ok());
    assert_eq!(client.line("GET last").text(), "words");
    assert_eq!(succeeded(&run(&["--list-backups", &url])).matches("snapshots:").count(), 2);
}

#[test]
fn a_cluster_keeps_one_chain_through_elections_splits_and_merges() {
    let store = Process::new("store");
    let url = format!("file://{}/backup", store.dir().display());
    let args = [
        "--backup-url",
        &url,
        "--backup-lag",
        "1",
        "--backup-interval",
        "3",
        "--raft-snapshot-log-size",
        "65536",
    ];
    let mut cluster = Cluster::with_groups(&vec![Place::default(); 3], 1, &args);
    let (mut client, mut mover, ends) =
        (cluster.nodes[2].client(), cluster.nodes[2].client(), AtomicBool::new(false));
    assert!(client.line("MSET a 0 b 0 c 0").is_ok() && client.line("RPUSH x 1 2 3").int() == 3);
    wait_until_backed_up(&mut client);
    let load = Load::begin(vec![cluster.nodes[2].addr()], None);
    let moments = std::thread::scope(|scope| {
        scope.spawn(|| {
            for nth in (0..20_000).take_while(|_| !ends.load(Relaxed)) {
                [
                    &format!("MSET a {nth} b {nth} c {nth}"),
                    "LMOVE x f LEFT LEFT",
                    "LMOVE f x LEFT LEFT",
                ]
                .iter()
                .for_each(|line| _ = mover.line(line));
            }
        });
        let moments = ["SPLIT 0", "SPLIT 1", "SPLIT 0", "MERGE 1 2"].map(|order| {
            let reply = cluster.nodes[2].operate(&format!("RAFT.GROUP {order}"));
            assert!(reply.is_ok(), "{order}: {reply:?}");
            if order == "SPLIT 1" {
                cluster.nodes[0].start();
            }
            moment(&mut client)
        });
        ends.store(true, Relaxed);
        moments
    });
    load.end(cluster.nodes[2].addr());
    wait_until_backed_up(&mut client);
    assert_eq!(succeeded(&run(&["--list-backups", &url])).lines().count(), 1);
    assert_eq!(
        restored(&[&url]).client().line("DBSIZE").int(),
        client.line("DBSIZE").int(),
        "the last order ended before {}, and {}",
        moments[3],
        succeeded(&run(&["--verify-backup", &url]))
    );
    for moment in moments {
        let server = restored(&[&url, "--until", &moment]);
        let values = server.client().line("MGET a b c").texts();
        assert!(values.iter().all(|value| *value == values[0]), "{values:?} at {moment}");
        assert_eq!(
            server.client().line("LLEN x").int() + server.client().line("LLEN f").int(),
            3,
            "at {moment}"
        );
    }
    assert_undoes_flushall(&mut client, &url, &cluster.nodes[2]);
}

#[test]
fn both_kinds_of_backup_have_the_placement_rules() {
    let store = Process::new("store");
    let url = format!("file://{}/backup", store.dir().display());
    let args = ["--backup-url", &url, "--backup-lag", "1"];
    let mut cluster = Cluster::with_groups(
        &[Place::default()],
        2,
        &[&args[..], &["--raft-spread-keys", "cache:"]].concat(),
    );
    // From now on only the log has the rule.
    cluster.nodes[0].set_args(&args);
    cluster.nodes[0].start();
    let mut client = cluster.client();
    assert!(cluster.nodes[0].operate("RAFT.CLUSTER COLOCATE bull:").is_ok());
    assert!(client.line("MSET bull:a 1 bull:b 2 cache:c 3 other 4").is_ok());
    wait_until_backed_up(&mut client);
    assert!(client.line("SAVE").is_ok());
    for backup in [&url, cluster.nodes[0].dir().join("dump.rdb").to_str().unwrap()] {
        let mut node = Node::unstarted(&Place::default(), &Vec::new());
        succeeded(&run(&["--restore", backup, "--dir", node.dir().to_str().unwrap()]));
        node.set_args(&["--raft-peers", &node.addr().to_string(), "--raft-groups", "3"]);
        node.start();
        wait_until("it is founded", || node.client().succeeds("SET new 1"));
        assert_eq!(
            node.client().line("RAFT.CLUSTER COLOCATE LIST").elements()[0].texts()[1],
            "bull:"
        );
        assert_eq!(node.info("raft_spread_keys").unwrap(), "cache:");
        assert_eq!(
            node.client().line("MGET bull:a bull:b cache:c other").texts(),
            ["1", "2", "3", "4"]
        );
    }
}
