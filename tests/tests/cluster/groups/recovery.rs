//! Groups whose majority is lost for good.

use holdfast_tests::client::Received;
use holdfast_tests::cluster::CLUSTER_MODE;
use holdfast_tests::feeds::events;
use holdfast_tests::wait::TIME_LIMIT;
use holdfast_tests::wait::wait_until;

use super::{alone, expect, flat, form, operate};

#[test]
fn one_group_is_revived_and_the_others_lose_nothing() {
    alone(|| {
        let mut cluster = form(5, 2, &[]);
        let ids: Vec<i64> = cluster.nodes.iter().map(|node| node.id()).collect();
        operate(&cluster.nodes[0], &format!("RAFT.GROUP TRANSFER 1 {}", ids[1]));
        let client = &mut cluster.nodes[4].client();
        expect(client, "MSET a 1 b 1;RAFT.GROUP RECOVER 1", "-ERR a majority of group 1 answers");
        expect(client, "FEED.CREATE {a}feed PREFIX {a} MAXLEN 9", "OK");
        cluster.assert_groups_alike();
        // The survivor misses this grant, and these messages.
        cluster.nodes[0].kill();
        let token = client.line("LOCK.ACQUIRE {a}lock one 600000").elements()[0].int();
        let (publish, mut listener) =
            ("EVAL redis.call('publish','news','x') 1 a", cluster.nodes[4].client());
        expect(&mut listener, "SUBSCRIBE news", "subscribe news 1");
        for _ in 0..30 {
            client.line(publish);
            assert_eq!(flat(&listener.read()), "message news x");
        }
        expect(client, "INCR b", "2");
        cluster.nodes[1..3].iter_mut().for_each(|node| node.kill());
        cluster.nodes[0].start();
        wait_until("it is revived", || cluster.nodes[4].operate("RAFT.GROUP RECOVER 1").is_ok());
        expect(client, "MULTI;INCR a;INCR b;EXEC", "2 3");
        assert_eq!(events(client, "{a}feed"), ["reset"]);
        assert!(matches!(listener.receive(TIME_LIMIT), Received::Closed));
        let mut listener = cluster.nodes[4].client();
        expect(&mut listener, "SUBSCRIBE news", "subscribe news 1");
        client.line(publish);
        assert_eq!(flat(&listener.read()), "message news x");
        assert!(client.line("LOCK.ACQUIRE {a}lock two 600000").elements()[0].int() > token);

        // Nodes that come back against the rules give their replicas up.
        cluster.start_all();
        wait_until("their replicas are gone", || {
            cluster.nodes[1..3].iter().all(|node| node.number("raft_groups_held") == 1)
        });
        expect(&mut cluster.nodes[1].client(), "GET a", "2");
        assert_eq!(cluster.rebalance()[1].voters.len(), 3);
        cluster.assert_groups_alike();
    });
}

#[test]
fn the_last_node_serves_stale_reads_and_revives_all_groups() {
    alone(|| {
        let mut cluster = form(3, 2, &[["--raft-stale-reads", "yes"], CLUSTER_MODE].concat());
        let client = &mut cluster.nodes[2].client();
        expect(client, "MSET a 1 b 1", "OK");
        cluster.assert_groups_alike();
        cluster.nodes[..2].iter_mut().for_each(|node| node.kill());
        wait_until("all slots fail", || {
            client.line("CLUSTER INFO").text().contains("slots_fail:16384")
        });
        expect(&mut cluster.nodes[2].client(), "READONLY;MGET a b", "1 1");
        for group in [0, 1] {
            wait_until("it is revived", || {
                cluster.nodes[2].operate(&format!("RAFT.GROUP RECOVER {group}")).is_ok()
            });
        }
        expect(client, "EVAL return(redis.call('incr','a')+redis.call('incr','b')) 0", "4");
        cluster.nodes.drain(..2);
        cluster.nodes[0].kill();
        cluster.start_all();
        cluster.groups();
        cluster.add(&[]);
        cluster.assert_groups_alike();
        expect(&mut cluster.nodes[1].client(), "MGET a b", "2 2");
    });
}
