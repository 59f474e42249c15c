//! Clients that take memory are closed before they cost keys: listeners that read nothing, and by `maxmemory-clients`.
#![allow(clippy::unwrap_used)]

use std::time::Duration;

use holdfast_tests::client::{Client, encode};
use holdfast_tests::server::{Kind, Server};
use holdfast_tests::wait::{TIME_LIMIT, wait_until};
use holdfast_tests::wire::Protocol;

const KEYS: usize = 2_000;

fn key(number: usize) -> String {
    format!("{number:01000}")
}

/// Starts a cache whose data leaves 3 MiB free.
fn start_cache(mode: &[&str]) -> (Server, Client) {
    let server =
        Server::start(Kind::Ours, &[&["--maxmemory-policy", "allkeys-lru"], mode].concat());
    let mut client = server.client();
    if mode.contains(&"--raft") {
        assert!(client.line("RAFT.CLUSTER INIT").text().starts_with("OK"));
    }
    write_keys(&mut client);
    let counted =
        figure(&mut client, "used_memory") - figure(&mut client, "mem_not_counted_for_evict");
    assert!(client.line(&format!("CONFIG SET maxmemory {}", counted + (3 << 20))).is_ok());
    (server, client)
}

fn write_keys(client: &mut Client) {
    for batch in (0..KEYS).collect::<Vec<_>>().chunks(100) {
        let commands = batch.iter().flat_map(|number| encode(&["SET", &key(*number), "v"]));
        client.send_raw(&commands.collect::<Vec<_>>()).unwrap();
        batch.iter().for_each(|_| assert!(client.read().is_ok()));
    }
}

fn figure(client: &mut Client, field: &str) -> u64 {
    client.info("everything", field).parse().unwrap()
}

fn subscriber(server: &Server, channel: &str) -> Client {
    let mut client = server.client();
    client.cmd(&["SUBSCRIBE", channel]);
    client
}

#[test]
fn listeners_that_read_nothing_go_and_the_data_and_slow_readers_stay() {
    let check = |mode: &[&str]| {
        let (server, mut client) = start_cache(mode);
        let mut slow = subscriber(&server, "news");
        // Short messages are copied for each reader, and long ones are shared.
        let payloads = [10_000, 100_000].map(|len| "x".repeat(len));
        for payload in payloads.iter().cycle().take(200) {
            client.cmd(&["PUBLISH", "news", payload]);
        }
        // It is busy for 6 s with what it has read, while further messages come.
        for _ in 0..30 {
            std::thread::sleep(Duration::from_millis(200));
            assert_eq!(client.line("PUBLISH news more").int(), 1, "{mode:?}");
        }
        (0..230).for_each(|_| assert_eq!(slow.read().texts()[0], "message"));

        let mut tracker = server.client();
        tracker.hello(Protocol::Resp3);
        assert!(tracker.line("CLIENT TRACKING on BCAST").is_ok());
        let key = "k".repeat(400_000);
        wait_until("the tracking client is closed", || {
            assert!(client.cmd(&["SET", &key, "v"]).is_ok());
            std::thread::sleep(Duration::from_millis(20));
            figure(&mut client, "evicted_clients") == 1
        });
        assert!(tracker.closed_within(TIME_LIMIT));
        assert_eq!(slow.line("PING").texts()[0], "pong");
        assert_eq!(figure(&mut client, "evicted_keys"), 0, "{mode:?}");
        assert!(server.log().contains("does not read its messages"));
    };
    std::thread::scope(|scope| {
        for mode in [&[][..], &["--raft", "yes"]] {
            scope.spawn(move || check(mode));
        }
    });
}

#[test]
fn maxmemory_clients_closes_the_largest_clients_that_allow_it() {
    let limits = [&["3mb", "--save", ""][..], &["3%", "--maxmemory", "100mb", "--raft", "yes"]];
    for limit in limits {
        let server = Server::start(Kind::Ours, &[&["--maxmemory-clients"], limit].concat());
        let mut client = server.client();
        if limit.contains(&"--raft") {
            assert!(client.line("RAFT.CLUSTER INIT").text().starts_with("OK"));
        }
        let value = "x".repeat(100_000);
        assert!(client.cmd(&["SET", "k", &value]).is_ok());
        let mut protected = server.client();
        assert!(protected.line("CLIENT NO-EVICT on").is_ok() && protected.line("MULTI").is_ok());
        (0..20).for_each(|_| _ = protected.cmd(&["SET", "k", &value]));
        assert_eq!(figure(&mut client, "evicted_clients"), 0);
        let mut with_output = server.client();
        with_output.send_raw(&b"GET k\r\n".repeat(500)).unwrap();
        wait_until("it is closed", || figure(&mut client, "evicted_clients") == 1);
        let mut with_input = server.client();
        let _ = with_input.send_raw(&encode(&["SET", "k", &value.repeat(50)])[..4_000_000]);
        wait_until("it is closed too", || figure(&mut client, "evicted_clients") == 2);
        assert!(with_output.closed_within(TIME_LIMIT) && with_input.closed_within(TIME_LIMIT));
        assert_eq!(protected.line("EXEC").elements().len(), 20);
        assert!(server.log().contains("'maxmemory-clients'"));
    }
}

#[test]
fn maxmemory_clients_spares_a_pool_whose_replies_are_read() {
    let server = Server::start(Kind::Ours, &["--maxmemory-clients", "4mb"]);
    let mut client = server.client();
    assert!(client.cmd(&["SET", "k", &"x".repeat(15_000)]).is_ok());
    let mut pool: Vec<Client> = (0..100).map(|_| server.client()).collect();
    for member in &mut pool {
        member.send_raw(&b"GET k\r\n".repeat(7)).unwrap();
        (0..7).for_each(|_| assert_eq!(member.read().text().len(), 15_000));
    }
    assert_eq!(figure(&mut client, "evicted_clients"), 0);
}
