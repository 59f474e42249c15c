//! Commands that affect later ones (MULTI, WATCH, CLIENT REPLY) on a follower. Even if they fail,
//! the later commands keep their meaning.
#![allow(clippy::unwrap_used)]

use holdfast_tests::client::Client;
use holdfast_tests::cluster::{Cluster, OUTAGE_ERRORS};
use holdfast_tests::wait::wait_until;
use holdfast_tests::wire::Reply;

/// Returns the index of a follower.
fn follower(cluster: &mut Cluster) -> usize {
    let leader = cluster.leader();
    (0..cluster.nodes.len()).find(|place| *place != leader).unwrap()
}

/// Sends all lines at once and reads one reply to each.
fn pipeline(client: &mut Client, lines: &[&str]) -> Vec<Reply> {
    let text: String = lines.iter().flat_map(|line| [*line, "\r\n"]).collect();
    client.send_raw(text.as_bytes()).unwrap();
    lines.iter().map(|_| client.read()).collect()
}

#[test]
fn nothing_of_a_transaction_runs_outside_it_without_a_leader() {
    let mut cluster = Cluster::new(3, &OUTAGE_ERRORS);
    let place = follower(&mut cluster);
    cluster.settle();
    // One connection sends commands while there is no leader. The other waits for the next leader.
    let mut client = cluster.nodes[place].client();
    let mut watching = cluster.nodes[place].client();
    let others: Vec<usize> = (0..3).filter(|other| *other != place).collect();
    for other in &others {
        cluster.nodes[*other].kill();
    }
    let body = ["MULTI", "SET t 1", "INCR n", "EXEC"];
    let replies = pipeline(&mut client, &body);
    assert!(replies[0].is_ok(), "{replies:?}");
    assert!(replies[1].text() == "QUEUED" && replies[2].text() == "QUEUED", "{replies:?}");
    assert!(replies[3].is_error("EXECABORT"), "{replies:?}");
    let replies = pipeline(&mut client, &["MULTI", "SET t 1", "DISCARD"]);
    assert!(replies[2].is_ok(), "{replies:?}");
    // A refused WATCH makes the next EXEC fail, and no later one.
    assert!(watching.line("WATCH w").is_error("CLUSTERDOWN"));
    for other in &others {
        cluster.nodes[*other].start();
    }
    let _ = cluster.leader();
    let mut replies = Vec::new();
    wait_until("the node knows the new leader", || {
        replies = pipeline(&mut watching, &body);
        let is_refused =
            replies[3].is_error("EXECABORT Transaction discarded because of: CLUSTERDOWN");
        // Then the transaction is repeated, again after a refused WATCH.
        assert!(!is_refused || watching.line("WATCH w").is_error("CLUSTERDOWN"), "{replies:?}");
        !is_refused
    });
    assert!(
        replies[3].is_error("EXECABORT Transaction discarded because of: TRYAGAIN"),
        "{replies:?}"
    );
    assert_eq!(cluster.client().line("EXISTS t n").text(), "0");
    let replies = pipeline(&mut watching, &body);
    assert_eq!(replies[3].elements().len(), 2, "{replies:?}");
    assert_eq!(cluster.client().line("EXISTS t n").text(), "2");
}

#[test]
fn client_reply_skip_and_off_hold_on_a_follower() {
    let mut cluster = Cluster::new(3, &[]);
    let place = follower(&mut cluster);
    let mut client = cluster.nodes[place].client();
    client.send_raw(b"CLIENT REPLY SKIP\r\nSET a 1\r\nGET a\r\n").unwrap();
    assert_eq!(client.read().text(), "1");
    assert_eq!(client.line("ECHO next").text(), "next");
    let mut client = cluster.nodes[place].client();
    client.send_raw(b"CLIENT REPLY OFF\r\nSET a 2\r\nGET a\r\nCLIENT REPLY ON\r\n").unwrap();
    assert_eq!(client.read().text(), "OK");
    assert_eq!(client.line("GET a").text(), "2");
}
