//! What operators do, while clients run transactions. `tree::documents` runs the procedures of
//! `docs/operating/groups.md`.

use std::process::Command;

use holdfast_tests::appends::Appends;
use holdfast_tests::cluster::{Cluster, Node};
use holdfast_tests::server::{Kind, Server};
use holdfast_tests::wait::{wait_until, wait_until_blocked};

use super::{addrs, alone, begin, expect, flat, operate};

#[test]
fn one_group_is_split_under_its_clients() {
    alone(|| {
        let mut cluster = Cluster::new(3, &[]);
        let (client, watcher) = (&mut cluster.nodes[1].client(), &mut cluster.nodes[2].client());
        expect(client, "CONFIG SET set-max-intset-entries 1;SET {a}ttl 1 EX 1000", "OK");
        expect(client, "RAFT.ONCE me 1 INCR {a}n", "1");
        expect(watcher, "WATCH {a}n", "OK");
        let token = client.line("LOCK.ACQUIRE {a}lock one 600000").elements()[0].int();
        let waiters = [0, 1].map(|place| {
            let waiter = begin(&cluster.nodes[place], "BLPOP {a}queue 0");
            wait_until_blocked(&mut cluster.nodes[place].client(), 1);
            waiter
        });
        let appends = Appends::begin(&addrs(&cluster), 1).with_scripts();
        for (node, which) in cluster.nodes.iter().zip(["0", "0 AT 5000", "1"]) {
            appends.goes_on();
            operate(node, &format!("RAFT.GROUP SPLIT {which}"));
        }
        appends.goes_on();
        println!("{:?}", appends.end(cluster.nodes[0].addr()));
        let firsts: Vec<i64> = cluster.groups().iter().map(|group| group.slots.0).collect();
        assert_eq!(firsts, [0, 5000, 8192, 12288]);
        expect(client, "RAFT.ONCE me 1 INCR {a}n", "1");
        expect(watcher, "MULTI;INCR {a}n;EXEC", "2");
        expect(client, "RPUSH {a}queue x x;LOCK.RELEASE {a}lock one", "1");
        assert_eq!(waiters.map(|mut waiter| flat(&waiter.read())), ["{a}queue x"; 2]);
        assert!(client.line("LOCK.ACQUIRE {a}lock two 600000").elements()[0].int() > token);
        let keys = client.line("DBSIZE").text();

        cluster.nodes.iter_mut().for_each(|node| node.kill());
        let mut force = Command::new(Kind::Ours.binary().unwrap());
        force.args(["--force-new-cluster", "yes", "--dir"]).arg(cluster.nodes[0].dir());
        assert!(format!("{:?}", force.output()).contains("several Raft groups"));
        cluster.nodes.iter_mut().for_each(|node| node.start());
        cluster.assert_groups_alike();
        let client = &mut cluster.nodes[1].client();
        expect(client, "DBSIZE", &keys);
        expect(client, "SADD {a}set 1 2;OBJECT ENCODING {a}set", "listpack");
        assert!(client.line("TTL {a}ttl").int() > 0);
    });
}

#[test]
fn a_server_with_data_founds_several_groups_whose_log_stays_short() {
    alone(|| {
        let server = Server::start(Kind::Ours, &[]);
        expect(&mut server.client(), "MSET a 1 b 2 c 3 d 4;SAVE", "OK");
        let mut node = Node::new(&["--raft-snapshot-log-size", "1mb"]);
        node.kill();
        std::fs::copy(server.dir().join("dump.rdb"), node.dir().join("dump.rdb")).unwrap();
        node.start();
        operate(&node, "RAFT.CLUSTER INIT GROUPS 4");
        let (mut client, value) = (node.client(), "x".repeat(4 << 20));
        expect(&mut client, "INCR c", "4");
        // Only one group writes. The idle ones must not keep the first segment.
        for _ in 0..70 {
            client.cmd(&["SET", "{a}large", &value]);
        }
        let first = node.dir().join("raft/log/0000000000000001.log");
        wait_until("the first segment is deleted", || {
            client.cmd(&["SET", "{a}large", &value[..100_000]]);
            !first.exists()
        });
        node.kill();
        node.start();
        wait_until("all keys are back", || flat(&node.client().line("MGET a b c d")) == "1 2 4 4");
    });
}

#[test]
fn groups_that_are_split_off_in_a_row_keep_the_time() {
    alone(|| {
        let log = super::form(1, 16, &[]).nodes[0].log();
        assert!(!log.contains("no member has kept the time"), "{log}");
    });
}
