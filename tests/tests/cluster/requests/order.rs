//! What a connection sends takes effect in its order, also where two commands take different ways.
#![allow(clippy::unwrap_used)]

use holdfast_tests::client::Client;
use holdfast_tests::cluster::{Cluster, Place};
use holdfast_tests::followers::{followers, in_one_packet, receive, until_blocked};
use holdfast_tests::netns::Link;
use holdfast_tests::rig::Rig;

const READ: &str = "XREAD BLOCK 0 STREAMS other answers $ $";

/// Expects the reply to a request, and then the one entry with this value.
fn expect_answer(caller: &mut Client, value: &str) {
    assert!(!receive(caller, "the request").is_any_error());
    let streams = receive(caller, "the answer");
    let entries = streams.elements()[0].elements()[1].elements();
    assert_eq!(entries.len(), 1, "{streams:?}");
    assert_eq!(entries[0].elements()[1].texts(), ["n", value]);
}

#[test]
fn a_reader_misses_no_answer_to_the_request_in_its_own_packet() {
    for groups in [1, 4] {
        let Some(mut rig) = Rig::in_namespaces(3, groups, &Place::default()) else { return };
        let (leader, far) = (rig.cluster.leader(), followers(&mut rig.cluster)[0]);
        let slow = Link::with_round_trip(40);
        rig.net()
            .unwrap()
            .set_links(|from, to| if from == far || to == far { slow } else { Link::UP });
        let [mut worker, mut subscriber] = [(); 2].map(|()| rig.cluster.nodes[leader].client());
        let mut caller = rig.cluster.nodes[far].client();
        subscriber.line("SUBSCRIBE requests");
        for _ in 0..3 {
            in_one_packet(&mut worker, &["BRPOP requests 0", "XADD answers * n popped"]);
            until_blocked(&rig.cluster.nodes[leader], 1);
            in_one_packet(&mut caller, &["LPUSH requests x", READ]);
            expect_answer(&mut caller, "popped");
            assert!(!worker.read().is_any_error() && !worker.read().is_any_error());

            in_one_packet(&mut caller, &["PUBLISH requests x", READ]);
            receive(&mut subscriber, "the request");
            worker.line("XADD answers * n heard");
            expect_answer(&mut caller, "heard");
        }
    }
}

#[test]
fn a_reader_does_not_get_the_entry_in_its_own_packet() {
    for groups in [1, 4] {
        let cluster = Cluster::with_groups(&vec![Place::default(); 3], groups, &[]);
        for node in &cluster.nodes {
            let mut caller = node.client();
            in_one_packet(&mut caller, &["XADD answers * n own", READ]);
            until_blocked(node, 1);
            node.client().line("XADD answers * n later");
            expect_answer(&mut caller, "later");
        }
    }
}

#[test]
fn a_message_without_receivers_lets_no_later_one_overtake_the_log() {
    let Some(mut rig) = Rig::in_namespaces(3, 1, &Place::default()) else { return };
    let (leader, followers) = (rig.cluster.leader(), followers(&mut rig.cluster));
    let mut publisher = rig.cluster.nodes[followers[0]].client();
    let mut subscriber = rig.cluster.nodes[followers[1]].client();
    subscriber.line("SUBSCRIBE news");
    let slow = Link { delay_ms: 200, ..Link::UP };
    rig.net()
        .unwrap()
        .set_links(|from, to| if (from, to) == (leader, followers[1]) { slow } else { Link::UP });
    in_one_packet(&mut publisher, &["SET a 1", "PUBLISH news 1"]);
    assert!(publisher.read().is_ok() && !publisher.read().is_any_error());
    assert_eq!(publisher.line("PUBLISH nobody x").int(), 0);
    publisher.line("PUBLISH news 2");
    assert_eq!([(); 2].map(|()| receive(&mut subscriber, "news").texts().remove(2)), ["1", "2"]);
}
