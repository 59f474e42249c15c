//! What INFO says about the pops that `redeliver-keys` covers, and about those that it does not.
#![allow(clippy::unwrap_used)]

use holdfast_tests::client::Client;
use holdfast_tests::cluster::Cluster;
use holdfast_tests::server::{Kind, Server};
use holdfast_tests::wait::{wait_until, wait_until_blocked};

fn counts(client: &mut Client) -> [u64; 2] {
    ["covered_pops", "uncovered_blocking_pops"].map(|it| client.info("stats", it).parse().unwrap())
}

fn key_in(info: &str) -> Option<String> {
    info.lines().find_map(|line| Some(line.strip_prefix("last_uncovered_key:")?.to_owned()))
}

fn last_key(client: &mut Client) -> Option<String> {
    key_in(&client.line("INFO stats").text())
}

fn push_and_pop(client: &mut Client, key: &[u8]) {
    client.cmd(&[b"RPUSH".as_slice(), key, b"job"]);
    assert!(!client.cmd(&[b"BRPOP".as_slice(), key, b"0"]).is_any_error());
}

/// Pops from keys outside the pattern in every way. Seven of these pops are blocking ones that take something.
fn assert_counts_uncovered_pops(mut connect: impl FnMut() -> Client) {
    let client = &mut connect();
    assert_eq!((counts(client), last_key(client)), ([0, 0], None));
    client.line("RPUSH {k}list a b c d e f g");
    client.line("ZADD {k}set 1 a 2 b 3 c");
    for line in [
        "LPOP {k}list",
        "BLMOVE {k}list {k}moved LEFT LEFT 0",
        "BLPOP {k}none 0.01",
        "BLPOP {k}set 0",
        "MULTI",
        "BLPOP {k}list 0",
        "EXEC",
    ] {
        client.line(line);
    }
    assert_eq!((counts(client), last_key(client)), ([0, 0], None));

    for (line, key) in [
        ("BLPOP {k}none {k}list 0", "{k}list"),
        ("BZPOPMIN {k}set 0", "{k}set"),
        ("BRPOP {k}list 0", "{k}list"),
        ("BZPOPMAX {k}set 0", "{k}set"),
        ("BLMPOP 0 2 {k}none {k}list LEFT COUNT 2", "{k}list"),
        ("BZMPOP 0 1 {k}set MIN", "{k}set"),
    ] {
        client.line(line);
        assert_eq!(last_key(client).as_deref(), Some(key), "{line}");
    }
    let mut waiter = connect();
    waiter.send(&["BRPOP", "later", "0"]).unwrap();
    wait_until_blocked(client, 1);
    client.line("RPUSH later job");
    waiter.read();
    assert_eq!((counts(client), last_key(client)), ([0, 7], Some("later".into())));
    client.line("FLUSHALL");
}

#[test]
fn each_node_counts_the_pops_of_its_own_clients() {
    let single = Server::start(Kind::Ours, &[]);
    assert_counts_uncovered_pops(|| single.client());

    let cluster = Cluster::new(2, &[]);
    for node in &cluster.nodes {
        let client = &mut node.client();
        wait_until("the setting acts", || client.info("stats", "redelivery") == "on");
        assert_counts_uncovered_pops(|| node.client());
        let mut waiter = node.client();
        waiter.send(&["BRPOP", "queue:jobs", "0"]).unwrap();
        wait_until_blocked(client, 1);
        client.line("RPUSH queue:jobs a b c d");
        waiter.read();
        client.line("LPOP queue:jobs 2");
        client.line("BLPOP other queue:jobs 0");
        assert!(client.line("LPOP queue:jobs").is_nil());
        assert_eq!((counts(client), last_key(client)), ([3, 7], Some("later".into())));
        assert!(client.line("CONFIG RESETSTAT").is_ok());
        assert_eq!((counts(client), last_key(client)), ([0, 0], None));
    }

    // Here the pattern matches in vain.
    let node = &cluster.nodes[0];
    assert!(node.operate("RAFT.GROUP SPLIT 0").is_ok());
    assert_counts_uncovered_pops(|| node.client());
    push_and_pop(&mut node.client(), b"queue:jobs");
    assert_eq!(counts(&mut node.client()), [0, 8]);
}

#[test]
fn the_key_is_named_as_text_and_only_to_those_who_may_read_it() {
    let cluster = Cluster::new(2, &[]);
    for node in &cluster.nodes {
        let client = &mut node.client();
        push_and_pop(client, b"a\r\nrole:x,y=\xff\\");
        assert_eq!(last_key(client).unwrap(), r"a\r\nrole:x\x2cy\x3d\xff\\");
        push_and_pop(client, &[b'k'; 1025]);
        assert_eq!(last_key(client), None);

        push_and_pop(client, b"secret");
        for (keys, expected) in [("%R~sec*", Some("secret")), ("%W~*", None), ("~other", None)] {
            assert!(client.line(&format!("ACL SETUSER u reset on nopass +@all {keys}")).is_ok());
            let user = &mut node.client();
            assert!(user.line("AUTH u any").is_ok());
            assert_eq!(last_key(user).as_deref(), expected, "{keys}");
            if expected.is_none() {
                let info = user.cmd(&["EVAL", "return redis.call('INFO', 'stats')", "0"]).text();
                assert!(info.contains("covered_pops") && key_in(&info).is_none(), "{info}");
            }
        }
    }
}
