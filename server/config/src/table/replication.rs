//! Directives of Raft, of replication from and to Redis, and of Redis Cluster.

use super::common::{INT, LONG, NO_REPLICAS, PORT, TLS_MODES, ULONG};
use crate::directive::{Directive, Kind, Words};

const NO_BUS: &str = "there is no Redis Cluster bus here";

const CLIENT_MODES: Words = &[("cluster", 0), ("standalone", 1)];
const OUTAGES: Words = &[("error", 0), ("disconnect", 1)];
const DISKLESS_LOAD: Words =
    &[("disabled", 0), ("on-empty-db", 1), ("swapdb", 2), ("flushdb", 3), ("flush-before-load", 4)];
const ENDPOINTS: Words = &[("ip", 0), ("hostname", 1), ("unknown-endpoint", 2)];
const ON_ERROR: Words = &[("ignore", 0), ("panic", 1), ("panic-on-replicas", 2)];

pub(super) const REPLICATION: &[Directive] = &[
    Directive::special("replicaof", Kind::HostPort, "")
        .alias("slaveof")
        .immutable()
        .example("no one")
        .about(
            "Replicate this Redis or Valkey server. Every start replaces the data with the \
             source's, so remove the line after the cut-over. A cluster takes the command \
             REPLICAOF instead.",
        ),
    Directive::yes_no("rdb-skip-modules", "no")
        .shared()
        .about("Skip the keys of modules in Redis's snapshots instead of refusing the file."),
    Directive::text("masteruser", "")
        .alias("primaryuser")
        .sensitive()
        .shared()
        .about("User for logging in to the source of replication, empty for 'default'."),
    Directive::text("masterauth", "")
        .alias("primaryauth")
        .sensitive()
        .shared()
        .about("Password for logging in to the source of replication."),
    Directive::yes_no("replica-serve-stale-data", "yes")
        .alias("slave-serve-stale-data")
        .about("Answer reads while the link to the REPLICAOF source is down. With 'no', they get MASTERDOWN."),
    Directive::yes_no("replica-read-only", "yes")
        .alias("slave-read-only")
        .shared()
        .about("Refuse writes of clients while this server is a replica."),
    Directive::yes_no("replica-lazy-flush", "no").alias("slave-lazy-flush").inert(NO_REPLICAS),
    Directive::yes_no("replica-ignore-maxmemory", "yes")
        .alias("slave-ignore-maxmemory")
        .inert(NO_REPLICAS),
    Directive::yes_no("replica-ignore-disk-write-errors", "no").inert(NO_REPLICAS),
    Directive::yes_no("replica-announced", "yes")
        .about("Let the source's Sentinel name this replica to its clients."),
    Directive::text("replica-announce-ip", "").alias("slave-announce-ip").inert(NO_REPLICAS),
    Directive::int("replica-announce-port", "0", 0, PORT)
        .alias("slave-announce-port")
        .inert(NO_REPLICAS),
    Directive::int("replica-priority", "100", 0, INT).alias("slave-priority").about(
        "The source's Sentinel promotes the replica with the lowest number. With 0, neither \
         Sentinel nor FAILOVER promotes this one. A cluster is never promoted by them.",
    ),
    Directive::yes_no("repl-diskless-sync", "yes").inert(NO_REPLICAS),
    Directive::int("repl-diskless-sync-delay", "5", 0, INT).inert(NO_REPLICAS),
    Directive::int("repl-diskless-sync-max-replicas", "0", 0, INT).inert(NO_REPLICAS),
    Directive::one_of("repl-diskless-load", DISKLESS_LOAD, "disabled").inert(NO_REPLICAS),
    Directive::yes_no("repl-disable-tcp-nodelay", "no").inert(NO_REPLICAS),
    Directive::int("repl-ping-replica-period", "10", 1, INT)
        .alias("repl-ping-slave-period")
        .about("Seconds between pings to Redis replicas."),
    Directive::int("repl-timeout", "60", 1, INT)
        .about("Seconds of silence after which a replication link is dropped."),
    Directive::size("repl-backlog-size", "1048576", 1, LONG)
        .example("1mb")
        .about("Bytes of changes kept for Redis replicas that reconnect."),
    Directive::int("repl-backlog-ttl", "3600", 0, LONG)
        .about("Seconds for which the backlog outlives the last replica, 0 for ever."),
    Directive::int("min-replicas-to-write", "0", 0, INT).alias("min-slaves-to-write").about(
        "Above 0, a single server refuses every write. Redis replicas get a change after \
             its reply, so none counts. A cluster ignores it.",
    ),
    Directive::int("min-replicas-max-lag", "10", 0, INT)
        .alias("min-slaves-max-lag")
        .inert(NO_REPLICAS),
    Directive::one_of("propagation-error-behavior", ON_ERROR, "ignore").inert(NO_REPLICAS),
];

/// Holdfast's own directives for Raft.
pub(super) const RAFT: &[Directive] = &[
    Directive::yes_no("raft", "no").immutable().common().about(
        "Replicate through Raft. The nodes in raft-peers form a cluster by themselves; without it, run \
         RAFT.CLUSTER INIT and JOIN. The data is in the directory 'raft' within dir.",
    ),
    Directive::special("raft-peers", Kind::Peers, "").immutable().common().example("db-1:6379 db-2:6379 db-3:6379").about(
        "Client addresses of all nodes, or one name that has them all. The nodes form a cluster, and \
         the autopilot keeps it whole. Give every node the same list. Several lines add up.",
    ),
    Directive::int("raft-expect", "0", 0, 100).immutable().about(
        "Number of nodes that found a cluster, 0 for the length of raft-peers. If it is greater, \
         each name there stands for all its addresses. The autopilot never leaves fewer members.",
    ),
    Directive::special("raft-join", Kind::Peers, "").immutable().example("db-1:6379 db-2:6379").about(
        "Members that a new node without raft-peers keeps asking to let it join. It \
         never founds a cluster, and the autopilot stays off.",
    ),
    Directive::int("raft-groups", "1", 1, 64).immutable().about("Number of Raft groups of a cluster that raft-peers founds."),
    Directive::seconds("raft-replace-after", "300", 0, INT).plausible(30, 86_400).shared().about(
        "Seconds of silence after which a spare node replaces a member, 0 for never.",
    ),
    Directive::special("raft-spread-keys", Kind::Prefixes, "").shared().example("cache: session:").about(
        "Prefixes of the keys to spread over Raft groups. Empty means all keys. The others \
         stay together in group 0, where queues and scripts are fast. The first split fixes it for good.",
    ),
    Directive::size("raft-split-size", "0", 0, ULONG).shared().example("4gb").about(
        "Bytes of keys and values above which the autopilot splits a Raft group. 0 is never.",
    ),
    Directive::yes_no("raft-autopilot-paused", "no").hidden().set_by_log().about("Set by RAFT.AUTOPILOT PAUSE and RESUME."),
    Directive::text("availability-zone", "").example("eu-central-1a").about(
        "Zone of this node. The replicas of a Raft group go to different zones, and INFO and HELLO \
         tell it to clients that prefer a node nearby.",
    ),
    Directive::text("raft-preferred-zone", "").shared().example("eu-central-1a").about(
        "Zone that should lead, empty for none. A leader elsewhere hands over to a voter with this \
         availability-zone, once that has been healthy for 30 s. It has no effect with several Raft groups.",
    ),
    Directive::int("raft-preferred-zone-paused-until", "0", 0, LONG)
        .hidden()
        .shared()
        .about("Unix time in milliseconds until which a RAFT.TRANSFER_LEADER holds. Only the members set it."),
    Directive::int("raft-port", "0", 0, PORT)
        .immutable()
        .common()
        .about("Port for other members, 0 for the client port plus 10,000."),
    Directive::text("raft-secret", "").immutable().sensitive().common().about(
        "Secret with which members authenticate each other. Without it or 'raft-tls yes', \
             they listen on 127.0.0.1 only.",
    ),
    Directive::text("raft-secret-alternate", "").immutable().sensitive().about(
        "A second secret that other members may have while raft-secret is replaced. Restart the \
             members one at a time, three times: with the new secret here, with the two exchanged, \
             and without this line.",
    ),
    Directive::one_of("raft-client-mode", CLIENT_MODES, "standalone").common().about(
        "What a member tells its clients that it is. With 'standalone' it is one writable Redis, \
             which suits ordinary clients and load balancers. Clients of Redis Cluster need \
             'cluster', and then go straight to the leader.",
    ),
    Directive::one_of("raft-outage", OUTAGES, "disconnect").about(
        "What a client gets if the cluster cannot serve its command. With 'disconnect' the node closes \
             the connection, so that ordinary clients retry as they do while a Redis is down. With \
             'error' it is CLUSTERDOWN, TRYAGAIN or UNKNOWN, on which some job workers exit.",
    ),
    Directive::one_of("raft-tls", TLS_MODES, "no").immutable().about(
        "Use TLS between members. 'optional' accepts both, for a cluster that is changing \
             over. The certificates are those of the tls directives.",
    ),
    Directive::text("raft-announce", "").immutable().about(
        "Host that other members are told to connect to. By default it is the address by \
             which this node was reached.",
    ),
    Directive::millis("raft-election-timeout", "150", 100, 60_000).about(
        "Base of the timers between members, in milliseconds. A follower that misses its \
             leader for 1.5 to 2 times this long, plus two measured round trips, starts an \
             election. Set it to at least the round trip between members.",
    ),
    Directive::millis("raft-wait-timeout", "5000", 100, 3_600_000).plausible(500, LONG).about(
        "Milliseconds for which a command waits for a leader and a majority. It then fails, \
             in the way that raft-outage chooses.",
    ),
    Directive::seconds("raft-compare-interval", "60", 0, 86_400).about(
        "Seconds between two comparisons of the members' data, if it has changed. They take \
             1 % of a processor at most. A member whose data differs takes the leader's snapshot. \
             0 turns this off.",
    ),
    Directive::special("redeliver-keys", Kind::Patterns, "").shared().example("emails jobs:*").about(
        "Glob patterns of further lists and sorted sets that hold jobs. The queues of Sidekiq, Celery and other \
         known libraries count anyway, unless one word is none. What a client pops from these keys goes back \
         after about 10 s unless its node confirms the delivery, so a failover may repeat a job but loses none. \
         It needs a cluster with one group. Spaces separate patterns. Several lines add up, to at most 64 patterns.",
    ),
    Directive::size("raft-snapshot-log-size", "67108864", 65_536, ULONG)
        .immutable()
        .example("64mb")
        .about("Bytes appended to the Raft log after which a snapshot is taken. If twice the last snapshot is more, that counts. Many lone writes cause further snapshots, which only shorten a restart."),
    Directive::int("raft-poll-time", "1000", 0, 1_000_000)
        .inert("workers sleep until the next entry arrives, and never poll"),
    Directive::yes_no("raft-stale-reads", "no").shared().about(
        "Let READONLY clients read a follower's data without asking the leader. Such a read \
             may miss the latest writes of other clients.",
    ),
    Directive::yes_no("raft-lease-reads", "no").shared().about(
        "Let the leader answer reads without asking a majority. Reads can then be \
             stale if its clock stops, as in a paused virtual machine, or runs a tenth slower than \
             another member's. It has no effect with several Raft groups.",
    ),
    Directive::int("raft-replicas", "3", 1, 9)
        .shared()
        .about("Number of nodes that hold each Raft group. Group 0 is on every node."),
    Directive::yes_no("raft-ordered-pipelines", "yes").about(
        "Let a pipeline take effect in its order across Raft groups. With 'no' the groups work \
             side by side, which is faster, and only the commands of one group keep their order.",
    ),
    Directive::yes_no("cross-slot", "yes").shared().about(
        "Allow commands and transactions on keys of several hash slots. With 'no' a cluster \
             answers CROSSSLOT, as Redis Cluster does.",
    ),
    // Which server the cluster replicates, and how far: the members write it themselves.
    Directive::text("replicaof-state", "").hidden().set_by_log().about(
        "Source that a cluster replicates, and its position there. Only the members set it.",
    ),
    Directive::text("replicaof-link", "")
        .hidden()
        .shared()
        .about("State of the leader's link to that source. Only the members set it."),
    Directive::text("last-cut-over", "")
        .hidden()
        .shared()
        .about("The other side of the last cut-over. Only --migrate and --migrate-back set it."),
    Directive::text("restore-state", "")
        .hidden()
        .shared()
        .about("How far the founder is with the keys of its backup. Only the members set it."),
    Directive::int("lost-locks-end", "0", 0, LONG)
        .hidden()
        .shared()
        .about("When the locks end that a restore or a promotion has lost. Only the server sets it."),
    Directive::int("source-messages-due", "0", 0, LONG)
        .hidden()
        .shared()
        .about("When the last delayed message of the source is due. 0 allows a promotion."),
    Directive::yes_no("sentinel", "no").about(
        "Answer SENTINEL, so that Sentinel clients find the leader. Give them the nodes' \
             client ports as their Sentinels.",
    ),
    Directive::int("sentinel-port", "0", 0, PORT).immutable().about(
        "A further port on which the node says that it is a Sentinel; 0 for none. It is for \
             clients that check redis_mode, implies 'sentinel yes', and uses TLS if there is a \
             tls-port.",
    ),
    Directive::text("sentinel-master-name", "mymaster")
        .about("Name of the service in SENTINEL replies."),
];

pub(super) const CLUSTER: &[Directive] = &[
    Directive::yes_no("cluster-enabled", "no")
        .immutable()
        .refused("there is no Redis Cluster here: a cluster is formed with Raft; remove the line"),
    Directive::text("cluster-config-file", "nodes.conf").immutable().inert(NO_BUS),
    Directive::int("cluster-port", "0", 0, PORT).immutable().inert(NO_BUS),
    Directive::int("cluster-node-timeout", "15000", 0, LONG).inert(NO_BUS),
    Directive::text("cluster-announce-ip", "").inert(NO_BUS),
    Directive::text("cluster-announce-hostname", "").inert(NO_BUS),
    Directive::text("cluster-announce-human-nodename", "").inert(NO_BUS),
    Directive::int("cluster-announce-port", "0", 0, PORT).inert(NO_BUS),
    Directive::int("cluster-announce-bus-port", "0", 0, PORT).inert(NO_BUS),
    Directive::int("cluster-announce-tls-port", "0", 0, PORT).inert(NO_BUS),
    Directive::one_of("cluster-preferred-endpoint-type", ENDPOINTS, "ip").inert(NO_BUS),
    Directive::size("cluster-link-sendbuf-limit", "0", 0, ULONG).inert(NO_BUS),
    Directive::yes_no("cluster-require-full-coverage", "yes").inert(NO_BUS),
    Directive::yes_no("cluster-allow-reads-when-down", "no").inert(NO_BUS),
    Directive::yes_no("cluster-allow-pubsubshard-when-down", "yes").inert(NO_BUS),
    Directive::yes_no("cluster-allow-replica-migration", "yes").inert(NO_BUS),
    Directive::int("cluster-migration-barrier", "1", 0, INT).inert(NO_BUS),
    Directive::int("cluster-replica-validity-factor", "10", 0, INT)
        .alias("cluster-slave-validity-factor")
        .inert(NO_BUS),
    Directive::yes_no("cluster-replica-no-failover", "no")
        .alias("cluster-slave-no-failover")
        .synonyms(&[("if-empty", "yes")])
        .inert(NO_BUS),
];
