//! An operator sees the load of all nodes through one of them.
#![allow(clippy::unwrap_used)]

use holdfast_tests::client::{Client, encode};
use holdfast_tests::cluster::{Cluster, Place};
use holdfast_tests::feeds::run;
use holdfast_tests::groups::field;
use holdfast_tests::wait::wait_until;
use holdfast_tests::wire::Reply;

use crate::operations::upgrade::previous_release;

/// Nodes wait for one another twice as long as for a leader, and a busy machine must not exceed that.
const PATIENT: [&str; 2] = ["--raft-election-timeout", "1000"];

fn report(client: &mut Client) -> Reply {
    client.line("HOTKEYS GET").elements()[0].clone()
}

#[test]
fn client_list_counts_the_commands_and_bytes_of_each_client() {
    let mut cluster = Cluster::new(2, &PATIENT);
    cluster.catch_up();
    let operator = &mut cluster.nodes[0].client();
    let mut counters = |name: &str| {
        let line = operator.line(&format!("CLIENT LIST NAME {name}")).text();
        line[line.find("tot-net-in").unwrap()..].trim_end().to_owned()
    };
    for (nth, node) in cluster.nodes.iter().enumerate() {
        let (name, mut client) = (format!("worker{nth}"), node.client());
        let commands: [&[&str]; 6] = [
            &["CLIENT", "SETNAME", &name],
            &["SET", "k", "v"],
            &["GET", "k"],
            &["MULTI"],
            &["GET", "k"],
            &["EXEC"],
        ];
        commands.iter().for_each(|args| assert!(!client.cmd(args).is_any_error()));
        let sent: usize = commands.iter().map(|args| encode(args).len()).sum();
        let replies = "+OK\r\n+OK\r\n$1\r\nv\r\n+OK\r\n+QUEUED\r\n*1\r\n$1\r\nv\r\n".len();
        let expected = format!("tot-net-in={sent} tot-net-out={replies} tot-cmds=6");
        wait_until(&expected, || counters(&name) == expected);
    }
    let mut subscriber = cluster.nodes[1].client();
    run(&mut subscriber, "CLIENT SETNAME subscriber;SUBSCRIBE news");
    cluster.nodes[0].client().cmd(&["PUBLISH", "news", &"x".repeat(10_000)]);
    wait_until("its messages count", || counters("subscriber").contains(" tot-net-out=100"));
}

#[test]
fn hotkeys_adds_up_all_nodes_and_names_those_that_it_lacks() {
    let mut cluster = Cluster::new(3, &PATIENT);
    cluster.catch_up();
    let mut clients: Vec<Client> = cluster.nodes.iter().map(|node| node.client()).collect();
    run(&mut clients[1], "HOTKEYS START METRICS 1 NET COUNT 1");
    assert!(clients[2].line("HOTKEYS START METRICS 1 NET").is_error("ERR hotkey tracking session"));
    // The key with the greatest sum is the second on each node.
    for (nth, client) in clients.iter_mut().enumerate() {
        run(client, &format!("GET all;GET at{nth};GET at{nth}"));
    }
    assert!(clients[0].line("HOTKEYS STOP").is_ok());
    let bytes = encode(&["GET", "all"]).len() + "$-1\r\n".len();
    for client in &mut clients {
        let report = report(client);
        assert_eq!(
            field(&report, "by-net-bytes").texts(),
            ["all".to_owned(), (3 * bytes).to_string()]
        );
        assert_eq!(field(&report, "total-net-bytes").int(), 9 * bytes as i64);
        assert_eq!(field(&report, "tracking-active").int(), 0);
        assert!(!format!("{report:?}").contains("missing"));
    }
    cluster.nodes[2].kill();
    assert_eq!(field(&report(&mut clients[0]), "missing-nodes").texts(), ["3"]);
    assert!(clients[1].line("HOTKEYS RESET").is_ok());
    assert!(clients[0].line("HOTKEYS GET").is_nil());
}

#[test]
fn beside_the_previous_release_hotkeys_works_and_no_setting_seems_to_differ() {
    let Some(program) = previous_release() else { return };
    let old = Place { program: Some(program), ..Place::default() };
    let args = [&PATIENT[..], &["--sentinel", "yes"]].concat();
    let mut cluster = Cluster::at(&[old.clone(), Place::default(), old], &args);
    cluster.catch_up();
    let client = &mut cluster.nodes[1].client();
    run(client, "HOTKEYS START METRICS 1 NET;GET k;HOTKEYS STOP");
    let report = report(client);
    assert_eq!(field(&report, "by-net-bytes").texts()[0], "k");
    assert_eq!(field(&report, "missing-nodes").texts(), ["1", "3"]);
    // A false difference in `sentinel` would be reported no later than this one.
    run(client, "HOTKEYS RESET;CONFIG SET sentinel-master-name other");
    let differing = || cluster.nodes[1].info("raft_differing_settings").unwrap_or_default();
    wait_until("a difference is reported", || !differing().is_empty());
    assert_eq!(differing(), "sentinel-master-name");
}
