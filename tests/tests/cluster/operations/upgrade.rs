//! Members of the last release and of this one work together while a cluster is upgraded.
//!
//! `scripts/previous-release` builds its server.
#![allow(clippy::unwrap_used, clippy::print_stdout)]

use std::collections::BTreeSet;
use std::path::PathBuf;
use std::time::Duration;

use holdfast_raft::peers::versions::OURS;
use holdfast_tests::appends::Appends;
use holdfast_tests::client::Client;
use holdfast_tests::cluster::{CLUSTER_MODE, Cluster, Node, OUTAGE_ERRORS, Place};
use holdfast_tests::feeds::{events, next_events, run};
use holdfast_tests::load::Load;
use holdfast_tests::skip;
use holdfast_tests::wait::{wait_until, wait_until_blocked, wait_until_within};
use holdfast_tests::wire::Reply;

fn places(program: PathBuf) -> Vec<Place> {
    vec![Place { program: Some(program), ..Place::default() }; 3]
}

pub(crate) fn previous_release() -> Option<PathBuf> {
    let program = std::env::var_os("HOLDFAST_PREVIOUS_SERVER_BIN").map(PathBuf::from);
    if program.is_none() {
        // No tool is missing: a shallow clone lacks the commit to build it from.
        skip::unsupported("a cluster of two releases: HOLDFAST_PREVIOUS_SERVER_BIN is not set");
    }
    program
}

/// Clients of one node that wait for a job, for a lock, and for the feed `f`, alone and in a consumer group.
struct Waiters {
    name: String,
    worker: Client,
    locker: Client,
    readers: [Client; 2],
}

impl Waiters {
    fn block(node: &Node) -> Self {
        let name = node.id().to_string();
        let mut client = node.client();
        run(
            &mut client,
            &format!("LOCK.ACQUIRE lock:{name} holder 1000000;XGROUP CREATE f {name} $"),
        );
        let [worker, locker, readers @ ..] = [
            format!("BRPOP jobs:{name} 0"),
            format!("LOCK.ACQUIRE lock:{name} waiter 1000000 BLOCK 0"),
            "XREAD BLOCK 0 STREAMS f $".to_owned(),
            format!("XREADGROUP GROUP {name} consumer BLOCK 0 STREAMS f >"),
        ]
        .map(|line| {
            let mut waiter = node.client();
            waiter.send(&line.split(' ').collect::<Vec<_>>()).unwrap();
            waiter
        });
        wait_until_blocked(&mut client, 4);
        Self { name, worker, locker, readers }
    }

    /// Checks that the readers have got `event`, and serves the others.
    fn serve(mut self, client: &mut Client, event: &str) {
        let name = self.name;
        self.readers.iter_mut().for_each(|reader| assert_eq!(next_events(reader), [event]));
        run(client, &format!("LPUSH jobs:{name} first second;LOCK.RELEASE lock:{name} holder"));
        assert_eq!(self.worker.read().texts()[1], "first");
        assert_eq!(client.line(&format!("RPOP jobs:{name} 9")).texts(), ["second"]);
        let token = self.locker.read().elements()[0].int();
        run(
            client,
            &format!("LOCK.CHECK lock:{name} {token};DEL lock:{name};XGROUP DESTROY f {name}"),
        );
    }
}

/// Every member takes writes, and each of these reaches the others. Setting a value twice is
/// harmless, so a write is repeated if a change of leader gets in its way.
fn write_everywhere(cluster: &Cluster, value: &mut i64) {
    for writer in &cluster.nodes {
        *value += 1;
        let script = format!("EVAL return(redis.call('set',KEYS[1],ARGV[1])) 1 n {value}");
        wait_until("the member takes a write", || writer.operate(&script).is_ok());
        for reader in &cluster.nodes {
            let mut read = Reply::Nil;
            wait_until("the member serves a read", || {
                read = reader.operate("GET n");
                !read.is_any_error()
            });
            assert_eq!(read.int(), *value);
        }
    }
}

fn upgrade(node: &mut Node) {
    assert_eq!(node.stop(), Some(0), "{}", node.log());
    node.use_program(None);
    node.start();
    wait_until("the member has caught up", || {
        node.info("raft_caught_up").as_deref() == Some("yes")
    });
}

pub(crate) fn make_leader(cluster: &mut Cluster, wanted: usize) {
    let transfer = format!("RAFT.TRANSFER_LEADER {}", cluster.nodes[wanted].id());
    wait_until("leadership is transferred", || {
        let leader = cluster.leader();
        leader == wanted || {
            let _ = cluster.nodes[leader].operate(&transfer);
            false
        }
    });
}

/// Three members, of which the first leads. The last one runs the last release, if that is there. It is the founder,
/// because a cluster without it would move on to a version that it does not speak.
pub(crate) fn mixed_cluster(args: &[&str]) -> Cluster {
    let released = Place { program: previous_release(), ..Place::default() };
    let mut cluster = Cluster::at(&[released, Place::default(), Place::default()], args);
    cluster.nodes.rotate_left(1);
    make_leader(&mut cluster, 0);
    cluster
}

#[test]
fn members_are_upgraded_one_by_one_under_writes() {
    let Some(previous) = previous_release() else { return };
    let mut cluster = Cluster::at(&places(previous), &[]);
    let token = cluster.client().line("LOCK.ACQUIRE lock owner 1000000").elements()[0].int();
    let load = Load::begin(cluster.nodes.iter().map(Node::addr).collect(), None);
    let mut value = 0;
    run(&mut cluster.client(), "FEED.CREATE f PREFIX watched MAXLEN 99 VALUES 9");
    // The load keeps this one at its MAXLEN.
    run(&mut cluster.client(), "FEED.CREATE of-load PREFIX 0: MAXLEN 50");
    let mut changes = Vec::new();
    for upgraded in 0..cluster.nodes.len() {
        // The clients of the other members wait through the restart.
        let others = cluster.nodes.iter().enumerate().filter(|(nth, _)| *nth != upgraded);
        let mut waiters: Vec<_> = others.map(|(_, node)| Waiters::block(node)).collect();
        upgrade(&mut cluster.nodes[upgraded]);
        // The new release leads the old one, and then follows it.
        for leader in [upgraded, cluster.nodes.len() - 1] {
            if waiters.is_empty() {
                waiters.extend(cluster.nodes.iter().map(Waiters::block));
            }
            make_leader(&mut cluster, leader);
            write_everywhere(&cluster, &mut value);
            let client = &mut cluster.client();
            assert_eq!(client.line("LOCK.RENEW lock owner 1000000").int(), token);
            run(client, &format!("SET watched {value}"));
            let event = format!("set watched={value}");
            waiters.drain(..).for_each(|waiters| waiters.serve(client, &event));
            changes.push(event);
        }
    }
    for node in &cluster.nodes {
        assert_eq!(events(&mut node.client(), "f"), changes);
        assert!(!events(&mut node.client(), "of-load").is_empty());
    }
    load.end(cluster.nodes[0].addr());
    // Every member shows the release of each.
    let version = format!("version={}", env!("CARGO_PKG_VERSION"));
    for node in &cluster.nodes {
        for id in 1..=3 {
            wait_until("the releases are known", || {
                let member = node.info(&format!("raft_member{id}")).unwrap_or_default();
                member.contains(&version) && member.contains(",lag=0,")
            });
        }
    }
    cluster.assert_alike();
}

#[test]
fn members_of_two_releases_report_only_true_differences_in_what_clients_meet() {
    // A difference that every member must report shows that they have compared their settings.
    const ODD: [&str; 2] = ["--sentinel-master-name", "odd"];
    let Some(previous) = previous_release() else { return };
    let place = Place { program: Some(previous), ..Place::default() };
    let others = [CLUSTER_MODE, OUTAGE_ERRORS].concat();
    let cases: [(&[&str], &[&str], &[&str]); 3] = [
        (&[], &[], &["sentinel-master-name"]),
        (&others, &others, &["sentinel-master-name"]),
        (&[], &others, &["raft-client-mode", "raft-outage", "sentinel-master-name"]),
    ];
    for (old, new, differing) in cases {
        let mut cluster = Cluster::at(&[place.clone(), place.clone()], old);
        cluster.nodes[1].set_args(&[new, &ODD].concat());
        upgrade(&mut cluster.nodes[1]);
        for node in &cluster.nodes {
            wait_until(&format!("{differing:?} differ between {old:?} and {new:?}"), || {
                let told = node.info("raft_differing_settings").unwrap_or_default();
                told.split(',').collect::<BTreeSet<_>>() == differing.iter().copied().collect()
            });
        }
    }
}

#[test]
fn unconfirmed_jobs_outlast_an_upgrade() {
    let Some(previous) = previous_release() else { return };
    let mut cluster = Cluster::at(&places(previous), &["--redeliver-keys", "jobs"]);
    upgrade(&mut cluster.nodes[0]);
    // Each release returns a job that the other has failed to deliver.
    for (leader, failing) in [(2, 0), (0, 1)] {
        make_leader(&mut cluster, leader);
        let client = &mut cluster.client();
        wait_until("the setting acts", || client.info("stats", "redelivery") == "on");
        pop_everywhere(&mut cluster);
        wait_until("those are confirmed", || client.info("stats", "unconfirmed_jobs") == "0");
        assert_eq!(client.line("LPUSH jobs kept").int(), 1);
        let _worker = cluster.nodes[failing].stuck_client(&["RPOP jobs"]);
        wait_until("the job is kept", || client.info("stats", "unconfirmed_jobs") == "1");
        cluster.nodes[failing].kill();
        cluster.nodes[failing].use_program(None);
        cluster.nodes[failing].start();
        wait_until_within(Duration::from_secs(30), "the job returns", || {
            client.info("stats", "unconfirmed_jobs") == "0"
        });
        assert_eq!(client.line("RPOP jobs 9").texts(), ["kept"]);
    }
    upgrade(&mut cluster.nodes[2]);
    pop_everywhere(&mut cluster);
    assert_eq!(cluster.client().info("stats", "returned_jobs"), "2");
}

fn pop_everywhere(cluster: &mut Cluster) {
    for client in &mut cluster.nodes.iter().map(Node::client).collect::<Vec<_>>() {
        assert_eq!(client.line("LPUSH jobs job").int(), 1);
        assert_eq!(client.line("BRPOP jobs 0").texts(), ["jobs", "job"]);
    }
    cluster.assert_alike();
}

/// Members of one release get the snapshots of a leader of the other, follow it, and then lead it. That leader is the last
/// of the `founders`.
fn join_follow_and_lead(founders: &[Place], joiner: &Place, groups: usize) {
    /// More entries than a leader keeps behind a snapshot.
    const ENTRIES: u64 = 4_000;
    let args = ["--raft-snapshot-log-size", "65536"];
    let mut cluster = Cluster::with_groups(founders, groups, &args);
    cluster.nodes.reverse();
    make_leader(&mut cluster, 0);
    let first = &cluster.nodes[0];
    let lease = first.operate("LEASE.GRANT 1000000").int();
    let token =
        first.operate(&format!("LOCK.ACQUIRE lock owner LEASE {lease}")).elements()[0].int();
    let mut client = first.client();
    (0..ENTRIES).for_each(|_| assert!(client.cmd(&["SET", "padding", &"x".repeat(500)]).is_ok()));
    while cluster.nodes.len() < 3 {
        let node = Node::at(joiner, &args);
        assert!(!cluster.join(&node).is_any_error());
        node.wait_logged("receiving a snapshot");
        cluster.nodes.push(node);
    }

    let mut value = 0;
    let mut assert_serves = |cluster: &mut Cluster| {
        write_everywhere(cluster, &mut value);
        for node in &cluster.nodes {
            assert!(node.operate("MSET a 1 c 1").is_ok());
            assert!(node.operate("SET brief v PX 1").is_ok());
            wait_until("the key expires", || node.operate("DBSIZE").int() == 5);
            assert!(!node.operate(&format!("LEASE.RENEW {lease}")).is_any_error());
            assert!(node.operate(&format!("LOCK.CHECK lock {token}")).is_ok());
        }
        cluster.assert_groups_alike();
        let versions = cluster.nodes.iter().map(|node| node.number("raft_protocol"));
        println!("versions of new entries: {:?}", versions.collect::<Vec<_>>());
    };
    assert_serves(&mut cluster);
    make_leader(&mut cluster, 1);
    if groups > 1 {
        cluster.rebalance();
    }
    assert_serves(&mut cluster);
    for node in &cluster.nodes {
        assert!(node.number("raft_protocol") >= u64::from(OURS.oldest));
    }
    assert_eq!(cluster.nodes[2].operate(&format!("LEASE.REVOKE {lease}")).int(), 1);
    assert_eq!(cluster.nodes[0].operate("EXISTS lock").int(), 0);
}

fn mix_in_both_roles(groups: usize) {
    let Some(previous) = previous_release() else { return };
    let previous = Place { program: Some(previous), ..Place::default() };
    join_follow_and_lead(std::slice::from_ref(&previous), &Place::default(), groups);
    // Without a member of the last release, the cluster would move on to a version that no such node speaks.
    join_follow_and_lead(&[previous.clone(), Place::default()], &previous, groups);
}

#[test]
fn each_release_follows_and_leads_the_other() {
    mix_in_both_roles(1);
}

#[test]
fn each_release_follows_and_leads_the_other_in_eight_groups() {
    mix_in_both_roles(8);
}

#[test]
fn members_of_eight_groups_are_upgraded_under_transactions() {
    let Some(previous) = previous_release() else { return };
    let mut cluster = Cluster::with_groups(&places(previous), 8, &[]);
    cluster.groups();
    let addrs: Vec<_> = cluster.nodes.iter().map(Node::addr).collect();
    let appends = Appends::begin(&addrs, 3);
    let mut value = 0;
    for upgraded in 0..cluster.nodes.len() {
        upgrade(&mut cluster.nodes[upgraded]);
        // Both releases then lead groups, and take part in each other's transactions.
        cluster.rebalance();
        write_everywhere(&cluster, &mut value);
        appends.goes_on();
    }
    println!("{:?}", appends.end(addrs[0]));
    for node in &cluster.nodes {
        wait_until("scripts run across groups", || {
            !node.operate("EVAL return(1) 2 a c").is_any_error()
        });
    }
    cluster.assert_groups_alike();
}

#[test]
fn a_transaction_that_an_earlier_release_has_prepared_ends_whole() {
    let Some(previous) = previous_release() else { return };
    let args = ["--raft-replicas", "1"];
    let mut cluster = Cluster::with_groups(&places(previous), 4, &args);
    assert!(
        cluster.nodes[0]
            .operate(&format!("RAFT.GROUP MOVE 3 FROM 1 TO {}", cluster.nodes[2].id()))
            .is_ok()
    );
    let [prepared, driver, coordinator] = &cluster.nodes[..] else { unreachable!() };
    wait_until("a transaction is prepared", || {
        coordinator.signal("CONT");
        wait_until("the groups serve", || {
            driver.groups().iter().all(|one| one.is_steady)
                && driver.operate("MSET c 1 a 1").is_ok()
        });
        coordinator.signal("STOP");
        let mut client = driver.client();
        client.send(&["MSET", "c", "2", "a", "2"]).unwrap();
        client.receive(Duration::from_millis(500));
        prepared.number("raft_transactions_prepared") == 1
    });
    cluster.nodes.iter_mut().for_each(|node| {
        node.kill();
        node.use_program(None);
    });
    cluster.start_all();
    cluster.assert_groups_alike();
    let values = cluster.nodes[0].operate("MGET c a").texts();
    assert!(values == ["1", "1"] || values == ["2", "2"], "{values:?}");
}

/// The steps of `docs/operating/upgrade.md` for older releases, after a rolling upgrade that was begun by mistake.
#[test]
#[ignore = "needs HOLDFAST_OLDER_SERVER_BIN=$(scripts/previous-release COMMIT)"]
fn a_cluster_of_an_older_release_is_upgraded_all_at_once() {
    let older = std::env::var_os("HOLDFAST_OLDER_SERVER_BIN").expect("HOLDFAST_OLDER_SERVER_BIN");
    let mut nodes = places(older.into()).into_iter().map(|place| Node::at(&place, &[]));
    let mut cluster = Cluster { nodes: vec![nodes.next().unwrap()] };
    assert!(!cluster.nodes[0].operate("RAFT.CLUSTER INIT").is_any_error());
    for node in nodes {
        let join = format!("RAFT.CLUSTER JOIN {}", cluster.nodes[0].addr());
        assert!(!node.operate(&join).is_any_error());
        cluster.nodes.push(node);
    }
    let token = cluster.nodes[0].operate("LOCK.ACQUIRE lock owner 1000000").elements()[0].int();
    let garbage = "local x = string.rep('x', 500000) for i = 1, 2400 do local s = x .. i end return redis.call('set', 'k', 1)";
    // Some releases refuse these. A replay must do what the release did.
    cluster.nodes[0].client().cmd(&["EVAL", garbage, "0"]);
    cluster.nodes[0].client().line("DELEX k IFDNE 0000000000000000");

    assert_eq!(cluster.nodes[2].stop(), Some(0));
    cluster.nodes[2].use_program(None);
    cluster.nodes[2].start();
    assert!(cluster.nodes[0].operate("SET among-the-old 1").is_ok());
    let keys = cluster.nodes[0].operate("EXISTS among-the-old k").int();

    for node in &mut cluster.nodes {
        assert_eq!(node.stop(), Some(0));
        node.use_program(None);
    }
    cluster.start_all();
    write_everywhere(&cluster, &mut 0);
    assert_eq!(cluster.client().line("EXISTS among-the-old k").int(), keys);
    assert_eq!(cluster.client().line("LOCK.RENEW lock owner 1000000").int(), token);
    assert!(cluster.client().line("LOCK.ACQUIRE other owner 1000").elements()[0].int() > token);
    cluster.assert_alike();
}
