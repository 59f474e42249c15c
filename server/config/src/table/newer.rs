//! Directives of Valkey 8 and 9 and of Redis 8 that Redis 7.2 does not have.
//!
//! They are accepted, so that a configuration of these servers works unchanged. CONFIG GET shows
//! them only by their full name, because it lists the directives of Redis 7.2.

use super::common::{INT, LONG, NO_REPLICAS, PORT, UINT};
use crate::directive::{Directive, Kind, Words};

const NO_BUS: &str = "there is no Redis Cluster bus here";
const NO_THREADS: &str = "every connection is already served by worker-threads threads";
const NO_MPTCP: &str = "connections use plain TCP";
const NO_RDMA: &str = "clients are served over TCP and Unix sockets only";
const NO_AOF: &str = "the journal is not Redis's append-only file";
const NO_IDMP: &str = "XCFGSET sets this for each stream";
const NO_ARRAYS: &str = "the arrays of Redis 8.8 are not supported";
const SHORT_ENTRIES: &str = "an entry has at most 32 arguments of 128 bytes";
const NO_MODULES: &str = "modules cannot be loaded";
const OLD_LUA: &str = "scripts never have newproxy, getfenv and setfenv";
const NO_DEBUG: &str = "it only helps to debug Valkey itself";
const NO_COPIES: &str = "long values are never copied for a reply";
const OWN_TIMES: &str = "log-format decides the form of times";
const NO_BACKUP: &str = "there is no command BACKUP here: see backup-url";
const NO_TEMPLATES: &str = "small hashes share their field names by themselves";
const NO_COMPRESSION: &str = "replication is never compressed";
const NO_FORKS: &str = "a snapshot never forks";
const NO_PRIORITIES: &str = "all clients have the same priority";
const HOT_KEYS: &str = "HOTKEYS START tracks the hot keys";
const ONE_CERTIFICATE: &str = "clients are offered only tls-cert-file";

const TIMES: Words = &[("legacy", 0), ("iso8601", 1), ("milliseconds", 2)];
const CONFIG_SAVES: Words = &[("sync", 0), ("best-effort", 1)];
const STRICTNESS: Words = &[("strict", 0), ("relaxed", 1)];
const FORKS: Words = &[("require-fork", 0), ("prefer-forkless", 1)];
const THREADED_CLIENTS: Words = &[
    ("all", 1),
    ("normal", 2),
    ("replication", 4),
    ("master", 8),
    ("replica", 16),
    ("replication-compressed", 32),
    ("master-compressed", 64),
    ("replica-compressed", 128),
];

const fn yes_no(name: &'static str, default: &'static str, why: &'static str) -> Directive {
    Directive::yes_no(name, default).hidden().inert(why)
}

const fn int(name: &'static str, default: &'static str, max: i128, why: &'static str) -> Directive {
    Directive::int(name, default, -1, max).hidden().inert(why)
}

const fn size(name: &'static str, default: &'static str, why: &'static str) -> Directive {
    Directive::size(name, default, -1, LONG).hidden().inert(why)
}

const fn text(name: &'static str, why: &'static str) -> Directive {
    Directive::text(name, "").hidden().inert(why)
}

/// The rows.
pub(super) const NEWER: &[Directive] = &[
    yes_no("extended-redis-compatibility", "no", "the server always calls itself Redis"),
    yes_no("hide-user-data-from-log", "yes", "values of keys are never logged"),
    yes_no("dual-channel-replication-enabled", "no", NO_REPLICAS),
    yes_no("repl-rdb-channel", "no", NO_REPLICAS),
    yes_no("repl-mptcp", "no", NO_REPLICAS),
    yes_no("mptcp", "no", NO_MPTCP),
    yes_no("key-memory-histograms", "no", "INFO keysizes counts elements, not memory"),
    yes_no("vset-force-single-threaded-execution", "no", NO_MODULES),
    Directive::yes_no("import-mode", "no")
        .hidden()
        .refused("keys always expire here, also while others are imported: remove the line"),
    yes_no("io-threads-always-active", "no", NO_THREADS),
    yes_no("enable-debug-assert", "no", NO_DEBUG),
    yes_no("lazyexpire-nested-arbitrary-keys", "yes", "a script sees expired keys as absent"),
    yes_no("lua-enable-deprecated-api", "no", OLD_LUA),
    yes_no("lua-enable-insecure-api", "no", OLD_LUA),
    text("debug-context", NO_DEBUG),
    text("hash-seed", "the order of keys follows from raft-secret or is random"),
    text("unixsocketgroup", "put the socket into a directory whose set-group-ID bit is set"),
    text("cluster-announce-client-ipv4", NO_BUS),
    text("cluster-announce-client-ipv6", NO_BUS),
    text("rdma-bind", NO_RDMA),
    Directive::one_of("cluster-config-save-behavior", CONFIG_SAVES, "sync").hidden().inert(NO_BUS),
    Directive::one_of("log-timestamp-format", TIMES, "legacy").hidden().inert(OWN_TIMES),
    Directive::one_of("rdb-version-check", STRICTNESS, "strict").hidden().inert(
        "a file of a later version loads, unless it has a type or a field that is unknown here",
    ),
    int("cluster-databases", "1", INT, NO_BUS),
    int("cluster-announce-client-port", "0", PORT, NO_BUS),
    int("cluster-announce-client-tls-port", "0", PORT, NO_BUS),
    int("cluster-ping-interval", "0", LONG, NO_BUS),
    int("cluster-message-gossip-perc", "10", 100, NO_BUS),
    int("cluster-slot-migration-max-archived-tasks", "32", INT, NO_BUS),
    int("cluster-slot-migration-sync-buffer-drain-timeout", "60000", LONG, NO_BUS),
    int("cluster-blacklist-ttl", "60", LONG, NO_BUS),
    int("cluster-slot-migration-log-max-len", "1000", LONG, NO_BUS),
    int("cluster-manual-failover-timeout", "5000", INT, NO_BUS),
    int("cluster-compatibility-sample-ratio", "0", 100, NO_BUS),
    size("cluster-slot-migration-handoff-max-lag-bytes", "1048576", NO_BUS),
    int("cluster-slot-migration-write-pause-timeout", "10000", LONG, NO_BUS),
    size("slot-migration-max-failover-repl-bytes", "0", NO_BUS),
    int(
        "tls-auto-reload-interval",
        "0",
        INT,
        "changed certificates are read within seconds anyway",
    ),
    size("aof-load-corrupt-tail-max-size", "0", NO_AOF),
    int("array-slice-size", "4096", LONG, NO_ARRAYS),
    int("array-sparse-kmax", "10", LONG, NO_ARRAYS),
    int("array-sparse-kmin", "5", LONG, NO_ARRAYS),
    int("slowlog-entry-max-argc", "32", LONG, SHORT_ENTRIES),
    int("slowlog-entry-max-string-len", "128", LONG, SHORT_ENTRIES),
    int("stream-idmp-duration", "100", LONG, NO_IDMP),
    int("stream-idmp-maxsize", "100", LONG, NO_IDMP),
    size("replica-full-sync-buffer-limit", "0", NO_REPLICAS),
    int("events-per-io-thread", "2", INT, NO_THREADS),
    int("min-io-threads-avoid-copy-reply", "7", INT, NO_COPIES),
    int("min-string-size-avoid-copy-reply", "16384", INT, NO_COPIES),
    int("min-string-size-avoid-copy-reply-threaded", "65536", INT, NO_COPIES),
    int("prefetch-batch-max-size", "16", 128, NO_THREADS),
    int("lookahead", "16", INT, NO_THREADS),
    int("max-new-connections-per-cycle", "10", 1000, NO_THREADS),
    int("max-new-tls-connections-per-cycle", "1", 1000, NO_THREADS),
    int("active-defrag-cycle-us", "500", 100_000, "active-defrag-max-scan-fields bounds a step"),
    int("rdma-port", "0", PORT, NO_RDMA),
    int("rdma-rx-size", "1048576", INT, NO_RDMA),
    int("rdma-completion-vector", "-1", 1024, NO_RDMA),
    yes_no("cluster-bus-port-protected-mode", "yes", NO_BUS),
    int("cluster-replica-priority", "0", INT, NO_BUS),
    yes_no("off-cpu-tracking", "yes", "SLOWLOG shows no processor time"),
    yes_no("stream-stats", "no", "INFO has no histograms of streams"),
    yes_no("config-rewrite-source-aware", "no", "CONFIG REWRITE has only one way to write"),
    Directive::yes_no("bitmap-default-roaring", "no").hidden().refused(
        "bitmaps are strings here, so a sparse one takes its full length, and a compressed one does \
         not load: store them as strings, and remove the line",
    ),
    Directive::text("backupdirname", "backupdir").hidden().inert(NO_BACKUP),
    int("backup-sealed-ttl", "0", LONG, NO_BACKUP),
    Directive::text("preload-file", "").hidden().refused(
        "the server would start without this data: copy the files into an empty 'dir', as 'From \
         files' in docs/operating/migration.md describes, and remove the line",
    ),
    int("hash-min-template-entries", "0", LONG, NO_TEMPLATES),
    int("hash-max-template-entries", "0", LONG, NO_TEMPLATES),
    int("hash-rdb-load-min-template-entries", "0", LONG, NO_TEMPLATES),
    int("hash-rdb-load-max-template-entries", "0", LONG, NO_TEMPLATES),
    int("hash-rdb-load-template-disassembly-threshold", "0", LONG, NO_TEMPLATES),
    Directive::special("io-threads-client-types", Kind::FlagWords(THREADED_CLIENTS), "all")
        .hidden()
        .inert(NO_THREADS),
    // Redis takes a level, and Valkey the name of an algorithm.
    Directive::text("repl-compression", "0").synonyms(&[("no", "0")]).hidden().inert(NO_COMPRESSION),
    int("repl-compression-max-latency", "100", INT, NO_COMPRESSION),
    yes_no("repl-throttling-enabled", "no", "clients never wait for a slow Redis replica"),
    yes_no("forkless-infrastructure-enabled", "no", NO_FORKS),
    Directive::one_of("forkless-policy", FORKS, "require-fork").hidden().inert(NO_FORKS),
    text("priority-subnets", NO_PRIORITIES),
    int("priority-preemptive-poll-interval-us", "2000", INT, NO_PRIORITIES),
    int("maxclients-reserved", "0", UINT, NO_PRIORITIES),
    int("hotkeys-sampling-percentage", "1", 100, HOT_KEYS),
    int("hotkeys-top-k", "0", 1000, HOT_KEYS),
    int("hotkeys-window-seconds", "1", 300, HOT_KEYS),
    Directive::special("maxmemory-scripts", Kind::SizeOrPercent, "0")
        .hidden()
        .inert("the cache of scripts has a limit of its own"),
    text("tls-groups", "the client chooses among groups that are all strong"),
    text("tls-alt-cert-file", ONE_CERTIFICATE),
    text("tls-alt-key-file", ONE_CERTIFICATE),
    text("tls-alt-key-file-pass", ONE_CERTIFICATE).sensitive(),
    Directive::text("tls-expected-peer-name", "").hidden().refused(
        "certificates are not compared with these names: read 'Names in certificates' in \
         docs/operating/tls-and-users.md, and remove the line",
    ),
    text("req-res-logfile", "it only helps to test Redis and Valkey themselves"),
    Directive::int("client-default-resp", "2", 2, 3)
        .hidden()
        .refused("a client speaks RESP2 until it sends HELLO 3: remove the line"),
];
