//! Directives of Valkey 8 and 9 and of Redis 8 that Redis 7.2 does not have.
//!
//! They are accepted, so that a configuration of these servers works unchanged. CONFIG GET shows
//! them only by their full name, because clients see a Redis 7.2 here.

use super::common::{INT, LONG, NO_REPLICAS, PORT};
use crate::directive::{Directive, Words};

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

const TIMES: Words = &[("legacy", 0), ("iso8601", 1), ("milliseconds", 2)];
const CONFIG_SAVES: Words = &[("sync", 0), ("best-effort", 1)];
const STRICTNESS: Words = &[("strict", 0), ("relaxed", 1)];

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
    int("cluster-ping-interval", "0", INT, NO_BUS),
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
];
