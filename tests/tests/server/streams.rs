//! Many blocked stream readers: a group gives each entry to one consumer, a reader without a group
//! misses none, and no client stays blocked on a group that was deleted.
#![allow(clippy::unwrap_used)]

use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use holdfast_tests::client::{Client, Received};
use holdfast_tests::cluster::Cluster;
use holdfast_tests::server::{self, Kind, Server};
use holdfast_tests::wait::{wait_until, wait_until_blocked};
use holdfast_tests::wire::Reply;

const PRODUCERS: usize = 3;
const ENTRIES_EACH: usize = 400;
const MEMBERS: usize = 4;
const FOLLOWERS: usize = 2;

/// The ids of the entries in a reply that concerns one stream.
fn ids(reply: &Reply) -> Vec<String> {
    if *reply == Reply::NilArray {
        return Vec::new();
    }
    let stream = reply.elements()[0].elements();
    stream[1].elements().iter().map(|entry| entry.elements()[0].text()).collect()
}

/// Returns an id as numbers, because texts sort differently.
fn number(id: &str) -> (u64, u64) {
    let (ms, seq) = id.split_once('-').unwrap();
    (ms.parse().unwrap(), seq.parse().unwrap())
}

#[test]
fn a_group_shares_entries_and_a_reader_of_its_own_sees_all() {
    server::each(&[], |server| {
        let server: &Server = server;
        let mut setup = server.client();
        setup.line("CONFIG SET stream-node-max-entries 7");
        assert!(setup.line("XGROUP CREATE s g $ MKSTREAM").is_ok());
        let producing = AtomicUsize::new(PRODUCERS);
        let (shared, followed) = std::thread::scope(|scope| {
            for producer in 0..PRODUCERS {
                let producing = &producing;
                scope.spawn(move || {
                    let mut client = server.client();
                    for n in 0..ENTRIES_EACH {
                        let added = client.line(&format!("XADD s * producer {producer} n {n}"));
                        assert!(!added.is_any_error(), "{added:?}");
                    }
                    producing.fetch_sub(1, Ordering::SeqCst);
                });
            }
            let members: Vec<_> = (0..MEMBERS)
                .map(|member| {
                    let line =
                        format!("XREADGROUP GROUP g m{member} COUNT 3 BLOCK 100 STREAMS s >");
                    let producing = &producing;
                    scope.spawn(move || read_all(server, producing, |_| line.clone()))
                })
                .collect();
            let followers: Vec<_> = (0..FOLLOWERS)
                .map(|_| {
                    let producing = &producing;
                    scope.spawn(move || {
                        read_all(server, producing, |last| {
                            format!("XREAD BLOCK 100 STREAMS s {last}")
                        })
                    })
                })
                .collect();
            let join = |threads: Vec<std::thread::ScopedJoinHandle<'_, Vec<String>>>| {
                threads.into_iter().map(|thread| thread.join().unwrap()).collect::<Vec<_>>()
            };
            (join(members), join(followers))
        });
        let all: Vec<String> = setup
            .line("XRANGE s - +")
            .elements()
            .iter()
            .map(|entry| entry.elements()[0].text())
            .collect();
        assert_eq!(all.len(), PRODUCERS * ENTRIES_EACH);
        assert!(all.is_sorted_by_key(|id| number(id)));
        for seen in followed {
            assert_eq!(seen, all, "a reader of its own sees each entry once, in order");
        }
        let mut given: Vec<String> = shared.into_iter().flatten().collect();
        given.sort_by_key(|id| number(id));
        assert_eq!(given, all, "a group gives each entry to one member");
        let pending = setup.line("XPENDING s g").elements()[0].int();
        assert_eq!(usize::try_from(pending).unwrap(), all.len());
    });
}

/// Reads until the writers have ended and a read returns nothing. `line` builds the command from
/// the last id seen.
fn read_all(
    server: &Server,
    producing: &AtomicUsize,
    line: impl Fn(&str) -> String,
) -> Vec<String> {
    let mut client = server.client();
    let mut seen: Vec<String> = Vec::new();
    loop {
        let over = producing.load(Ordering::SeqCst) == 0;
        let last = seen.last().map_or("0-0", String::as_str);
        let more = ids(&client.line(&line(last)));
        if more.is_empty() && over {
            return seen;
        }
        seen.extend(more);
    }
}

/// Connects a client and waits until it is blocked in XREADGROUP.
fn waiting(server: &Server, watcher: &mut Client) -> Client {
    let mut client = server.client();
    client.send(&["XREADGROUP", "GROUP", "g", "c", "BLOCK", "0", "STREAMS", "k", ">"]).unwrap();
    wait_until_blocked(watcher, 1);
    client
}

#[test]
fn blocked_readers_get_an_error_when_the_group_is_deleted() {
    let server = Server::start(Kind::Ours, &[]);
    let mut c = server.client();
    for (lines, code) in [
        (&["DEL k"][..], "NOGROUP"),
        (&["UNLINK k"], "NOGROUP"),
        (&["PEXPIRE k 30"], "NOGROUP"),
        (&["SET k x"], "WRONGTYPE"),
        (&["RENAME k other"], "NOGROUP"),
        (&["MOVE k 5"], "NOGROUP"),
        (&["XADD plain 1-1 a b", "RENAME plain k"], "NOGROUP"),
        (&["XADD plain 1-1 a b", "COPY plain k REPLACE"], "NOGROUP"),
        (&["RPUSH l b a", "SORT l ALPHA STORE k"], "WRONGTYPE"),
        (&["XGROUP DESTROY k g"], "NOGROUP"),
        (&["EVAL return{redis.call('del','k')} 0"], "NOGROUP"),
        (&["MULTI", "DEL k", "SADD k m", "EXEC"], "WRONGTYPE"),
        (&["SWAPDB 0 7"], "NOGROUP"),
        (&["FLUSHDB"], "NOGROUP"),
        (&["FLUSHALL"], "NOGROUP"),
    ] {
        c.line("FLUSHALL");
        assert!(c.line("XGROUP CREATE k g $ MKSTREAM").is_ok());
        let mut reader = waiting(&server, &mut c);
        for line in lines {
            assert!(!c.line(line).is_any_error(), "{line}");
        }
        match reader.receive(Duration::from_secs(5)) {
            Received::Reply(reply) => assert!(reply.is_error(code), "{lines:?}: {reply:?}"),
            other => panic!("{lines:?}: {other:?}"),
        }
    }
}

#[test]
fn a_waiting_reader_leaves_without_a_trace() {
    let server = Server::start(Kind::Ours, &[]);
    let mut c = server.client();
    assert!(c.line("XGROUP CREATE k g $ MKSTREAM").is_ok());
    drop(waiting(&server, &mut c));
    wait_until_blocked(&mut c, 0);
    c.line("XADD k 1-1 f v");
    // No client received the entry, so it is still there for the next one.
    assert_eq!(ids(&c.line("XREADGROUP GROUP g d STREAMS k >")), ["1-1"]);
    let mut reader = waiting(&server, &mut c);
    let id = c.line("CLIENT LIST").text();
    let blocked = id.lines().find(|line| line.contains("flags=b")).unwrap();
    let id = blocked.split(' ').next().unwrap().trim_start_matches("id=").to_owned();
    assert_eq!(c.line(&format!("CLIENT UNBLOCK {id} ERROR")).int(), 1);
    assert!(reader.read().is_error("UNBLOCKED"));
}

#[test]
fn what_producers_have_sent_is_freed_after_its_time() {
    let (alone, mut cluster) = (Server::start(Kind::Ours, &[]), Cluster::new(1, &[]));
    for mut client in [alone.client(), cluster.client()] {
        client.line("XADD s 1-1 f v");
        assert!(client.line("XCFGSET s IDMP-DURATION 1").is_ok());
        let script = "for p=1,6000 do redis.call('XADD','s','MAXLEN',1,'IDMP',p,1,'*','f','v') end \
                      return redis.call('MEMORY','USAGE','s')";
        assert!(client.cmd(&["EVAL", script, "1", "s"]).int() > 1_000_000);
        wait_until("the memory is free", || client.line("MEMORY USAGE s").int() < 20_000);
    }
}

/// Each stream had the ids 1, 5 and 9, lost the last two to `XTRIM MAXLEN 0 ACKED`, and got 2 after `XSETID 1`.
/// In `blocks` that entry began a new block.
#[test]
fn a_file_of_9840ad2b_with_removed_entries_out_of_order_loads() {
    let file = include_bytes!("../../releases/9840ad2b/stream-set-back.rdb.bin");
    let mut server = Server::start_with_files(Kind::Ours, &[], &[("dump.rdb", file)]);
    for key in ["s", "blocks"] {
        let mut client = server.client();
        assert_eq!(client.line("MGET before after").texts(), ["1", "2"]);
        assert_eq!(client.line(&format!("XADD {key} 3 f v")).text(), "3-0");
        assert_eq!(ids(&client.line(&format!("XREAD STREAMS {key} 0"))), ["1-0", "2-0", "3-0"]);
        assert_eq!(client.line(&format!("XACK {key} g 1")).int(), 1);
        assert!(client.line("SAVE").is_ok());
        server.start_again(&[]).unwrap();
    }
}
