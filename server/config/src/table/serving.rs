//! Directives of listeners, the process, clients, TLS and monitoring.

use super::common::{INT, LONG, MEGABYTE, NO_CRASH_LOG, NO_REPLICAS, PORT, TLS_MODES, UINT};
use crate::directive::{Directive, Kind, Words};
use crate::value::Value;

const NO_ENCRYPTED_KEYS: &str = "encrypted keys cannot be read: decrypt the key with 'openssl pkey \
    -in FILE -out NEWFILE', let only the server read it, and remove this line";
const NO_TLS_SESSIONS: &str = "rustls decides how sessions are resumed";
const NO_MODULES: &str = "modules cannot be loaded";
const NO_PINNING: &str = "threads are not pinned to cores; use taskset or systemd's CPUAffinity";
const NO_TITLE: &str = "the process title is the command line, without its secrets";

const LOG_LEVELS: Words =
    &[("debug", 0), ("verbose", 1), ("notice", 2), ("warning", 3), ("nothing", 4)];
const LOG_FORMATS: Words = &[("text", 0), ("legacy", 0), ("json", 1), ("logfmt", 2)];
const SUPERVISORS: Words = &[("upstart", 1), ("systemd", 2), ("auto", 3), ("no", 0)];
const EXPOSURE: Words = &[("no", 0), ("yes", 1), ("local", 2)];
const SHUTDOWN: Words = &[("default", 0), ("save", 1), ("nosave", 2), ("now", 4), ("force", 8)];
/// Valkey's words for a node of its cluster. A member hands its leadership over in any case.
const SHUTDOWN_OF_VALKEY: &[(&str, &str)] = &[("safe", "default"), ("failover", "default")];
const SLOT_STATS: Words = &[("no", 0), ("yes", 1)];
const OOM: Words = &[("no", 0), ("yes", 1), ("relative", 1), ("absolute", 2)];
const TLS_USER: Words = &[("off", 0), ("CN", 1)];
const PUBSUB_DEFAULT: Words = &[("allchannels", 1), ("resetchannels", 0)];
const FACILITIES: Words = &[
    ("user", 8),
    ("local0", 128),
    ("local1", 136),
    ("local2", 144),
    ("local3", 152),
    ("local4", 160),
    ("local5", 168),
    ("local6", 176),
    ("local7", 184),
];

pub(super) const NETWORK: &[Directive] = &[
    Directive::special("bind", Kind::Addresses, "* -::*")
        .by_hook()
        .common()
        .example("127.0.0.1 -::1")
        .about(
            "Addresses to listen on. '*' is every IPv4 interface and '::*' every IPv6 one. An \
             address with '-' before it is skipped if this machine does not have it.",
        ),
    Directive::int("port", "6379", 0, PORT).by_hook().common().about("TCP port, 0 for none."),
    Directive::int("admin-port", "0", 0, PORT)
        .immutable()
        .common()
        .example("9121")
        .about("HTTP port for metrics, health checks and the console, 0 for none."),
    Directive::special("admin-bind", Kind::Addresses, "127.0.0.1")
        .immutable()
        .about("Addresses of the admin port, written as in bind."),
    Directive::yes_no("admin-tls-only", "no")
        .immutable()
        .about("Demand HTTPS at the admin port, except for health checks. It needs tls-cert-file."),
    Directive::text("admin-token", "").sensitive().common().about(
        "Secret for the admin port. Requests send it as 'Authorization: Bearer SECRET', or \
             use Basic authentication as an ACL user. It stands for the user 'default'.",
    ),
    Directive::text("metrics-token", "").sensitive().about(
        "Secret that can only read /metrics at the admin port. Give this one to Prometheus, not \
             admin-token.",
    ),
    Directive::int("tcp-backlog", "511", 0, INT).immutable().about(
        "Connections that the kernel queues until they are accepted. net.core.somaxconn \
             caps it.",
    ),
    Directive::int("tcp-keepalive", "300", 0, INT).about(
        "Seconds between probes that detect dead peers, 0 for none. Unless it is 0, a member of a \
             cluster also probes a few connections of each client host every second, and all of \
             them while none answers, to notice a cut link.",
    ),
    Directive::int("timeout", "0", 0, INT).common().about(
        "Disconnect clients after this many idle seconds, 0 for never. Blocked, paused and \
             subscribed clients stay, as do monitors and replicas.",
    ),
    Directive::text("unixsocket", "")
        .immutable()
        .common()
        .example("/run/holdfast/holdfast.sock")
        .about("Also listen on a Unix socket at this path."),
    Directive::special("unixsocketperm", Kind::Octal(0, 0o777), "0")
        .immutable()
        .example("770")
        .about("File mode of the Unix socket, 0 to leave it to the umask."),
    Directive::yes_no("protected-mode", "yes")
        .common()
        .about("Refuse remote clients while no password is set."),
    Directive::text("bind-source-addr", "").inert(NO_REPLICAS),
    Directive::int("socket-mark-id", "0", 0, UINT)
        .immutable()
        .inert("sockets are not marked; use cgroup or network namespace rules of the systemd unit"),
    Directive::int("worker-threads", "0", 0, 1024).by_hook().common().about(
        "Maximum number of threads that serve clients. 0 means one less than there are \
             cores, and at least 2. The server uses as many of them as the load needs.",
    ),
    Directive::int("worker-threads-min", "1", 1, 1024).about(
        "Threads that serve clients whatever the load. More are used while these are busy for over \
             half of their time, but never all cores.",
    ),
    Directive::int("io-threads", "1", 1, 256)
        .immutable()
        .inert("every connection is already served by worker-threads threads"),
    Directive::yes_no("io-threads-do-reads", "no")
        .immutable()
        .inert("every connection is already served by worker-threads threads"),
];

pub(super) const GENERAL: &[Directive] = &[
    Directive::yes_no("daemonize", "no")
        .immutable()
        .about("Run in the background. Not needed under systemd or in a container."),
    Directive::one_of("supervised", SUPERVISORS, "no").immutable().example("auto").about(
        "Service manager to notify when the server is ready. A systemd unit with \
             Type=notify needs 'systemd' or 'auto'. With 'upstart', nobody is notified.",
    ),
    Directive::text("pidfile", "")
        .immutable()
        .example("/run/holdfast/holdfast.pid")
        .about("File that holds the process id while the server runs."),
    Directive::one_of("loglevel", LOG_LEVELS, "notice").common().about("How much is logged."),
    Directive::text("logfile", "").immutable().common().about(
        "Path of the log, empty for standard output. The file is opened for each line, so \
             logrotate needs no signal.",
    ),
    Directive::one_of("log-format", LOG_FORMATS, "text")
        .about("Format of log lines. 'text' is that of Redis."),
    Directive::yes_no("syslog-enabled", "no").immutable().about("Also send the log to syslog."),
    Directive::text("syslog-ident", "redis")
        .immutable()
        .example("holdfast")
        .about("Program name in syslog."),
    Directive::one_of("syslog-facility", FACILITIES, "local0")
        .immutable()
        .about("Facility in syslog."),
    Directive::yes_no("crash-log-enabled", "yes").inert(NO_CRASH_LOG),
    Directive::yes_no("crash-memcheck-enabled", "yes").inert(NO_CRASH_LOG),
    Directive::int("compat-version", "7", 7, 8).set_by_log().about(
        "Redis version reported to clients: 7 for 7.4.0, 8 for 8.0.0. With 8, XINFO and the \
             coordinates of GEOPOS and related commands also follow Redis 8.",
    ),
    Directive::int("databases", "16", 1, INT)
        .immutable()
        .common()
        .about("Number of databases. It must be the same on all members of a cluster."),
    Directive::yes_no("always-show-logo", "no").immutable().inert("there is no logo"),
    Directive::yes_no("set-proc-title", "yes").immutable().inert(NO_TITLE),
    Directive::text("proc-title-template", "{title} {listen-addr} {server-mode}")
        .check(title_template)
        .inert(NO_TITLE),
    Directive::text("locale-collate", "").inert("strings are compared as bytes"),
    Directive::text("ignore-warnings", "").inert("there are no warnings to ignore"),
    Directive::yes_no("disable-thp", "yes")
        .immutable()
        .about("Disable transparent huge pages for this process."),
    Directive::one_of("oom-score-adj", OOM, "no")
        .inert("the score is left to systemd's OOMScoreAdjust"),
    Directive::special("oom-score-adj-values", Kind::OomScores, "0 200 800")
        .inert("the score is left to systemd's OOMScoreAdjust"),
    Directive::text("server_cpulist", "").alias("server-cpulist").immutable().inert(NO_PINNING),
    Directive::text("bio_cpulist", "").alias("bio-cpulist").immutable().inert(NO_PINNING),
    Directive::text("aof_rewrite_cpulist", "")
        .alias("aof-rewrite-cpulist")
        .immutable()
        .inert(NO_PINNING),
    Directive::text("bgsave_cpulist", "").alias("bgsave-cpulist").immutable().inert(NO_PINNING),
    Directive::special("shutdown-on-sigint", Kind::FlagWords(SHUTDOWN), "default")
        .synonyms(SHUTDOWN_OF_VALKEY)
        .check(save_xor_nosave)
        .about("What SIGINT does. 'default' saves if there are save rules."),
    Directive::special("shutdown-on-sigterm", Kind::FlagWords(SHUTDOWN), "default")
        .synonyms(SHUTDOWN_OF_VALKEY)
        .check(save_xor_nosave)
        .about("What SIGTERM does. 'default' saves if there are save rules."),
    Directive::int("shutdown-timeout", "10", 0, INT)
        .about("Seconds that a stopping node may take to transfer leadership and answer clients."),
    Directive::one_of("enable-protected-configs", EXPOSURE, "no")
        .immutable()
        .about("Who may CONFIG SET dir and dbfilename. 'local' means clients on this machine."),
    Directive::one_of("enable-debug-command", EXPOSURE, "no")
        .immutable()
        .about("Who may use DEBUG. 'local' means clients on this machine."),
    Directive::one_of("enable-module-command", EXPOSURE, "no").immutable().inert(NO_MODULES),
];

pub(super) const CLIENTS: &[Directive] = &[
    Directive::text("requirepass", "")
        .sensitive()
        .shared()
        .common()
        .example("\"correct horse battery staple\"")
        .about("Password of the default user. Guessing is fast, so choose a long one."),
    Directive::int("maxclients", "10000", 1, UINT).common().about(
        "Maximum number of client connections. Further clients get an error and are \
             disconnected.",
    ),
    Directive::size("client-query-buffer-limit", "1073741824", MEGABYTE, LONG)
        .example("1gb")
        .about("Maximum bytes of unparsed input per client."),
    Directive::special(
        "client-output-buffer-limit",
        Kind::BufferLimits,
        "normal 0 0 0 slave 268435456 67108864 60 pubsub 33554432 8388608 60",
    )
    .example("pubsub 32mb 8mb 60")
    .about(
        "Limits for clients that do not read their replies. Each is a class, a hard limit, \
             a soft limit, and the seconds for which the soft limit may be exceeded; 0 is no \
             limit.",
    ),
    Directive::size("proto-max-bulk-len", "536870912", MEGABYTE, LONG).example("512mb").about(
        "Maximum bytes of one argument, and so of a string value. In a cluster, APPEND, \
             SETRANGE and SETBIT keep to the default instead.",
    ),
    Directive::special("maxmemory-clients", Kind::SizeOrPercent, "0").example("10%").about(
        "Limit on the buffers of all clients together. In bytes or as a percentage of maxmemory; \
             0 for none. Beyond it the largest clients are disconnected, except replicas and \
             those with CLIENT NO-EVICT.",
    ),
    Directive::special("notify-keyspace-events", Kind::Events, "").shared().common().about(
        "Keyspace events to publish, such as KEA. K (by key) or E (by event), with classes: \
             g generic, $ strings, l lists, s sets, h hashes, z sorted sets, t streams, x \
             expired, e evicted, A all of these, m misses, n new keys, o overwritten keys, c \
             changed types, k locks. Each event \
             costs a little on every write.",
    ),
    Directive::int("tracking-table-max-keys", "1000000", 0, LONG)
        .about("Maximum number of keys that CLIENT TRACKING remembers, 0 for no limit."),
    Directive::text("aclfile", "").immutable().about(
        "File of 'user' lines that ACL LOAD reads and ACL SAVE writes. It cannot be \
             combined with 'user' lines in the configuration.",
    ),
    Directive::one_of("acl-pubsub-default", PUBSUB_DEFAULT, "resetchannels")
        .about("Whether new users may use all channels."),
    Directive::int("acllog-max-len", "128", 0, LONG).about("Maximum number of entries in ACL LOG."),
];

pub(super) const TLS: &[Directive] = &[
    Directive::int("tls-port", "0", 0, PORT)
        .by_hook()
        .about("TCP port for TLS, 0 for none. Add 'port 0' to serve TLS only."),
    Directive::yes_no("tls-replication", "no")
        .by_hook()
        .about("Use TLS to the source of replication."),
    Directive::yes_no("tls-cluster", "no").by_hook().about(
        "Use TLS for MIGRATE, and when a node looks for its cluster. A node with only a TLS \
             port does the latter anyway.",
    ),
    Directive::one_of("tls-auth-clients", TLS_MODES, "yes")
        .by_hook()
        .about("Whether TLS clients need a certificate."),
    Directive::one_of("tls-auth-clients-user", TLS_USER, "off")
        .about("With 'CN', log a client in as the ACL user that its certificate names."),
    Directive::text("tls-cert-file", "")
        .by_hook()
        .about("Certificate of the server, in PEM. A replaced file is read again within seconds."),
    Directive::text("tls-key-file", "").by_hook().about("Unencrypted key of tls-cert-file."),
    Directive::text("tls-key-file-pass", "").sensitive().refused(NO_ENCRYPTED_KEYS),
    Directive::text("tls-client-cert-file", "")
        .by_hook()
        .about("Certificate for outgoing connections, empty to use tls-cert-file."),
    Directive::text("tls-client-key-file", "")
        .by_hook()
        .about("Unencrypted key of tls-client-cert-file."),
    Directive::text("tls-client-key-file-pass", "").sensitive().refused(NO_ENCRYPTED_KEYS),
    Directive::text("tls-dh-params-file", "")
        .inert("keys are exchanged over elliptic curves, which need no parameters"),
    Directive::text("tls-ca-cert-file", "")
        .by_hook()
        .about("File of the authorities that sign the certificates of clients and members."),
    Directive::text("tls-ca-cert-dir", "").by_hook().about("Directory of such authorities."),
    Directive::text("tls-protocols", "")
        .by_hook()
        .about("Allowed versions among TLSv1.2 and TLSv1.3, empty for both."),
    Directive::text("tls-ciphers", "")
        .inert("with TLS 1.2 only suites with forward secrecy and AEAD are used"),
    Directive::text("tls-ciphersuites", "")
        .by_hook()
        .about("Allowed TLS 1.3 suites, separated by colons, empty for all."),
    Directive::yes_no("tls-prefer-server-ciphers", "no")
        .inert("the client's preference decides, among suites that are all strong"),
    Directive::yes_no("tls-session-caching", "yes").inert(NO_TLS_SESSIONS),
    Directive::int("tls-session-cache-size", "20480", 0, INT).inert(NO_TLS_SESSIONS),
    Directive::int("tls-session-cache-timeout", "300", 0, INT).inert(NO_TLS_SESSIONS),
];

pub(super) const OBSERVING: &[Directive] = &[
    Directive::int("slowlog-log-slower-than", "10000", -1, LONG)
        .alias("commandlog-execution-slower-than")
        .common()
        .about("Log commands that take at least this many microseconds. 0 logs all, -1 none."),
    Directive::int("slowlog-max-len", "128", 0, LONG)
        .alias("commandlog-slow-execution-max-len")
        .about("Maximum number of entries in SLOWLOG."),
    Directive::int("latency-monitor-threshold", "0", 0, LONG)
        .about("Milliseconds from which LATENCY records an event, 0 for never."),
    Directive::yes_no("latency-tracking", "yes")
        .about("Keep a latency histogram for each command."),
    Directive::special("latency-tracking-info-percentiles", Kind::Percentiles, "50 99 99.9")
        .about("Percentiles that INFO latencystats shows."),
    Directive::special("cluster-slot-stats-enabled", Kind::FlagWords(SLOT_STATS), "no")
        .synonyms(&[("cpu", "yes"), ("net", "yes"), ("mem", "yes")])
        .hidden()
        .about(
            "Count processor time and network bytes for CLUSTER SLOT-STATS. Each node counts \
             its own clients, which costs a little on every command.",
        ),
    Directive::int("commandlog-large-request-max-len", "128", 0, LONG)
        .hidden()
        .about("Maximum number of large requests in COMMANDLOG."),
    Directive::int("commandlog-large-reply-max-len", "128", 0, LONG)
        .hidden()
        .about("Maximum number of large replies in COMMANDLOG."),
    Directive::size("commandlog-request-larger-than", "1048576", -1, LONG)
        .hidden()
        .about("Bytes from which COMMANDLOG logs a request. 0 logs all, -1 none."),
    Directive::size("commandlog-reply-larger-than", "1048576", -1, LONG)
        .hidden()
        .about("Bytes from which COMMANDLOG logs a reply. 0 logs all, -1 none."),
];

fn title_template(value: &Value) -> Result<(), &'static str> {
    const VARIABLES: [&str; 7] =
        ["title", "listen-addr", "server-mode", "port", "tls-port", "unixsocket", "config-file"];
    let bad = Err("template format is invalid or contains unknown variables");
    let Ok(text) = std::str::from_utf8(value.as_text()) else {
        return bad;
    };
    for part in text.split('{').skip(1) {
        match part.split_once('}') {
            Some((name, _)) if VARIABLES.contains(&name) => {}
            _ => return bad,
        }
    }
    Ok(())
}

fn save_xor_nosave(value: &Value) -> Result<(), &'static str> {
    const BOTH: i64 = 1 | 2;
    if matches!(value, Value::Word(bits) if bits & BOTH == BOTH) {
        return Err("shutdown options SAVE and NOSAVE can't be used simultaneously");
    }
    Ok(())
}
