//! The current settings: a typed getter for each directive.
//!
//! Numbers, words and flags are atomics and cost one relaxed load (under 1 ns). Texts and lists are
//! shared slices behind a read lock, for code that is not hot. This module never changes a value by
//! itself: `Config` stores each change here before it calls the hooks.

use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};

use holdfast_engine::job_keys::JobKeys;
use holdfast_engine::keyspace::Evictable;
use parking_lot::RwLock;

use super::types::{BufferLimit, EventFlags, SavePoint};
use super::value::Value;

mod choices;

pub use choices::{
    BusyScope, ClientClass, ClientMode, EvictionPolicy, Exposure, FsyncPolicy, LogFormat, LogLevel,
    Origin, Outage, ShutdownFlags, Supervisor, TlsMode,
};

/// Converts the bits of an atomic to the getter's type.
trait FromBits {
    fn from_bits(bits: u64) -> Self;
}

macro_rules! from_bits {
    ($($type:ty: |$bits:ident| $body:expr;)*) => {
        $(impl FromBits for $type {
            #[inline]
            fn from_bits($bits: u64) -> Self {
                $body
            }
        })*
    };
}

// The table's bounds keep each number within the getter's type, so `as` never truncates.
from_bits! {
    bool: |bits| bits != 0;
    u16: |bits| bits as u16;
    u32: |bits| bits as u32;
    i32: |bits| bits as i32;
    u64: |bits| bits;
    i64: |bits| bits as i64;
    usize: |bits| bits as usize;
    EventFlags: |bits| Self::from_bits(bits as u32);
    EvictionPolicy: |bits| match bits {
        0 => Self::VolatileLru,
        1 => Self::VolatileLfu,
        2 => Self::VolatileRandom,
        3 => Self::VolatileTtl,
        4 => Self::AllKeysLru,
        5 => Self::AllKeysLfu,
        6 => Self::AllKeysRandom,
        8 => Self::VolatileLrm,
        9 => Self::AllKeysLrm,
        _ => Self::NoEviction,
    };
    LogLevel: |bits| match bits {
        0 => Self::Debug,
        1 => Self::Verbose,
        2 => Self::Notice,
        3 => Self::Warning,
        _ => Self::Nothing,
    };
    LogFormat: |bits| match bits {
        1 => Self::Json,
        2 => Self::Logfmt,
        _ => Self::Text,
    };
    Exposure: |bits| match bits {
        1 => Self::Yes,
        2 => Self::Local,
        _ => Self::No,
    };
    FsyncPolicy: |bits| match bits {
        1 => Self::Always,
        2 => Self::EverySecond,
        _ => Self::No,
    };
    TlsMode: |bits| match bits {
        1 => Self::Yes,
        2 => Self::Optional,
        _ => Self::No,
    };
    ClientMode: |bits| match bits {
        1 => Self::Standalone,
        _ => Self::Cluster,
    };
    Outage: |bits| match bits {
        1 => Self::Disconnect,
        _ => Self::Error,
    };
    BusyScope: |bits| match bits {
        1 => Self::All,
        _ => Self::Keys,
    };
    Supervisor: |bits| match bits {
        1 => Self::Upstart,
        2 => Self::Systemd,
        3 => Self::Auto,
        _ => Self::None,
    };
    ShutdownFlags: |bits| Self {
        save: bits & 1 != 0,
        nosave: bits & 2 != 0,
        now: bits & 4 != 0,
        force: bits & 8 != 0,
    };
}

macro_rules! settings {
    (
        numbers { $($(#[$doc:meta])* $number:ident: $type:ty = $name:literal,)* }
        texts { $($(#[$text_doc:meta])* $text:ident = $text_name:literal,)* }
    ) => {
        /// The current settings.
        #[derive(Debug, Default)]
        pub struct Settings {
            $($number: AtomicU64,)*
            $($text: RwLock<Arc<[u8]>>,)*
            lists: Lists,
        }

        impl Settings {
            $($(#[$doc])*
            #[inline]
            #[must_use]
            pub fn $number(&self) -> $type {
                <$type as FromBits>::from_bits(self.$number.load(Relaxed))
            })*

            $($(#[$text_doc])*
            #[must_use]
            pub fn $text(&self) -> Arc<[u8]> {
                Arc::clone(&self.$text.read())
            })*

            /// Stores the value of the directive `name`.
            pub(super) fn store(&self, name: &str, value: &Value) {
                match name {
                    $($name => self.$number.store(value.bits(), Relaxed),)*
                    $($text_name => *self.$text.write() = value.as_text().into(),)*
                    _ => self.lists.store(name, value),
                }
            }

            /// The directives that have one of the getters above.
            #[cfg(test)]
            pub(super) const NAMES: &[&str] = &[$($name,)* $($text_name,)*];
        }
    };
}

settings! {
    numbers {
        /// TCP port, 0 for none.
        port: u16 = "port",
        /// TCP port for TLS, 0 for none.
        tls_port: u16 = "tls-port",
        /// Whether MIGRATE connects with TLS.
        tls_cluster: bool = "tls-cluster",
        /// Whether clients must have a certificate.
        tls_auth_clients: TlsMode = "tls-auth-clients",
        /// Whether the common name of a client's certificate is the user that it logs in as.
        tls_auth_clients_user: bool = "tls-auth-clients-user",
        /// Whether members connect to one another with TLS.
        raft_tls: TlsMode = "raft-tls",
        /// Port for metrics, health checks and the console; 0 for none.
        admin_port: u16 = "admin-port",
        /// Whether the admin port answers only health checks without TLS.
        admin_tls_only: bool = "admin-tls-only",
        /// Whether the server goes to the background.
        daemonize: bool = "daemonize",
        /// The form of a log line.
        log_format: LogFormat = "log-format",
        /// Whether the log also goes to the system's log.
        syslog_enabled: bool = "syslog-enabled",
        /// The facility for the system's log, times 8 as in its messages.
        syslog_facility: u32 = "syslog-facility",
        /// Length of the kernel's queue of pending connections.
        tcp_backlog: u32 = "tcp-backlog",
        /// Whether this node replicates through Raft.
        raft: bool = "raft",
        /// What a member of a cluster tells its clients that it is.
        raft_client_mode: ClientMode = "raft-client-mode",
        /// What a client gets if the cluster cannot serve its command.
        raft_outage: Outage = "raft-outage",
        /// Port for the other members; 0 means the client port plus 10,000.
        raft_port: u16 = "raft-port",
        /// A follower that hears nothing from a leader for this long starts an election.
        raft_election_timeout_ms: u64 = "raft-election-timeout",
        /// How long a command waits for the cluster, ms.
        raft_wait_timeout_ms: u64 = "raft-wait-timeout",
        /// The least time between two comparisons of the members' data, seconds; 0 for none.
        raft_compare_interval_s: u64 = "raft-compare-interval",
        /// Bytes appended to the Raft log after which a new snapshot is made.
        raft_snapshot_log_size: u64 = "raft-snapshot-log-size",
        /// Whether READONLY clients of a follower read its own, perhaps stale, data.
        raft_stale_reads: bool = "raft-stale-reads",
        /// The number of nodes; 0 for that of the peers.
        raft_expect_configured: usize = "raft-expect",
        /// The number of Raft groups at the founding.
        raft_groups: usize = "raft-groups",
        /// The silence after which a member is replaced, seconds; 0 for never.
        raft_replace_after_s: u64 = "raft-replace-after",
        /// The bytes above which a group is split; 0 for never.
        raft_split_size: u64 = "raft-split-size",
        /// Whether the autopilot is paused.
        raft_autopilot_paused: bool = "raft-autopilot-paused",
        /// Until when an operator's transfer holds against `raft-preferred-zone`.
        raft_preferred_zone_paused_until_ms: i64 = "raft-preferred-zone-paused-until",
        /// How far the backup may be behind, seconds.
        backup_lag_s: u64 = "backup-lag",
        /// The time between its snapshots, seconds.
        backup_interval_s: u64 = "backup-interval",
        /// How far back it reaches, seconds; 0 for no limit.
        backup_retention_s: u64 = "backup-retention",
        /// How many nodes hold each Raft group but group 0.
        raft_replicas: u32 = "raft-replicas",
        /// Whether a command or transaction in a cluster may name keys of several slots.
        cross_slot: bool = "cross-slot",
        /// Whether a leader answers reads by its lease.
        raft_lease_reads: bool = "raft-lease-reads",
        /// Whether a pipeline takes effect in its order across Raft groups.
        raft_ordered_pipelines: bool = "raft-ordered-pipelines",
        /// Whether this node answers SENTINEL.
        sentinel: bool = "sentinel",
        /// A further port, on which this node says that it is a Sentinel; 0 for none.
        sentinel_port: u16 = "sentinel-port",
        /// Seconds between keep-alive probes, 0 for none.
        tcp_keepalive_s: u32 = "tcp-keepalive",
        /// Seconds after which an idle client is disconnected, 0 for never.
        timeout_s: u32 = "timeout",
        /// Mode of the Unix socket, 0 to leave it to the umask.
        unixsocketperm: u32 = "unixsocketperm",
        /// Whether transparent huge pages are disabled for the process.
        disable_thp: bool = "disable-thp",
        /// Whether remote clients are refused while no password is set.
        protected_mode: bool = "protected-mode",
        /// Threads as configured; 0 means automatic, see
        /// [`worker_threads`](Settings::worker_threads).
        worker_threads_configured: usize = "worker-threads",
        /// How many of them serve clients whatever the load.
        worker_threads_min: usize = "worker-threads-min",
        /// How the service manager is notified that the server is ready.
        supervised: Supervisor = "supervised",
        /// How much is logged.
        loglevel: LogLevel = "loglevel",
        /// Number of databases for SELECT.
        databases: u32 = "databases",
        /// What SIGINT does.
        shutdown_on_sigint: ShutdownFlags = "shutdown-on-sigint",
        /// What SIGTERM does.
        shutdown_on_sigterm: ShutdownFlags = "shutdown-on-sigterm",
        /// Seconds that a leader that ends may take to hand leadership over.
        shutdown_timeout_s: u32 = "shutdown-timeout",
        /// Who may change protected directives.
        enable_protected_configs: Exposure = "enable-protected-configs",
        /// Who may use DEBUG.
        enable_debug_command: Exposure = "enable-debug-command",
        /// Maximum number of client connections.
        maxclients: u32 = "maxclients",
        /// Maximum number of unparsed bytes per client.
        client_query_buffer_limit: usize = "client-query-buffer-limit",
        /// Maximum length of a bulk string, and so of a string value.
        proto_max_bulk_len: usize = "proto-max-bulk-len",
        /// Which keyspace events are published.
        notify_keyspace_events: EventFlags = "notify-keyspace-events",
        /// Maximum number of keys in the invalidation table, 0 for no limit.
        tracking_table_max_keys: usize = "tracking-table-max-keys",
        /// Bytes, 0 for no limit.
        maxmemory: u64 = "maxmemory",
        /// Bytes, or a percentage of `maxmemory` if negative; 0 for no limit.
        maxmemory_clients: i64 = "maxmemory-clients",
        /// What to evict.
        maxmemory_policy: EvictionPolicy = "maxmemory-policy",
        /// What to evict of `evictable-keys` under `noeviction`.
        evictable_keys_policy: EvictionPolicy = "evictable-keys-policy",
        /// Number of keys sampled for each eviction.
        maxmemory_samples: usize = "maxmemory-samples",
        /// 0 to 100: how long an eviction may hold up a command.
        maxmemory_eviction_tenacity: u32 = "maxmemory-eviction-tenacity",
        /// Whether values are moved out of sparse pages.
        activedefrag: bool = "activedefrag",
        /// Less waste than this is left alone.
        defrag_ignore_bytes: u64 = "active-defrag-ignore-bytes",
        /// Waste at which defragmentation begins.
        defrag_lower_percent: u64 = "active-defrag-threshold-lower",
        /// Waste at which it makes its greatest effort.
        defrag_upper_percent: u64 = "active-defrag-threshold-upper",
        /// Its least share of one processor.
        defrag_cycle_min_percent: u64 = "active-defrag-cycle-min",
        /// Its greatest share.
        defrag_cycle_max_percent: u64 = "active-defrag-cycle-max",
        /// Allocations that it looks at in one step.
        defrag_max_scan_fields: usize = "active-defrag-max-scan-fields",
        /// How slowly the access frequency of a key grows.
        lfu_log_factor: u32 = "lfu-log-factor",
        /// Minutes without a use after which the access frequency decreases by one; 0 for never.
        lfu_decay_time_min: u32 = "lfu-decay-time",
        /// The major version of Redis that the server reports, 7 or 8.
        compat_version: u32 = "compat-version",
        /// 1 to 10: share of time given to active expiry.
        active_expire_effort: u32 = "active-expire-effort",
        /// Rounds of periodic work per second, 1 to 500.
        hz: u32 = "hz",
        /// Milliseconds after which a running script makes other clients get BUSY, 0 for never.
        busy_reply_threshold_ms: u64 = "busy-reply-threshold",
        /// Which clients get BUSY while a script runs for too long.
        busy_reply_scope: BusyScope = "busy-reply-scope",
        /// Lua instructions a script may run, 0 for no limit.
        lua_instruction_limit: u64 = "lua-instruction-limit",
        /// Maximum size of a script's heap in bytes, 0 for no limit.
        lua_memory_limit: usize = "lua-memory-limit",
        /// Maximum number of fields of a hash stored as a listpack.
        hash_max_listpack_entries: usize = "hash-max-listpack-entries",
        /// Maximum length in bytes of a field or value in a listpack.
        hash_max_listpack_value: usize = "hash-max-listpack-value",
        /// Maximum entries of a list node if positive; -1 to -5 mean 4 to 64 KiB.
        list_max_listpack_size: i32 = "list-max-listpack-size",
        /// Maximum number of members of a set stored as integers.
        set_max_intset_entries: usize = "set-max-intset-entries",
        /// Maximum number of members of a set stored as a listpack.
        set_max_listpack_entries: usize = "set-max-listpack-entries",
        /// Maximum length in bytes of a member in a listpack.
        set_max_listpack_value: usize = "set-max-listpack-value",
        /// Maximum number of members of a sorted set stored as a listpack.
        zset_max_listpack_entries: usize = "zset-max-listpack-entries",
        /// Maximum length in bytes of a member in a listpack.
        zset_max_listpack_value: usize = "zset-max-listpack-value",
        /// Maximum size in bytes of a stream node, 0 for no limit.
        stream_node_max_bytes: usize = "stream-node-max-bytes",
        /// Maximum number of entries of a stream node, 0 for no limit.
        stream_node_max_entries: usize = "stream-node-max-entries",
        /// Maximum size in bytes of a sparse HyperLogLog.
        hll_sparse_max_bytes: usize = "hll-sparse-max-bytes",
        /// Microseconds from which a command is logged as slow; negative for never.
        slowlog_log_slower_than_us: i64 = "slowlog-log-slower-than",
        /// Maximum number of entries of the slow log.
        slowlog_max_len: usize = "slowlog-max-len",
        /// Bytes from which COMMANDLOG logs a request; -1 for never.
        large_request_len_min: i64 = "commandlog-request-larger-than",
        /// Bytes from which COMMANDLOG logs a reply; -1 for never.
        large_reply_len_min: i64 = "commandlog-reply-larger-than",
        /// Maximum number of entries of the log of large requests.
        large_requests_max: usize = "commandlog-large-request-max-len",
        /// Maximum number of entries of the log of large replies.
        large_replies_max: usize = "commandlog-large-reply-max-len",
        /// Whether processor time and network bytes are counted for each hash slot.
        cluster_slot_stats_enabled: bool = "cluster-slot-stats-enabled",
        /// Milliseconds from which an event is recorded by the latency monitor, 0 for never.
        latency_monitor_threshold_ms: u64 = "latency-monitor-threshold",
        /// Whether commands are recorded in histograms.
        latency_tracking: bool = "latency-tracking",
        /// Whether new users may use all channels.
        acl_pubsub_default: bool = "acl-pubsub-default",
        /// Maximum number of entries of ACL LOG.
        acllog_max_len: usize = "acllog-max-len",
        /// Whether the quarantine of locks also applies to SET NX PX.
        lock_quarantine_all: bool = "lock-quarantine-scope",
        /// Lower bound of the tokens given out.
        lock_token_floor: u64 = "lock-token-floor",
        /// When the last lock ends that a restore or a promotion has lost, as a Unix time; 0 if there was none.
        lost_locks_end_ms: u64 = "lost-locks-end",
        /// When the last delayed message of the source is due, as a Unix time; 0 if it has none.
        source_messages_due_ms: u64 = "source-messages-due",
        /// Whether writes go to the journal.
        appendonly: bool = "appendonly",
        /// When the journal is synced.
        appendfsync: FsyncPolicy = "appendfsync",
        /// Growth of the journal in percent after which it is rewritten, 0 for never.
        auto_aof_rewrite_percentage: u64 = "auto-aof-rewrite-percentage",
        /// Minimum size of the journal in bytes for an automatic rewrite.
        auto_aof_rewrite_min_size: u64 = "auto-aof-rewrite-min-size",
        /// Whether the server starts if the journal ends in a torn record, which is then dropped.
        aof_load_truncated: bool = "aof-load-truncated",
        /// Whether long strings are compressed in RDB files.
        rdbcompression: bool = "rdbcompression",
        /// Whether RDB files end in a checksum.
        rdbchecksum: bool = "rdbchecksum",
        /// Whether writes are refused after a background save has failed.
        stop_writes_on_bgsave_error: bool = "stop-writes-on-bgsave-error",
        /// Number of Redis replicas needed for writes. Holdfast has no such replicas.
        min_replicas_to_write: u32 = "min-replicas-to-write",
        /// Whether clients may not write while this server is a replica.
        replica_read_only: bool = "replica-read-only",
        /// Whether a replica answers reads while it has no link to its source.
        replica_serve_stale_data: bool = "replica-serve-stale-data",
        /// The rank of this replica when Sentinel chooses a master; 0 for never.
        replica_priority: u32 = "replica-priority",
        /// Whether Sentinel names this replica to its clients.
        replica_announced: bool = "replica-announced",
        /// Whether files and snapshots of Redis are loaded without the keys of modules.
        rdb_skip_modules: bool = "rdb-skip-modules",
        /// Seconds of silence after which the connection to the source is given up.
        repl_timeout_s: u32 = "repl-timeout",
        /// Seconds between two signs of life for replicas.
        repl_ping_s: u32 = "repl-ping-replica-period",
        /// Bytes of changes that are kept for replicas that come back.
        repl_backlog_size: u64 = "repl-backlog-size",
        /// Seconds after the last replica for which changes are kept; 0 for ever.
        repl_backlog_ttl_s: u64 = "repl-backlog-ttl",
        /// Whether the connection to the source uses TLS.
        tls_replication: bool = "tls-replication",
    }
    texts {
        /// The password of the default user, empty for none.
        requirepass = "requirepass",
        /// What requests to the admin port prove themselves with, empty for none.
        admin_token = "admin-token",
        /// A secret for the admin port that only reads the metrics, empty for none.
        metrics_token = "metrics-token",
        /// The user with which a replica logs in to its source, empty for `default`.
        masteruser = "masteruser",
        /// The password with which a replica logs in to its source, empty for none.
        masterauth = "masterauth",
        /// The file that holds the users, empty for none.
        aclfile = "aclfile",
        /// `auto`, `no` or milliseconds.
        lock_quarantine = "lock-quarantine",
        /// The server's certificate, empty for none.
        tls_cert_file = "tls-cert-file",
        /// The key of the server's certificate.
        tls_key_file = "tls-key-file",
        /// The certificate for connections to other servers, empty to use the server's.
        tls_client_cert_file = "tls-client-cert-file",
        /// The key of that certificate.
        tls_client_key_file = "tls-client-key-file",
        /// The file of the trusted authorities, empty for none.
        tls_ca_cert_file = "tls-ca-cert-file",
        /// The directory of the trusted authorities, empty for none.
        tls_ca_cert_dir = "tls-ca-cert-dir",
        /// Protocol versions, separated by spaces, empty for all.
        tls_protocols = "tls-protocols",
        /// Suites of TLS 1.3, separated by colons, empty for all.
        tls_ciphersuites = "tls-ciphersuites",
        /// The secret that members of a cluster authenticate with.
        raft_secret = "raft-secret",
        /// A second secret that other members may have, empty for none.
        raft_secret_alternate = "raft-secret-alternate",
        /// The host announced to other members; empty to use the connection's address.
        raft_announce = "raft-announce",
        /// The zone of this node, empty for none.
        availability_zone = "availability-zone",
        /// The zone that should lead, empty for none.
        raft_preferred_zone = "raft-preferred-zone",
        /// Where the backup is, empty for none.
        backup_url = "backup-url",
        /// Its S3 server, empty for the default.
        backup_endpoint = "backup-endpoint",
        /// Its region, empty for the default.
        backup_region = "backup-region",
        /// The file of its key, empty for none.
        backup_key_file = "backup-key-file",
        /// The source of a cluster, and the position up to which its changes are applied.
        replicaof_state = "replicaof-state",
        /// Whether the leader of a cluster is connected to the source.
        replicaof_link = "replicaof-link",
        /// The other side of the last migration's cut-over.
        last_cut_over = "last-cut-over",
        /// How far the founder of a cluster is with the keys of its backup.
        restore_state = "restore-state",
        /// The name of the service in SENTINEL.
        sentinel_master_name = "sentinel-master-name",
        /// Path of the Unix socket, empty for none.
        unixsocket = "unixsocket",
        /// Path of the process id file, empty for none.
        pidfile = "pidfile",
        /// Path of the log, empty for standard output.
        logfile = "logfile",
        /// The program's name in the system's log.
        syslog_ident = "syslog-ident",
        /// The working directory, absolute.
        dir_bytes = "dir",
        /// Name of the RDB file within `dir`.
        dbfilename = "dbfilename",
        /// Prefix of the journal's file names.
        appendfilename = "appendfilename",
        /// The journal's directory within `dir`.
        appenddirname = "appenddirname",
    }
}

#[derive(Debug, Default)]
struct Lists {
    bind: RwLock<Arc<[String]>>,
    admin_bind: RwLock<Arc<[String]>>,
    peers: RwLock<Arc<[String]>>,
    join: RwLock<Arc<[String]>>,
    spread: RwLock<Vec<Vec<u8>>>,
    save: RwLock<Arc<[SavePoint]>>,
    percentiles: RwLock<Arc<[f64]>>,
    evictable: RwLock<Arc<Evictable>>,
    redelivered: RwLock<Arc<JobKeys>>,
    /// Atomics instead of a lock, because every write to a socket may read them.
    limits: [[AtomicU64; 3]; 3],
}

impl Lists {
    fn store(&self, name: &str, value: &Value) {
        match (name, value) {
            ("bind", Value::Addresses(list)) => *self.bind.write() = list.as_slice().into(),
            ("admin-bind", Value::Addresses(list)) => {
                *self.admin_bind.write() = list.as_slice().into()
            }
            ("raft-join", Value::Addresses(list)) => *self.join.write() = list.as_slice().into(),
            ("raft-peers", Value::Addresses(list)) => *self.peers.write() = list.as_slice().into(),
            ("raft-spread-keys", Value::Patterns(list)) => self.spread.write().clone_from(list),
            ("save", Value::SavePoints(points)) => *self.save.write() = points.as_slice().into(),
            (_, Value::Percentiles(list)) => *self.percentiles.write() = list.as_slice().into(),
            ("redeliver-keys", Value::Patterns(list)) => {
                *self.redelivered.write() = Arc::new(JobKeys::new(list));
            }
            (_, Value::Patterns(list)) => *self.evictable.write() = Arc::new(Evictable::new(list)),
            (_, Value::BufferLimits(limits)) => {
                for (words, limit) in self.limits.iter().zip(limits) {
                    words[0].store(limit.hard_bytes, Relaxed);
                    words[1].store(limit.soft_bytes, Relaxed);
                    words[2].store(limit.soft_seconds, Relaxed);
                }
            }
            _ => {}
        }
    }
}

impl Settings {
    /// Whether a command that has run for this long belongs in SLOWLOG.
    #[inline]
    #[must_use]
    pub fn is_for_slowlog(&self, took_us: u64) -> bool {
        u64::try_from(self.slowlog_log_slower_than_us()).is_ok_and(|least_us| took_us >= least_us)
    }

    /// Whether it belongs in SLOWLOG or LATENCY.
    #[inline]
    #[must_use]
    pub fn is_slow(&self, took_us: u64) -> bool {
        let threshold_ms = self.latency_monitor_threshold_ms();
        self.is_for_slowlog(took_us) || threshold_ms > 0 && took_us >= threshold_ms * 1000
    }

    /// Number of threads that serve connections: as configured, else the number of cores minus one,
    /// but at least 2. A slow command must leave a thread for the others, and on two cores a single
    /// thread would lose its share of the processor to a busy client.
    #[must_use]
    pub fn worker_threads(&self) -> usize {
        /// Finding it out reads several files, and no thread is added after the start.
        static AUTOMATIC: std::sync::LazyLock<usize> = std::sync::LazyLock::new(|| {
            std::thread::available_parallelism().map_or(1, |n| n.get() - 1).max(2)
        });
        match self.worker_threads_configured() {
            0 => *AUTOMATIC,
            n => n,
        }
    }

    /// Addresses to listen on, unresolved. `*` and `::*` mean all interfaces; an address that
    /// begins with `-` may be missing on this machine.
    #[must_use]
    pub fn bind(&self) -> Arc<[String]> {
        Arc::clone(&self.lists.bind.read())
    }

    /// The addresses of the admin port, in the form of [`Settings::bind`].
    #[must_use]
    pub fn admin_bind(&self) -> Arc<[String]> {
        Arc::clone(&self.lists.admin_bind.read())
    }

    /// `raft-peers`
    #[must_use]
    pub fn raft_peers(&self) -> Arc<[String]> {
        Arc::clone(&self.lists.peers.read())
    }

    /// `raft-join`
    #[must_use]
    pub fn raft_join(&self) -> Arc<[String]> {
        Arc::clone(&self.lists.join.read())
    }

    /// `raft-spread-keys`, sorted.
    #[must_use]
    pub fn raft_spread_keys(&self) -> Vec<Vec<u8>> {
        self.lists.spread.read().clone()
    }

    /// The number of nodes that `raft-peers` stands for.
    #[must_use]
    pub fn raft_expect(&self) -> usize {
        self.raft_expect_configured().max(self.raft_peers().len())
    }

    /// `availability-zone`, as one short line.
    #[must_use]
    pub fn zone(&self) -> String {
        short_line(&self.availability_zone())
    }

    /// `raft-preferred-zone`, in the same form.
    #[must_use]
    pub fn preferred_zone(&self) -> String {
        short_line(&self.raft_preferred_zone())
    }

    /// The save points.
    #[must_use]
    pub fn save_points(&self) -> Arc<[SavePoint]> {
        Arc::clone(&self.lists.save.read())
    }

    /// The percentiles shown by INFO latencystats.
    #[must_use]
    pub fn latency_percentiles(&self) -> Arc<[f64]> {
        Arc::clone(&self.lists.percentiles.read())
    }

    /// The policy that chooses the keys to evict.
    #[must_use]
    pub fn eviction_policy(&self) -> EvictionPolicy {
        match self.maxmemory_policy() {
            EvictionPolicy::NoEviction => self.evictable_keys_policy(),
            policy => policy,
        }
    }

    /// The bytes that all clients together may use, if `maxmemory-clients` sets a limit.
    #[inline]
    #[must_use]
    pub fn clients_bytes_max(&self) -> Option<usize> {
        /// As in Redis, so that a mistaken limit still lets an operator in.
        const BYTES_MIN: u64 = 128 << 10;
        let bytes = match self.maxmemory_clients() {
            percent @ ..0 => self.maxmemory().saturating_mul(percent.unsigned_abs()) / 100,
            bytes => bytes.unsigned_abs(),
        };
        (bytes > 0).then(|| usize::try_from(bytes.max(BYTES_MIN)).unwrap_or(usize::MAX))
    }

    /// The keys to which eviction is limited.
    #[must_use]
    pub fn evictable_keys(&self) -> Arc<Evictable> {
        Arc::clone(&self.lists.evictable.read())
    }

    /// The keys that hold jobs.
    #[must_use]
    pub fn redeliver_keys(&self) -> Arc<JobKeys> {
        Arc::clone(&self.lists.redelivered.read())
    }

    /// The output buffer limit of a class of clients.
    #[must_use]
    pub fn output_buffer_limit(&self, class: ClientClass) -> BufferLimit {
        let words = &self.lists.limits[match class {
            ClientClass::Normal => 0,
            ClientClass::Replica => 1,
            ClientClass::PubSub => 2,
        }];
        BufferLimit {
            hard_bytes: words[0].load(Relaxed),
            soft_bytes: words[1].load(Relaxed),
            soft_seconds: words[2].load(Relaxed),
        }
    }

    /// The working directory.
    #[must_use]
    pub fn dir(&self) -> PathBuf {
        path(&self.dir_bytes())
    }

    /// The directory of a node's Raft files.
    #[must_use]
    pub fn raft_dir(&self) -> PathBuf {
        self.dir().join("raft")
    }
}

/// A text setting as a path.
#[must_use]
pub fn path(bytes: &[u8]) -> PathBuf {
    use std::os::unix::ffi::OsStrExt;
    PathBuf::from(std::ffi::OsStr::from_bytes(bytes))
}

fn short_line(text: &[u8]) -> String {
    String::from_utf8_lossy(text).chars().filter(|letter| !letter.is_control()).take(255).collect()
}
