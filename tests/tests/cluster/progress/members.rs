//! Nodes that join a large data set, or come back with an older copy of their directory.

use std::process::Command;
use std::time::{Duration, Instant};

use holdfast_tests::client::{Client, Received};
use holdfast_tests::cluster::{Cluster, Node, Place};
use holdfast_tests::netns::Net;
use holdfast_tests::progress::{keys_in, time_to_serve, traffic_during};
use holdfast_tests::rig::Rig;
use holdfast_tests::server::{Kind, Server};
use holdfast_tests::skip;
use holdfast_tests::slow_disk::{set_delay, stall};
use holdfast_tests::wait::{TIME_LIMIT, is_true_within, wait_until, wait_until_within};

use super::{GROUPS, assert_no_error, slow_disk};

/// Enough for millions of keys.
const JOIN_LIMIT: Duration = Duration::from_secs(120);

/// A cluster of one node with data from before INIT, and a node that is to join it.
struct Join {
    first: Node,
    second: Node,
    /// A key of each group.
    keys: Vec<String>,
}

impl Join {
    /// `HOLDFAST_JOIN_KEYS` gives another number of keys.
    fn prepare(groups: usize) -> Option<Self> {
        if !slow_disk().is_possible() {
            return None;
        }
        let count = std::env::var("HOLDFAST_JOIN_KEYS").unwrap_or_else(|_| "300000".to_owned());
        let alone = Server::start(Kind::Ours, &[]);
        assert!(alone.client().line(&format!("DEBUG POPULATE {count}")).is_ok());
        assert!(alone.client().line("SAVE").is_ok());
        let mut first = Node::new(&[]);
        first.kill();
        std::fs::rename(alone.dir().join("dump.rdb"), first.dir().join("dump.rdb")).unwrap();
        drop(alone);
        first.start();
        let reply = first.operate(&format!("RAFT.CLUSTER INIT GROUPS {groups}"));
        assert!(reply.text().starts_with("OK"), "{reply:?}");
        let keys = keys_in(&first.groups());
        time_to_serve(first.addr(), &keys, TIME_LIMIT).unwrap();
        assert!(first.client().line("DBSIZE").int() > count.parse().unwrap());
        Some(Self { first, second: Node::at(&slow_disk(), &[]), keys })
    }

    /// Sends JOIN, and waits until the cluster knows the new node.
    fn begin(&self) -> Client {
        let mut client = self.second.client();
        client.send(&["RAFT.CLUSTER", "JOIN", &self.first.addr().to_string()]).unwrap();
        wait_until("the cluster knows the node", || self.first.number("raft_members") == 2);
        client
    }

    /// Sends JOIN, and stalls the disk of the new node as soon as the cluster knows it.
    fn begin_and_stall(&self) -> Client {
        // It cannot have stored the data before the test sees it.
        set_delay(self.second.dir(), 500);
        let client = self.begin();
        stall(self.second.dir());
        client
    }

    /// The line of INFO about the new node.
    fn member(&self) -> String {
        self.first.client().info("raft", "raft_member2")
    }

    #[track_caller]
    fn assert_joined(&self) {
        assert!(self.member().contains("voter=yes"), "{}", self.member());
        assert_eq!(self.second.client().line("DBSIZE"), self.first.client().line("DBSIZE"));
    }
}

#[test]
fn writes_go_on_while_a_node_joins() {
    for groups in GROUPS {
        let Some(join) = Join::prepare(groups) else { return };
        let traffic = traffic_during(&[join.first.addr()], &join.keys, || {
            let began = Instant::now();
            let index = join.first.number("raft_applied_index");
            let mut joining = join.begin();
            wait_until_within(JOIN_LIMIT, "the node votes", || join.member().contains("voter=yes"));
            let applied: u64 =
                join.second.client().info("raft", "raft_applied_index").parse().unwrap();
            assert!(applied >= index, "it votes, and has applied {applied} of {index}");
            let Received::Reply(reply) = joining.receive(JOIN_LIMIT) else { panic!("no reply") };
            assert!(reply.text().starts_with("OK"), "{reply:?}");
            println!("JOIN, {groups} groups: OK after {:.2?}", began.elapsed());
        });
        assert_no_error(&traffic, "a node joins", groups);
        join.assert_joined();
    }
}

#[test]
fn a_node_votes_only_once_it_has_loaded_however_long_that_takes() {
    let Some(join) = Join::prepare(1) else { return };
    let mut joining = join.begin_and_stall();
    let traffic = traffic_during(&[join.first.addr()], &join.keys, || {
        let began = Instant::now();
        while began.elapsed() < Duration::from_secs(11) {
            let member = join.member();
            assert!(member.contains("voter=no") && !member.contains("lag=0,"), "{member}");
            assert_eq!(joining.receive(Duration::from_millis(100)), Received::Nothing);
        }
    });
    assert_no_error(&traffic, "a node loads for 11 s", 1);
    set_delay(join.second.dir(), 0);
    let reply = joining.read();
    assert!(reply.text().starts_with("OK"), "{reply:?}");
    join.assert_joined();
}

#[test]
fn writes_go_on_if_a_node_dies_while_it_loads() {
    for groups in GROUPS {
        let Some(mut join) = Join::prepare(groups) else { return };
        let traffic = traffic_during(&[join.first.addr()], &join.keys.clone(), || {
            let mut joining = join.begin_and_stall();
            assert_eq!(joining.receive(Duration::from_secs(1)), Received::Nothing);
            join.second.kill();
            time_to_serve(join.first.addr(), &join.keys, TIME_LIMIT).unwrap();
        });
        assert_no_error(&traffic, "a node dies while it loads", groups);
    }
}

/// Copies the data of a follower, and lets it store more. Returns the leader and that follower.
fn copy_a_follower(rig: &mut Rig) -> (usize, usize) {
    let follower = (rig.cluster.leader() + 1) % 3;
    rig.cluster.nodes[follower].stop();
    rig.cluster.nodes[follower].copy_data();
    rig.cluster.nodes[follower].start();
    rig.wait_served(follower);
    let mut client = rig.cluster.client();
    for key in rig.keys.iter().cycle().take(40) {
        assert!(client.cmd(&["INCR", key]).int() > 0);
    }
    rig.cluster.assert_groups_alike();
    (rig.cluster.leader(), follower)
}

#[test]
fn a_member_with_an_older_copy_of_its_directory_is_repaired() {
    for groups in GROUPS {
        let Some(mut rig) = Rig::on_loopback(3, groups, &Place::default()) else { return };
        let (_, follower) = copy_a_follower(&mut rig);
        rig.cluster.nodes[follower].roll_back();
        rig.cluster.nodes[follower].start();
        println!("an older copy, {groups} groups: served after {:.2?}", rig.wait_served(follower));
        rig.cluster.assert_groups_alike();
        rig.cluster.nodes[follower].wait_logged("older copy");
        // It counts again: without it the third node would have no majority.
        wait_until("it has caught up", || {
            rig.cluster.nodes[follower].info("raft_caught_up").as_deref() == Some("yes")
        });
        rig.cluster.nodes[(follower + 1) % 3].kill();
        rig.wait_served(follower);
    }
}

#[test]
fn wait_and_lag_do_not_count_what_a_member_has_lost() {
    let Some(mut rig) = Rig::on_loopback(3, 1, &slow_disk()) else { return };
    let (leader, follower) = copy_a_follower(&mut rig);
    let id = rig.cluster.nodes[follower].id();
    let mut client = rig.cluster.nodes[leader].client();
    let written = rig.cluster.nodes[leader].number("raft_last_index") + 1;
    assert!(client.line("SET k v").is_ok());
    assert_eq!(client.line("WAIT 2 0").int(), 2);
    rig.cluster.nodes[follower].roll_back();
    // The repair takes long enough to be watched.
    set_delay(rig.cluster.nodes[follower].dir(), 200);
    rig.cluster.nodes[follower].start();
    let (leader, follower) = (&rig.cluster.nodes[leader], &rig.cluster.nodes[follower]);
    wait_until("the leader has met the member", || follower.number("raft_leader_id") != 0);
    let has_it = || follower.number("raft_last_index") >= written;
    // The member's answer may still be on its way to the leader.
    wait_until("WAIT and lag tell the truth", || {
        let member = leader.info(&format!("raft_member{id}")).unwrap();
        client.line("WAIT 2 20").int() < 2 && !member.contains("lag=0,") || has_it()
    });
    wait_until("WAIT counts the member again", || client.line("WAIT 2 20").int() == 2);
    assert!(has_it());
}

/// Only the leader and the member that forgets it have stored a write. If that member voted for the
/// third, the write would be lost.
#[test]
fn a_member_with_an_older_copy_does_not_vote_as_if_it_remembered() {
    let Some(mut rig) = Rig::on_loopback(3, 1, &slow_disk()) else { return };
    let (_, forgets) = copy_a_follower(&mut rig);
    let (remembers, absent) = ((forgets + 2) % 3, (forgets + 1) % 3);
    rig.cluster.nodes[absent].kill();
    rig.wait_served(remembers);
    let nodes = &mut rig.cluster.nodes;
    assert!(nodes[remembers].client().line("SET k acknowledged").is_ok());
    nodes[forgets].roll_back();
    set_delay(nodes[forgets].dir(), 200);
    nodes[forgets].start();
    nodes[forgets].wait_logged("older copy");
    nodes[remembers].kill();
    set_delay(nodes[forgets].dir(), 0);
    nodes[absent].start();
    let is_lost = || nodes[absent].client().attempt("GET k").is_some_and(|reply| reply.is_nil());
    assert!(!is_true_within(Duration::from_secs(3), is_lost), "an acknowledged write is lost");
    nodes[remembers].start();
    rig.wait_served(forgets);
    assert_eq!(rig.cluster.nodes[forgets].client().line("GET k").text(), "acknowledged");
}

#[test]
fn init_over_loopback_records_a_usable_address_or_join_names_the_directive() {
    let net = match Net::new(2) {
        Ok(net) => net,
        Err(why) => return skip::unsupported(&format!("several hosts: {why}")),
    };
    let places = net.places(&Place::default());
    let nodes = places.iter().map(|place| Node::at(place, &["--bind", "0.0.0.0"])).collect();
    let mut cluster = Cluster { nodes };
    let script = format!(
        "exec 3<>/dev/tcp/127.0.0.1/{}; echo RAFT.CLUSTER INIT >&3; head -n 1 <&3",
        cluster.nodes[0].port
    );
    let prefix = net.prefix(0);
    let typed = Command::new(&prefix[0]).args(&prefix[1..]).args(["bash", "-c", &script]).output();
    let reply = String::from_utf8(typed.unwrap().stdout).unwrap();
    assert!(reply.starts_with("+OK"), "INIT: {reply}");
    let first = cluster.nodes[0].addr();
    let reply = cluster.nodes[1].operate(&format!("RAFT.CLUSTER JOIN {first}"));
    println!("JOIN after INIT over loopback: {reply:?}");
    if reply.is_any_error() {
        assert!(reply.text().contains("raft-announce"), "{reply:?}");
        return;
    }
    let member = cluster.nodes[1].info("raft_member1").unwrap();
    assert!(member.starts_with(&format!("addr={first},")), "{member}");
    assert!(cluster.nodes[1].client().line("SET k v").is_ok());
    cluster.assert_alike();
}

#[test]
fn an_older_copy_is_repaired_under_a_leader_that_it_has_never_known() {
    let mut cluster = Cluster::new(3, &[]);
    cluster.catch_up();
    cluster.nodes[2].kill();
    cluster.nodes[2].copy_data();
    cluster.nodes[2].start();
    cluster.catch_up();
    let (new, gone) = (cluster.add(&[]), cluster.nodes[1].id());
    let transfer = format!("RAFT.GROUP TRANSFER 0 {}", cluster.nodes[new].id());
    for line in [transfer, format!("RAFT.NODE REMOVE {gone}")] {
        let reply = cluster.nodes[new].operate(&line);
        assert!(reply.text().starts_with("OK"), "{line}: {reply:?}");
    }
    drop(cluster.nodes.remove(1));
    let old = &mut cluster.nodes[1];
    old.kill();
    old.roll_back();
    old.start();
    wait_until("it is repaired", || old.log().contains("is a full member again"));
    cluster.assert_alike();
}
