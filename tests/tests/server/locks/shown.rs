//! What the server shows of locks: its metrics, LOCK.LIST and LOCK.INFO.

use std::collections::BTreeSet;
use std::io::{Read, Write};
use std::net::TcpStream;

use holdfast_tests::client::Client;
use holdfast_tests::cluster::{Cluster, Node};
use holdfast_tests::server::{Kind, Server, free_port};
use holdfast_tests::wait::wait_until;

const LOST: &str = "holdfast_locks_expired_under_client_total";

fn metric(port: u16, name: &str) -> f64 {
    let mut stream = TcpStream::connect(("127.0.0.1", port)).unwrap();
    stream
        .write_all(b"GET /metrics HTTP/1.1\r\nHost: localhost\r\nConnection: close\r\n\r\n")
        .unwrap();
    let mut page = String::new();
    stream.read_to_string(&mut page).unwrap();
    let value = page.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix(' '));
    value.unwrap_or_else(|| panic!("no {name}")).parse().unwrap()
}

/// Starts a server, and returns it with its admin port.
fn server() -> (Server, u16) {
    let port = free_port();
    (Server::start(Kind::Ours, &["--admin-port", &port.to_string()]), port)
}

/// Starts a cluster, and returns it with its leader, its follower, and the follower's admin port.
fn cluster() -> (Cluster, Client, Client, u16) {
    let ports = [free_port(), free_port()];
    let nodes = ports.map(|port| Node::new(&["--admin-port", &port.to_string()]));
    let mut cluster = Cluster::form(nodes.into_iter());
    let at = cluster.leader();
    let (leader, follower) = (cluster.nodes[at].client(), cluster.nodes[1 - at].client());
    (cluster, leader, follower, ports[1 - at])
}

/// Lets `waiter` queue with `request`, and hands it the lock `k`, which the owner `first` has.
fn hand_over(holder: &mut Client, waiter: &mut Client, request: &str) {
    waiter.send(&request.split(' ').collect::<Vec<_>>()).unwrap();
    wait_until("it is queued", || format!("{:?}", holder.line("LOCK.INFO k")).contains("waited"));
    assert_eq!(holder.line("LOCK.RELEASE k first").int(), 1);
    assert!(!waiter.read().is_nil());
}

/// The keys of a whole iteration of LOCK.LIST, and the number of its calls.
fn listed(client: &mut Client) -> (BTreeSet<String>, usize) {
    let (mut keys, mut calls, mut cursor) = (BTreeSet::new(), 0, "0".to_owned());
    while calls == 0 || cursor != "0" {
        let reply = client.line(&format!("LOCK.LIST {cursor}"));
        for lock in reply.elements()[1].elements() {
            assert!(keys.insert(lock.elements()[1].text()), "listed twice: {lock:?}");
        }
        cursor = reply.elements()[0].text();
        calls += 1;
    }
    (keys, calls)
}

#[test]
fn a_wait_in_slices_is_one_wait_and_failures_are_counted() {
    let (server, port) = server();
    let (mut holder, mut waiter) = (server.client(), server.client());
    assert!(!holder.line("LOCK.ACQUIRE k first 600000").is_nil());
    assert!(waiter.line("LOCK.ACQUIRE k refused 600000").is_nil());
    assert!(waiter.line("LOCK.ACQUIRE k second 600000 BLOCK 1 AGE 60000").is_nil());
    hand_over(&mut holder, &mut waiter, "LOCK.ACQUIRE k second 600000 BLOCK 0 AGE 60001");
    assert!(metric(port, "holdfast_lock_wait_duration_seconds_sum") >= 60.0);

    // This one finds the lock free between two slices.
    assert!(waiter.line("LOCK.ACQUIRE k third 600000 BLOCK 1 AGE 60000").is_nil());
    assert_eq!(holder.line("LOCK.RELEASE k second").int(), 1);
    assert!(!waiter.line("LOCK.ACQUIRE k third 600000 BLOCK 1 AGE 60001").is_nil());
    assert!(waiter.line("LOCK.ACQUIRE k leaves 600000 BLOCK 1").is_nil());
    wait_until("its timeout is counted", || metric(port, "holdfast_lock_timeouts_total") > 0.0);
    assert!(metric(port, "holdfast_lock_wait_duration_seconds_sum") >= 120.0);
    for (name, count) in [
        ("holdfast_lock_wait_duration_seconds_count", 2.0),
        ("holdfast_lock_timeouts_total", 1.0),
        ("holdfast_locks_refused_total", 1.0),
    ] {
        assert_eq!(metric(port, name), count, "{name}");
    }
}

#[test]
fn only_a_lock_that_its_holder_misses_counts_as_lost() {
    let (server, port) = server();
    let (_cluster, _, follower, followers_port) = cluster();
    for (mut client, port) in [(server.client(), port), (follower, followers_port)] {
        // This is how the libraries end a shortest hold.
        assert!(!client.line("LOCK.ACQUIRE job cron 600000").is_nil());
        assert!(!client.line("LOCK.RENEW job cron 1").is_nil());
        wait_until("it has expired", || {
            metric(port, "holdfast_lock_hold_duration_seconds_count") > 0.0
        });
        assert_eq!(client.line("LOCK.RELEASE job stranger").int(), 0);
        assert_eq!(metric(port, LOST), 0.0);

        for (key, late) in [("a", "LOCK.RENEW a slow 1000"), ("b", "LOCK.RELEASE b slow")] {
            assert!(!client.line(&format!("LOCK.ACQUIRE {key} slow 600000")).is_nil());
            assert!(!client.line(&format!("LOCK.RENEW {key} slow 1")).is_nil());
            wait_until("it has expired", || client.line(&format!("LOCK.INFO {key}")).is_nil());
            client.line(late);
            client.line(late);
        }
        wait_until("each is counted once", || metric(port, LOST) == 2.0);
    }
}

#[test]
fn a_waiter_at_a_follower_is_shown_with_its_address_and_time() {
    let (_cluster, mut leader, mut follower, _) = cluster();
    // The grant races with the event of the release.
    for _ in 0..3 {
        assert!(!leader.line("LOCK.ACQUIRE k first 600000").is_nil());
        hand_over(&mut leader, &mut follower, "LOCK.ACQUIRE k second 600000 BLOCK 0");
        wait_until("the holder is shown", || {
            let info = format!("{:?}", leader.line("LOCK.INFO k"));
            info.contains("addr") && info.contains("since")
        });
        assert_eq!(follower.line("LOCK.RELEASE k second").int(), 1);
    }
}

#[test]
fn the_list_of_locks_costs_nothing_for_other_keys() {
    let mut server = Server::start(Kind::Ours, &[]);
    let mut client = server.client();
    assert!(
        client
            .cmd(&["EVAL", "for i = 1, 20000 do redis.call('set', i, 1, 'EX', 600) end", "0"])
            .is_nil()
    );
    for key in 0..200 {
        assert!(!client.line(&format!("LOCK.ACQUIRE lock:{key} me 600000")).is_nil());
    }
    let (keys, calls) = listed(&mut client);
    assert!(keys.len() == 200 && calls <= 21, "{} locks in {calls} calls", keys.len());

    for key in 1..200 {
        let end = ["LOCK.RELEASE lock:# me", "DEL lock:#", "LOCK.RENEW lock:# me 1"][key % 3];
        assert!(client.line(&end.replace('#', &key.to_string())).int() > 0);
    }
    let one = (BTreeSet::from(["lock:0".to_owned()]), 1);
    wait_until("one lock is left", || listed(&mut client) == one);
    assert!(client.line("SAVE").is_ok());
    server.kill();
    server.start_again(&[]).unwrap();
    assert_eq!(listed(&mut server.client()), one);
}
