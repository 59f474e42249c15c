//! Links that are cut or slow, and slow names.

use std::process::Command;
use std::thread::sleep;
use std::time::Duration;

use holdfast_tests::cluster::Place;
use holdfast_tests::firewall::{self, Filter};
use holdfast_tests::netns::Link;
use holdfast_tests::progress::traffic_during;
use holdfast_tests::rig::Rig;
use holdfast_tests::wait::wait_until;
use holdfast_tests::{skip, slow_names};

use super::{GROUPS, assert_no_error, fail_over};

/// The roles of nodes in a graph. The hub has two-way links to a majority.
const LEADER: usize = 0;
const HUB: usize = 1;

/// Lets packets pass only where `passes` says so for the roles of sender and receiver.
fn set_graph(rig: &mut Rig, leader: usize, passes: impl Fn(usize, usize) -> bool) {
    let count = rig.cluster.nodes.len();
    let role = |node: usize| (node + count - leader) % count;
    let link = |from, to| if passes(role(from), role(to)) { Link::UP } else { Link::CUT };
    rig.net().unwrap().set_links(link);
}

#[track_caller]
fn assert_hub_serves(rig: &Rig, leader: usize, graph: &str) {
    let hub = (leader + HUB) % rig.cluster.nodes.len();
    let time = rig.wait_served(hub);
    println!("{graph}, {} groups: served after {time:.2?}", rig.groups.len());
    // The nodes that lack a majority must not depose its leader again and again.
    let traffic = traffic_during(&rig.addrs()[hub..=hub], &rig.keys, || {
        sleep(Duration::from_millis(1_500));
    });
    assert_no_error(&traffic, graph, rig.groups.len());
}

fn serves_in_graph(nodes: usize, groups: usize, graph: &str, passes: fn(usize, usize) -> bool) {
    let Some(mut rig) = Rig::in_namespaces(nodes, groups, &Place::default()) else { return };
    let leader = rig.cluster.leader();
    set_graph(&mut rig, leader, passes);
    assert_hub_serves(&rig, leader, graph);
    rig.net().unwrap().heal();
    rig.wait_served(leader);
}

fn is_in_star(from: usize, to: usize) -> bool {
    from == HUB || to == HUB
}

#[test]
fn a_majority_serves_while_the_leader_reaches_only_one_of_it() {
    serves_in_graph(5, 1, "the leader reaches one of a majority", |from, to| {
        let majority = HUB..HUB + 3;
        matches!((from, to), (LEADER, HUB) | (HUB, LEADER))
            || majority.contains(&from) && majority.contains(&to)
    });
}

#[test]
fn the_hub_of_a_star_serves() {
    serves_in_graph(5, 1, "a star", is_in_star);
}

#[test]
fn the_hub_of_a_star_serves_while_all_hear_the_old_leader() {
    serves_in_graph(5, 1, "a star, and all hear the leader", |from, to| {
        is_in_star(from, to) || from == LEADER
    });
}

#[test]
fn a_majority_serves_while_it_hears_a_leader_that_hears_nobody() {
    for groups in GROUPS {
        serves_in_graph(3, groups, "the leader hears nobody", |_, to| to != LEADER);
    }
}

#[test]
fn a_majority_serves_while_nobody_can_call_the_leader() {
    for groups in GROUPS {
        let Some(mut rig) = Rig::in_namespaces(3, groups, &Place::default()) else { return };
        let leader = rig.cluster.leader();
        let port = rig.cluster.nodes[leader].raft_port.to_string();
        let space = rig.net().unwrap().space(leader);
        let rule = ["-n", &space, "rule", "add", "ipproto", "tcp", "sport", &port, "blackhole"];
        assert!(Command::new("ip").args(rule).status().unwrap().success());
        wait_until("the old leader says that it cannot serve", || {
            rig.cluster.nodes[leader].info("raft_quorum").as_deref() == Some("no")
        });
        assert_hub_serves(&rig, leader, "nobody can call the leader");
    }
}

#[test]
fn writes_run_once_and_are_answered_after_a_firewall_has_forgotten_their_connections() {
    let Some(mut rig) = Rig::in_namespaces(3, 1, &Place::default()) else { return };
    let leader = rig.cluster.leader();
    let follower = (leader + 1) % 3;
    let mut client = rig.cluster.nodes[follower].client();
    let mut total_len = 0;
    for filter in [Filter::Open, Filter::DropsEstablished] {
        // The requests themselves must be lost, or else the follower finds their replies in its log.
        let mut filters = [Filter::Open; 3];
        filters[follower] = filter;
        if let Err(why) = firewall::set(rig.net().unwrap(), leader, &filters) {
            return skip::missing_tool(&format!("a firewall: {why}"));
        }
        // The large write takes another connection, which has been idle since before the fault.
        for len in [1, 100_000] {
            total_len += len;
            let reply = client.cmd(&["APPEND", "k", &"x".repeat(len)]);
            assert_eq!(reply.int(), total_len as i64);
        }
    }
}

#[test]
fn both_ends_of_the_connections_between_members_have_keep_alives() {
    let Some(mut rig) = Rig::in_namespaces(3, 1, &Place::default()) else { return };
    let leader = rig.cluster.leader();
    let space = rig.net().unwrap().space(leader);
    for (end, node) in [("sport", leader), ("dport", (leader + 1) % 3)] {
        let filter = format!("{end} = :{}", rig.cluster.nodes[node].raft_port);
        // A connection shows another timer while a packet is under way.
        wait_until(&format!("a connection with {filter} has a keep-alive timer"), || {
            let listed = Command::new("ss").args(["-N", &space, "-Htno", &filter]).output();
            String::from_utf8(listed.unwrap().stdout).unwrap().contains("keepalive")
        });
    }
}

/// Nobody may vote for the hub until it has their entries, and nobody else can win.
#[test]
fn the_hub_of_a_star_serves_although_its_log_is_behind() {
    let Some(mut rig) = Rig::in_namespaces(5, 1, &Place::default()) else { return };
    let leader = rig.cluster.leader();
    set_graph(&mut rig, leader, |from, to| !is_in_star(from, to));
    rig.wait_served(leader);
    assert!(rig.cluster.nodes[leader].client().line("SET k missed").is_ok());
    set_graph(&mut rig, leader, |_, _| false);
    wait_until("the leader has lost its majority", || {
        rig.cluster.nodes[leader].info("raft_quorum").as_deref() == Some("no")
    });
    set_graph(&mut rig, leader, |from, to| is_in_star(from, to) && from != LEADER && to != LEADER);
    assert_hub_serves(&rig, leader, "a star whose hub is behind");
    assert_eq!(rig.cluster.nodes[(leader + HUB) % 5].client().line("GET k").text(), "missed");
}

#[test]
fn a_large_value_is_sent_once_to_a_follower_behind_a_slow_link() {
    const LEN: usize = 10_000_000;
    let Some(mut rig) = Rig::in_namespaces(3, 1, &Place::default()) else { return };
    let leader = rig.cluster.leader();
    let slow = (leader + 1) % 3;
    if let Err(why) = rig.net().unwrap().limit_rate(slow, 20) {
        return skip::unsupported(&format!("a slow link: {why}"));
    }
    assert!(rig.cluster.nodes[leader].client().cmd(&["SET", "k", &"x".repeat(LEN)]).is_ok());
    rig.cluster.catch_up();
    let received = || {
        let bytes = rig.cluster.nodes[slow].client().info("stats", "total_net_repl_input_bytes");
        bytes.parse::<usize>().unwrap()
    };
    // INFO shows the total of the last periodic sample, which may lack the end of the value.
    let outdated = received();
    wait_until("the traffic is sampled again", || received() > outdated);
    let bytes = received();
    assert_eq!(bytes / LEN, 1, "{bytes} bytes");
    assert!(rig.cluster.nodes.iter().all(|node| !node.log().contains("MTU")));
}

#[test]
fn distant_members_elect_a_leader() {
    for (round_trip_ms, groups) in [(20, 1), (150, 4)] {
        let Some(mut rig) = Rig::in_namespaces(3, groups, &Place::default()) else { return };
        rig.net().unwrap().set_links(|_, _| Link::with_round_trip(round_trip_ms));
        fail_over(&mut rig, &format!("a round trip of {round_trip_ms} ms"));
    }
}

#[test]
fn members_with_slow_names_elect_a_leader() {
    for groups in GROUPS {
        let place = Place { slow_names: true, ..Place::default() };
        let Some(mut rig) = Rig::on_loopback(3, groups, &place) else { return };
        rig.cluster.nodes.iter().for_each(|node| slow_names::set_delay(node.dir(), 100));
        fail_over(&mut rig, "look-ups of 100 ms");
    }
}

#[test]
fn no_command_fails_with_round_trips_of_up_to_150_ms() {
    for groups in GROUPS {
        let Some(mut rig) = Rig::in_namespaces(3, groups, &Place::default()) else { return };
        for round_trip_ms in [30, 150] {
            let traffic = traffic_during(&rig.addrs(), &rig.keys.clone(), || {
                rig.net().unwrap().set_links(|_, _| Link::with_round_trip(round_trip_ms));
                sleep(Duration::from_millis(2_500));
            });
            assert_no_error(&traffic, &format!("a round trip of {round_trip_ms} ms"), groups);
            assert!(traffic.longest_wait.as_millis() >= round_trip_ms.into(), "{traffic:?}");
        }
    }
}

#[test]
fn a_longer_round_trip_is_logged_with_the_directive_that_allows_it() {
    let Some(mut rig) = Rig::in_namespaces(3, 1, &Place::default()) else { return };
    rig.net().unwrap().set_links(|_, _| Link::with_round_trip(700));
    wait_until("a log names the round trip and raft-election-timeout", || {
        let names =
            |line: &str| line.contains("round trip") && line.contains("raft-election-timeout");
        rig.cluster.nodes.iter().any(|node| node.log().lines().any(names))
    });
    for node in &rig.cluster.nodes {
        let reply = node.client().line("CONFIG SET raft-election-timeout 3000");
        assert!(reply.is_ok(), "{reply:?}");
    }
    println!("a round trip of 700 ms: served {:.2?} after CONFIG SET", rig.wait_served(0));
}
