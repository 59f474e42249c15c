//! Merges and colocated prefixes. With four groups, `b`, `c`, `d` and `a` are in groups 0, 1, 2 and 3.

use holdfast_tests::appends::Appends;
use holdfast_tests::wait::{wait_until, wait_until_blocked};

use super::{addrs, alone, begin, expect, flat, form, form_with_lone_group, operate};

#[test]
fn groups_are_merged_down_to_one_under_their_clients() {
    alone(|| {
        let mut cluster = form(4, 4, &[]);
        operate(
            &cluster.nodes[0],
            &format!("RAFT.GROUP MOVE 3 FROM 1 TO {}", cluster.nodes[3].id()),
        );
        let [client, watcher] = &mut [1, 2].map(|at| cluster.nodes[at].client());
        let lease = client.line("LEASE.GRANT 600000").int();
        expect(
            client,
            &format!(
                "SET {{a}}tied 1 LEASE {lease};SET {{d}}tied 1 LEASE {lease};LEASE.RENEW {lease}"
            ),
            "600000",
        );
        expect(client, "SELECT 2;SET {a}ttl 1 EX 1000;SELECT 0;RAFT.ONCE me 1 INCR {a}n", "1");
        expect(watcher, "WATCH {a}watched", "OK");
        expect(client, "SET {a}watched 1", "OK");
        let token = client.line("LOCK.ACQUIRE {a}lock one 600000").elements()[0].int();
        let mut waiter = begin(&cluster.nodes[0], "BLPOP {a}queue 0");
        wait_until_blocked(&mut cluster.nodes[0].client(), 1);
        let appends = Appends::begin(&addrs(&cluster), 1).with_scripts();
        for (node, which) in cluster.nodes.iter().zip(["3 2", "0 1", "0 2"]) {
            appends.goes_on();
            operate(node, &format!("RAFT.GROUP MERGE {which}"));
        }
        appends.goes_on();
        let counts = appends.end(cluster.nodes[0].addr());
        assert_eq!((counts.refused, counts.unknown, cluster.groups().len()), (0, 0, 1));
        wait_until("the replicas are gone", || {
            cluster.nodes.iter().all(|node| node.number("raft_groups_held") == 1)
        });
        expect(watcher, "MULTI;INCR {a}n;EXEC", "nil");
        expect(client, "RPUSH {a}queue x", "1");
        assert_eq!(flat(&waiter.read()), "{a}queue x");

        cluster.nodes[1].client().line("BGREWRITEAOF");
        cluster.nodes.iter_mut().for_each(|node| node.kill());
        cluster.start_all();
        cluster.assert_groups_alike();
        let client = &mut cluster.nodes[1].client();
        expect(client, "RAFT.ONCE me 1 INCR {a}n", "1");
        expect(client, "LOCK.RELEASE {a}lock one", "1");
        assert!(client.line("LOCK.ACQUIRE {a}lock two 600000").elements()[0].int() > token);
        operate(&cluster.nodes[1], "RAFT.GROUP SPLIT 0");
        expect(client, "EXISTS {a}tied {d}tied", "2");
        expect(client, &format!("LEASE.REVOKE {lease};EXISTS {{a}}tied {{d}}tied"), "0");
        expect(client, "SELECT 2;PERSIST {a}ttl", "1");
    });
}

#[test]
fn a_colocated_prefix_keeps_its_keys_and_needs_one_group() {
    alone(|| {
        let mut cluster = form_with_lone_group();
        let client = &mut cluster.nodes[1].client();
        let script =
            "EVAL redis.call('incr',KEYS[1])return(redis.call('incr',ARGV[1])) 1 job:count job:";
        let run = |client: &mut _, wanted| {
            (0..20).for_each(|nth| expect(client, &format!("{script}{nth}"), wanted))
        };
        run(client, "1");
        let crossing = client.info("raft", "raft_crossing0");
        assert_eq!(crossing, "prefix=job:,commands=20");
        let mut waiter = begin(&cluster.nodes[2], "BLPOP job:one job:two job:three 0");
        wait_until_blocked(&mut cluster.nodes[2].client(), 1);
        let appends = Appends::begin(&addrs(&cluster), 2).with_scripts();
        for prefix in ["job:", "lis", "pile", "job:"] {
            appends.goes_on();
            operate(&cluster.nodes[0], &format!("RAFT.CLUSTER COLOCATE {prefix}"));
        }
        appends.goes_on();
        assert_eq!(appends.end(cluster.nodes[0].addr()).unknown, 0);
        expect(client, "RPUSH job:three x", "1");
        assert_eq!(flat(&waiter.read()), "job:three x");
        let rules = client.line("RAFT.CLUSTER COLOCATE LIST");
        let slot = i64::from(redis_protocol::redis_keyslot(b"job:"));
        assert_eq!(rules.elements().len(), 3);
        assert_eq!(
            flat(&rules.elements()[0]),
            format!("prefix job: slot {slot} group {}", slot / 4096)
        );
        run(client, "2");
        assert!(client.line("INFO raft").text().contains(&format!("{crossing}\r")));

        operate(&cluster.nodes[0], &format!("RAFT.GROUP SPLIT {} AT {slot}", slot / 4096));
        cluster.nodes.iter_mut().for_each(|node| node.kill());
        cluster.start_all();
        cluster.assert_groups_alike();
        let client = &mut cluster.nodes[1].client();
        run(client, "3");
        assert_eq!(client.line("KEYS job:*").elements().len(), 21);
        assert!(!client.line("INFO raft").text().contains("raft_crossing"));
    });
}

#[test]
fn impossible_merges_and_prefixes_change_nothing() {
    alone(|| {
        let mut cluster = form(1, 4, &[]);
        let (before, client) = (cluster.groups(), &mut cluster.nodes[0].client());
        expect(client, "MSET a 1 b 1 c 1 d 1;RAFT.CLUSTER COLOCATE user:", "OK");
        expect(client, "RAFT.GROUP MERGE 0 2", "-ERR the groups are no neighbours");
        expect(client, "RAFT.GROUP MERGE 1 1", "-ERR the groups are no neighbours");
        expect(client, "RAFT.GROUP MERGE 3 9", "-ERR there is no group 9");
        expect(client, "RAFT.CLUSTER COLOCATE us", "-ERR the prefix overlaps with 'user:'");
        expect(client, "RAFT.CLUSTER COLOCATE user:1", "-ERR the prefix overlaps with 'user:'");
        assert!(
            client.cmd(&["RAFT.CLUSTER", "COLOCATE", ""]).is_error("ERR a prefix has 1 to 256")
        );
        let lease = client.line("LEASE.GRANT 600000").int();
        expect(
            client,
            &format!("SET c{{a}} 1 LEASE {lease};RAFT.CLUSTER COLOCATE c"),
            "-ERR a key with this prefix",
        );
        expect(client, "CONFIG SET maxmemory 1;RAFT.GROUP MERGE 0 1", "-OOM");
        expect(client, "CONFIG SET maxmemory 0;MGET a b c d c{a}", "1 1 1 1 1");
        assert_eq!(client.line("RAFT.CLUSTER COLOCATE LIST").elements().len(), 1);
        assert_eq!(cluster.groups(), before);
        cluster.assert_groups_alike();
    });
}

#[test]
fn only_the_named_prefixes_are_spread() {
    alone(|| {
        let mut cluster = form(2, 1, &["--raft-spread-keys", "other:"]);
        let client = &mut cluster.nodes[1].client();
        expect(client, "MSET a 1 c 1 d 1 cache:{a} 1 cache:{c} 1 session:{a} 1", "OK");
        assert!(flat(&client.line("CONFIG SET raft-spread-keys cache:*")).contains("not patterns"));
        operate(&cluster.nodes[0], "CONFIG SET raft-spread-keys session:,cache:");
        operate(&cluster.nodes[1], "RAFT.GROUP SPLIT 0");
        expect(client, "CONFIG SET raft-spread-keys x", "-ERR the first split has fixed");
        // The rule outlasts a restart from snapshots, and reaches a node whose configuration lacks it.
        client.line("BGREWRITEAOF");
        wait_until("a snapshot", || cluster.nodes[1].number("raft_snapshot_index") > 0);
        cluster.nodes[1].start();
        cluster.groups();
        cluster.add(&[]);
        cluster.assert_groups_alike();
        for node in &cluster.nodes {
            assert_eq!(node.info("raft_spread_keys").unwrap(), "cache: session:");
            let client = &mut node.client();
            expect(client, "MGET a c d;EVAL return(redis.call('mget','c','d')) 1 a", "1 1");
            expect(client, "MGET cache:{a} session:{a}", "1 1");
            assert_eq!(node.info("raft_crossing0"), None);
            expect(client, "MGET cache:{a} cache:{c} a", "1 1 1");
            assert_eq!(node.info("raft_crossing0").unwrap(), "prefix=cache:,commands=1");
        }
        let client = &mut cluster.nodes[2].client();
        expect(client, "RAFT.CLUSTER COLOCATE a;MGET a c", "1 1");
        operate(&cluster.nodes[0], "RAFT.GROUP MERGE 0 1");
        expect(client, "EXISTS a c d cache:{a} cache:{c} session:{a}", "6");
    });
}

#[test]
fn the_founder_decides_which_prefixes_are_spread() {
    alone(|| {
        let mut cluster = form(1, 2, &["--raft-spread-keys", "cache:"]);
        let new = cluster.add(&["--raft-spread-keys", "page:"]);
        cluster.nodes[new].wait_logged("the first split has fixed it as \"cache:\"");
    });
}
