//! Native locks and functions in a cluster of real processes: queues, tokens, leases, new leaders.
#![allow(clippy::unwrap_used, clippy::print_stdout)]

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use holdfast_tests::client::{Client, Received};
use holdfast_tests::cluster::{Cluster, Node, Place};
use holdfast_tests::wait::{wait_until, wait_until_blocked};
use holdfast_tests::wire::Reply;

/// The token of a grant.
fn token(reply: &Reply) -> i64 {
    match reply {
        Reply::Array(items) if items.len() == 2 => items[0].int(),
        other => panic!("no grant: {other:?}"),
    }
}

fn waiting(cluster: &mut Cluster) -> u64 {
    let text = cluster.client().line("INFO locks").text();
    let line = text.lines().find_map(|line| line.strip_prefix("locks_waiting:"));
    line.unwrap().parse().unwrap()
}

/// Connects to one of the nodes, sends a lock request, and waits until `place` clients are queued.
#[track_caller]
fn waiter(cluster: &mut Cluster, line: &str, place: u64) -> Client {
    let mut client = cluster.nodes[place as usize % cluster.nodes.len()].client();
    client.send(&line.split(' ').collect::<Vec<_>>()).unwrap();
    wait_until(&format!("{line} is queued"), || waiting(cluster) == place);
    client
}

/// The owners that LOCK.INFO lists as waiting, in their order.
fn waiters_of(cluster: &mut Cluster, key: &str) -> Vec<String> {
    let Reply::Array(fields) = cluster.client().cmd(&["LOCK.INFO", key]) else { return Vec::new() };
    let at = fields.iter().position(|field| field.text() == "waiters").unwrap();
    fields[at + 1].elements().iter().map(|waiter| waiter.elements()[1].text()).collect()
}

fn says_nothing(client: &mut Client) {
    assert!(matches!(client.receive(Duration::from_millis(150)), Received::Nothing));
}

#[test]
fn every_node_counts_the_waiters_of_the_whole_cluster() {
    for groups in [1, 4] {
        let mut cluster = Cluster::with_groups(&vec![Place::default(); 3], groups, &[]);
        cluster.rebalance();
        let all_count = |count: usize| {
            for node in &cluster.nodes {
                wait_until(&format!("a node counts {count} waiters in {groups} groups"), || {
                    node.client().info("locks", "locks_waiting") == count.to_string()
                });
            }
        };
        // With four groups each key is in another one. The last node has no client.
        let waiters = ["a", "b", "c", "d"].into_iter().enumerate().map(|(at, key)| {
            token(&cluster.nodes[0].operate(&format!("LOCK.ACQUIRE {key} holder 600000")));
            let mut client = cluster.nodes[at % 2].client();
            client.send(&["LOCK.ACQUIRE", key, "waiter", "1000", "BLOCK", "600000"]).unwrap();
            client
        });
        let waiters: Vec<Client> = waiters.collect();
        all_count(waiters.len());
        drop(waiters);
        all_count(0);
    }
}

#[test]
fn a_lock_goes_from_one_to_the_next_in_order() {
    let mut cluster = Cluster::new(3, &[]);
    let mut holder = cluster.client();
    let first = token(&holder.line("LOCK.ACQUIRE k a 60000"));
    let mut next = waiter(&mut cluster, "LOCK.ACQUIRE k b 60000 BLOCK 20000", 1);
    let mut after = waiter(&mut cluster, "LOCK.ACQUIRE k c 60000 BLOCK 20000", 2);
    let mut oldest = waiter(&mut cluster, "LOCK.ACQUIRE k d 60000 BLOCK 20000 AGE 90000", 3);
    let info = holder.line("LOCK.INFO k");
    assert!(format!("{info:?}").contains("waiters"), "{info:?}");
    // The holder may acquire the lock again although others wait. Nobody else passes the queue.
    assert_eq!(token(&holder.line("LOCK.ACQUIRE k a 60000")), first);
    assert!(holder.line("LOCK.ACQUIRE k e 60000").is_nil());
    assert!(holder.line("LOCK.ACQUIRE k e 60000 BLOCK 60").is_nil());
    let began = Instant::now();
    assert_eq!(holder.line("LOCK.RELEASE k a").int(), 1);
    let second = token(&oldest.read());
    println!("handed over after {:?}", began.elapsed());
    assert!(second > first);
    // A successful release wakes the next waiter. One that releases nothing wakes nobody.
    assert_eq!(oldest.line("LOCK.RELEASE k d 1").int(), 0);
    says_nothing(&mut next);
    assert_eq!(oldest.line("LOCK.RELEASE k d").int(), 1);
    let third = token(&next.read());
    says_nothing(&mut after);
    // A waiter that has disconnected is skipped, and its grant is given back.
    drop(after);
    let mut last = waiter(&mut cluster, "LOCK.ACQUIRE k f 400 BLOCK 20000", 1);
    assert_eq!(next.line("LOCK.RELEASE k b").int(), 1);
    let fourth = token(&last.read());
    assert!(fourth > third && third > second, "{second} {third} {fourth}");
    // Nobody touches the lock: it is granted when the holder's TTL ends.
    let mut patient = cluster.client();
    let began = Instant::now();
    assert!(token(&patient.line("LOCK.ACQUIRE k g 60000 BLOCK 20000")) > fourth);
    assert!(began.elapsed() < Duration::from_secs(2), "{:?}", began.elapsed());
    assert!(patient.line(&format!("LOCK.CHECK k {fourth}")).is_error("FENCED"));
    // A plain key counts as another owner's lock.
    assert!(patient.line("SET plain x NX PX 60000").is_ok());
    let mut other = waiter(&mut cluster, "LOCK.ACQUIRE plain a 60000 BLOCK 20000", 1);
    patient.line("DEL plain");
    assert!(token(&other.read()) > fourth);
    // A reader waits for an earlier writer. Inside MULTI, LOCK.ACQUIRE does not wait.
    patient.line("LOCK.ACQUIRE rw r1 60000 SHARED");
    let mut writer = waiter(&mut cluster, "LOCK.ACQUIRE rw w 60000 BLOCK 20000", 1);
    assert!(patient.line("LOCK.ACQUIRE rw r2 60000 SHARED").is_nil());
    patient.line("MULTI");
    patient.line("LOCK.ACQUIRE rw r3 60000 SHARED BLOCK 5000");
    assert!(patient.line("EXEC").elements()[0].is_nil());
    assert_eq!(patient.line("LOCK.RELEASE rw r1").int(), 1);
    token(&writer.read());
    cluster.assert_alike();
}

/// Lets `clients` clients of `node` take one lock `turns` times each.
fn take_turns(node: &Node, clients: u64, turns: u64) {
    std::thread::scope(|scope| {
        for (owner, mut client) in (0..clients).map(|owner| (owner, node.client())) {
            scope.spawn(move || {
                for _ in 0..turns {
                    token(&client.line(&format!("LOCK.ACQUIRE k {owner} 60000 BLOCK 0")));
                    assert_eq!(client.line(&format!("LOCK.RELEASE k {owner}")).int(), 1);
                }
            });
        }
    });
}

#[test]
fn a_request_behind_a_long_queue_takes_no_log_entry_of_its_own() {
    const CLIENTS: u64 = 8;
    const TURNS_EACH: u64 = 25;
    const TURNS: u64 = CLIENTS * TURNS_EACH;
    let mut cluster = Cluster::new(3, &[]);
    let at = cluster.leader();
    let (leader, follower) = (&cluster.nodes[at], &cluster.nodes[(at + 1) % 3]);
    // A release and the next grant share an entry.
    for (role, node) in [("leader", leader), ("follower", follower)] {
        // A client that is slow to release makes the request behind it take an entry of its own.
        wait_until(&format!("a request at the {role} shares another entry"), || {
            let before = leader.number("raft_last_index");
            take_turns(node, CLIENTS, TURNS_EACH);
            let entries = leader.number("raft_last_index") - before;
            println!("{entries} entries for the clients of the {role}");
            entries < TURNS + TURNS / 4
        });
    }
}

#[test]
fn a_list_and_a_lock_can_be_awaited_at_one_key() {
    let mut cluster = Cluster::new(1, &[]);
    let (mut client, mut popper) = (cluster.client(), cluster.client());
    popper.send(&["BLPOP", "k", "0"]).unwrap();
    wait_until_blocked(&mut client, 1);
    token(&client.line("LOCK.ACQUIRE k a 60000"));
    let mut last = waiter(&mut cluster, "LOCK.ACQUIRE k b 60000 BLOCK 0", 1);
    let mut first = waiter(&mut cluster, "LOCK.ACQUIRE k c 60000 BLOCK 0 AGE 90000", 2);
    for line in ["MULTI", "DEL k", "RPUSH k x", "EXEC"] {
        client.line(line);
    }
    assert_eq!(popper.read().elements()[1].text(), "x");
    token(&first.read());
    assert_eq!(first.line("LOCK.RELEASE k c").int(), 1);
    token(&last.read());
}

#[test]
fn locks_tokens_and_leases_outlive_their_leader_and_a_restart() {
    let mut cluster = Cluster::new(3, &["--raft-snapshot-log-size", "65536"]);
    let mut holder = cluster.client();
    let first = token(&holder.line("LOCK.ACQUIRE k a 60000 DATA d"));
    let lease = holder.line("LEASE.GRANT 600000").int().to_string();
    holder.cmd(&["SET", "leased", "v", "LEASE", &lease]);
    let mut waiters: Vec<Client> = (1..=3)
        .map(|n| waiter(&mut cluster, &format!("LOCK.ACQUIRE k w{n} 60000 BLOCK 60000"), n))
        .collect();
    let leader = cluster.leader();
    cluster.nodes[leader].kill();
    // The waiter of the dead node gets an error. The others keep waiting.
    let gone = if leader == 0 { 2 } else { leader - 1 };
    let mut lost = waiters.remove(gone);
    match lost.receive(Duration::from_secs(10)) {
        Received::Reply(reply) => assert!(reply.is_any_error(), "{reply:?}"),
        Received::Closed => {}
        Received::Nothing => panic!("a waiter of a dead node hears nothing"),
    }
    waiters.iter_mut().for_each(says_nothing);
    // It queues again with its age, which here is the greatest.
    let alive = (leader + 1) % 3;
    let mut holder = cluster.nodes[alive].client();
    let _ = cluster.leader();
    assert!(holder.line(&format!("LOCK.CHECK k {first}")).is_ok());
    let line = format!("LOCK.ACQUIRE k w{} 60000 BLOCK 20000 AGE 90000", gone + 1);
    let mut client = cluster.nodes[alive].client();
    client.send(&line.split(' ').collect::<Vec<_>>()).unwrap();
    waiters.insert(gone, client);
    let mut waiters: BTreeMap<_, _> = ["w1", "w2", "w3"].into_iter().zip(waiters).collect();
    wait_until("they are queued at the new leader", || waiters_of(&mut cluster, "k").len() == 3);
    // The other two came so close together that the election may have swapped them.
    let owners = waiters_of(&mut cluster, "k");
    assert_eq!(owners[0], format!("w{}", gone + 1));
    assert_eq!(holder.line("LOCK.RENEW k a 60000").int(), first);
    assert_eq!(holder.line("LOCK.RELEASE k a").int(), 1);
    let mut before = first;
    for owner in owners {
        let mut client = waiters.remove(owner.as_str()).unwrap();
        let granted = token(&client.read());
        assert!(granted > before, "{owner}: {granted} after {before}");
        before = granted;
        assert_eq!(client.cmd(&["LOCK.RELEASE", "k", &owner]).int(), 1);
    }
    assert!(holder.line("LEASE.RENEW").is_any_error());
    assert_eq!(holder.cmd(&["LEASE.RENEW", &lease]).int(), 600_000);
    // The restarted node catches up from the log. A new one below starts from a snapshot.
    cluster.nodes[leader].start();
    cluster.assert_alike();
    let code = "#!lua name=lib\nredis.register_function('f', function(keys, args) \
                return redis.call('incr', keys[1]) end)";
    assert_eq!(holder.cmd(&["FUNCTION", "LOAD", code]).text(), "lib");
    let held = token(&holder.line("LOCK.ACQUIRE s r 600000 SHARED DATA x DELAY 5"));
    let value = "x".repeat(300);
    for number in 0..1_500 {
        assert!(holder.cmd(&["SET", &format!("key:{}", number % 50), &value]).is_ok());
    }
    let leader = cluster.leader();
    wait_until("the leader has made a snapshot", || {
        cluster.nodes[leader].number("raft_snapshot_index") > 0
    });
    cluster.add(&[]);
    cluster.assert_alike();
    for node in &mut cluster.nodes {
        node.kill();
    }
    for node in &mut cluster.nodes {
        node.spawn();
    }
    cluster.settle();
    let mut client = cluster.client();
    assert!(client.line(&format!("LOCK.CHECK s {held}")).is_ok());
    assert_eq!(client.cmd(&["LEASE.RENEW", &lease]).int(), 600_000);
    assert_eq!(client.line("FCALL f 1 n").int(), 1);
    assert!(token(&client.line("LOCK.ACQUIRE t a 1000")) > held);
    assert_eq!(client.cmd(&["LEASE.REVOKE", &lease]).int(), 1);
    assert!(client.line("GET leased").is_nil());
    cluster.assert_alike();
}

#[test]
fn functions_are_the_same_on_every_member() {
    let mut cluster = Cluster::new(3, &[]);
    let mut clients: Vec<Client> = cluster.nodes.iter().map(Node::client).collect();
    let code = "#!lua name=lib\nredis.register_function('add', function(keys, args) \
                return redis.call('rpush', keys[1], args[1], math.random(1000)) end)\n\
                redis.register_function{function_name='size', flags={'no-writes'}, \
                callback=function(keys) return redis.call('llen', keys[1]) end}";
    assert_eq!(clients[0].cmd(&["FUNCTION", "LOAD", code]).text(), "lib");
    for (place, client) in clients.iter_mut().enumerate() {
        assert_eq!(client.line("FCALL add 1 l x").int(), place as i64 * 2 + 2);
        assert_eq!(client.line("FCALL_RO size 1 l").int(), place as i64 * 2 + 2);
    }
    cluster.assert_alike();
    let dump = clients[1].line("FUNCTION DUMP");
    assert!(clients[2].line("FUNCTION FLUSH").is_ok());
    assert!(clients[0].line("FCALL add 1 l x").is_error("ERR Function not found"));
    let Reply::Bulk(dump) = dump else { panic!("{dump:?}") };
    assert!(clients[0].cmd(&[b"FUNCTION".as_slice(), b"RESTORE", &dump]).is_ok());
    assert_eq!(clients[2].line("FCALL_RO size 1 l").int(), 6);
    cluster.assert_alike();
}

#[test]
fn without_eviction_a_full_cluster_refuses_what_needs_memory() {
    let mut cluster = Cluster::new(2, &[]);
    let mut client = cluster.client();
    assert!(client.line("CONFIG SET maxmemory 1").is_ok());
    assert!(client.line("SET k v").is_error("OOM"));
    let script = "return redis.call('SET', 'k', 'v')";
    assert!(client.cmd(&["EVAL", script, "0"]).is_error("OOM"));
    assert_eq!(client.line("DEL k").int(), 0);
    assert!(client.line("CONFIG SET maxmemory 0").is_ok());
    assert!(client.line("SET k v").is_ok());
    cluster.assert_alike();
}
