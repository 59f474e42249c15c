//! `maxmemory`: which keys are evicted and which stay, on Holdfast and on Redis.
#![allow(clippy::unwrap_used)]

use std::time::Duration;

use holdfast_tests::client::Client;
use holdfast_tests::cluster::Cluster;
use holdfast_tests::modes::each_mode;
use holdfast_tests::process::Process;
use holdfast_tests::server::{self, Kind, Server};
use holdfast_tests::slow_disk;
use holdfast_tests::wait::wait_until;
use holdfast_tests::wire::Protocol;

const VALUE_LEN: usize = 1000;
const LIMIT_BYTES: i64 = 10 << 20;
const LIMIT: &str = "10485760";
/// More keys than fit.
const MANY: usize = 16_000;

/// Sets `prefix:0` to `prefix:count`, each with the options `more`. Returns how many were refused.
fn fill(client: &mut Client, prefix: &str, count: usize, more: &[&str]) -> usize {
    const BATCH: usize = 200;
    let value = "v".repeat(VALUE_LEN);
    let mut refused = 0;
    for begin in (0..count).step_by(BATCH) {
        let end = (begin + BATCH).min(count);
        for n in begin..end {
            let key = format!("{prefix}:{n}");
            client.send(&[&["SET", &key, &value][..], more].concat()).unwrap();
        }
        for _ in begin..end {
            let reply = client.read();
            if reply.is_any_error() {
                let text = "OOM command not allowed when used memory > 'maxmemory'.";
                assert!(reply.is_error(text), "{reply:?}");
                refused += 1;
            }
        }
    }
    refused
}

fn info(client: &mut Client, name: &str) -> i64 {
    let text = client.line("INFO").text();
    let line = text.lines().find_map(|line| line.strip_prefix(&format!("{name}:")));
    line.unwrap().trim().parse().unwrap()
}

/// Counts the existing keys among `prefix:0` to `prefix:count`.
fn left(client: &mut Client, prefix: &str, count: usize) -> usize {
    let keys: Vec<String> = (0..count).map(|n| format!("{prefix}:{n}")).collect();
    let keys: Vec<&str> = keys.iter().map(String::as_str).collect();
    client.send(&[&["EXISTS"][..], &keys].concat()).unwrap();
    client.read().int() as usize
}

fn assert_within_limit(client: &mut Client) {
    // Buffers and rough estimates may add up to 10 %.
    let used = info(client, "used_memory");
    assert!(used < LIMIT_BYTES + LIMIT_BYTES / 10, "{used} bytes are used");
}

#[test]
fn without_eviction_writes_are_refused_and_all_else_goes_on() {
    server::each(&["--maxmemory", LIMIT], |server| {
        let mut c = server.client();
        assert!(fill(&mut c, "k", MANY, &[]) > MANY / 4);
        assert_within_limit(&mut c);
        assert_eq!(info(&mut c, "evicted_keys"), 0);
        assert_eq!(c.line("GET k:0").text().len(), VALUE_LEN);
        assert_eq!(c.line("DEL k:0 k:1").int(), 2);
    });
}

#[test]
fn the_least_recently_used_goes_first() {
    const HOT: usize = 200;
    server::each(&["--maxmemory", LIMIT, "--maxmemory-policy", "allkeys-lru"], |server| {
        let mut c = server.client();
        assert_eq!(fill(&mut c, "hot", HOT, &[]), 0);
        assert_eq!(fill(&mut c, "old", MANY, &[]), 0, "a write was refused");
        assert_within_limit(&mut c);
        // The time of last use has a resolution of one second.
        let pause = || std::thread::sleep(Duration::from_millis(2200));
        pause();
        fill(&mut c, "hot", HOT, &[]);
        pause();
        for n in 0..HOT {
            c.line(&format!("GET hot:{n}"));
        }
        assert_eq!(fill(&mut c, "new", 2_000, &[]), 0);
        let hot = left(&mut c, "hot", HOT);
        assert!(hot >= HOT * 9 / 10, "{hot} of {HOT} are left");
        assert!(left(&mut c, "new", 2_000) >= 1_800);
        assert_within_limit(&mut c);
        let gone = MANY + HOT + 2_000 - c.line("DBSIZE").int() as usize;
        assert!(info(&mut c, "evicted_keys") as usize >= gone);
    });
}

#[test]
fn the_least_frequently_used_goes_first() {
    const HOT: usize = 200;
    server::each(&["--maxmemory", LIMIT, "--maxmemory-policy", "allkeys-lfu"], |server| {
        let mut c = server.client();
        fill(&mut c, "hot", HOT, &[]);
        for _ in 0..100 {
            for n in 0..HOT {
                c.send(&["GET", &format!("hot:{n}")]).unwrap();
            }
            (0..HOT).for_each(|_| drop(c.read()));
        }
        assert_eq!(fill(&mut c, "cold", MANY, &[]), 0);
        let hot = left(&mut c, "hot", HOT);
        assert!(hot >= HOT * 9 / 10, "{hot} of {HOT} are left");
        assert_within_limit(&mut c);
    });
}

#[test]
fn volatile_policies_spare_keys_without_an_expiry() {
    for policy in ["volatile-lru", "volatile-lfu", "volatile-random", "volatile-ttl"] {
        server::each(&["--maxmemory", LIMIT, "--maxmemory-policy", policy], |server| {
            let mut c = server.client();
            assert_eq!(fill(&mut c, "kept", 1_500, &[]), 0);
            assert_eq!(fill(&mut c, "soon", MANY, &["EX", "10000"]), 0, "{policy}");
            assert_eq!(left(&mut c, "kept", 1_500), 1_500, "{policy}");
            assert_within_limit(&mut c);
            // With keys that cannot be evicted, memory fills up until no other key is left.
            assert!(fill(&mut c, "more", MANY, &[]) > MANY / 4, "{policy}");
            assert_eq!(left(&mut c, "soon", MANY), 0, "{policy}");
            assert_eq!(left(&mut c, "kept", 1_500), 1_500, "{policy}");
            assert_within_limit(&mut c);
        });
    }
}

#[test]
fn what_expires_first_goes_first() {
    server::each(&["--maxmemory", LIMIT, "--maxmemory-policy", "volatile-ttl"], |server| {
        let mut c = server.client();
        assert_eq!(fill(&mut c, "late", 2_000, &["EX", "100000"]), 0);
        assert_eq!(fill(&mut c, "soon", 2_000, &["EX", "1000"]), 0);
        assert_eq!(fill(&mut c, "later", 7_000, &["EX", "200000"]), 0);
        let (late, soon) = (left(&mut c, "late", 2_000), left(&mut c, "soon", 2_000));
        assert!(
            late > soon + soon / 2,
            "{}: {late} late ones are left, {soon} soon ones",
            server.kind().name()
        );
    });
}

#[test]
fn evictions_are_told_and_a_lower_limit_takes_effect() {
    server::each(&["--maxmemory-policy", "allkeys-random"], |server| {
        let (mut c, mut listener) = (server.client(), server.client());
        assert!(c.line("CONFIG SET notify-keyspace-events Ee").is_ok());
        listener.line("SUBSCRIBE __keyevent@0__:evicted");
        assert_eq!(fill(&mut c, "k", 9_000, &[]), 0);
        assert!(c.line("CONFIG SET maxmemory 6mb").is_ok());
        wait_until("used_memory is near the new limit", || info(&mut c, "used_memory") <= 13 << 19);
        let evicted = info(&mut c, "evicted_keys");
        assert!(evicted >= 2_000, "{evicted}");
        for _ in 0..evicted {
            let message = listener.read().texts();
            assert_eq!(message[1], "__keyevent@0__:evicted");
            assert!(message[2].starts_with("k:"));
        }
    });
}

#[test]
fn a_journal_knows_what_was_evicted() {
    let limits = ["--maxmemory", LIMIT, "--maxmemory-policy", "allkeys-lru"];
    let journal = ["--appendonly", "yes", "--appendfsync", "always"];
    let mut server = Server::start(Kind::Ours, &[&limits[..], &journal].concat());
    let mut c = server.client();
    assert_eq!(fill(&mut c, "k", MANY, &[]), 0);
    c.line("CONFIG SET maxmemory-policy noeviction");
    let size = c.line("DBSIZE").int();
    assert!(size < MANY as i64 - 5_000, "{size} keys");
    let digest = c.line("DEBUG DIGEST").text();
    server.crash();
    server.start_again(&journal).unwrap();
    let mut c = server.client();
    assert_eq!(c.line("DBSIZE").int(), size);
    assert_eq!(c.line("DEBUG DIGEST").text(), digest);
}

#[test]
fn locks_are_never_evicted() {
    for policy in ["allkeys-random", "volatile-ttl"] {
        let limits = ["--maxmemory", LIMIT, "--maxmemory-policy", policy];
        let server = Server::start(Kind::Ours, &limits);
        let mut c = server.client();
        for n in 0..200 {
            c.line(&format!("LOCK.ACQUIRE lock:{n} owner 60000"));
        }
        assert_eq!(fill(&mut c, "k", MANY, &["EX", "10000"]), 0);
        assert!(info(&mut c, "evicted_keys") > 1_000);
        assert_eq!(left(&mut c, "lock", 200), 200, "{policy}");
    }
}

const POLICIES: [&str; 9] = [
    "allkeys-lru",
    "allkeys-lfu",
    "allkeys-lrm",
    "allkeys-random",
    "volatile-lru",
    "volatile-lfu",
    "volatile-lrm",
    "volatile-random",
    "volatile-ttl",
];

fn with_evictable(patterns: &str, policy: &str) -> Server {
    let args = ["--maxmemory", LIMIT, "--maxmemory-policy", policy, "--evictable-keys", patterns];
    Server::start(Kind::Ours, &args)
}

#[test]
fn a_cache_of_ten_times_the_memory_evicts_no_other_key() {
    const OTHERS: usize = 1_000;
    let server = with_evictable("cache:* page:?:*", "allkeys-lru");
    let mut c = server.client();
    // Every policy would choose these first: they are the oldest, unused, and expire soonest.
    assert_eq!(fill(&mut c, "job", OTHERS, &[]), 0);
    assert_eq!(fill(&mut c, "lock", OTHERS, &["EX", "5000"]), 0);
    for policy in POLICIES {
        assert!(c.cmd(&["CONFIG", "SET", "maxmemory-policy", policy]).is_ok());
        for prefix in [format!("cache:{policy}"), format!("page:1:{policy}")] {
            assert_eq!(fill(&mut c, &prefix, MANY / 2, &["EX", "10000"]), 0, "{policy}");
        }
        assert_eq!(
            left(&mut c, "job", OTHERS) + left(&mut c, "lock", OTHERS),
            2 * OTHERS,
            "{policy}"
        );
        assert_within_limit(&mut c);
    }
    assert!(info(&mut c, "evicted_keys") > 10 * LIMIT_BYTES / VALUE_LEN as i64);
}

#[test]
fn a_few_evictable_keys_are_found_among_many_others() {
    const OTHERS: usize = 100_000;
    const LARGE: usize = 1 << 20;
    for policy in ["allkeys-lru", "volatile-ttl"] {
        let server = with_evictable("cache:*", policy);
        let mut c = server.client();
        assert!(c.line("CONFIG SET maxmemory 0").is_ok());
        let create = format!("for n = 1, {OTHERS} do redis.call('set', n, n, 'ex', 5000) end");
        assert!(c.cmd(&["EVAL", &create, "0"]).is_nil());
        let limit = info(&mut c, "used_memory") + 8 * LARGE as i64;
        assert!(c.line(&format!("CONFIG SET maxmemory {limit}")).is_ok());
        for n in 0..300 {
            let grown = c.line(&format!("SETRANGE cache:{n} {LARGE} x"));
            assert!(!grown.is_any_error(), "{policy}: {grown:?}");
            // Only this makes it evictable under a volatile policy.
            c.line(&format!("EXPIRE cache:{n} 10000"));
        }
        wait_until("the cache fits", || left(&mut c, "cache", 300) <= 8);
        assert!(c.line("CONFIG SET maxmemory 0").is_ok());
        let others = c.line("DBSIZE").int() as usize - c.line("KEYS cache:*").elements().len();
        assert_eq!(others, OTHERS, "{policy}");
    }
}

#[test]
fn without_an_evictable_key_writes_are_refused_until_there_is_one() {
    const KEPT: usize = 5_000;
    let server = with_evictable("cache:*", "volatile-lru");
    let mut c = server.client();
    assert_eq!(fill(&mut c, "job", KEPT, &["EX", "5000"]), 0);
    assert!(c.line("SET cache:plain 1").is_ok());
    assert!(c.line("SELECT 1").is_ok() && c.line("SET other 1").is_ok());
    assert!(c.line("SELECT 0").is_ok() && c.line("CONFIG SET maxmemory 1").is_ok());
    let is_refused = |c: &mut Client| c.line("SET job:0 1 NX").is_error("OOM");
    let evicts = |c: &mut Client, count: i64| {
        wait_until("all that may go is gone", || is_refused(c) && info(c, "evicted_keys") >= count);
        assert_eq!(info(c, "evicted_keys"), count);
    };
    evicts(&mut c, 0);
    // Each of these makes one key evictable.
    assert_eq!(c.line("EXPIRE cache:plain 5000").int(), 1);
    evicts(&mut c, 1);
    assert!(c.line("RENAME job:1 cache:renamed").is_ok());
    evicts(&mut c, 2);
    assert!(c.line("CONFIG SET evictable-keys job:2").is_ok());
    evicts(&mut c, 3);
    assert!(c.line("CONFIG SET evictable-keys other").is_ok());
    evicts(&mut c, 3);
    // The key changes its database after both were searched, and before it may go.
    assert!(c.line("CONFIG SET maxmemory 0").is_ok() && c.line("SET other 1 EX 5000").is_ok());
    assert!(c.line("SWAPDB 0 1").is_ok() && c.line("SELECT 1").is_ok());
    assert!(c.line("CONFIG SET maxmemory 1").is_ok());
    evicts(&mut c, 4);
    assert!(c.line("CONFIG SET maxmemory-policy allkeys-lru").is_ok());
    evicts(&mut c, 5);
    assert_eq!(left(&mut c, "job", KEPT), KEPT - 2);
    assert!(c.cmd(&["CONFIG", "SET", "evictable-keys", ""]).is_ok());
    wait_until("all keys are evictable", || c.line("DBSIZE").int() == 0);
}

#[test]
fn bad_patterns_are_refused_and_change_nothing() {
    let mut server =
        Server::start(Kind::Ours, &["--evictable-keys", "a:*", "--evictable-keys", "b:*", "a:*"]);
    let mut c = server.client();
    let many: String = (0..65).map(|n| format!("{n}:* ")).collect();
    for (patterns, reason) in [
        (many.as_str(), "at most 64 patterns"),
        (&"a".repeat(257), "1 to 256 bytes"),
        ("c:* ''", "1 to 256 bytes"),
        ("c:[a-z*", "a [ without a ]"),
        ("'c d'", "write ? for one"),
        ("c:* # the cache", "a comment needs a line of its own"),
        ("it's:*", "Unbalanced quotes"),
        (" ", "expected patterns"),
    ] {
        let reply = c.cmd(&["CONFIG", "SET", "evictable-keys", patterns]);
        assert!(
            reply.is_error("ERR CONFIG SET failed") && reply.text().contains(reason),
            "{reply:?}"
        );
        assert_eq!(c.line("CONFIG GET evictable-keys").texts()[1], "a:* b:*");
    }
    server.crash();
    let refusal = server.start_again(&["--evictable-keys", "it's:*"]).unwrap_err();
    assert!(refusal.contains("expected patterns"), "{refusal}");
}

/// The bytes that `maxmemory` bounds, from one reply to INFO.
fn counted_bytes(client: &mut Client) -> i64 {
    let info = client.line("INFO memory").text();
    let field = |name: &str| -> i64 {
        info.lines().find_map(|line| line.strip_prefix(name)).unwrap().trim().parse().unwrap()
    };
    field("used_memory:") - field("mem_not_counted_for_evict:")
}

/// An MSET of 1,000 keys, which are about a tenth of the limit.
fn large_write(batch: usize) -> Vec<String> {
    let pairs = (0..1000).flat_map(|nth| [format!("{batch}:{nth}"), "v".repeat(VALUE_LEN)]);
    std::iter::once("MSET".to_owned()).chain(pairs).collect()
}

#[test]
fn eviction_keeps_up_with_large_commands() {
    each_mode(&["--maxmemory", LIMIT, "--maxmemory-policy", "allkeys-lru"], |connect| {
        let mut client = connect();
        for batch in 0..40 {
            assert!(client.cmd(&large_write(batch)).is_ok());
            let stored_bytes = client.line("DBSIZE").int() * VALUE_LEN as i64;
            assert!(stored_bytes < LIMIT_BYTES * 5 / 4, "{stored_bytes} after {batch} commands");
        }
        assert!(client.line("DBSIZE").int() > 2000);
        wait_until("the last command's excess is evicted", || {
            counted_bytes(&mut client) < LIMIT_BYTES + LIMIT_BYTES / 16
        });
    });
}

/// Overfills a cache with keys that are smaller than the records and events of their evictions.
fn fill_with_counters(client: &mut Client) {
    let counters = "for i = ARGV[1] + 1, ARGV[1] + 1000 do redis.call('incr', i) end";
    for first in (0..250_000).step_by(1000) {
        assert!(client.cmd(&["EVAL", counters, "0", &first.to_string()]).is_nil());
    }
}

#[test]
fn events_about_evictions_do_not_empty_a_cache() {
    each_mode(&["--maxmemory", LIMIT, "--maxmemory-policy", "allkeys-lru"], |connect| {
        let (mut client, mut subscriber) = (connect(), connect());
        subscriber.line("PSUBSCRIBE *");
        fill_with_counters(&mut client);
        let key_count = client.line("DBSIZE").int();
        assert!(key_count > 100_000, "{key_count}");
        assert!(client.line("CONFIG SET notify-keyspace-events KEe").is_ok());
        client.send(&["SET", "large", &"v".repeat(1 << 19)]).unwrap();
        client.send_raw(("INCR other\r\n".repeat(10) + "DBSIZE\r\n").as_bytes()).unwrap();
        assert!((0..=10).all(|_| !client.read().is_any_error()));
        let left = client.read().int();
        assert!(left > key_count / 4, "{left} of {key_count} keys are left");
        assert!(client.cmd(&["CONFIG", "SET", "notify-keyspace-events", ""]).is_ok());
    });
}

#[test]
fn a_leader_evicts_no_keys_for_the_records_of_its_evictions() {
    let mut cluster = Cluster::new(3, &["--maxmemory", LIMIT, "--maxmemory-policy", "allkeys-lru"]);
    let leader = cluster.leader();
    let mut client = cluster.nodes[leader].client();
    let empty_bytes = counted_bytes(&mut client);
    fill_with_counters(&mut client);
    assert!(client.cmd(&["SET", "large", &"v".repeat(3 << 20)]).is_ok());
    assert!(client.line("SET small v").is_ok());
    assert!(client.line("DBSIZE").int() > 50_000);
    assert!(client.line("FLUSHALL").is_ok());
    wait_until("the queue of records has shrunk", || {
        counted_bytes(&mut client) < empty_bytes + (1 << 20)
    });
}

#[test]
fn a_write_right_after_a_flush_finds_room() {
    each_mode(&["--maxmemory", LIMIT], |connect| {
        let (mut client, mut other) = (connect(), connect());
        for flush in ["FLUSHALL", "FLUSHALL ASYNC", "FLUSHDB", "FLUSHDB SYNC"] {
            // One script exceeds the limit by far, so that most of its keys must be freed first.
            let overfill = "for i = 1, 10000 do redis.call('set', i, ARGV[1]) end";
            assert!(client.cmd(&["EVAL", overfill, "0", &"v".repeat(2 * VALUE_LEN)]).is_nil());
            client.send_raw(format!("SET k v\r\n{flush}\r\nSET k v\r\n").as_bytes()).unwrap();
            assert!(client.read().is_error("OOM"));
            assert!(client.read().is_ok());
            let replies = [other.line("SET other v"), client.read()];
            assert!(replies.iter().all(|reply| reply.is_ok()), "after {flush}: {replies:?}");
        }
    });
}

#[test]
fn flushed_keys_that_a_snapshot_needs_leave_room() {
    let long_strings = "for i = 1, 2000 do redis.call('set', i, ARGV[1]) end";
    // A sample of the keys would miss the queues.
    let queues_among_counters = "for i = 1, 50000 do redis.call('incr', i) end \
        for i = 1, 3000 do redis.call('rpush', 'queue:' .. i % 2, ARGV[1]) end";
    for overfill in [long_strings, queues_among_counters] {
        each_mode(&["--maxmemory", LIMIT], |connect| {
            let mut client = connect();
            assert!(client.cmd(&["EVAL", overfill, "0", &"v".repeat(10 * VALUE_LEN)]).is_nil());
            client.send_raw(b"SET k v\r\nBGSAVE\r\nFLUSHALL\r\nSET k v\r\n").unwrap();
            let [refused, _, flushed, written] = [(); 4].map(|()| client.read());
            assert!(refused.is_error("OOM") && flushed.is_ok());
            assert!(written.is_ok(), "after {overfill}: {written:?}");
        });
    }
}

#[test]
fn flushed_copies_of_one_value_do_not_lift_the_limit() {
    let server = Server::start(Kind::Ours, &["--maxmemory", LIMIT]);
    let mut client = server.client();
    let value = "v".repeat(1 << 20);
    assert!(client.cmd(&["SET", "original", &value]).is_ok());
    for copy in 0..1000 {
        assert_eq!(client.line(&format!("COPY original {copy}")).int(), 1);
    }
    client.send_raw(b"BGSAVE\r\nFLUSHALL\r\n").unwrap();
    assert!(!client.read().is_any_error() && client.read().is_ok());
    let written = (0..40).filter(|key| client.cmd(&["SET", &key.to_string(), &value]).is_ok());
    assert!((5..20).contains(&written.count()));
}

#[test]
fn listeners_that_hear_of_no_eviction_do_not_slow_it_down() {
    // Without time for gradual eviction, only what a write must evict counts.
    let policy = ["--maxmemory-policy", "allkeys-lru", "--maxmemory-eviction-tenacity", "0"];
    each_mode(&[&["--maxmemory", LIMIT][..], &policy].concat(), |connect| {
        let (mut client, mut reader, mut listener) = (connect(), connect(), connect());
        reader.hello(Protocol::Resp3);
        assert!(reader.line("CLIENT TRACKING ON").is_ok() && reader.line("GET small:0").is_nil());
        assert!(listener.line("CLIENT TRACKING ON BCAST PREFIX other:").is_ok());
        assert!(client.line("CONFIG SET notify-keyspace-events Ee").is_ok());
        assert_eq!(fill(&mut client, "small", MANY / 2, &[]), 0);
        for n in 0..200 {
            assert_eq!(client.line(&format!("SETBIT large:{n} 1000000 1")).int(), 0);
        }
        let stored_bytes = left(&mut client, "large", 200) as i64 * 125_000;
        assert!(stored_bytes < LIMIT_BYTES * 5 / 4, "{stored_bytes}");
        assert!(client.cmd(&["CONFIG", "SET", "notify-keyspace-events", ""]).is_ok());
    });
}

#[test]
fn a_tracked_key_takes_no_more_than_in_redis() {
    const KEYS: i64 = 55_000;
    let server = Server::start(Kind::Ours, &[]);
    let (mut client, mut reader) = (server.client(), server.client());
    assert!(reader.line("CLIENT TRACKING ON").is_ok());
    let before = counted_bytes(&mut client);
    for batch in 0..KEYS / 1000 {
        assert_eq!(left(&mut reader, &format!("absent:{batch}"), 1000), 0);
    }
    assert_eq!(info(&mut client, "tracking_total_keys"), KEYS);
    let key_bytes = (counted_bytes(&mut client) - before) / KEYS;
    assert!(key_bytes <= 90, "{key_bytes} bytes");
}

/// Restarts a cache whose hot keys were written first, and lets it evict a third of its keys.
fn assert_hot_keys_survive_a_restart(policy: &str, files: &[&str]) {
    const HOT: usize = 300;
    let args = [&["--maxmemory", LIMIT, "--maxmemory-policy", policy][..], files].concat();
    let mut server = Server::start(Kind::Ours, &args);
    let mut c = server.client();
    assert_eq!(fill(&mut c, "hot", HOT, &[]) + fill(&mut c, "cold", 5_000, &[]), 0);
    if policy.ends_with("lru") {
        wait_until("the keys are idle", || c.line("OBJECT IDLETIME cold:4999").int() >= 2);
    }
    for _ in 0..30 {
        for n in 0..HOT {
            c.send(&["STRLEN", &format!("hot:{n}")]).unwrap();
        }
        (0..HOT).for_each(|_| drop(c.read()));
    }
    assert_eq!(server.stop(), Some(0));
    server.start_again(&args).unwrap();
    let mut c = server.client();
    for batch in 0.. {
        assert_eq!(fill(&mut c, &format!("new:{batch}"), 200, &[]), 0);
        if info(&mut c, "evicted_keys") > 2_000 {
            break;
        }
    }
    let hot = left(&mut c, "hot", HOT);
    assert!(hot >= HOT * 9 / 10, "{args:?}: {hot} of {HOT} are left");
}

#[test]
fn hot_keys_survive_a_restart() {
    const DUMP: [&str; 4] = ["--appendonly", "no", "--save", "3600 1"];
    std::thread::scope(|scope| {
        for policy in ["allkeys-lru", "allkeys-lfu"] {
            for files in [&DUMP[..], &["--appendonly", "yes"]] {
                scope.spawn(move || assert_hot_keys_survive_a_restart(policy, files));
            }
        }
    });
}

#[test]
fn a_cache_stops_in_order_although_its_rewrite_does_not_end() {
    let disk = Process::new("the disk");
    let environment = slow_disk::environment(disk.dir()).unwrap();
    let args = ["--appendonly", "yes", "--maxmemory", LIMIT, "--maxmemory-policy", "allkeys-lru"];
    let mut server = Server::start_in(Kind::Ours, &args, &environment);
    assert!(server.client().line("SET k v").is_ok());
    slow_disk::stall_files(disk.dir(), ".rdb");
    assert_eq!(server.stop(), Some(0));
    assert!(server.log().contains("the rewrite takes too long"));
    slow_disk::set_delay(disk.dir(), 0);
    server.start_again(&args).unwrap();
    assert_eq!(server.client().line("GET k").text(), "v");
}

/// Redis reads them in any order, but tools such as redis-replicator do not.
#[test]
fn a_dump_has_the_use_of_a_key_between_its_expiry_and_its_type() {
    const EXPIRE_MS: u8 = 252;
    const FREQ: u8 = 249;
    for kind in server::available() {
        let args = ["--appendonly", "no", "--maxmemory-policy", "allkeys-lfu"];
        let server = Server::start(kind, &args);
        let mut c = server.client();
        c.line("SET small v EX 1000");
        c.cmd(&["EVAL", "for i = 1, 20000 do redis.call('hset', KEYS[1], i, i) end", "1", "large"]);
        c.line("EXPIRE large 1000");
        assert!(c.line("SAVE").is_ok());
        let dump = std::fs::read(server.dir().join("dump.rdb")).unwrap();
        for key in [b"\x05small", b"\x05large"] {
            let at = dump.windows(key.len()).position(|bytes| bytes == key).unwrap();
            assert_eq!([dump[at - 12], dump[at - 3]], [EXPIRE_MS, FREQ], "{kind:?}");
        }
    }
}

#[test]
fn idle_times_travel_in_dumps_between_redis_and_holdfast() {
    let args = ["--appendonly", "no", "--maxmemory-policy", "allkeys-lru"];
    let kinds = server::available();
    for (from, to) in kinds.iter().zip(kinds.iter().rev()) {
        let source = Server::start(*from, &args);
        let mut c = source.client();
        // A large value takes another way into a snapshot.
        for (key, len) in [("small", 10), ("large", 100_000)] {
            assert!(c.cmd(&["SET", "model", &"v".repeat(len)]).is_ok());
            let copy = "return redis.call('restore', KEYS[1], 0, redis.call('dump', 'model'), 'idletime', 5000)";
            assert!(c.cmd(&["EVAL", copy, "1", key]).is_ok());
        }
        assert!(c.line("SAVE").is_ok());
        let dump = std::fs::read(source.dir().join("dump.rdb")).unwrap();
        let target = Server::start_with_files(*to, &args, &[("dump.rdb", &dump)]);
        for (key, least) in [("small", 5000), ("large", 5000), ("model", 0)] {
            let idle = target.client().cmd(&["OBJECT", "IDLETIME", key]).int();
            assert!((least..least + 600).contains(&idle), "{key} from {from:?}: {idle}");
        }
    }
}
