//! What clients see. With four groups, the keys `b`, `c`, `d` and `a` are in groups 0, 1, 2 and 3.

use holdfast_tests::client::encode;
use holdfast_tests::cluster::{CLUSTER_MODE, Node};
use holdfast_tests::wait::{wait_until, wait_until_blocked};

use super::tracking::invalidations;
use super::{alone, begin, expect, flat, form, operate};

#[test]
fn any_node_serves_any_client() {
    alone(|| {
        let mut cluster = form(4, 4, &[]);
        operate(&cluster.nodes[3], &format!("RAFT.GROUP TRANSFER 2 {}", cluster.nodes[1].id()));
        operate(&cluster.nodes[0], &format!("RAFT.GROUP TRANSFER 3 {}", cluster.nodes[2].id()));
        cluster.groups();
        // The first node leads some groups and follows in others. The last holds only group 0.
        assert_eq!(cluster.nodes[3].client().info("raft", "raft_groups_held"), "1");
        let checks = [
            invalidations,
            pipelines,
            several_keys,
            transactions,
            scripts,
            blocking,
            locks,
            messages,
        ];
        for (node, other) in [(0, 3), (3, 1)] {
            for check in checks {
                expect(&mut cluster.nodes[node].client(), "FLUSHALL;DBSIZE", "0");
                check(&cluster.nodes[node], &cluster.nodes[other]);
            }
        }
        status(&cluster.nodes[3], &cluster.nodes[2]);
        cluster.configure(CLUSTER_MODE);
        cluster_clients(&cluster.nodes[3], &cluster.nodes[2]);
        refusals(&cluster.nodes[3]);
        cluster.assert_groups_alike();
    });
}

fn pipelines(node: &Node, other: &Node) {
    let mut client = node.client();
    let keys: Vec<String> = (0..200).map(|number| format!("key{number:03}")).collect();
    let commands = keys.iter().flat_map(|key| {
        [encode(&["SET", key, key]), encode(&["APPEND", key, "!"]), encode(&["GET", key])]
    });
    client.send_raw(&commands.collect::<Vec<_>>().concat()).unwrap();
    for key in &keys {
        assert_eq!([(); 3].map(|()| client.read().text()), ["OK", "7", &format!("{key}!")]);
    }
    let mut client = other.client();
    expect(&mut client, "DBSIZE", "200");
    assert_eq!(client.line("KEYS key*").elements().len(), 200);
    assert!(keys.contains(&client.line("RANDOMKEY").text()));
    for (scan, mode) in [("SCAN", "standalone"), ("CLUSTERSCAN", "cluster")] {
        expect(&mut client, &format!("CONFIG SET raft-client-mode {mode}"), "OK");
        let (mut found, mut cursor) = (Vec::new(), "0".to_owned());
        while found.is_empty() || cursor != "0" {
            let page = client.cmd(&[scan, &cursor, "COUNT", "7"]);
            cursor = page.elements()[0].text();
            found.extend(page.elements()[1].texts());
        }
        found.sort();
        assert_eq!(found, keys);
    }
    let slot = other.client().line("CLUSTER KEYSLOT key007").int();
    expect(&mut client, &format!("CLUSTERSCAN 0 COUNT 10000 SLOT {slot}"), "0 key007");
    expect(&mut client, "CONFIG SET raft-client-mode standalone", "OK");
    wait_until("INFO counts all groups", || {
        client.line("INFO keyspace").text().contains("keys=200,")
    });
    expect(&mut client, "WAIT 2 0", "2");
    expect(&mut client, "SWAPDB 0 1;SELECT 1;DBSIZE", "200");
}

fn several_keys(node: &Node, _: &Node) {
    let client = &mut node.client();
    expect(client, "MSET a 1 b 2 c 3;MGET c a d b a", "3 1 nil 2 1");
    expect(client, "MSETNX d 4 b 5;EXISTS a b c d a", "4");
    expect(client, "EXPIRE b 1000;RENAME b d;COPY d c DB 2;MGET b d", "nil 2");
    assert!((900..=1001).contains(&client.line("TTL d").int()));
    expect(client, "DEL a b c d", "3");
    expect(client, "SADD a 1 2 3;SADD c 2 3 4;SINTERSTORE b a c;SMOVE b d 2;SMEMBERS b", "3");
    expect(client, "SORT a DESC STORE c;LRANGE c 0 -1", "3 2 1");
    expect(client, "SELECT 2;GET c", "2");
    // More than one piece of a commit.
    expect(client, "SETRANGE a 5000000 end;RENAME a b;GETRANGE b 5000000 -1", "end");
}

fn transactions(node: &Node, other: &Node) {
    let (client, other) = (&mut node.client(), &mut other.client());
    expect(
        client,
        "WATCH a b c;MULTI;INCR a;INCR b;RENAME b d;INCR d;MGET a b d;EXEC",
        "1 1 OK 2 1 nil 2",
    );
    for key in ["a", "b"] {
        expect(client, "WATCH a b", "OK");
        expect(other, &format!("MSET {key} 1 {{d}}other 1"), "OK");
        expect(client, "MULTI;INCR c;INCR d;EXEC", "nil");
    }
    expect(client, "MULTI;MGET c d;FLUSHDB;SET c 1;DBSIZE;EXEC", "nil 2 OK OK 1");
    let once = format!("RAFT.ONCE client{} 1 LMOVE b a LEFT LEFT", node.port);
    expect(client, &format!("RPUSH b x y;{once}"), "x");
    expect(other, &once, "x");
    expect(client, "LLEN b", "1");
}

fn scripts(node: &Node, other: &Node) {
    let client = &mut node.client();
    let sha = other.client().cmd(&["SCRIPT", "LOAD", "return redis.call('incr', ARGV[1])"]).text();
    expect(client, &format!("EVALSHA {sha} 1 a {{a}}undeclared"), "1");
    expect(client, &format!("EVALSHA {sha} 1 a c"), "1");
    expect(client, &format!("EVALSHA {sha} 2 a c a"), "1");
    expect(client, &format!("MULTI;EVALSHA {sha} 1 a a;EVALSHA {sha} 1 c c;EXEC"), "2 2");
    let library = "#!lua name=l\nredis.register_function('f', function(k) return redis.call('incr', k[1]) end)";
    assert_eq!(other.client().cmd(&["FUNCTION", "LOAD", "REPLACE", library]).text(), "l");
    expect(client, "FCALL f 1 a;FCALL f 2 d a;MGET a d", "3 1");
}

fn blocking(node: &Node, other: &Node) {
    let client = &mut other.client();
    let mut waiter = begin(node, "BLPOP c 0");
    wait_until_blocked(&mut node.client(), 1);
    expect(client, "RPUSH a x;LMOVE a c LEFT LEFT", "x");
    assert_eq!(flat(&waiter.read()), "c x");
    let mut reader = begin(node, "XREAD BLOCK 0 STREAMS d $");
    wait_until_blocked(&mut node.client(), 1);
    expect(client, "XADD d 1-1 f v", "1-1");
    assert_eq!(flat(&reader.read()), "d 1-1 f v");
    expect(client, "RPUSH a 1;RPUSH c 2;BLPOP b c a 0", "c 2");
    expect(client, "BLPOP b c a 0", "a 1");
    let lines = ["BLPOP a c 0", "BLMOVE c b LEFT LEFT 0", "BLMPOP 0 2 a c LEFT"];
    let mut waiters = Vec::new();
    for line in lines {
        waiters.push(begin(node, line));
        wait_until_blocked(&mut node.client(), waiters.len() as _);
    }
    expect(client, "RPUSH c x y z", "3");
    assert_eq!(
        waiters.iter_mut().map(|one| flat(&one.read())).collect::<Vec<_>>(),
        ["c x", "y", "c z"]
    );
    let mut reader = begin(node, "XREAD BLOCK 0 STREAMS a d $ $");
    wait_until_blocked(&mut node.client(), 1);
    expect(client, "XADD d 2-1 f v", "2-1");
    assert_eq!(flat(&reader.read()), "d 2-1 f v");
}

fn locks(node: &Node, other: &Node) {
    let client = &mut other.client();
    expect(client, "CLIENT SETNAME worker", "OK");
    let token = client.line("LOCK.ACQUIRE c one 600000").elements()[0].int();
    wait_until("the holder is known", || flat(&client.line("LOCK.INFO c")).contains("worker"));
    let mut waiter = begin(node, "LOCK.ACQUIRE c two 600000 BLOCK 600000");
    wait_until("the client waits", || flat(&client.line("LOCK.INFO c")).contains("two"));
    let guarded = format!("MULTI;LOCK.CHECK c {token};INCR a;INCR b;EXEC");
    expect(client, &guarded, "OK 1 1");
    expect(client, "LOCK.RELEASE c one", "1");
    assert!(waiter.read().elements()[0].int() > token);
    expect(client, &guarded, "nil");
    assert_eq!(client.line("LOCK.LIST 0 COUNT 100").elements()[1].elements().len(), 1);
    let lease = client.line("LEASE.GRANT 600000").int();
    expect(
        client,
        &format!("SET a 1 LEASE {lease};SET d 1 LEASE {lease};LEASE.RENEW {lease}"),
        "600000",
    );
    assert!(flat(&client.line(&format!("LEASE.INFO {lease}"))).ends_with("keys 0 a 0 d"));
    expect(client, &format!("LEASE.REVOKE {lease};EXISTS a d"), "0");
}

fn messages(node: &Node, other: &Node) {
    let (listener, client) = (&mut node.client(), &mut other.client());
    expect(listener, "SUBSCRIBE news", "subscribe news 1");
    client.cmd(&["EVAL", "redis.call('publish', 'news', 'first')", "1", "a"]);
    assert_eq!(flat(&listener.read()), "message news first");
    client.line("PUBLISH news second");
    assert_eq!(flat(&listener.read()), "message news second");
}

fn status(outsider: &Node, leader: &Node) {
    let status = flat(&leader.client().line("RAFT.STATUS GROUP 3"));
    assert!(status.starts_with("role leader") && status.contains("groups 4 group 3"), "{status}");
    assert_eq!(status.matches("groups_held 0 1 2 3").count(), 3, "{status}");
    let elsewhere = format!("-ERR this node does not hold group 3: ask {}", leader.addr());
    expect(&mut outsider.client(), "RAFT.STATUS GROUP 3", &elsewhere);
    expect(&mut outsider.client(), "RAFT.STATUS GROUP 9", "-ERR there is no group 9");
}

fn cluster_clients(node: &Node, leader: &Node) {
    let client = &mut node.client();
    let slots = client.line("CLUSTER SLOTS");
    assert!(
        flat(&slots.elements()[3]).starts_with(&format!("12288 16383 127.0.0.1 {}", leader.port))
    );
    assert_eq!(client.line("CLUSTER SHARDS").elements().len(), 4);
    assert_eq!(client.line("CLUSTER NODES").text().matches("master").count(), 3);
    expect(client, "GET a", &format!("-MOVED 15495 {}", leader.addr()));
    expect(&mut leader.client(), "CLUSTER SLOTS;SET a 1;GET a", "1");
}

fn refusals(node: &Node) {
    let client = &mut node.client();
    for line in [
        "SYNC",
        "PSYNC ? -1",
        "CLUSTER COUNTKEYSINSLOT 16000",
        "RAFT.GROUP SPLIT 9",
        "RAFT.GROUP MOVE 1 FROM 1 TO 99",
        "RAFT.GROUP TRANSFER 1 99",
        "RAFT.CLUSTER INIT GROUPS 65",
    ] {
        expect(client, line, "-ERR");
    }
    expect(client, "CONFIG SET cross-slot no;MGET a b", "-CROSSSLOT");
    expect(client, "MULTI;INCR a;INCR b;EXEC", "-CROSSSLOT");
    expect(client, "EVAL redis.call('incr','a')redis.call('incr','b') 1 a", "-CROSSSLOT");
    expect(client, "MGET a {a}b", "1 nil");
}
