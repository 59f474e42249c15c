//! A cache beside queues and locks in one cluster: the leader evicts, and the log tells the others.
#![allow(clippy::unwrap_used)]

use holdfast_tests::client::{Client, encode};
use holdfast_tests::cluster::{Cluster, Place};
use holdfast_tests::wait::wait_until;

/// The memory for the cache.
const ROOM: usize = 6 << 20;
const VALUE_LEN: usize = 10_000;
const BATCH: usize = 20;

fn limit_memory(cluster: &Cluster, policy: &str) {
    for mut client in cluster.nodes.iter().map(|node| node.client()) {
        let used: usize = client.info("memory", "used_memory").parse().unwrap();
        let line = format!("CONFIG SET maxmemory {} maxmemory-policy {policy}", used + ROOM);
        assert!(client.line(&line).is_ok());
    }
}

fn cache_batch(client: &mut Client, batch: usize) {
    let value = "x".repeat(VALUE_LEN);
    let set = |nth| encode(&["SET", &format!("cache:{batch}:{nth}"), &value, "EX", "900"]);
    client.send_raw(&(0..BATCH).flat_map(set).collect::<Vec<u8>>()).unwrap();
    for reply in (0..BATCH).map(|_| client.read()) {
        assert!(reply.is_ok(), "batch {batch}: {reply:?}");
    }
}

fn batches_of(rooms: usize) -> usize {
    rooms * ROOM / VALUE_LEN / BATCH
}

fn assert_no_job_and_no_lock_is_lost(mut cluster: Cluster, policy: &str, rooms: usize) {
    let follower = (cluster.leader() + 1) % cluster.nodes.len();
    let mut client = cluster.nodes[follower].client();
    assert!(client.line("CONFIG SET evictable-keys cache:*").is_ok());
    limit_memory(&cluster, policy);
    let batches = batches_of(rooms);
    for batch in 0..batches {
        if policy == "allkeys-lru" && batch == batches - 2 {
            // LRU counts whole seconds, and all cached keys may have been written within one.
            std::thread::sleep(std::time::Duration::from_secs(1));
        }
        cache_batch(&mut client, batch);
        assert!(client.line(&format!("SET lock:{batch} worker NX PX 600000")).is_ok());
        assert_eq!(client.line(&format!("RPUSH jobs {batch}")).int(), batch as i64 + 1);
    }
    assert_eq!(client.line("KEYS lock:*").elements().len(), batches, "{policy}");
    let cached = client.line("KEYS cache:*").elements().len() * VALUE_LEN;
    assert!((ROOM / 8..ROOM).contains(&cached), "{policy}: {cached} bytes are cached");
    let latest = client.line(&format!("KEYS cache:{}:*", batches - 2)).elements().len();
    assert!(policy != "allkeys-lru" || latest >= BATCH - 2, "only {latest} recent keys are left");
    cluster.assert_groups_alike();
}

#[test]
fn a_cache_of_ten_times_the_memory_costs_no_job_and_no_lock() {
    assert_no_job_and_no_lock_is_lost(Cluster::new(3, &[]), "allkeys-lru", 10);
}

#[test]
fn a_cache_is_evicted_under_noeviction_while_patterns_name_it() {
    let mut cluster = Cluster::new(2, &["--evictable-keys-policy", "allkeys-lru"]);
    let client = &mut cluster.client();
    assert!(client.line("CONFIG SET evictable-keys cache:*").is_ok());
    assert!(client.line("SET job 1").is_ok());
    limit_memory(&cluster, "noeviction");
    (0..batches_of(2)).for_each(|batch| cache_batch(client, batch));
    // BullMQ and JuiceFS warn of other values.
    assert_eq!(client.info("memory", "maxmemory_policy"), "noeviction");
    assert_eq!(client.info("persistence", "aof_enabled"), "1");
    assert_eq!(client.info("memory", "evictable_keys_policy"), "allkeys-lru");
    for patterns in ["", "*"] {
        assert!(client.cmd(&["CONFIG", "SET", "evictable-keys", patterns]).is_ok());
        assert!(client.line("CONFIG SET maxmemory 1").is_ok());
        wait_until("writes are refused", || client.line("SET more 1").is_error("OOM"));
        assert_eq!(client.line("EXISTS job").int(), 1);
    }
}

#[test]
fn every_policy_evicts() {
    let policies = "allkeys-lfu allkeys-random allkeys-lrm volatile-lru volatile-lfu volatile-random \
                    volatile-lrm volatile-ttl";
    for policy in policies.split(' ') {
        assert_no_job_and_no_lock_is_lost(Cluster::new(2, &[]), policy, 2);
    }
}

#[test]
fn several_groups_evict() {
    let mut cluster = Cluster::with_groups(&vec![Place::default(); 3], 4, &[]);
    cluster.rebalance();
    assert_no_job_and_no_lock_is_lost(cluster, "allkeys-lru", 4);
}

#[test]
fn reads_at_a_follower_count_as_use() {
    let mut cluster = Cluster::new(2, &[]);
    let leader = cluster.leader();
    limit_memory(&cluster, "allkeys-lfu");
    let (mut at_leader, mut client) =
        (cluster.nodes[leader].client(), cluster.nodes[1 - leader].client());
    assert!(client.line("MSET read 1 unread 1").is_ok());
    holdfast_tests::wait::wait_until("the leader has counted the reads", || {
        assert_eq!(client.line("GET read").int(), 1);
        at_leader.line("OBJECT FREQ read").int() > at_leader.line("OBJECT FREQ unread").int() + 1
    });
}
