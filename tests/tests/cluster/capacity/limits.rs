//! Large values, thousands of clients, full memory and the loss of the majority.
#![allow(clippy::unwrap_used, clippy::print_stdout)]

use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use holdfast_tests::client::{Client, Received, encode};
use holdfast_tests::cluster::{Cluster, OUTAGE_ERRORS};
use holdfast_tests::wait::wait_until_blocked;
use holdfast_tests::wire::Reply;
use parking_lot::Mutex;

/// Clients with writes in flight when the majority is lost.
const CLIENTS: usize = 8;
/// Every client must get a reply within this time.
const PATIENCE: Duration = Duration::from_secs(8);

/// Runs one check at a time, because each of them needs the whole machine.
fn alone(check: impl FnOnce()) {
    static ALONE: Mutex<()> = Mutex::new(());
    let _alone = ALONE.lock();
    check();
}

/// A large value takes its time on every member's disk. Nobody loses leadership by it, and other
/// clients' writes are not lost behind it.
#[test]
fn large_values_pass_through_a_follower() {
    const LEN: usize = 200 << 20;
    alone(|| {
        let mut cluster = Cluster::new(3, &[]);
        let leader = cluster.leader();
        let term = cluster.nodes[leader].number("raft_term");
        let follower = &cluster.nodes[(leader + 1) % 3];
        let value: Vec<u8> = (0..LEN).map(|n| (n / 997) as u8).collect();
        std::thread::scope(|scope| {
            let writer =
                scope.spawn(|| follower.client().cmd(&[b"SET".as_slice(), b"big", &value]));
            let mut other = follower.client();
            let mut count = 0;
            while !writer.is_finished() || count < 10 {
                count += 1;
                assert_eq!(other.line("INCR counter").int(), count);
            }
            println!("{count} other writes meanwhile");
            let reply = writer.join().unwrap();
            assert!(reply.is_ok(), "{reply:?}");
        });
        let mut client = follower.client();
        assert_eq!(client.line("STRLEN big").int(), LEN as i64);
        assert!(client.line("GET big") == Reply::Bulk(value.clone()), "it is not what was written");
        assert!(client.line("GETDEL big") == Reply::Bulk(value), "the leader's reply differs");
        assert_eq!(cluster.nodes[leader].number("raft_term"), term, "the leader has changed");
        cluster.assert_alike();
    });
}

/// No command here is long enough to leave its thread, but together they take many election timeouts.
#[test]
fn a_pipeline_of_slow_commands_does_not_keep_heartbeats_waiting() {
    const COUNT: usize = 300;
    alone(|| {
        let mut cluster = Cluster::new(3, &["--worker-threads", "1"]);
        let leader = cluster.leader();
        let leader = &cluster.nodes[leader];
        let term = leader.number("raft_term");
        let mut client = leader.client();
        assert!(client.line("SETRANGE text 998 x").int() > 0);
        let script = encode(&["EVAL", "for i = 1, 900000 do end", "0"]);
        for command in [script, encode(&["LCS", "text", "text", "LEN"])] {
            client.send_raw(&command.repeat(COUNT)).unwrap();
            assert!((0..COUNT).all(|_| !client.read().is_any_error()));
            assert_eq!(client.line("SET after it").text(), "OK");
            assert_eq!(leader.number("raft_term"), term, "the leader has changed");
        }
    });
}

#[test]
fn a_follower_serves_thousands_of_clients() {
    const CLIENTS: usize = 5_000;
    alone(|| {
        let limit = rustix::process::getrlimit(rustix::process::Resource::Nofile);
        let most = limit.maximum.unwrap_or(u64::MAX);
        if most < 4 * CLIENTS as u64 {
            holdfast_tests::skip::unsupported(&format!(
                "a process may open only {most} files here"
            ));
            return;
        }
        let raised = rustix::process::Rlimit { current: limit.maximum, ..limit };
        rustix::process::setrlimit(rustix::process::Resource::Nofile, raised).unwrap();
        let mut cluster = Cluster::new(3, &[]);
        let leader = cluster.leader();
        let follower = &cluster.nodes[(leader + 1) % 3];
        let mut clients: Vec<Client> = (0..CLIENTS).map(|_| follower.client()).collect();
        // All of them write at once, then all wait at once.
        clients.iter_mut().for_each(|client| client.send(&["INCR", "counter"]).unwrap());
        let mut counts: Vec<i64> = clients.iter_mut().map(|client| client.read().int()).collect();
        counts.sort_unstable();
        assert!(counts.into_iter().eq(1..=CLIENTS as i64), "a write is lost or doubled");
        clients.iter_mut().for_each(|client| client.send(&["BLPOP", "queue", "0"]).unwrap());
        let mut producer = cluster.nodes[leader].client();
        wait_until_blocked(&mut follower.client(), CLIENTS);
        for items in (0..CLIENTS).collect::<Vec<_>>().chunks(500) {
            let items = items.iter().map(usize::to_string);
            let push: Vec<String> =
                ["RPUSH".into(), "queue".into()].into_iter().chain(items).collect();
            assert!(!producer.cmd(&push).is_any_error());
        }
        let served: BTreeSet<String> =
            clients.iter_mut().map(|client| client.read().elements()[1].text()).collect();
        assert_eq!(served.len(), CLIENTS, "an element was lost or given out twice");
    });
}

#[test]
fn a_pipeline_longer_than_one_read_is_answered_whole() {
    alone(|| {
        let mut cluster = Cluster::new(2, &[]);
        cluster.settle();
        for node in &cluster.nodes {
            for (count, len) in [(2, 20_000), (3, 300_000), (100, 1000), (5000, 10)] {
                let value = vec![b'x'; len];
                let set = |n| encode(&[b"SET".as_slice(), format!("k:{n}").as_bytes(), &value]);
                let mut client = node.client();
                client.send_raw(&(0..count).flat_map(set).collect::<Vec<u8>>()).unwrap();
                for n in 0..count {
                    let reply = client.receive(PATIENCE);
                    let ok = matches!(&reply, Received::Reply(reply) if reply.is_ok());
                    assert!(ok, "reply {n} of {count} of {len} bytes each: {reply:?}");
                }
            }
        }
        cluster.assert_alike();
    });
}

/// Each node measures its own memory, but only the leader's counts. A write that the leader refuses
/// must change no replica, even if other clients free memory meanwhile.
#[test]
fn writes_refused_for_memory_change_no_replica() {
    const ROOM: u64 = 8 << 20;
    const PIPELINE: usize = 8;
    alone(|| {
        let mut cluster = Cluster::new(2, &[]);
        let used: u64 = cluster.client().info("memory", "used_memory").parse().unwrap();
        let full = (used + ROOM).to_string();
        assert!(cluster.client().cmd(&["CONFIG", "SET", "maxmemory", &full]).is_ok());
        let mut clients: Vec<Client> = (0..6).map(|_| cluster.client()).collect();
        let began = Instant::now();
        let write = |(nth, client): (usize, &mut Client)| {
            let value = "x".repeat(20_000);
            let (mut refused, mut done, mut next) = (0, 0, nth);
            while began.elapsed() < Duration::from_secs(3) {
                let mut key = || {
                    next = (next * 7 + 11) % 1999;
                    format!("{nth}:{}", next % 200)
                };
                for _ in 0..PIPELINE {
                    client.send(&["APPEND", &key(), &value]).unwrap();
                }
                client.send(&["DEL", &key(), &key(), &key()]).unwrap();
                for _ in 0..=PIPELINE {
                    let reply = client.read();
                    refused += usize::from(reply.is_error("OOM"));
                    done += usize::from(!reply.is_any_error());
                }
            }
            (refused, done)
        };
        let (refused, done) = std::thread::scope(|scope| {
            let start = |writer| scope.spawn(|| write(writer));
            let writers: Vec<_> = clients.iter_mut().enumerate().map(start).collect();
            let counts = writers.into_iter().map(|writer| writer.join().unwrap());
            counts.fold((0, 0), |sum, count| (sum.0 + count.0, sum.1 + count.1))
        });
        println!("{refused} refused, {done} done");
        assert!(refused > 100 && done > 100, "{refused} refused, {done} done");
        cluster.assert_alike();
    });
}

/// The written keys by reply.
#[derive(Debug, Default)]
struct Told {
    done: BTreeSet<String>,
    refused: BTreeSet<String>,
    unknown: BTreeSet<String>,
}

/// Writes one key after the other until the node refuses further writes.
fn write_until_refused(mut client: Client, number: usize, told: &Mutex<Told>) {
    for turn in 0.. {
        let key = format!("key:{number}:{turn}");
        client.send(&["SET", &key, "v"]).unwrap();
        let began = Instant::now();
        let Received::Reply(reply) = client.receive(PATIENCE) else {
            panic!("no answer after {:?}", began.elapsed());
        };
        let mut told = told.lock();
        if reply.is_ok() {
            told.done.insert(key);
        } else if reply.is_error("UNKNOWN") {
            told.unknown.insert(key);
        } else {
            assert!(reply.is_error("CLUSTERDOWN"), "{reply:?}");
            told.refused.insert(key);
            return;
        }
    }
}

#[test]
fn writes_in_flight_at_the_loss_of_the_majority_get_true_replies() {
    alone(|| {
        let mut cluster = Cluster::new(3, &OUTAGE_ERRORS);
        let leader = cluster.leader();
        let told = Mutex::new(Told::default());
        std::thread::scope(|scope| {
            for number in 0..CLIENTS {
                let (client, told) = (cluster.nodes[leader].client(), &told);
                scope.spawn(move || write_until_refused(client, number, told));
            }
            // The clients write for a while.
            std::thread::sleep(Duration::from_millis(300));
            for place in [(leader + 1) % 3, (leader + 2) % 3] {
                cluster.nodes[place].kill();
            }
        });
        let told = told.into_inner();
        let (done, refused, unknown) = (told.done.len(), told.refused.len(), told.unknown.len());
        println!("{done} acknowledged, {refused} refused, {unknown} unknown");
        assert!(done > 0 && refused == CLIENTS, "{told:?}");
        for place in [(leader + 1) % 3, (leader + 2) % 3] {
            cluster.nodes[place].start();
        }
        let mut client = cluster.client();
        let mut is_there = |key: &String| client.line(&format!("EXISTS {key}")).int() == 1;
        for key in &told.done {
            assert!(is_there(key), "{key} was acknowledged, and is gone");
        }
        for key in &told.refused {
            assert!(!is_there(key), "{key} was refused, and is there");
        }
        let there = told.unknown.iter().filter(|key| is_there(key)).count();
        println!("of the unknown {there} were done");
        cluster.assert_alike();
    });
}

#[test]
fn the_deepest_reply_of_a_script_passes_through_a_follower_and_the_log() {
    alone(|| {
        let mut cluster = Cluster::new(3, &[]);
        let follower = (cluster.leader() + 1) % 3;
        let mut client = cluster.nodes[follower].client();
        let script = "local t = {redis.call('incr', 'runs')} t[2] = t return t";
        let lines = [&["EVAL", script, "0"][..], &["RAFT.ONCE", "me", "1", "EVAL", script, "0"]];
        for (runs, line) in (1..).zip(lines) {
            assert_eq!(client.cmd(line).elements()[0].int(), runs);
        }
        cluster.assert_alike();
    });
}

#[test]
fn a_follower_that_has_just_joined_sends_invalidations_before_later_replies() {
    alone(|| {
        let cluster = Cluster::new(2, &[]);
        let [mut reader, mut writer] = [(); 2].map(|()| cluster.nodes[1].client());
        reader.line("HELLO 3");
        assert!(reader.line("CLIENT TRACKING on BCAST").is_ok());
        for count in 1..=200 {
            assert_eq!(writer.line("INCR key").int(), count);
            assert!(matches!(reader.line("PING"), Reply::Push(_)), "after {count} writes");
            assert_eq!(reader.read().text(), "PONG");
        }
    });
}

#[test]
fn a_bulk_load_may_exceed_the_query_buffer_limit() {
    const COUNT: usize = 50_000;
    alone(|| {
        let cluster = Cluster::new(2, &[]);
        let load = encode(&["SET", "key", &"x".repeat(200)]).repeat(COUNT);
        for node in &cluster.nodes {
            let mut client = node.client();
            assert!(client.line("CONFIG SET client-query-buffer-limit 2mb").is_ok());
            client.send_raw(&load).unwrap();
            assert!((0..COUNT).all(|_| client.read().is_ok()));
        }
    });
}
