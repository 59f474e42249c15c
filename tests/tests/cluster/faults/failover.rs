//! Clients that are connected to followers, when the leader dies or hangs. Their sessions and waits
//! go on at the next leader. `smoke::failover` tests their writes.
#![allow(clippy::unwrap_used)]

use std::time::Duration;

use holdfast_tests::client::{Client, Received};
use holdfast_tests::followers::{
    followers, insist, receive, send, until_blocked, until_parked, with_three,
};

/// If the leader fails, blocked commands that have changed nothing keep waiting at the next leader.
#[test]
fn waits_outlive_the_leader() {
    with_three(|cluster| {
        let leader = cluster.leader();
        let places = followers(cluster);
        assert!(cluster.client().line("XGROUP CREATE jobs g $ MKSTREAM").is_ok());
        let waits = [
            "BLPOP list 0",
            "BLMOVE from to LEFT RIGHT 0",
            "BZPOPMIN zset 0",
            "XREAD BLOCK 0 STREAMS stream $",
            "XREADGROUP GROUP g c BLOCK 0 STREAMS jobs >",
        ];
        let mut waiters: Vec<Client> = Vec::new();
        for (number, line) in waits.iter().enumerate() {
            let mut client = cluster.nodes[places[number % 2]].client();
            send(&mut client, line);
            waiters.push(client);
        }
        let mut subscriber = cluster.nodes[places[0]].client();
        assert_eq!(subscriber.line("SUBSCRIBE news").elements()[1].text(), "news");
        until_blocked(&cluster.nodes[places[0]], 3);
        until_blocked(&cluster.nodes[places[1]], 2);
        until_parked(cluster, 4);
        // XREADGROUP reads once more after it was queued. No state shows when that is over.
        std::thread::sleep(Duration::from_millis(200));
        cluster.nodes[leader].kill();
        let mut pusher = cluster.nodes[places[1]].client();
        insist(&mut pusher, "SET there yes");
        for (waiter, line) in waiters.iter_mut().zip(waits) {
            match waiter.receive(Duration::from_millis(50)) {
                Received::Nothing => {}
                Received::Closed => panic!("{line}: closed"),
                Received::Reply(reply) => panic!("{line}: {reply:?}"),
            }
        }
        for line in [
            "RPUSH list a b",
            "RPUSH from c",
            "ZADD zset 1 d",
            "XADD stream * f e",
            "XADD jobs * f g",
        ] {
            assert!(!pusher.line(line).is_any_error(), "{line}");
        }
        for (waiter, line) in waiters.iter_mut().zip(waits) {
            let reply = receive(waiter, line);
            assert!(!reply.is_any_error(), "{line}: {reply:?}");
        }
        // Each was served once, and nothing was taken twice.
        assert_eq!(pusher.line("LRANGE list 0 -1").elements().len(), 1);
        assert_eq!(pusher.line("LRANGE to 0 -1").elements().len(), 1);
        assert_eq!(pusher.line("ZCARD zset").int(), 0);
        assert_eq!(pusher.line("XPENDING jobs g").elements()[0].int(), 1);
        assert_eq!(pusher.line("PUBLISH news hello").int(), 1);
        assert_eq!(receive(&mut subscriber, "a message").elements()[2].text(), "hello");
    });
}

/// MULTI and WATCH belong to the session, so they survive a change of leader.
#[test]
fn a_watch_outlives_the_leader() {
    with_three(|cluster| {
        let leader = cluster.leader();
        let places = followers(cluster);
        let mut kept = cluster.nodes[places[0]].client();
        let mut broken = cluster.nodes[places[1]].client();
        assert!(kept.line("SET a 1").is_ok());
        for client in [&mut kept, &mut broken] {
            assert!(client.line("SELECT 0").is_ok());
            assert!(client.line("WATCH a b").is_ok());
            assert_eq!(client.line("GET a").text(), "1");
            assert!(client.line("MULTI").is_ok());
            assert_eq!(client.line("INCR a").text(), "QUEUED");
            assert_eq!(client.line("PING").text(), "QUEUED");
        }
        cluster.nodes[leader].kill();
        let mut other = cluster.nodes[places[0]].client();
        insist(&mut other, "SET elsewhere 1");
        let replies = kept.line("EXEC");
        assert_eq!(replies.elements()[0].int(), 2, "{replies:?}");
        assert_eq!(replies.elements()[1].text(), "PONG");
        // The key has changed since it was watched.
        assert!(broken.line("EXEC").is_nil());
        assert_eq!(broken.line("GET a").text(), "2");
    });
}

/// If the leader hangs, clients of followers wait for a moment, but keep their connections.
#[test]
fn a_leader_that_hangs_does_not_hang_others() {
    with_three(|cluster| {
        let leader = cluster.leader();
        let places = followers(cluster);
        let mut reader = cluster.nodes[places[0]].client();
        let mut writer = cluster.nodes[places[1]].client();
        let mut waiter = cluster.nodes[places[1]].client();
        assert!(writer.line("SET k before").is_ok());
        send(&mut waiter, "BLPOP list 0");
        until_blocked(&cluster.nodes[places[1]], 1);
        until_parked(cluster, 1);
        cluster.nodes[leader].signal("STOP");
        send(&mut reader, "GET k");
        send(&mut writer, "SET k after");
        let read = receive(&mut reader, "the read");
        assert!(["before", "after"].contains(&read.text().as_str()), "{read:?}");
        assert!(receive(&mut writer, "the write").is_ok());
        assert!(insist(&mut writer, "SET k again").is_ok());
        assert_eq!(reader.line("GET k").text(), "again");
        assert_eq!(writer.line("RPUSH list x").int(), 1);
        assert_eq!(receive(&mut waiter, "the wait").elements()[1].text(), "x");
        cluster.nodes[leader].signal("CONT");
        cluster.assert_alike();
    });
}
