//! Directives of the data: memory, scripts, locks, encodings, snapshots and the journal.

use super::common::{INT, LONG, NO_CRASH_LOG, NO_REPLICAS, ULONG};
use crate::directive::{Directive, Kind, Words};
use crate::duration::Unit;
use crate::value::Value;

const DAY_S: i128 = 86_400;
const NO_RDB: &str = "loading and saving are never slowed down";
const NO_AOF: &str = "the journal is not Redis's append-only file";
const NO_LAZY_FREE: &str =
    "large values are freed in the background, unless that falls behind at maxmemory";

const POLICIES: Words = &[
    ("volatile-lru", 0),
    ("volatile-lfu", 1),
    ("volatile-random", 2),
    ("volatile-ttl", 3),
    ("allkeys-lru", 4),
    ("allkeys-lfu", 5),
    ("allkeys-random", 6),
    ("volatile-lrm", 8),
    ("allkeys-lrm", 9),
    ("noeviction", 7),
];
const BUSY_SCOPES: Words = &[("keys", 0), ("all", 1)];
const LOCK_SCOPES: Words = &[("native", 0), ("all", 1)];
const FSYNC: Words = &[("everysec", 2), ("always", 1), ("no", 0)];
const SANITIZE: Words = &[("no", 0), ("yes", 1), ("clients", 2)];

pub(super) const MEMORY: &[Directive] = &[
    Directive::size("maxmemory", "0", 0, ULONG).common().example("100mb").about(
        "Evict keys or refuse writes above this many bytes, 0 for no limit. It is compared \
             with used_memory less mem_not_counted_for_evict in INFO. A cluster keeps to the lowest limit of its members.",
    ),
    Directive::one_of("maxmemory-policy", POLICIES, "noeviction").common().about(
        "What to evict at maxmemory. The lrm policies evict what was modified least \
             recently, whatever is read. For locks and queues keep 'noeviction', and see \
             evictable-keys-policy. Give all members of a cluster the same policy.",
    ),
    Directive::special("evictable-keys", Kind::Patterns, "")
        .shared()
        .example("cache:* page:*")
        .about(
            "Evict only keys that match one of these glob patterns, empty for all keys. It applies \
             under every maxmemory-policy, and writes are refused when no such key is left. Spaces \
             separate patterns. Several lines add up, to at most 64 patterns.",
        ),
    Directive::one_of("evictable-keys-policy", POLICIES, "noeviction").about(
        "What to evict of evictable-keys. It applies while maxmemory-policy is 'noeviction', which \
             queue libraries ask for. It evicts nothing if evictable-keys is empty or '*'.",
    ),
    Directive::int("maxmemory-samples", "5", 1, INT).about("Keys sampled for each eviction."),
    Directive::int("maxmemory-eviction-tenacity", "10", 0, 100)
        .about("How long eviction may delay a command."),
    Directive::int("lfu-log-factor", "10", 0, INT)
        .about("How slowly the access frequency of a key grows."),
    Directive::int("lfu-decay-time", "1", 0, INT)
        .about("Idle minutes after which the access frequency of a key drops by one, 0 for never."),
    Directive::int("active-expire-effort", "1", 1, 10)
        .about("How much time goes to finding expired keys."),
    // Redis replaces a rate out of bounds by the nearer bound instead of rejecting it.
    Directive::int("hz", "10", 0, INT)
        .clamp(1, 500)
        .about("Only shown in INFO. Periodic work, such as finding expired keys, runs ten times a \
             second, and less often on an idle server."),
    Directive::yes_no("dynamic-hz", "yes")
        .inert("the rate of periodic work does not depend on the number of clients"),
    Directive::yes_no("activerehashing", "yes")
        .inert("each shard has a small hash table, which needs no background rehashing"),
    Directive::yes_no("lazyfree-lazy-eviction", "no").inert(NO_LAZY_FREE),
    Directive::yes_no("lazyfree-lazy-expire", "no").inert(NO_LAZY_FREE),
    Directive::yes_no("lazyfree-lazy-server-del", "no").inert(NO_LAZY_FREE),
    Directive::yes_no("lazyfree-lazy-user-del", "no").inert(NO_LAZY_FREE),
    Directive::yes_no("lazyfree-lazy-user-flush", "no").inert(NO_LAZY_FREE),
];

pub(super) const SCRIPTS: &[Directive] = &[
    Directive::int("busy-reply-threshold", "5000", 0, LONG).alias("lua-time-limit").common().about(
        "Milliseconds until a running script makes other clients get BUSY, 0 for never. \
             SCRIPT KILL also works before that.",
    ),
    Directive::one_of("busy-reply-scope", BUSY_SCOPES, "keys").common().about(
        "Who gets BUSY. 'keys' means clients that need the script's keys, 'all' every \
             client, as in Redis.",
    ),
    // About a minute of one core: far more than any script needs, unless it loops forever.
    Directive::int("lua-instruction-limit", "10000000000", 0, LONG).shared().common().about(
        "Instructions that a script may run until it writes, 0 for no limit. Ten billion take about a \
             minute. A library call counts by the bytes and elements that it touches. Where \
             every member of a cluster runs a script, the limit is at most 100 million.",
    ),
    // Twice the maximum value of a command, so that a script can copy one.
    Directive::size("lua-memory-limit", "1gb", 0, LONG).set_by_log().common().about(
        "Bytes that a script's heap may take until it writes, 0 for no limit. Where every member of a cluster runs \
             the script, it counts all that one run allocates, garbage included.",
    ),
];

pub(super) const LOCKS: &[Directive] = &[
    Directive::text("lock-quarantine", "auto")
        .unit(Unit::Milliseconds)
        .plausible(1000, LONG)
        .check(quarantine)
        .about(
            "How long locks are refused after a start that may have forgotten some. 'auto' \
             waits for the locks that the data directory records, 'no' never waits, and \
             a number waits that many milliseconds at every start, which a lone server with a \
             replaced disk needs. Setting 'no' also ends a running quarantine, and lets our lock \
             libraries count a new directory at once; other values \
             apply from the next start.",
        ),
    Directive::one_of("lock-quarantine-scope", LOCK_SCOPES, "native")
        .about("Which locks the quarantine covers. 'all' includes SET NX PX."),
    Directive::int("lock-token-floor", "0", 0, 1 << 52).decides_results().about(
        "Lower bound for fencing tokens. They rise to the time in microseconds at each start, \
             unless this is given with fewer than 16 digits, even as 0.",
    ),
];

pub(super) const ENCODINGS: &[Directive] = &[
    Directive::int("hash-max-listpack-entries", "512", 0, LONG)
        .set_by_log()
        .alias("hash-max-ziplist-entries")
        .about(
            "Maximum fields of a hash in the compact encoding. A value above 16,000 counts as \
             16,000.",
        ),
    Directive::size("hash-max-listpack-value", "64", 0, LONG)
        .set_by_log()
        .alias("hash-max-ziplist-value")
        .about("Maximum bytes of a field or value of a hash in the compact encoding."),
    Directive::int("list-max-listpack-size", "-2", -INT - 1, INT)
        .set_by_log()
        .alias("list-max-ziplist-size")
        .about("Maximum elements of a list node. -1 to -5 mean 4 to 64 KiB instead."),
    Directive::int("list-compress-depth", "0", 0, INT).inert("lists are not compressed"),
    Directive::int("set-max-intset-entries", "512", 0, LONG)
        .set_by_log()
        .about("Maximum members of a set stored as integers."),
    Directive::int("set-max-listpack-entries", "128", 0, LONG).set_by_log().about(
        "Maximum members of a set in the compact encoding. A value above 16,000 counts as \
             16,000.",
    ),
    Directive::size("set-max-listpack-value", "64", 0, LONG)
        .set_by_log()
        .about("Maximum bytes of a member of a set in the compact encoding."),
    Directive::int("zset-max-listpack-entries", "128", 0, LONG)
        .set_by_log()
        .alias("zset-max-ziplist-entries")
        .about(
            "Maximum members of a sorted set in the compact encoding. A value above 16,000 \
             counts as 16,000.",
        ),
    Directive::size("zset-max-listpack-value", "64", 0, LONG)
        .set_by_log()
        .alias("zset-max-ziplist-value")
        .about("Maximum bytes of a member of a sorted set in the compact encoding."),
    Directive::size("hll-sparse-max-bytes", "3000", 0, LONG)
        .set_by_log()
        .about("Maximum bytes of a sparse HyperLogLog."),
    Directive::size("stream-node-max-bytes", "4096", 0, LONG)
        .set_by_log()
        .about("Maximum bytes of a stream node, 0 for no limit."),
    Directive::int("stream-node-max-entries", "100", 0, LONG)
        .set_by_log()
        .about("Maximum entries of a stream node, 0 for no limit."),
    Directive::one_of("sanitize-dump-payload", SANITIZE, "no")
        .inert("payloads of RESTORE are always checked in full"),
];

pub(super) const SAVING: &[Directive] = &[
    Directive::special("save", Kind::SavePoints, "")
        .common()
        .example("3600 1 300 100 60 10000")
        .about(
            "Write a snapshot after this many seconds if there were this many changes. One line \
             may hold several such pairs. Any 'save' line turns the journal off, unless there is \
             'appendonly yes', so 'save \"\"' runs a cache in memory. With 'appendonly no' the default is \
             Redis's: 3600 1 300 100 60 10000.",
        ),
    Directive::special("dir", Kind::Directory, "")
        .protected()
        .common()
        .example("./")
        .about("Directory for all data. The default is the working directory."),
    Directive::text("dbfilename", "dump.rdb")
        .protected()
        .check(plain_rdb_name)
        .about("Name of the snapshot within dir. The format is Redis's RDB."),
    Directive::yes_no("rdbcompression", "yes").synonyms(&[("lzf", "yes"), ("lz4", "yes"), ("zstd", "yes")]).about("Compress long strings in snapshots."),
    Directive::yes_no("rdbchecksum", "yes").immutable().about("End snapshots with a checksum."),
    Directive::yes_no("rdb-del-sync-files", "no").inert(NO_REPLICAS),
    Directive::yes_no("rdb-save-incremental-fsync", "yes")
        .inert("a snapshot is always synced in steps"),
    Directive::yes_no("stop-writes-on-bgsave-error", "yes").about(
        "Refuse writes after a background save has failed. It applies only to a single \
             server with save rules.",
    ),
];

pub(super) const JOURNAL: &[Directive] = &[
    Directive::yes_no("appendonly", "yes").by_hook().common().about(
        "Keep a journal of every change. The default is 'no' if there is a 'save' line, and on a \
             member of a cluster, whose Raft log does that.",
    ),
    Directive::one_of("appendfsync", FSYNC, "always").common().about(
        "When the journal is synced. With 'always' that is before each reply, so a crash \
             loses nothing acknowledged. With 'everysec' a crash of the machine loses about a \
             second, and one of the process nothing. 'no' leaves syncs to the operating system.",
    ),
    Directive::text("appendfilename", "appendonly.aof")
        .immutable()
        .check(plain_journal_name)
        .about("Prefix of the journal's file names."),
    Directive::text("appenddirname", "appendonlydir")
        .immutable()
        .check(plain_journal_dir)
        .about("Directory of the journal within dir."),
    Directive::yes_no("no-appendfsync-on-rewrite", "no").inert("a rewrite does not delay syncs"),
    Directive::int("auto-aof-rewrite-percentage", "100", 0, INT)
        .about("Rewrite the journal when it has grown by this percentage, 0 for never."),
    Directive::size("auto-aof-rewrite-min-size", "67108864", 0, LONG)
        .example("64mb")
        .about("Minimum size of the journal for an automatic rewrite."),
    Directive::yes_no("aof-load-truncated", "yes").about(
        "Start even if the journal ends in an incomplete record. That record is dropped. A \
             crash can leave one.",
    ),
    Directive::yes_no("aof-use-rdb-preamble", "yes").inert(NO_AOF),
    Directive::yes_no("aof-timestamp-enabled", "no").inert("every record contains its time"),
    Directive::yes_no("aof-rewrite-incremental-fsync", "yes")
        .inert("a snapshot is always synced in steps"),
    Directive::yes_no("aof-disable-auto-gc", "no").inert(NO_AOF),
];

pub(super) const DEFRAG: &[Directive] = &[
    Directive::yes_no("activedefrag", "no").example("yes").about(
        "Move values out of sparsely used pages in the background. These then go back to the system.",
    ),
    Directive::yes_no("jemalloc-bg-thread", "yes").inert("the allocator is mimalloc"),
    Directive::size("active-defrag-ignore-bytes", "104857600", 1, LONG).about(
        "Leave less unused resident memory than this alone. With maxmemory, at most a tenth of that.",
    ),
    Directive::int("active-defrag-threshold-lower", "10", 0, 1000)
        .about("Unused resident memory at which defragmentation begins. In percent of the memory in use."),
    Directive::int("active-defrag-threshold-upper", "100", 0, 1000)
        .about("The percentage at which it makes its greatest effort. It also does from a fifth above maxmemory."),
    Directive::int("active-defrag-cycle-min", "1", 1, 99).about("Its least effort, in percent of one processor."),
    Directive::int("active-defrag-cycle-max", "25", 1, 99).example("90")
        .about("Its greatest effort, in percent of one processor."),
    Directive::int("active-defrag-max-scan-fields", "1000", 1, LONG)
        .about("Allocations that it looks at while it has a shard locked."),
];

/// Directives that Redis's own test suite sets.
pub(super) const HIDDEN: &[Directive] = &[
    Directive::yes_no("use-exit-on-panic", "no").hidden().inert(NO_CRASH_LOG),
    Directive::int("rdb-key-save-delay", "0", -INT - 1, INT).hidden().inert(NO_RDB),
    Directive::int("key-load-delay", "0", -INT - 1, INT).hidden().inert(NO_RDB),
    Directive::int("watchdog-period", "0", 0, INT).hidden().inert(NO_CRASH_LOG),
    Directive::size("loading-process-events-interval-bytes", "2097152", 1024, INT)
        .hidden()
        .inert(NO_RDB),
];

fn quarantine(value: &Value) -> Result<(), &'static str> {
    let text = value.as_text();
    let is_number = !text.is_empty() && text.len() < 19 && text.iter().all(u8::is_ascii_digit);
    if is_number || text.eq_ignore_ascii_case(b"auto") || text.eq_ignore_ascii_case(b"no") {
        return Ok(());
    }
    Err("argument must be 'auto', 'no' or a number of milliseconds, or a duration such as 30s")
}

fn is_path(value: &Value) -> bool {
    value.as_text().contains(&b'/')
}

fn plain_rdb_name(value: &Value) -> Result<(), &'static str> {
    if is_path(value) { Err("dbfilename can't be a path, just a filename") } else { Ok(()) }
}

fn plain_journal_name(value: &Value) -> Result<(), &'static str> {
    if value.as_text().is_empty() {
        Err("appendfilename can't be empty")
    } else if is_path(value) {
        Err("appendfilename can't be a path, just a filename")
    } else {
        Ok(())
    }
}

fn plain_journal_dir(value: &Value) -> Result<(), &'static str> {
    if value.as_text().is_empty() {
        Err("appenddirname can't be empty")
    } else if is_path(value) {
        Err("appenddirname can't be a path, just a dirname")
    } else {
        Ok(())
    }
}

pub(super) const BACKUP: &[Directive] = &[
    Directive::text("backup-url", "").immutable().example("s3://bucket/prefix").about(
        "Back up continuously to s3://bucket/prefix or file:///path. One server needs 'appendonly \
         yes' for it. Credentials come from the usual AWS_ variables of the environment.",
    ),
    Directive::text("backup-endpoint", "").immutable().example("https://s3.example.com").about("URL of the S3 server, if it is not Amazon's. It wins over the environment."),
    Directive::text("backup-region", "").immutable().example("eu-central-1").about("Region of the bucket, if AWS_REGION does not name it."),
    Directive::text("backup-key-file", "").immutable().example("/etc/holdfast/backup.key").about(
        "File with the key that encrypts the backup. Make one with 'openssl rand -hex 32', and keep a \
         copy elsewhere.",
    ),
    Directive::seconds("backup-lag", "5", 1, 300).shared().about("Seconds by which the backup may be behind."),
    Directive::seconds("backup-interval", "21600", 1, INT).plausible(61, 90 * DAY_S).example("6h").shared().about(
        "Seconds between two snapshots of the backup. A restore replays the records since the last one.",
    ),
    Directive::seconds("backup-retention", "604800", 0, INT).plausible(3600, 3660 * DAY_S).example("7d").shared().about("Seconds for which the backed-up past stays restorable, 0 for ever."),
];
