//! Orders that cannot be carried out, and clients that ask for much. None leaves anything half done.

use std::time::Duration;

use holdfast_tests::client::{Received, encode};
use holdfast_tests::wait::{TIME_LIMIT, is_true_within, wait_until};

use super::{alone, begin, expect, flat, form, operate};

#[test]
fn impossible_splits_and_moves_are_refused() {
    alone(|| {
        let mut cluster = form(3, 2, &["--raft-replicas", "1"]);
        let before = cluster.groups();
        let (client, target) = (&mut cluster.nodes[0].client(), cluster.nodes[2].id());
        expect(client, "SET a 1", "OK");
        for slot in [0, 8191, 8192] {
            expect(client, &format!("RAFT.GROUP SPLIT 1 AT {slot}"), "-ERR group 1 owns the slots");
        }
        expect(client, "RAFT.GROUP SPLIT 1 AT 16384", "-ERR Invalid or out of range slot");
        expect(client, "RAFT.GROUP MOVE 1 FROM 1 TO 1", "-ERR node 1 holds group 1 already");
        let there = format!("RAFT.GROUP MOVE 1 FROM 1 TO {target}");
        expect(&mut cluster.nodes[2].client(), "CONFIG SET maxmemory 1", "OK");
        let refused = cluster.nodes[0].operate(&there).text();
        assert!(refused.ends_with("has reached its maxmemory"), "{refused}");
        assert_eq!(cluster.groups()[1], before[1]);
        expect(&mut cluster.nodes[2].client(), "CONFIG SET maxmemory 0", "OK");

        // A node that has just stopped still counts as alive. It becomes a learner, and stays one.
        let (mut mover, state) = (None, format!("/proc/{}/stat", cluster.nodes[2].pid()));
        wait_until("the group moves", || {
            cluster.nodes[2].signal("CONT");
            cluster.groups();
            cluster.nodes[2].signal("STOP");
            wait_until("it has stopped", || {
                std::fs::read_to_string(&state).unwrap().contains(") T ")
            });
            mover = Some(begin(&cluster.nodes[0], &there));
            is_true_within(Duration::from_secs(10), || {
                flat(&client.line("RAFT.GROUP LIST")).contains(&format!("learners {target} "))
            })
        });
        expect(client, "RAFT.GROUP SPLIT 1", "-ERR the members of the group are changing");
        expect(client, "RAFT.GROUP MERGE 0 1", "-ERR a replica of one of the groups is moving");
        cluster.nodes[2].signal("CONT");
        let moved = mover.unwrap().receive(TIME_LIMIT);
        assert!(matches!(moved, Received::Reply(reply) if reply.is_ok()));
        assert_eq!(cluster.groups().len(), 2);
        expect(client, "GET a", "1");
    });
}

#[test]
fn an_open_transaction_holds_nobody_up() {
    alone(|| {
        let cluster = form(1, 1, &[]);
        let node = &cluster.nodes[0];
        let [untouched, overtaken, other] = &mut [(); 3].map(|()| node.client());
        expect(other, "MSET a 1 b 1 c 1 d 1", "OK");
        expect(untouched, "WATCH a b;MULTI;INCR a;INCR b;INCR c", "QUEUED");
        expect(overtaken, "WATCH d;MULTI;DEL c;DEL {a}other", "QUEUED");
        for group in [0, 0, 1] {
            operate(node, &format!("RAFT.GROUP SPLIT {group}"));
            expect(other, "MSET c 5 d 5 {a}other 5;MGET a b", "1 1");
        }
        expect(overtaken, "EXEC", "nil");
        expect(untouched, "EXEC", "2 2 6");
    });
}

#[test]
fn a_transaction_covers_64_groups_and_100000_keys() {
    alone(|| {
        let cluster = form(1, 64, &[]);
        let keys: Vec<String> = (0..100_000).map(|number| format!("key{number}")).collect();
        assert!(cluster.nodes[0].operate(&format!("MSET {} 1", keys.join(" 1 "))).is_ok());
        let client = &mut cluster.nodes[0].client();
        expect(client, "DBSIZE", "100000");
        expect(client, "MULTI", "OK");
        for some in keys.chunks(1000) {
            let commands: Vec<u8> = some.iter().flat_map(|key| encode(&["INCR", key])).collect();
            client.send_raw(&commands).unwrap();
            some.iter().for_each(|_| assert_eq!(client.read().text(), "QUEUED"));
        }
        client.send(&["EXEC"]).unwrap();
        let Received::Reply(reply) = client.receive(4 * TIME_LIMIT) else { panic!("no reply") };
        assert_eq!(reply.elements().iter().filter(|one| one.int() == 2).count(), keys.len());
        expect(client, "RAFT.GROUP SPLIT 1", "-ERR a cluster has at most");
        // A script on all groups runs to its end although its client is gone.
        let mut gone = cluster.nodes[0].client();
        gone.send(&["EVAL", "for i = 0, 499 do redis.call('incr', 'key' .. i) end", "0"]).unwrap();
        drop(gone);
        wait_until("the script has run", || client.line("GET key0").text() == "3");
        expect(client, "MGET key499 key500", "3 2");
    });
}
