//! Adding and removing members while some are down. A change is refused if no reachable majority
//! would be left. Every request gets a reply in time, and the cluster keeps serving.
#![allow(clippy::unwrap_used)]

use std::time::{Duration, Instant};

use holdfast_tests::client::Received;
use holdfast_tests::cluster::{CLUSTER_MODE, Cluster, Node};
use holdfast_tests::wait::wait_until;
use holdfast_tests::wire::Reply;

/// Every change of members must get a reply within this time.
const ANSWERED_WITHIN: Duration = Duration::from_secs(8);

fn ask(node: &Node, words: &[&str], within: Duration) -> Reply {
    let mut client = node.client();
    client.send(words).unwrap();
    match client.receive(within) {
        Received::Reply(reply) => reply,
        other => panic!("{words:?} is not answered: {other:?}"),
    }
}

fn remove(node: &Node, id: u64) -> Reply {
    ask(node, &["RAFT.NODE", "REMOVE", &id.to_string()], ANSWERED_WITHIN)
}

#[test]
fn a_live_member_is_not_removed_while_its_vote_is_needed() {
    let mut cluster = Cluster::new(3, &[]);
    let leader = cluster.leader();
    let (live, dead) = ((leader + 1) % 3, (leader + 2) % 3);
    let id = |cluster: &Cluster, place: usize| cluster.nodes[place].number("raft_node_id");
    let (live_id, dead_id) = (id(&cluster, live), id(&cluster, dead));
    cluster.nodes[dead].kill();
    // Ask at once, before the others have noticed that the node is dead.
    let told = remove(&cluster.nodes[leader], live_id).text();
    assert!(told.contains("ERR this would leave 2 voters of which 1 answer"), "{told}");
    assert!(told.contains(&format!("bring back node {dead_id} at 127.0.0.1:")), "{told}");
    assert!(cluster.nodes[leader].client().line("SET still served").is_ok());
    assert_eq!(cluster.nodes[leader].number("raft_members"), 3);
    // The same for the leader's own id, asked at a follower.
    let leader_id = id(&cluster, leader);
    let told = remove(&cluster.nodes[live], leader_id).text();
    assert!(told.contains("this would leave 2 voters of which 1 answer"), "{told}");
    // With the new member, three answer.
    let added = cluster.add(&[]);
    wait_until("the new member votes", || {
        cluster.nodes[added].info("raft_role").unwrap() == "follower"
    });
    // Now the dead member can be removed, and then the live one.
    assert!(remove(&cluster.nodes[leader], dead_id).is_ok());
    assert!(remove(&cluster.nodes[leader], live_id).is_ok());
    assert!(cluster.nodes[leader].client().line("SET still served").is_ok());
    assert_eq!(cluster.nodes[leader].number("raft_members"), 2);
}

#[test]
fn without_a_majority_a_change_of_members_is_refused_in_time() {
    let mut cluster = Cluster::new(3, &[]);
    let leader = cluster.leader();
    let others = [(leader + 1) % 3, (leader + 2) % 3];
    let ids = others.map(|place| cluster.nodes[place].number("raft_node_id"));
    others.iter().for_each(|place| cluster.nodes[*place].kill());
    let told = remove(&cluster.nodes[leader], ids[0]).text();
    assert!(told.contains("and 1 of 3 voters do: bring back node"), "{told}");
    let newcomer = Node::new(&[]);
    let target = cluster.nodes[leader].addr().to_string();
    let told = ask(&newcomer, &["RAFT.CLUSTER", "JOIN", &target], Duration::from_secs(30));
    assert!(told.is_any_error(), "{told:?}");
    // The refused changes are not in the log, so the others can come back.
    others.iter().for_each(|place| cluster.nodes[*place].start());
    assert!(cluster.client().line("SET k v").is_ok());
    assert_eq!(cluster.nodes[leader].number("raft_members"), 3);
    // Those that come back may elect another leader in the middle of the change.
    wait_until("one of them is removed", || {
        let leader = cluster.leader();
        let _ = remove(&cluster.nodes[leader], ids[0]);
        cluster.nodes[leader].number("raft_members") == 2
    });
    assert!(cluster.client().line("SET k v").is_ok());
}

#[test]
fn a_leader_can_be_removed_and_the_others_go_on() {
    let mut cluster = Cluster::new(3, &[]);
    let leader = cluster.leader();
    assert!(cluster.nodes[leader].client().line("SET k before").is_ok());
    let id = cluster.nodes[leader].number("raft_node_id");
    assert!(remove(&cluster.nodes[leader], id).is_ok());
    let gone = cluster.nodes.remove(leader);
    let next = cluster.leader();
    assert_ne!(cluster.nodes[next].number("raft_node_id"), id);
    assert_eq!(cluster.nodes[next].number("raft_members"), 2);
    assert_eq!(cluster.client().line("GET k").text(), "before");
    assert!(cluster.client().line("SET k after").is_ok());
    wait_until("the removed node reports no quorum", || gone.info("raft_quorum").unwrap() == "no");
    let mut client = gone.client();
    client.send(&["SET", "k", "lost"]).unwrap();
    assert_eq!(client.receive(ANSWERED_WITHIN), Received::Closed);
    cluster.assert_alike();
}

#[test]
fn a_node_that_the_leader_cannot_reach_does_not_join() {
    let mut cluster = Cluster::new(1, &[]);
    // The node announces an address at which nobody listens.
    let newcomer = Node::new(&["--raft-announce", "127.0.0.9"]);
    let target = cluster.nodes[0].addr().to_string();
    let told = ask(&newcomer, &["RAFT.CLUSTER", "JOIN", &target], Duration::from_secs(30));
    let told = told.text();
    assert!(told.contains("no answer from this node for 10 s"), "{told}");
    assert!(told.contains("looks for it at 127.0.0.9:"), "{told}");
    assert!(told.contains("raft-announce"), "{told}");
    assert!(cluster.client().line("SET k v").is_ok());
    wait_until("the node is no member", || cluster.nodes[0].number("raft_members") == 1);
}

/// On every node, `raft_quorum` says whether there now is a leader that reaches a majority.
#[test]
fn every_node_says_within_two_seconds_whether_there_is_a_majority() {
    const SAID_WITHIN: Duration = Duration::from_secs(2);
    /// Additional time for a busy machine.
    const SLACK: Duration = Duration::from_millis(700);
    let mut cluster = Cluster::new(3, &CLUSTER_MODE);
    let says = |node: &Node, word: &str| node.info("raft_quorum").as_deref() == Some(word);
    wait_until("all nodes report a quorum", || cluster.nodes.iter().all(|node| says(node, "yes")));
    // Both an isolated follower and an isolated leader notice it.
    for keeps_leader in [false, true] {
        let leader = cluster.leader();
        let left = if keeps_leader { leader } else { (leader + 1) % 3 };
        let others = [(left + 1) % 3, (left + 2) % 3];
        others.iter().for_each(|place| cluster.nodes[*place].signal("STOP"));
        let began = Instant::now();
        wait_until("the node reports no quorum", || says(&cluster.nodes[left], "no"));
        let took = began.elapsed();
        assert!(took < SAID_WITHIN + SLACK, "said after {took:?}");
        let state = cluster.nodes[left].client().line("CLUSTER INFO").text();
        assert!(state.contains("cluster_state:fail"), "{state}");
        assert!(!cluster.nodes[left].groups()[0].is_steady);
        others.iter().for_each(|place| cluster.nodes[*place].signal("CONT"));
        wait_until("all nodes report a quorum again", || {
            cluster.nodes.iter().all(|node| says(node, "yes"))
        });
    }
}
