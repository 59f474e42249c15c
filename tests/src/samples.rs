//! Data of every type, for tests that copy it from one server to another.

use crate::client::Client;
use crate::wait::wait_until;

/// Commands that write values of every type, and some whose effects a server tells its replicas in
/// other words.
const WRITES: &[&str] = &[
    "SET string value",
    "SET timed value EX 1000",
    "INCRBYFLOAT float 1.5",
    "SETRANGE patched 3 abc",
    "SETBIT bits 7 1",
    "RPUSH list a b c d",
    "LMPOP 1 list LEFT COUNT 2",
    "SADD set a b c d e",
    "SPOP set",
    "SPOP set 2",
    "SADD emptied a",
    "SPOP emptied",
    "HSET hash f v g 2 h 3",
    "HINCRBYFLOAT hash g 0.5",
    "HINCRBY hash h 4",
    "HDEL hash f",
    "ZADD zset 1 a 2 b 3.5 c",
    "ZPOPMIN zset",
    "ZUNIONSTORE union 1 zset WEIGHTS 2",
    "PFADD hll a b c",
    "GEOADD geo 13.361389 38.115556 Palermo",
    "XADD stream 1-1 f v",
    "XADD stream 2-1 f w",
    "XADD stream 3-1 f x",
    "XADD stream 4-1 f y",
    "XADD made * f v",
    "XGROUP CREATE stream group 0",
    "XGROUP CREATE stream idle $",
    "XREADGROUP GROUP group one COUNT 2 STREAMS stream >",
    "XREADGROUP GROUP group two COUNT 1 STREAMS stream >",
    // Replicas of Redis 7.0 do not hear otherwise how many entries a group has read.
    "XGROUP SETID stream group 3-1 ENTRIESREAD 3",
    "XACK stream group 1-1",
    "XAUTOCLAIM stream group two 0 0 COUNT 1",
    "XDEL stream 3-1",
    "EVAL return(redis.call('incr',KEYS[1])) 1 counted",
    "EXPIRE counted 500",
    "RENAME patched renamed",
    "COPY list copy",
    "SELECT 3",
    "SET other database",
    "MULTI",
    "SET first 1",
    "SELECT 0",
    "SET second 2",
    "EXEC",
];

/// Reads that return the same on a copy.
const READS: &[&str] = &[
    "GET string",
    "PEXPIRETIME timed",
    "GET float",
    "GET renamed",
    "GET bits",
    "LRANGE list 0 -1",
    "LRANGE copy 0 -1",
    "SORT_RO set ALPHA",
    "EXISTS emptied",
    "HMGET hash f g h",
    "ZRANGE zset 0 -1 WITHSCORES",
    "ZRANGE union 0 -1 WITHSCORES",
    "PFCOUNT hll",
    "GEOHASH geo Palermo",
    "XRANGE stream - +",
    "XRANGE made - +",
    "XINFO GROUPS stream",
    "XPENDING stream group",
    "GET counted",
    "PEXPIRETIME counted",
    "GET second",
    "DBSIZE",
    "SELECT 3",
    "GET other",
    "GET first",
    "DBSIZE",
    "SELECT 0",
];

/// Writes the data.
///
/// # Panics
/// When the server refuses a command.
pub fn write_all(client: &mut Client) {
    for line in WRITES {
        let reply = client.line(line);
        assert!(!reply.is_any_error(), "{line}: {}", reply.text());
    }
}

/// Checks that two servers have the same data.
///
/// # Panics
/// When they have not.
#[track_caller]
pub fn assert_alike(original: &mut Client, copy: &mut Client) {
    for line in READS {
        assert_eq!(copy.line(line), original.line(line), "{line}");
    }
}

/// Waits until a replica has applied everything that the source's clients wrote.
///
/// # Panics
/// When it takes too long.
#[track_caller]
pub fn catch_up(source: &mut Client, replica: &mut Client) {
    wait_until("the replica has caught up", || {
        let end = source.info("replication", "master_repl_offset");
        replica.info("replication", "master_link_status") == "up"
            && replica.info("replication", "slave_repl_offset") == end
    });
}

/// Renews a key at the source while the link is down, as the holder of a lock does, and checks that
/// the replica has it, although the renewal arrives after the old expiry.
///
/// # Panics
/// When the key is lost.
pub fn renew_while_the_link_is_down(source: &mut Client, replica: &mut Client) {
    source.line("SET renewed mine PX 2500");
    source.line("SET expired mine PX 2500");
    catch_up(source, replica);
    assert!(source.line("ACL SETUSER default -psync").is_ok());
    source.line("CLIENT KILL TYPE replica");
    // 0 only if this test was held up for seconds.
    let renewed = source.line("PEXPIRE renewed 600000").int();
    wait_until("the old expiry has passed", || replica.line("EXISTS renewed").int() == 0);
    wait_until("INFO says why the link is down", || {
        replica.info("replication", "holdfast_master_link_failure").contains("NOPERM")
    });
    assert_eq!(replica.info("replication", "master_link_status"), "down");
    wait_until("the other key has expired", || source.line("EXISTS expired").int() == 0);
    assert!(source.line("ACL SETUSER default +psync").is_ok());
    catch_up(source, replica);
    assert_eq!(source.info("stats", "sync_full"), "1");
    assert_eq!(replica.line("EXISTS renewed expired").int(), renewed);
}
