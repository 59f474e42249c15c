//! Clients that send their commands and leave. Without a long outage, all of it runs.
#![allow(clippy::unwrap_used)]

use std::io::{ErrorKind, Read, Write};
use std::net::{Shutdown, SocketAddr, TcpStream};
use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::Relaxed;
use std::thread::{scope, sleep};
use std::time::Duration;

use holdfast_tests::client::{Client, encode};
use holdfast_tests::cluster::{Cluster, OUTAGE_ERRORS};
use holdfast_tests::followers::{followers, insist, with_three};
use holdfast_tests::server::{Kind, Server};
use holdfast_tests::wait::{TIME_LIMIT, wait_until};

use crate::operations::upgrade::make_leader;

/// Sends these bytes on a connection of their own, and closes its sending side.
pub(crate) fn half_closed(addr: SocketAddr, bytes: &[u8]) -> TcpStream {
    let mut stream = TcpStream::connect(addr).unwrap();
    stream.set_read_timeout(Some(TIME_LIMIT)).unwrap();
    stream.write_all(bytes).unwrap();
    stream.shutdown(Shutdown::Write).unwrap();
    stream
}

/// All that arrives until the server closes the connection.
pub(crate) fn replies_on(mut stream: TcpStream) -> Result<String, ErrorKind> {
    let mut replies = String::new();
    stream.read_to_string(&mut replies).map(|_| replies).map_err(|error| error.kind())
}

pub(crate) fn pushes(list: &str, count: usize) -> Vec<u8> {
    (0..count).flat_map(|nth| encode(&["RPUSH", list, &nth.to_string()])).collect()
}

#[track_caller]
pub(crate) fn assert_has_pushes(client: &mut Client, list: &str, count: usize) {
    let length = format!("LLEN {list}");
    wait_until(&format!("{list} has {count} pushes"), || {
        insist(client, &length).int() >= count as i64
    });
    let expected: Vec<_> = (0..count).map(|nth| nth.to_string()).collect();
    assert!(client.line(&format!("LRANGE {list} 0 -1")).texts() == expected, "{list}");
}

/// Pushes until it is told to stop, each time on a new connection. Returns how often.
fn push_and_leave(
    addr: SocketAddr,
    list: &str,
    waits_for_reply: bool,
    is_over: &AtomicBool,
) -> i64 {
    let mut count = 0;
    while !is_over.load(Relaxed) {
        let stream = half_closed(addr, &encode(&["RPUSH", list, "job"]));
        count += 1;
        if waits_for_reply {
            assert_eq!(replies_on(stream), Ok(format!(":{count}\r\n")), "{list}");
        }
        sleep(Duration::from_millis(3));
    }
    count
}

fn assert_transfers_drop_nothing(args: &[&str], transfers: usize) {
    let mut cluster = Cluster::new(3, args);
    let addrs: Vec<_> = cluster.nodes.iter().map(|node| node.addr()).collect();
    let is_over = &AtomicBool::new(false);
    let counts: Vec<_> = scope(|threads| {
        let habits = addrs.iter().flat_map(|addr| [(*addr, true), (*addr, false)]);
        let pushers: Vec<_> = habits
            .map(|(addr, waits)| {
                let list = format!("{addr}:{waits}");
                threads.spawn(move || (push_and_leave(addr, &list, waits, is_over), list))
            })
            .collect();
        for _ in 0..transfers {
            let next = (cluster.leader() + 1) % 3;
            make_leader(&mut cluster, next);
        }
        is_over.store(true, Relaxed);
        pushers.into_iter().map(|pusher| pusher.join().unwrap()).collect()
    });
    let mut client = cluster.client();
    for (count, list) in counts {
        let length = format!("LLEN {list}");
        wait_until(&format!("{list} has {count} pushes"), || client.line(&length).int() == count);
    }
}

#[test]
fn no_push_on_a_connection_of_its_own_vanishes_in_a_transfer() {
    assert_transfers_drop_nothing(&[], 20);
}

/// A transfer holds writes back only if a client waits for `+switch-master`.
#[test]
fn none_vanishes_in_a_transfer_that_no_sentinel_client_follows() {
    assert_transfers_drop_nothing(&["--sentinel", "yes"], 2);
}

#[test]
fn an_import_that_has_closed_outlasts_transfers_and_an_election() {
    const COUNT: usize = 60_000;
    with_three(|cluster| {
        let (leader, [survivor, other]) =
            (cluster.leader(), followers(cluster)[..].try_into().unwrap());
        let import = [encode(&["CLIENT", "REPLY", "OFF"]), pushes("jobs", COUNT)].concat();
        let addr = cluster.nodes[survivor].addr();
        scope(|threads| {
            let importer = threads.spawn(|| replies_on(half_closed(addr, &import)));
            make_leader(cluster, other);
            make_leader(cluster, leader);
            cluster.nodes[leader].kill();
            assert_eq!(importer.join().unwrap(), Ok(String::new()));
        });
        assert_has_pushes(&mut cluster.nodes[survivor].client(), "jobs", COUNT);
    });
}

fn assert_serves_clients_that_leave(addr: SocketAddr) {
    const LEN: usize = 1 << 20;
    const READS: usize = 24;
    let mut client = Client::connect(addr).unwrap();
    assert!(client.cmd(&["SET", "large", &"v".repeat(LEN)]).is_ok());
    client.line("DEL jobs done");
    // The replies exceed the sockets' buffers, and the client reads only after the last command has run.
    let reads = [encode(&["GET", "large"]).repeat(READS), encode(&["SET", "done", "1"])].concat();
    let slow_reader = half_closed(addr, &reads);
    wait_until("its commands have run", || client.line("EXISTS done").int() == 1);
    assert_eq!(replies_on(slow_reader).unwrap().matches('v').count(), READS * LEN);
    // This one resets its connection at the first reply. A script keeps the server from reading the rest before.
    let script = encode(&["EVAL", "for n = 1, 3000000 do end", "0"]);
    let mut gone = TcpStream::connect(addr).unwrap();
    gone.write_all(&[script, pushes("jobs", 1_500)].concat()).unwrap();
    drop(gone);
    assert_has_pushes(&mut client, "jobs", 1_500);
}

#[test]
fn the_end_of_the_input_costs_no_reply_and_a_reset_no_command() {
    assert_serves_clients_that_leave(Server::start(Kind::Ours, &[]).addr());
    Cluster::new(2, &[])
        .nodes
        .iter()
        .for_each(|node| assert_serves_clients_that_leave(node.addr()));
}

#[test]
fn a_client_that_has_left_during_a_long_outage_is_reset_and_its_write_dropped() {
    // By default the client that stays would be disconnected too.
    let mut cluster = Cluster::new(3, &[["--raft-wait-timeout", "60000"], OUTAGE_ERRORS].concat());
    for after_leader in [0, 1] {
        cluster.settle();
        let node = (cluster.leader() + after_leader) % 3;
        let others = [1, 2].map(|nth| (node + nth) % 3);
        others.iter().for_each(|other| cluster.nodes[*other].kill());
        wait_until("the node has noticed", || {
            cluster.nodes[node].info("raft_quorum").as_deref() == Some("no")
        });
        let mut patient = cluster.nodes[node].client();
        patient.send(&["SET", "stayed", "1"]).unwrap();
        let left = half_closed(cluster.nodes[node].addr(), &encode(&["SET", "left", "1"]));
        assert_eq!(replies_on(left), Err(ErrorKind::ConnectionReset));
        others.iter().for_each(|other| cluster.nodes[*other].start());
        assert!(patient.read().is_ok());
        assert_eq!(patient.line("EXISTS left").int(), 0);
    }
}

#[test]
fn an_import_that_an_outage_ends_is_reset_although_its_close_waits_behind_it() {
    let mut cluster = Cluster::new(2, &[]);
    cluster.settle();
    let leader = cluster.leader();
    let import = pushes("jobs", 300_000);
    cluster.nodes[1 - leader].kill();
    let importer = half_closed(cluster.nodes[leader].addr(), &import);
    assert_eq!(replies_on(importer), Err(ErrorKind::ConnectionReset));
}

#[test]
fn a_node_that_is_busy_after_a_pause_still_drops_the_writes_of_clients_that_have_left() {
    const CLIENTS: usize = 80;
    let mut cluster = Cluster::new(3, &["--worker-threads", "1"]);
    let node = followers(&mut cluster)[0];
    let node = &cluster.nodes[node];
    let connect = || {
        let mut client = node.client();
        assert!(client.line("CLIENT SETNAME gone").is_ok());
        client
    };
    let pairs: Vec<_> = (0..CLIENTS).map(|_| (connect(), connect())).collect();
    node.signal("STOP");
    for (mut busy, mut writer) in pairs {
        // These need no leader, and keep the worker from the later sockets.
        busy.send_raw(&encode(&["COMMAND", "DOCS"]).repeat(2)).unwrap();
        writer.send(&["INCR", "late"]).unwrap();
    }
    sleep(Duration::from_secs(3));
    node.signal("CONT");
    let mut client = node.client();
    wait_until("all are gone", || {
        !insist(&mut client, "CLIENT LIST NODE MYSELF").text().contains("gone")
    });
    assert_eq!(insist(&mut client, "INCR late").int(), 1);
}
