//! While a sync is held up or the disk is full, nobody learns of the changes that wait, and whoever looks at other keys is answered.
#![allow(clippy::unwrap_used)]

use std::time::Duration;

use holdfast_tests::client::{Client, Received, encode};
use holdfast_tests::process::Process;
use holdfast_tests::server::{Kind, Server};
use holdfast_tests::slow_disk;
use holdfast_tests::wait::{TIME_LIMIT, is_true_within, wait_until};
use holdfast_tests::wire::{Protocol, Reply};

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

    /// Runs changes that the disk has no room for. `None` if this machine cannot limit files.
    fn overfill(&self, lines: &str) -> Option<Client> {
        // The limit must leave room for the server's log.
        self.server.client().cmd(&["SET", "padding", &"x".repeat(100_000)]);
        self.server.limit_files("50000").then(|| {
            let client = self.send(lines);
            self.server.wait_logged("Error writing to the journal");
            let mut other = self.server.client();
            wait_until("it fails", || other.info("persistence", "aof_last_write_status") == "err");
            client
        })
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
fn a_look_at_a_change_does_not_wait_for_the_rest_of_its_pipeline() {
    let subject = Subject::start();
    let mut reader = subject.server.client();
    let _writer = subject.send("MSET k v l v; EVAL while(true)do\tend 1 {elsewhere}");
    // One of the keys may share the shard that the script holds.
    wait_until("the change is synced", || {
        ["k", "l"].iter().any(|key| reader.cmd(&["EXISTS", key]) == Reply::Int(1))
    });
}

#[test]
fn the_buffers_of_long_pipelines_get_no_client_evicted() {
    let subject = Subject::start();
    subject.run("CONFIG SET maxmemory-clients 5mb");
    let pipeline = vec![format!("SET k {}", "x".repeat(1000)); 600].join("; ");
    let clients = Vec::from_iter((0..40).map(|_| subject.run(&pipeline)));
    for mut client in clients {
        assert_eq!(client.info("stats", "evicted_clients"), "0");
    }
}

#[test]
fn a_client_that_pauses_within_a_command_gives_its_long_buffer_back() {
    let subject = Subject::start();
    let set = encode(&["SET", "k", &"x".repeat(4000)]);
    let mut loader = subject.server.client();
    loader.send_raw(&[&set.repeat(100), &set[..100]].concat()).unwrap();
    (0..100).for_each(|_| assert!(loader.read().is_ok()));
    let mut other = subject.server.client();
    wait_until("the buffer is given back", || {
        other.info("memory", "mem_clients_normal").parse::<usize>().unwrap() < 80_000
    });
    loader.send_raw(&set[100..]).unwrap();
    assert!(loader.read().is_ok());
    assert_eq!(other.line("STRLEN k").int(), 4000);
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

#[test]
fn a_full_disk_hides_the_changes_that_it_lacks_and_nothing_else() {
    let subject = Subject::start();
    subject.run("MSET order unpaid other v");
    let mut concerned = subject.run("SUBSCRIBE __keyspace@0__:order");
    let mut unconcerned = subject.run("SUBSCRIBE news");
    let mut tracking = subject.server.client();
    tracking.hello(Protocol::Resp3);
    assert!(tracking.line("CLIENT TRACKING on").is_ok());
    tracking.line("GET order");
    let Some(_writer) = subject.overfill("SET order paid") else { return };
    let mut reader = subject.server.client();
    for look in [
        "GET order",
        "MGET other order",
        "LLEN order",
        "SCAN 0",
        "MEMORY USAGE order",
        "EVAL return(redis.call('get','order')) 0",
        "SET other w",
    ] {
        assert!(reader.line(look).is_error("MISCONF"), "{look}");
    }
    assert!(reader.line("MULTI").is_ok());
    assert_eq!(reader.line("GET order").text(), "QUEUED");
    assert!(reader.line("EXEC").is_error("MISCONF"));
    let mut pipeline = subject.send("GET other; GET order; LLEN other; PING");
    assert_eq!(pipeline.read().text(), "v");
    assert!(pipeline.read().is_error("MISCONF"));
    assert!(pipeline.read().is_error("WRONGTYPE"));
    assert_eq!(pipeline.read().text(), "PONG");
    subject.run("INFO; CONFIG SET maxclients 100; CLIENT LIST; XREAD BLOCK 1 STREAMS absent $");
    subject.run("PUBLISH news first; MULTI; PUBLISH news second; EXEC");
    assert_eq!(unconcerned.read().texts()[2], "first");
    assert_eq!(unconcerned.read().texts()[2], "second");
    assert_eq!(concerned.line("PING").texts()[0], "pong");
    assert_eq!(tracking.line("GET other").text(), "v");
    for client in [&mut concerned, &mut tracking] {
        assert!(matches!(client.receive(SILENCE), Received::Nothing));
    }
    assert!(subject.server.limit_files("unlimited"));
    assert_eq!(concerned.read().texts()[2], "set");
    assert_eq!(tracking.read().elements()[0].text(), "invalidate");
    wait_until("the change is shown", || reader.line("GET order").text() == "paid");
}

#[test]
fn a_count_answers_on_a_full_disk_although_it_cannot_be_cached() {
    let subject = Subject::start();
    subject.run("PFADD plain a b; PFADD scripted a b; PFADD queued a b");
    let Some(_writer) = subject.overfill("SET order paid") else { return };
    let mut reader = subject.server.client();
    assert_eq!(reader.line("PFCOUNT plain").text(), "2");
    assert_eq!(reader.line("EVAL return(redis.call('pfcount','scripted')) 0").text(), "2");
    let mut transaction = subject.run("MULTI; PFCOUNT queued");
    assert_eq!(transaction.line("EXEC").elements()[0].int(), 2);
}

#[test]
fn a_flush_that_a_full_disk_lacks_hides_all_keys_but_not_the_server() {
    let subject = Subject::start();
    subject.run("SET k v");
    let Some(_writer) = subject.overfill("FLUSHDB") else { return };
    assert!(subject.server.client().line("GET k").is_error("MISCONF"));
    subject.run("PING; SELECT 1; INFO");
}

#[test]
fn a_replica_gets_no_change_that_a_full_disk_lacks() {
    let subject = Subject::start();
    subject.run("SET order unpaid");
    let port = subject.server.addr().port().to_string();
    let replica = Server::start(Kind::Ours, &["--replicaof", "127.0.0.1", &port]);
    let shows = |value| replica.client().line("GET order").text() == value;
    wait_until("the replica has the data", || shows("unpaid"));
    let Some(_writer) = subject.overfill("SET order paid") else { return };
    assert!(!is_true_within(SILENCE, || shows("paid")));
    assert!(subject.server.limit_files("unlimited"));
    wait_until("the replica has the change", || shows("paid"));
}

#[test]
fn reset_follows_the_messages_before_it_and_their_syncs() {
    let subject = Subject::start();
    let mut subscriber = subject.run("SUBSCRIBE channel");
    let mut monitor = subject.run("MONITOR");
    let mut wait_until_run = |word| while !monitor.read().text().contains(word) {};
    let mut first = subject.hold_up("SET k 1; PUBLISH channel first");
    wait_until_run("first");
    std::thread::sleep(SILENCE);
    let mut second = subject.send("SET k 2; PUBLISH channel second");
    wait_until_run("second");
    subscriber.send(&["RESET"]).unwrap();
    // The first sync has taken longer than this by now. So it ends, and the second one is held up instead.
    std::thread::sleep(2 * SILENCE);
    slow_disk::set_delay(subject.disk.dir(), 300);
    assert!(first.read().is_ok());
    slow_disk::stall(subject.disk.dir());
    let mut heard = Vec::new();
    while let Received::Reply(reply) = subscriber.receive(SILENCE) {
        heard.push(reply);
    }
    if heard.len() > 1 {
        assert!(matches!(second.receive(TIME_LIMIT), Received::Reply(_)), "unsynced: {heard:?}");
    }
    slow_disk::set_delay(subject.disk.dir(), 0);
    heard.resize_with(3, || subscriber.read());
    assert_eq!(heard[0].texts()[2], "first");
    assert_eq!(heard[1].texts()[2], "second");
    assert_eq!(heard[2].text(), "RESET");
}

#[test]
fn messages_that_wait_for_a_sync_count_towards_no_limit_of_their_reader() {
    let subject = Subject::start();
    let mut subscribers = [subject.run("SUBSCRIBE channel"), subject.run("SUBSCRIBE channel")];
    let mut monitor = subject.run("MONITOR");
    let _writer = subject.hold_up("SET k v; PUBLISH channel first");
    while !monitor.read().text().contains("first") {}
    drop(monitor);
    // This one's connection waits for the sync too.
    subscribers[1].send(&["PING"]).unwrap();
    let (mut publisher, payload) = (subject.server.client(), "x".repeat(100_000));
    let mut count = 0;
    // Beyond 64 MiB the publisher waits.
    loop {
        publisher.send(&["PUBLISH", "channel", &payload]).unwrap();
        count += 1;
        match publisher.receive(if count < 670 { TIME_LIMIT } else { SILENCE }) {
            Received::Reply(reply) => assert_eq!(reply.int(), 2, "message {count}"),
            _ => break,
        }
        assert!(count < 700, "the messages have no bound");
    }
    slow_disk::set_delay(subject.disk.dir(), 0);
    assert_eq!(publisher.read().int(), 2);
    for subscriber in &mut subscribers {
        let mut left = count;
        while left > 0 {
            left -= usize::from(subscriber.read().texts().last() == Some(&payload));
        }
    }
}

#[test]
fn a_subscriber_that_does_not_read_its_synced_messages_is_closed_and_logged() {
    let subject = Subject::start();
    let mut writer = subject.server.client();
    writer.cmd(&["CONFIG", "SET", "client-output-buffer-limit", "pubsub 1mb 0 0"]);
    let _subscriber = subject.run("SUBSCRIBE channel");
    let script = "redis.call('incr', 'n') return redis.call('publish', 'channel', ARGV[1])";
    let payload = "x".repeat(500_000);
    assert!((0..60).any(|_| writer.cmd(&["EVAL", script, "0", &payload]).int() == 0));
    subject.server.wait_logged("output buffer limits");
    assert_eq!(writer.info("stats", "client_output_buffer_limit_disconnections"), "1");
}

#[test]
fn writers_wait_while_much_waits_for_a_sync() {
    const WRITERS: usize = 100;
    let subject = Subject::start();
    subject.run("SET other v");
    let _first = subject.hold_up("SET k v");
    let value = "x".repeat(1_000_000);
    let writers = (0..WRITERS).map(|key| {
        let mut writer = subject.server.client();
        writer.send(&["SET", &key.to_string(), &value]).unwrap();
        writer
    });
    let mut writers: Vec<Client> = writers.collect();
    std::thread::sleep(SILENCE);
    subject.run("GET other; PING");
    // The figures are of now, although the reply waits.
    let mut observer = subject.send("INFO memory");
    std::thread::sleep(SILENCE);
    slow_disk::set_delay(subject.disk.dir(), 0);
    let info = observer.read().text();
    let buffer = info.lines().find_map(|line| line.strip_prefix("mem_aof_buffer:")).unwrap();
    assert!(buffer.parse::<u64>().unwrap() <= 64 << 20, "{buffer}");
    writers.iter_mut().for_each(|writer| assert!(writer.read().is_ok()));
    assert_eq!(observer.line("DBSIZE").int(), WRITERS as i64 + 2);
}
