//! What `--help` and `--version` print.

use super::table::{find, rows};

/// `--version`, in the form scripts parse out of `redis-server --version`.
pub(super) fn version() -> String {
    format!(
        "Holdfast server v={} (speaks as Redis 7.2.4) malloc=mimalloc bits={}\n",
        env!("CARGO_PKG_VERSION"),
        usize::BITS
    )
}

/// The most useful directives, each with a short description.
const USEFUL: &[(&str, &str)] = &[
    ("port", "TCP port, 0 for none"),
    ("bind", "addresses to listen on; '-' before one: skip it if it is missing"),
    ("unixsocket", "also listen on this path"),
    ("protected-mode", "refuse remote clients while no password is set"),
    ("requirepass", "password of the default user"),
    ("admin-port", "port for metrics, health checks and the console, 0 for none"),
    ("admin-token", "secret for the admin port: Authorization: Bearer SECRET"),
    ("maxmemory", "evict or refuse beyond this many bytes, 0 for no limit"),
    ("maxmemory-policy", "what to evict: allkeys-lru, volatile-ttl, ..."),
    ("maxclients", "maximum number of client connections"),
    ("timeout", "disconnect clients after this many idle seconds, 0 for never"),
    ("databases", "number of databases"),
    ("worker-threads", "most threads that serve clients, 0: one less than the cores, at least 2"),
    ("dir", "working directory"),
    ("save", "save after this many seconds if this many keys changed, e.g. 3600 1"),
    ("appendonly", "keep a journal, so that a crash loses nothing acknowledged"),
    ("appendfsync", "when the journal is synced: always, everysec or no"),
    ("raft", "yes: this node replicates through Raft (RAFT.CLUSTER INIT or JOIN)"),
    ("raft-secret", "shared secret of the members; without it, only of this machine"),
    ("raft-port", "port for other members, 0: the client port plus 10,000"),
    ("logfile", "path of the log, empty for standard output"),
    ("loglevel", "debug, verbose, notice or warning"),
    ("slowlog-log-slower-than", "log commands that take at least this many microseconds"),
    ("notify-keyspace-events", "which keyspace events to publish, e.g. KEA"),
    ("busy-reply-threshold", "milliseconds until a running script makes others BUSY"),
    ("busy-reply-scope", "who gets BUSY: 'keys', clients that use its keys, or 'all'"),
    ("lua-instruction-limit", "instructions a script may run, 0 for no limit"),
    ("lua-memory-limit", "bytes a script's heap may take; in a cluster, all it allocates"),
];

/// `--help`.
pub(super) fn usage() -> String {
    let mut text = String::from(
        "\
Holdfast: a Redis-protocol server. Any Redis client can talk to it.

Usage: holdfast-server [/path/to/holdfast.conf] [--directive value ...] [-]
       holdfast-server -                  read the configuration from standard input
       holdfast-server --check [...]      read the configuration, say what is wrong, exit
       holdfast-server --repair-journal DIR
                                          truncate a damaged journal at its first fault, exit
       holdfast-server --restore FILE --dir DIR
                                          write a backup into an empty directory, exit
       holdfast-server [...] --force-new-cluster yes
                                          go on with this member alone, after the others are
                                          lost for good; exit. See OPERATIONS.md
       holdfast-server --check-migration HOST[:PORT]
                                          look at a running Redis, say what would not work
                                          here, exit; REDISCLI_AUTH holds its password
       holdfast-server -v | --version
       holdfast-server -h | --help

Examples:
       holdfast-server                    port 6379, in memory, nothing else needed
       holdfast-server /etc/holdfast.conf
       holdfast-server --port 7777 --requirepass secret
       holdfast-server /etc/redis/redis.conf --daemonize no --port 7777
       echo 'maxmemory 128mb' | holdfast-server -

A file holds one directive per line, '#' begins a comment; the files of Redis 7.2 are
understood. Options of the command line override the file, the last one wins. Directives
that have no effect here are named in the log at the start.

Useful directives and their defaults:
",
    );
    for (name, about) in USEFUL {
        let default = find(name.as_bytes()).map_or("", |index| rows()[index].default);
        let default = match (*name, default) {
            ("dir", _) => "here",
            (_, "") => "none",
            (_, default) => default,
        };
        text += &format!("  {name:<24} {default:<12} {about}\n");
    }
    text + "\nCONFIG GET * lists them all; holdfast.conf explains them.\n"
}
