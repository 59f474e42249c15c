//! The script cache: what EVALSHA finds after EVAL, SCRIPT LOAD and SCRIPT FLUSH, on every kind of node.
#![allow(clippy::unwrap_used)]

use holdfast_tests::client::{Client, encode};
use holdfast_tests::cluster::{Cluster, Node, Place};
use holdfast_tests::server::{self};
use holdfast_tests::wire::Reply;

const ONE: &str = "return 1";
const ONE_SHA: &str = "e0e1f9fabfc9d4800c877a703b823ac0578ff8db";
/// Keys of four different groups, if there are four.
const KEYS: [&str; 4] = ["a", "b", "c", "d"];

/// The elements of arrays are separated by spaces, and an error is its code.
fn flat(reply: &Reply) -> String {
    match reply {
        Reply::Array(elements) => elements.iter().map(flat).collect::<Vec<_>>().join(" "),
        Reply::NilArray => "nil".to_owned(),
        error if error.is_any_error() => error.text().split(' ').next().unwrap().to_owned(),
        other => other.text(),
    }
}

/// Sends commands in one write.
fn pipeline(client: &mut Client, commands: &[&[&str]]) -> Vec<String> {
    client.send_raw(&commands.iter().flat_map(|args| encode(args)).collect::<Vec<_>>()).unwrap();
    commands.iter().map(|_| flat(&client.read())).collect()
}

fn exec(client: &mut Client, commands: &[&[&str]]) -> String {
    pipeline(client, &[&[&["MULTI"][..]], commands, &[&["EXEC"]]].concat()).pop().unwrap()
}

fn check_one_connection(client: &mut Client, key: &str) {
    let (eval, evalsha) = (&["EVAL", ONE, "1", key][..], &["EVALSHA", ONE_SHA, "1", key][..]);
    let (load, flush) = (&["SCRIPT", "LOAD", ONE][..], &["SCRIPT", "FLUSH"][..]);
    let exists = &["SCRIPT", "EXISTS", ONE_SHA][..];
    assert_eq!(pipeline(client, &[flush, evalsha, eval, evalsha]), ["OK", "-NOSCRIPT", "1", "1"]);
    assert_eq!(pipeline(client, &[flush, evalsha]), ["OK", "-NOSCRIPT"]);
    assert_eq!(exec(client, &[evalsha, exists, eval, exists, evalsha]), "-NOSCRIPT 0 1 1 1");
    assert_eq!(exec(client, &[evalsha]), "1", "a transaction's EVAL is remembered");
    assert_eq!(exec(client, &[evalsha, flush, evalsha, exists]), "1 OK -NOSCRIPT 0");
    assert_eq!(exec(client, &[load, evalsha]), format!("{ONE_SHA} 1"));
    assert_eq!(exec(client, &[flush, eval]), "OK 1");
    assert_eq!(pipeline(client, &[evalsha]), ["1"], "an EVAL after the flush is remembered");
    assert_eq!(exec(client, &[eval, flush]), "1 OK");
    assert_eq!(pipeline(client, &[evalsha]), ["-NOSCRIPT"]);

    pipeline(client, &[&["WATCH", key], &["SET", key, "changed"]]);
    assert_eq!(exec(client, &[load, eval]), "nil");
    assert_eq!(pipeline(client, &[exists]), ["0"], "a transaction that did not run loads nothing");

    let fails = "return redis.error_reply('MINE failed')";
    let sha = client.cmd(&["SCRIPT", "LOAD", fails]).text();
    let replies =
        pipeline(client, &[flush, &["EVAL", fails, "1", key], &["EVALSHA", &sha, "1", key]]);
    assert_eq!(replies, ["OK", "-MINE", "-MINE"], "a script that fails is remembered");
    let (eval_ro, evalsha_ro) = (["EVAL_RO", ONE, "1", key], ["EVALSHA_RO", ONE_SHA, "1", key]);
    assert_eq!(pipeline(client, &[&eval_ro, &evalsha_ro]), ["1", "1"]);
}

fn check_cluster(cluster: &Cluster) {
    let mut clients: Vec<Client> = cluster.nodes.iter().map(Node::client).collect();
    for nth in 0..clients.len() {
        KEYS.iter().for_each(|key| check_one_connection(&mut clients[nth], key));
        assert_eq!(exec(&mut clients[nth], &[&["SCRIPT", "FLUSH"]]), "OK");
        for other in &mut clients {
            assert_eq!(pipeline(other, &[&["EVALSHA", ONE_SHA, "0"]]), ["-NOSCRIPT"]);
        }
        assert_eq!(exec(&mut clients[nth], &[&["SCRIPT", "LOAD", ONE]]), ONE_SHA);
        for other in &mut clients {
            assert_eq!(exec(other, &[&["EVALSHA", ONE_SHA, "0"]]), "1");
        }
    }
}

#[test]
fn one_server_changes_its_cache_in_the_order_of_the_commands() {
    server::each(&[], |server| check_one_connection(&mut server.client(), "a"));
}

#[test]
fn leader_and_followers_change_their_cache_in_the_order_of_the_commands() {
    check_cluster(&Cluster::new(3, &[]));
}

#[test]
fn nodes_with_and_without_a_replica_change_their_cache_in_the_order_of_the_commands() {
    let args = ["--raft-replicas", "1"];
    let mut cluster = Cluster::with_groups(&vec![Place::default(); 3], 4, &args);
    cluster.rebalance();
    check_cluster(&cluster);
}

#[test]
fn a_library_whose_code_fails_reaches_no_group() {
    const ENDLESS: &str =
        "#!lua name=endless\nredis.log(redis.LOG_WARNING, 'the library runs') while true do end";
    let cluster = Cluster::with_groups(&vec![Place::default(); 2], 2, &[]);
    let (mut client, load) = (cluster.nodes[1].client(), ["FUNCTION", "LOAD", ENDLESS]);
    assert!(client.cmd(&load).text().ends_with("FUNCTION LOAD timeout"));
    assert_eq!(exec(&mut client, &[&load, &["INCR", "a"]]), "-ERR 1");
    // The trial writes nothing to the server's log, and every other run does.
    assert!(cluster.nodes.iter().all(|node| !node.log().contains("the library runs")));
}

/// ioredis sends a script's text once for each connection, and has no fallback inside MULTI.
#[test]
fn a_script_in_use_outlasts_any_number_of_others() {
    let server = server::Server::start(server::Kind::Ours, &[]);
    let cluster = Cluster::new(2, &[]);
    let [first, second] = [0, 1].map(|nth| cluster.nodes[nth].addr());
    for (user, other) in [(server.addr(), server.addr()), (first, second), (second, first)] {
        let [user, other] = &mut [user, other].map(|addr| Client::connect(addr).unwrap());
        let ways: [&[&[&str]]; 4] = [
            &[&["MULTI"], &["EVALSHA", ONE_SHA, "0"], &["EXEC"]],
            &[&["EVALSHA", ONE_SHA, "0"]],
            &[&["EVALSHA_RO", ONE_SHA, "0"]],
            &[&["EVAL", ONE, "0"]],
        ];
        assert_eq!(pipeline(user, &[&["SCRIPT", "FLUSH"], &["EVAL", ONE, "0"]]), ["OK", "1"]);
        let mut numbers = 2..;
        let mut crowd = |count| {
            let texts: Vec<_> =
                numbers.by_ref().take(count).map(|n| format!("return {n}")).collect();
            other
                .send_raw(
                    &texts.iter().flat_map(|text| encode(&["EVAL", text, "0"])).collect::<Vec<_>>(),
                )
                .unwrap();
            assert!(texts.iter().all(|_| other.read().int() > 1));
        };
        // The read waits until this node has applied the other scripts.
        let exists: &[&[&str]] = &[&["DBSIZE"], &["SCRIPT", "EXISTS", ONE_SHA]];
        crowd(300);
        for way in ways {
            assert_eq!(pipeline(user, exists)[1], "1");
            assert_eq!(pipeline(user, way).last().unwrap(), "1");
            crowd(300);
            assert_eq!(pipeline(user, exists)[1], "1", "{way:?}");
        }
        crowd(200);
        assert_eq!(pipeline(user, exists)[1], "0", "SCRIPT EXISTS is no use");
    }
}
