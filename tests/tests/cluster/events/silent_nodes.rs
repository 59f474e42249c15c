//! Pub/Sub, and the other commands that need every node, while some are late, dead or cut off.
//!
//! A paused process stands for one without power: it neither answers nor closes its connections.
#![allow(clippy::unwrap_used)]

use std::time::{Duration, Instant};

use holdfast_tests::client::{Client, Received};
use holdfast_tests::cluster::{Cluster, Node, OUTAGE_ERRORS, Place};
use holdfast_tests::feeds::run;
use holdfast_tests::netns::{Link, Net};
use holdfast_tests::skip;
use holdfast_tests::wait::{TIME_LIMIT, wait_until};

use crate::operations::upgrade::{make_leader, previous_release};

const PUBSUB: [&str; 5] = [
    "PUBSUB NUMSUB news",
    "PUBSUB SHARDNUMSUB news",
    "PUBSUB CHANNELS n*",
    "PUBSUB SHARDCHANNELS",
    "PUBSUB NUMPAT",
];
const PUBLISH: [&str; 2] = ["PUBLISH news x", "SPUBLISH news x"];
const OF_OPERATORS: [&str; 3] = ["CLIENT LIST", "CLIENT KILL NAME nobody", "SCRIPT KILL"];

fn subscriber(node: &Node) -> Client {
    let mut client = node.client();
    run(&mut client, "SUBSCRIBE news;SSUBSCRIBE news;PSUBSCRIBE other*");
    client
}

/// Expects these messages, or the first of them and then the end of the connection.
#[track_caller]
fn assert_no_gap(subscriber: &mut Client, messages: &[&str]) {
    for expected in messages {
        match subscriber.receive(TIME_LIMIT) {
            Received::Reply(message) => assert_eq!(message.texts()[2], *expected),
            other => return assert!(matches!(other, Received::Closed), "{expected} is missing"),
        }
    }
}

#[test]
fn messages_that_die_with_their_node_leave_no_silent_gap() {
    let mut net = match Net::new(3) {
        Ok(net) => net,
        Err(why) => return skip::unsupported(&format!("faults of links: {why}")),
    };
    for program in std::iter::once(None).chain(previous_release().map(Some)) {
        let mut places = net.places(&Place::default());
        places[0].program = program;
        let mut cluster = Cluster::at(&places, &[]);
        make_leader(&mut cluster, 0);
        cluster.catch_up();
        let mut subscriber = subscriber(&cluster.nodes[2]);
        let mut publisher = cluster.nodes[1].client();
        run(&mut publisher, "PUBLISH news 1");
        net.set_links(|_, to| if to == 2 { Link::CUT } else { Link::UP });
        run(&mut publisher, "PUBLISH news 2;PUBLISH news 3");
        cluster.nodes[1].kill();
        net.heal();
        let mut publisher = cluster.nodes[0].client();
        wait_until("it publishes", || publisher.succeeds("PUBLISH news 4"));
        assert_no_gap(&mut subscriber, &["1", "2", "3", "4"]);
    }
}

#[test]
fn a_subscription_does_not_wait_for_a_node_that_has_just_died() {
    /// Far below the time for an election or a lost report here, and far above a round trip.
    const PROMPT: Duration = Duration::from_secs(1);
    let mut cluster = Cluster::new(3, &["--raft-election-timeout", "2000"]);
    let leader = cluster.leader();
    for (dead, own) in [(leader, (leader + 1) % 3), ((leader + 1) % 3, leader)] {
        let mut client = cluster.nodes[own].client();
        cluster.nodes[dead].signal("STOP");
        let began = Instant::now();
        run(
            &mut client,
            "PSUBSCRIBE a;PUNSUBSCRIBE;SSUBSCRIBE a;SUNSUBSCRIBE;SUBSCRIBE a;UNSUBSCRIBE;SUBSCRIBE news",
        );
        assert!(began.elapsed() < PROMPT, "{:?}", began.elapsed());
        let mut publisher = cluster.nodes[(leader + 2) % 3].client();
        publisher.send(&["PUBLISH", "news", "1"]).unwrap();
        assert_eq!(client.read().texts(), ["message", "news", "1"]);
        cluster.nodes[dead].signal("CONT");
        publisher.read();
    }
}

#[test]
fn nothing_waits_for_a_node_that_is_known_to_be_down() {
    /// The shortest timeout that any of these commands has for another node.
    const TIMEOUT: Duration = Duration::from_millis(500);
    let mut cluster = Cluster::new(3, &[]);
    make_leader(&mut cluster, 0);
    let _subscriber = subscriber(&cluster.nodes[1]);
    let mut client = cluster.nodes[0].client();
    cluster.nodes[2].signal("STOP");
    assert_eq!(client.line(PUBSUB[0]).elements()[1].int(), 1);
    // One prompt round suffices, because the machine may stall.
    let rounds = [(); 3].map(|()| {
        let began = Instant::now();
        for line in PUBSUB.iter().chain(&PUBLISH).chain(&OF_OPERATORS) {
            let reply = client.line(line);
            assert!(!reply.is_any_error() || reply.is_error("NOTBUSY"), "{line}: {reply:?}");
        }
        assert!(client.line("CLIENT LIST NODE 3").is_error("UNKNOWN"));
        began.elapsed()
    });
    assert!(rounds.iter().any(|took| *took < TIMEOUT), "{rounds:?}");
}

#[test]
fn a_node_that_is_cut_off_does_not_answer_for_the_cluster() {
    let mut cluster = Cluster::new(3, &OUTAGE_ERRORS);
    cluster.catch_up();
    let _subscriber = subscriber(&cluster.nodes[1]);
    let [mut client, mut publisher] = [(); 2].map(|()| cluster.nodes[2].client());
    cluster.nodes[..2].iter().for_each(|node| node.signal("STOP"));
    publisher.send(&["PUBLISH", "news", "x"]).unwrap();
    for line in PUBSUB.iter().chain(&PUBLISH) {
        let reply = client.line(line);
        assert!(reply.is_error("CLUSTERDOWN"), "{line}: {reply:?}");
    }
    assert!(publisher.read().is_any_error(), "no other node has the message");
}

#[test]
fn without_a_majority_an_operator_still_lists_and_kills_clients() {
    for (after_leader, outage, signal) in [(0, "disconnect", "KILL"), (1, "error", "STOP")] {
        let mut cluster = Cluster::new(3, &["--raft-outage", outage]);
        cluster.catch_up();
        let own = (cluster.leader() + after_leader) % 3;
        [1, 2].iter().for_each(|nth| cluster.nodes[(own + nth) % 3].signal(signal));
        let mut operator = cluster.nodes[own].client();
        let filters =
            ["ADDR {addr}", "NAME victim", "ID {id}", "TYPE normal NAME victim", "{addr}"];
        for filter in filters {
            let mut victim = cluster.nodes[own].client();
            run(&mut victim, "CLIENT SETNAME victim");
            let filter = filter
                .replace("{addr}", &victim.local_addr().unwrap().to_string())
                .replace("{id}", &victim.line("CLIENT ID").int().to_string());
            for options in ["", "TYPE normal", "NAME victim", "NODE MYSELF"] {
                let list = operator.line(&format!("CLIENT LIST {options}"));
                assert!(!list.is_any_error() && list.text().contains(" name=victim "), "{list:?}");
            }
            let killed = operator.line(&format!("CLIENT KILL {filter}"));
            assert!(!killed.is_any_error() && (killed.is_ok() || killed.int() == 1), "{killed:?}");
            assert!(victim.closed_within(TIME_LIMIT), "{filter}");
        }
        assert_eq!(operator.line("CLIENT KILL ADDR 127.0.0.1:1").int(), 0);
        assert!(operator.line("CLIENT KILL 127.0.0.1:1").is_error("ERR No such client"));
        assert!(operator.line("SCRIPT KILL").is_error("NOTBUSY"));
    }
}

#[test]
fn without_a_majority_an_operator_reaches_the_clients_of_the_nodes_that_are_left() {
    let mut cluster = Cluster::new(4, &[]);
    cluster.catch_up();
    let [mut operator, mut victim] = [0, 1].map(|at| cluster.nodes[at].client());
    run(&mut victim, "CLIENT SETNAME victim");
    cluster.nodes[2..].iter_mut().for_each(|node| node.kill());
    wait_until("the node is cut off", || operator.attempt(PUBSUB[0]).is_none());
    assert!(operator.line("CLIENT LIST").text().contains(" name=victim "));
    assert_eq!(operator.line("CLIENT KILL NAME victim").int(), 1);
    assert!(victim.closed_within(TIME_LIMIT));
}

#[test]
fn pubsub_covers_all_nodes_in_scripts_and_transactions() {
    let mut cluster = Cluster::new(3, &[]);
    make_leader(&mut cluster, 0);
    let _subscriber = subscriber(&cluster.nodes[2]);
    let mut client = cluster.nodes[1].client();
    for line in PUBSUB {
        let whole = client.line(line);
        wait_until(line, || {
            run(&mut client, &format!("MULTI;{line}"));
            client.line("EXEC").elements()[0] == whole
                && client.line(&format!("EVAL return(redis.call(unpack(ARGV))) 0 {line}")) == whole
        });
    }
}
