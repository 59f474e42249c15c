//! CLIENT TRACKING on a node that lacks groups. The keys `c`, `d` and `a` are in groups 1, 2 and 3.

use std::collections::BTreeMap;

use holdfast_tests::client::{Client, encode};
use holdfast_tests::cluster::Node;
use holdfast_tests::wait::wait_until;
use holdfast_tests::wire::Reply;

use super::{alone, expect, flat, form, operate};

const KEYS: [&str; 3] = ["a", "c", "d"];

fn tracker(node: &Node, options: &str) -> Client {
    let mut client = node.client();
    expect(&mut client, &format!("HELLO 3;CLIENT TRACKING {options}"), "OK");
    client
}

/// Each change brings the invalidation that one server would send.
pub(super) fn invalidations(node: &Node, other: &Node) {
    let (client, writer) = (&mut tracker(node, "ON NOLOOP"), &mut other.client());
    let mut changes = |client: &mut Client, lines: &str, key: &str| {
        expect(writer, lines, "OK");
        assert_eq!(flat(&client.read()), format!("invalidate {key}"), "{lines}");
    };
    expect(client, "GET c", "nil");
    changes(client, "MSET c 1 {a}other 1", "c");
    expect(client, "MULTI;INCR d;GET d;GET a;EXEC", "1 1 nil");
    changes(client, "SET d 2", "d");
    changes(client, "SET a 2", "a");
    expect(client, "EVAL return(redis.call('get','{c}undeclared')) 1 c", "nil");
    changes(client, "SET {c}undeclared 1", "{c}undeclared");
    // Its own change arrives after the key of its read was entered.
    client.send_raw(&[encode(&["SET", "c", "2"]), encode(&["GET", "c"])].concat()).unwrap();
    assert_eq!([client.read().text(), client.read().text()], ["OK", "2"]);
    changes(client, "SET c 3", "c");
    let listener = &mut tracker(node, "ON BCAST PREFIX {d}");
    changes(listener, "SET {d}brief 1 PX 50", "{d}brief");
    assert_eq!(flat(&listener.read()), "invalidate {d}brief");
    changes(listener, "FLUSHALL", "nil");
}

/// A client that keeps each value until it is invalidated.
struct Cache {
    client: Client,
    values: BTreeMap<String, String>,
}

impl Cache {
    fn ask(&mut self, command: &[&str]) -> Reply {
        self.client.send(command).unwrap();
        loop {
            match self.client.read() {
                Reply::Push(push) if flat(&push[1]) == "nil" => self.values.clear(),
                Reply::Push(push) => self.values.retain(|key, _| !push[1].texts().contains(key)),
                reply => return reply,
            }
        }
    }

    /// The values of all keys. Only those that it lacks are read.
    fn read(&mut self) -> String {
        self.ask(&["PING"]);
        for key in KEYS {
            if !self.values.contains_key(key)
                && let value @ Reply::Bulk(_) = self.ask(&["GET", key])
            {
                self.values.insert(key.to_owned(), value.text());
            }
        }
        self.values.values().cloned().collect::<Vec<_>>().join(" ")
    }

    /// Reads while `writer` changes the keys and `event` happens. One lost invalidation would leave
    /// an old value for good.
    #[track_caller]
    fn stays_fresh(&mut self, writer: &mut Client, event: impl FnOnce() + Send) {
        std::thread::scope(|scope| {
            let (event, writer) = (scope.spawn(event), &mut *writer);
            let writes = scope.spawn(move || {
                let mut is_over = false;
                while !is_over {
                    is_over = event.is_finished();
                    KEYS.iter().for_each(|key| _ = writer.cmd(&["INCR", key]));
                }
            });
            while !writes.is_finished() {
                self.read();
            }
        });
        wait_until("the cache is fresh", || self.read() == flat(&writer.line("MGET a c d")));
    }
}

#[test]
fn a_cache_stays_fresh_while_groups_change() {
    alone(|| {
        let mut cluster = form(4, 4, &[]);
        let [first, second, third, outsider] = &mut cluster.nodes[..] else { unreachable!() };
        let writer = &mut second.client();
        let mut cache = Cache { client: tracker(outsider, "ON"), values: BTreeMap::new() };
        let (member, here) = (third.id(), outsider.id());
        for line in [
            format!("RAFT.GROUP TRANSFER 1 {member}"),
            "RAFT.GROUP SPLIT 3".to_owned(),
            format!("RAFT.GROUP MOVE 2 FROM {member} TO {here}"),
            format!("RAFT.GROUP MOVE 2 FROM {here} TO {member}"),
        ] {
            cache.stays_fresh(writer, || operate(second, &line));
        }
        // The only change of `c` is among more than a replica keeps.
        let long = format!("{{c}}{}", "x".repeat(2 << 20));
        assert!(writer.cmd(&["MSET", "c", "-1", &long, "1"]).is_ok());
        wait_until("the cache is fresh", || cache.read().contains("-1"));
        cache.stays_fresh(writer, || first.kill());
        cache.stays_fresh(writer, || ());
    });
}

#[test]
fn a_cache_outlasts_the_leader_of_its_keys() {
    alone(|| {
        let mut cluster = form(4, 4, &[]);
        let [_, second, third, outsider] = &mut cluster.nodes[..] else { unreachable!() };
        // It has only just joined. A voter that it has not met when tracking begins costs the caches.
        for leader in [third.id(), second.id()] {
            operate(second, &format!("RAFT.GROUP TRANSFER 1 {leader}"));
            expect(&mut outsider.client(), "SET c 0", "OK");
        }
        let (client, writer) = (&mut tracker(outsider, "ON"), &mut second.client());
        for leader in [third.id(), second.id()] {
            client.line("MGET c {c}unchanged");
            operate(second, &format!("RAFT.GROUP TRANSFER 1 {leader}"));
            writer.line("INCR c");
            assert_eq!(flat(&client.read()), "invalidate c");
            expect(client, "PING", "PONG");
        }
    });
}

#[test]
fn an_answered_write_invalidates_no_later_read() {
    alone(|| {
        let cluster = form(4, 4, &[]);
        let (client, writer) =
            (&mut tracker(&cluster.nodes[3], "ON"), &mut cluster.nodes[3].client());
        for round in 0..300 {
            expect(writer, &format!("SET {{c}}{round} 1"), "OK");
            expect(client, &format!("GET {{c}}{round};PING"), "PONG");
            expect(writer, &format!("SET {{c}}{round} 2"), "OK");
            expect(client, "PING", &format!("invalidate {{c}}{round}"));
            assert_eq!(client.read().text(), "PONG");
        }
    });
}
