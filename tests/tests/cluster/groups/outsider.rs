//! The clients of a node that holds no replica of their group.

use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::SeqCst;

use holdfast_tests::wait::{wait_until, wait_until_blocked};

use super::{alone, begin, expect, flat, form, operate};

#[test]
fn writes_and_messages_come_once_while_leaders_die_and_the_group_moves() {
    alone(|| {
        let mut cluster = form(4, 2, &[]);
        let [mut writer, mut listener] = [(); 2].map(|()| cluster.nodes[3].client());
        expect(&mut listener, "SUBSCRIBE news", "subscribe news 1");
        expect(&mut writer, "SET a 0", "OK");
        let ends = Arc::new(AtomicBool::new(false));
        let writing = std::thread::spawn({
            let ends = Arc::clone(&ends);
            move || {
                let script = "local n = redis.call('incr', KEYS[1]) redis.call('publish', 'news', n) return n";
                let numbers = (1u64..).take_while(|_| !ends.load(SeqCst));
                numbers
                    .inspect(|number| {
                        assert_eq!(
                            writer.cmd(&["EVAL", script, "1", "a"]).text(),
                            number.to_string()
                        )
                    })
                    .count()
            }
        });
        for _ in 0..3 {
            let leader = cluster.groups()[1].leader;
            let at = cluster.nodes.iter().position(|node| node.id() == leader).unwrap();
            cluster.nodes[at].kill();
            cluster.groups();
            cluster.nodes[at].start();
            wait_until("it has caught up", || {
                cluster.nodes[at].info("raft_caught_up").as_deref() == Some("yes")
            });
        }
        let outsider = cluster.nodes[3].id();
        operate(&cluster.nodes[0], &format!("RAFT.GROUP MOVE 1 FROM 1 TO {outsider}"));
        operate(&cluster.nodes[0], &format!("RAFT.GROUP MOVE 1 FROM {outsider} TO 1"));
        ends.store(true, SeqCst);
        for number in 1..=writing.join().unwrap() {
            assert_eq!(flat(&listener.read()), format!("message news {number}"));
        }
        let client = &mut cluster.nodes[1].client();
        for _ in 0..20 {
            client.line("EVAL redis.call('publish','news','first') 1 a");
            client.line("PUBLISH news second");
            assert_eq!(
                [(); 2].map(|()| flat(&listener.read())),
                ["message news first", "message news second"]
            );
        }
    });
}

#[test]
fn a_waiting_read_costs_nothing_and_keeps_its_place_through_a_split() {
    alone(|| {
        let mut cluster = form(2, 1, &["--raft-replicas", "1"]);
        let client = &mut cluster.nodes[0].client();
        expect(client, "XADD a 1-1 old entry", "1-1");
        let mut readers = ["a $", "b a $ $"]
            .map(|streams| begin(&cluster.nodes[1], &format!("XREAD BLOCK 0 STREAMS {streams}")));
        wait_until_blocked(&mut cluster.nodes[1].client(), 2);
        operate(&cluster.nodes[0], "RAFT.GROUP SPLIT 0");
        let holder = cluster.rebalance()[1].voters[0];
        if holder != 1 {
            operate(&cluster.nodes[0], &format!("RAFT.GROUP MOVE 1 FROM {holder} TO 1"));
        }
        wait_until("they wait at the leaders", || {
            cluster.nodes[0].number("raft_waiting_clients_of_members") == 3
        });
        expect(client, "XADD a 2-1 new entry", "2-1");
        readers.iter_mut().for_each(|reader| assert_eq!(flat(&reader.read()), "a 2-1 new entry"));
        // An entry wakes a reader whenever it comes, also one that reads its own replica.
        for number in 1..200 {
            readers[0]
                .send(&[
                    "XREAD",
                    "BLOCK",
                    "0",
                    "STREAMS",
                    "a",
                    "b",
                    "2-1",
                    &format!("{}-1", number - 1),
                ])
                .unwrap();
            std::thread::sleep(std::time::Duration::from_micros(number * 30));
            client.line(&format!("XADD b {number}-1 f v"));
            assert_eq!(flat(&readers[0].read()), format!("b {number}-1 f v"));
        }
    });
}
