//! While a sync is held up, nobody learns of its changes, and whoever looks at other keys is answered.
#![allow(clippy::unwrap_used)]

use std::time::Duration;

use holdfast_tests::client::{Client, Received, encode};
use holdfast_tests::process::Process;
use holdfast_tests::server::{Kind, Server};
use holdfast_tests::slow_disk;
use holdfast_tests::wait::{TIME_LIMIT, wait_until};
use holdfast_tests::wire::Protocol;

/// Long enough for a wrong reply to arrive. On a slow machine the tests only get weaker.
const SILENCE: Duration = Duration::from_millis(150);

struct Subject {
    server: Server,
    disk: Process,
}

impl Subject {
    fn start() -> Self {
        let disk = Process::new("the disk");
        let environment = slow_disk::environment(disk.dir()).unwrap();
        let args = ["--appendonly", "yes", "--notify-keyspace-events", "K$gx"];
        let server = Server::start_in(Kind::Ours, &args, &environment);
        Self { server, disk }
    }

    /// Sends these commands in one piece.
    fn send(&self, lines: &str) -> Client {
        let mut client = self.server.client();
        let commands = lines.split("; ").map(|line| encode(&line.split(' ').collect::<Vec<_>>()));
        client.send_raw(&commands.collect::<Vec<_>>().concat()).unwrap();
        client
    }

    fn run(&self, lines: &str) -> Client {
        let mut client = self.send(lines);
        for line in lines.split("; ") {
            assert!(!client.read().is_any_error(), "{line}");
        }
        client
    }

    /// Runs changes whose sync does not end.
    fn hold_up(&self, lines: &str) -> Client {
        slow_disk::stall_files(self.disk.dir(), ".log");
        let log = self.server.dir().join("appendonlydir/appendonly.aof.1.log");
        let before = std::fs::read(&log).unwrap();
        let client = self.send(lines);
        wait_until("the change is written", || std::fs::read(&log).unwrap() != before);
        client
    }

    /// None of the clients may hear anything before the sync ends, and each must afterwards.
    #[track_caller]
    fn assert_wait(&self, mut clients: Vec<(&str, Client)>) {
        std::thread::sleep(SILENCE);
        for (what, client) in &mut clients {
            let heard = client.receive(Duration::from_millis(1));
            assert!(matches!(heard, Received::Nothing), "{what} has not waited");
        }
        slow_disk::set_delay(self.disk.dir(), 0);
        for (what, client) in &mut clients {
            assert!(matches!(client.receive(TIME_LIMIT), Received::Reply(_)), "{what}");
        }
    }
}

#[test]
fn a_look_at_other_keys_waits_for_no_sync() {
    let subject = Subject::start();
    subject.run("SET other v; ZADD sorted 1 m; HSET hash f v");
    let mut subscriber = subject.run("SUBSCRIBE channel");
    let writer = subject.hold_up("LPUSH k v");
    for lines in [
        "PING; SELECT 0; CLIENT SETNAME reader",
        "GET other; GET absent; MGET other absent; ZSCORE sorted m; HGETALL hash; TTL other",
        "SET other w NX; DEL absent; LPOP absent",
        "EVAL return(redis.call('get',KEYS[1])) 1 other",
        "WATCH other; MULTI; GET other; EXEC",
        "PUBLISH channel hello",
    ] {
        subject.run(lines);
    }
    assert_eq!(subscriber.read().texts()[2], "hello");
    subject.assert_wait(vec![("the writer", writer)]);
}

#[test]
fn no_reply_shows_a_change_before_its_sync() {
    let looks = [
        "GET k",
        "EXISTS other k",
        "TTL k",
        "TYPE k",
        "DBSIZE",
        "SCAN 0",
        "KEYS *",
        "RANDOMKEY",
        "INFO keyspace",
        "HGET k f",
        "SORT list BY nosort GET k*",
        "EVAL return(redis.pcall('get','k')) 0",
        "MULTI; GET k; EXEC",
        "MULTI; INFO keyspace; EXEC",
        "PING; GET k",
    ];
    let subject = Subject::start();
    for change in [
        "SET k new",
        "DEL k",
        "PEXPIRE k 1",
        "RENAME other k",
        "MOVE k 1",
        "FLUSHALL",
        "SWAPDB 0 1",
        "MULTI; SET k new; EXEC",
        "EVAL redis.call('set','k','new') 0",
    ] {
        subject.run("FLUSHALL; MSET k old other v");
        subject.server.client().cmd(&["RPUSH", "list", ""]);
        let writer = subject.hold_up(change);
        let mut clients = Vec::from(looks.map(|look| (look, subject.send(look))));
        clients.push((change, writer));
        subject.assert_wait(clients);
    }
}

#[test]
fn a_write_that_changes_nothing_waits_for_its_reason() {
    let subject = Subject::start();
    subject.run("LOCK.ACQUIRE first owner 600000; SET gone v");
    let mut watcher = subject.run("WATCH k");
    let writer = subject.hold_up("MULTI; SET k v; DEL gone; LOCK.ACQUIRE lock a 1000; EXEC");
    watcher.send_raw(&[encode(&["MULTI"]), encode(&["EXEC"])].concat()).unwrap();
    let lines = ["SET k other NX", "DEL gone", "LOCK.ACQUIRE lock b 1000", "LPUSH k v"];
    let mut clients = Vec::from(lines.map(|line| (line, subject.send(line))));
    clients.extend([("the writer", writer), ("EXEC under WATCH", watcher)]);
    subject.assert_wait(clients);
}

#[test]
fn no_message_invalidation_or_job_tells_of_a_change_before_its_sync() {
    let subject = Subject::start();
    for change in [
        "SET k v; PUBLISH channel done; RPUSH jobs j",
        "MULTI; SET k v; PUBLISH channel done; RPUSH jobs j; EXEC",
    ] {
        let mut tracking = subject.server.client();
        tracking.hello(Protocol::Resp3);
        assert!(tracking.line("CLIENT TRACKING on").is_ok());
        tracking.line("GET k");
        let worker = subject.send("BLPOP jobs 0");
        wait_until("the worker waits", || {
            subject.server.client().info("clients", "blocked_clients") == "1"
        });
        let mut clients = vec![
            ("a message", subject.run("SUBSCRIBE channel")),
            ("an event", subject.run("SUBSCRIBE __keyspace@0__:k")),
            ("an invalidation", tracking),
            ("a job", worker),
        ];
        clients.push((change, subject.hold_up(change)));
        subject.assert_wait(clients);
    }
}
