//! The connections of one program find one another, although a balancer has spread them over the nodes.
#![allow(clippy::unwrap_used)]

use std::time::Duration;

use holdfast_tests::client::Client;
use holdfast_tests::cluster::{Cluster, Node, Place};
use holdfast_tests::feeds::run;
use holdfast_tests::wait::wait_until;

use crate::operations::upgrade::previous_release;

/// Nodes wait for one another twice as long as for a leader, and a busy machine must not exceed that.
const PATIENT: [&str; 2] = ["--raft-election-timeout", "1000"];
const TIMEOUT: Duration = Duration::from_secs(60);

fn worker(node: &Node) -> Client {
    let mut client = node.client();
    run(&mut client, "CLIENT SETNAME worker");
    client
}

fn workers(client: &mut Client, options: &str) -> usize {
    client.line(format!("CLIENT LIST {options}").trim()).text().matches(" name=worker ").count()
}

/// A subscriber of invalidations, and the command that redirects to it.
fn listener(node: &Node) -> (Client, String) {
    let mut client = node.client();
    let id = client.line("CLIENT ID").int();
    client.line("SUBSCRIBE __redis__:invalidate");
    (client, format!("CLIENT TRACKING ON REDIRECT {id}"))
}

#[test]
fn clients_are_listed_and_killed_through_any_node() {
    let mut cluster = Cluster::new(3, &PATIENT);
    cluster.catch_up();
    let mut all: Vec<Client> = cluster.nodes.iter().cycle().take(6).map(worker).collect();
    let by_id = format!("ID {}", all[1].line("CLIENT ID").int());
    for node in &cluster.nodes {
        let filters = ["", "TYPE normal", "NAME worker", "NODE myself", "NODE 2", &by_id];
        assert_eq!(filters.map(|filter| workers(&mut node.client(), filter)), [6, 6, 6, 2, 2, 1]);
    }
    let client = &mut cluster.nodes[0].client();
    assert!(client.line("CLIENT LIST NODE 9").is_error("ERR NODE takes"));
    assert!(client.line("CLIENT KILL 127.0.0.1:1").is_error("ERR No such client"));
    run(client, "CONFIG SET raft-client-mode cluster");
    assert_eq!(workers(client, ""), 2);
    run(client, "CONFIG SET raft-client-mode standalone;CLIENT KILL TYPE normal NODE MYSELF");
    assert_eq!(workers(client, ""), 4);

    cluster.nodes[2].kill();
    assert_eq!(workers(client, ""), 2);
    assert!(client.line("CLIENT LIST NODE 3").is_error("UNKNOWN node 3"));
    assert!(client.line(&format!("CLIENT KILL {}", all[1].local_addr().unwrap())).is_ok());
    assert!(all[1].closed_within(TIMEOUT));
    client.line("CLIENT KILL NAME worker");
    assert!(all[4].closed_within(TIMEOUT));
}

#[test]
fn every_filter_of_client_kill_covers_all_nodes() {
    let mut cluster = Cluster::new(3, &PATIENT);
    let operator = &mut cluster.client();
    run(operator, "ACL SETUSER bob on >pw +@all");
    let bob = |node: &Node| {
        let mut client = worker(node);
        run(
            &mut client,
            "AUTH bob pw;SELECT 3;CLIENT SETINFO LIB-NAME lib;CLIENT SETINFO LIB-VER 1",
        );
        run(&mut client, "CLIENT CAPA redirect;CLIENT NO-TOUCH ON");
        client
    };
    let filters = "USER bob;NOT-USER default;TYPE normal;DB 3;LIB-NAME lib;LIB-VER 1;IP 127.0.0.1;\
                   CAPA r;FLAGS T;NOT-ID 1;NOT-ADDR x;NOT-LADDR x;SKIPME yes;MAXAGE 1;IDLE 1";
    for filter in filters.split(';') {
        let mut all: Vec<Client> = cluster.nodes.iter().map(bob).collect();
        wait_until("it selects all", || workers(operator, filter) == 3);
        assert!(operator.line(&format!("CLIENT KILL {filter}")).int() >= 3, "{filter}");
        assert!(all.iter_mut().all(|client| client.closed_within(TIMEOUT)), "{filter}");
    }

    let mut all: Vec<Client> = cluster.nodes.iter().map(bob).collect();
    run(operator, "MULTI;CLIENT KILL USER bob;CLIENT KILL USER bob NODE MYSELF");
    let replies = operator.line("EXEC");
    assert!(replies.elements()[0].is_error("ERR a client of another node"), "{replies:?}");
    assert_eq!(replies.elements()[1].int(), 1);
    // The caller gets its reply before it is disconnected.
    assert!(operator.line("CLIENT KILL TYPE normal SKIPME no").int() >= 3);
    assert!(operator.closed_within(TIMEOUT));
    assert!(all.iter_mut().all(|client| client.closed_within(TIMEOUT)));
}

#[test]
fn invalidations_reach_a_client_of_another_node_or_it_is_disconnected() {
    let mut cluster = Cluster::new(3, &PATIENT);
    cluster.catch_up();
    for (here, there, options) in [(0, 1, ""), (1, 2, " BCAST PREFIX k"), (2, 0, "")] {
        let (mut listener, redirect) = listener(&cluster.nodes[there]);
        let reader = &mut cluster.nodes[here].client();
        run(reader, &format!("GET k;{redirect}{options};GET k"));
        run(&mut cluster.client(), "SET k v");
        assert_eq!(listener.read().elements()[2].texts(), ["k"]);
        run(reader, "FLUSHALL");
        assert!(listener.read().elements()[2].is_nil());
        drop(listener);
        wait_until("the redirection is broken", || {
            reader.line("CLIENT TRACKINGINFO").elements()[1]
                .texts()
                .contains(&"broken_redirect".into())
        });
        run(reader, "CLIENT TRACKING OFF");
        assert!(reader.line(&redirect).is_error("ERR The client ID you want"));
        assert_eq!(reader.line("CLIENT GETREDIR").int(), -1);
    }

    let [mut kept, mut reader, mut doomed] = [0, 1, 2].map(|nth| cluster.nodes[nth].client());
    kept.line("HELLO 3");
    run(
        &mut reader,
        &format!("GET k;CLIENT TRACKING ON BCAST REDIRECT {}", kept.line("CLIENT ID").int()),
    );
    let (mut orphan, redirect) = listener(&cluster.nodes[0]);
    run(&mut doomed, &redirect);
    let (_lost, redirect) = listener(&cluster.nodes[2]);
    cluster.nodes[2].kill();
    assert!(cluster.nodes[0].client().line(&redirect).is_error("ERR node 3"));
    assert!(orphan.closed_within(TIMEOUT));
    run(&mut reader, "SET k v");
    assert_eq!(kept.read().elements()[1].texts(), ["k"]);
}

#[test]
fn the_clients_of_a_member_of_the_previous_release_are_found() {
    let Some(program) = previous_release() else { return };
    let old = Place { program: Some(program), ..Place::default() };
    let mut cluster = Cluster::at(&[old.clone(), Place::default(), old], &PATIENT);
    cluster.catch_up();
    let _all: Vec<Client> = cluster.nodes.iter().map(worker).collect();
    let client = &mut cluster.nodes[1].client();
    assert_eq!(workers(client, ""), 3);
    for nth in [0, 2] {
        let (_listener, redirect) = listener(&cluster.nodes[nth]);
        run(client, &format!("{redirect};CLIENT TRACKING OFF"));
        assert_eq!(workers(client, &format!("NODE {}", nth + 1)), 1);
    }
    assert_eq!(client.line("CLIENT KILL NAME worker").int(), 3);
    run(client, "ACL SETUSER bob on >pw");
    let mut all: Vec<Client> = cluster.nodes.iter().map(Node::client).collect();
    all.iter_mut().for_each(|bob| run(bob, "AUTH bob pw"));
    assert_eq!(client.line("CLIENT KILL USER bob").int(), 3);
}
