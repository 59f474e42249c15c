//! CLUSTER, READONLY, READWRITE, ASKING: a Raft cluster as Redis Cluster's clients see one.
//!
//! Each Raft group is a shard. Its leader is the master and its other members are the
//! replicas, so that cluster clients go straight to the leader and may read from the others.

pub(crate) mod groups;
pub(crate) mod keys;

use std::fmt::Write;
use std::sync::atomic::Ordering::Relaxed;

use holdfast_engine::command::{Flags, Group};
use holdfast_engine::handler::Command;
use holdfast_engine::slots::SLOTS;
use holdfast_engine::{CommandError, Reply};

use holdfast_cluster::membership::status::{MemberStatus, Status};
use holdfast_raft::transport::links::{Direction, open_links};

use self::groups::Shard;
use self::keys::{
    cluster_scan, count_keys_in_slot, get_keys_in_slot, key_slot, raft_of, slot_stats,
};
use super::{help_reply, help_texts};
use crate::member::slots::host_and_port;
use crate::route::{Answer, At, Call, ServerCommand};

/// A node's id for clients of Redis Cluster: 40 hex digits.
fn long_id(status: &Status, id: u64) -> String {
    format!("{:016x}{id:024x}", status.cluster)
}

/// `CLUSTER SLOTS`
fn slots(call: &mut Call<'_>) -> Answer {
    let status = match raft_of(call) {
        Ok(raft) => raft.monitor.status(),
        Err(error) => return error.into(),
    };
    call.session.moves = true;
    Reply::Array(
        Shard::all(call.node, &status).iter().map(|shard| slots_of(&status, shard)).collect(),
    )
    .into()
}

fn range_of(shard: &Shard<'_>) -> Vec<Reply> {
    [shard.slots.first, shard.slots.last()].map(|slot| Reply::Integer(slot.into())).into()
}

fn slots_of(status: &Status, shard: &Shard<'_>) -> Reply {
    let members = shard.reachable().map(|member| {
        let (host, port) = host_and_port(&member.member.client_addr);
        let id = long_id(status, member.id);
        Reply::Array(vec![
            Reply::bulk(host.as_bytes()),
            Reply::Integer(port.into()),
            Reply::bulk(id.as_bytes()),
            Reply::Array(Vec::new()),
        ])
    });
    Reply::Array(range_of(shard).into_iter().chain(members).collect())
}

/// `CLUSTER SHARDS`
fn shards(call: &mut Call<'_>) -> Answer {
    let status = match raft_of(call) {
        Ok(raft) => raft.monitor.status(),
        Err(error) => return error.into(),
    };
    call.session.moves = true;
    Reply::Array(
        Shard::all(call.node, &status).iter().map(|shard| describe(&status, shard)).collect(),
    )
    .into()
}

fn describe(status: &Status, shard: &Shard<'_>) -> Reply {
    let pair = |name: &str, value| (Reply::bulk(name.as_bytes()), value);
    let nodes: Vec<Reply> = shard
        .members()
        .enumerate()
        .map(|(place, member)| {
            let (host, port) = host_and_port(&member.member.client_addr);
            let role: &[u8] = if place == 0 { b"master" } else { b"replica" };
            Reply::Map(vec![
                pair("id", Reply::bulk(long_id(status, member.id).as_bytes())),
                pair("port", Reply::Integer(port.into())),
                pair("ip", Reply::bulk(host.as_bytes())),
                pair("endpoint", Reply::bulk(host.as_bytes())),
                pair("role", Reply::bulk(role)),
                pair("replication-offset", Reply::Integer(status.commit_index as i64)),
                pair("health", Reply::bulk(if member.is_lost { b"fail" } else { b"online" })),
            ])
        })
        .collect();
    Reply::Map(vec![
        pair("slots", Reply::Array(range_of(shard))),
        pair("nodes", Reply::Array(nodes)),
    ])
}

/// `CLUSTER NODES`
fn nodes(call: &mut Call<'_>) -> Answer {
    let status = match raft_of(call) {
        Ok(raft) => raft.monitor.status(),
        Err(error) => return error.into(),
    };
    call.session.moves = true;
    let shards = Shard::all(call.node, &status);
    let lines = status.members.iter().map(|member| line(&status, &shards, member) + "\n");
    Reply::Verbatim(lines.collect::<String>().into()).into()
}

/// A member as CLUSTER NODES and REPLICAS show it.
fn line(status: &Status, shards: &[Shard<'_>], member: &MemberStatus) -> String {
    let leader = status.last_leader;
    let leads = shards.iter().any(|shard| shard.leader.id == member.id);
    let (host, port) = host_and_port(&member.member.client_addr);
    let (_, raft_port) = host_and_port(&member.member.raft_addr);
    let myself = if member.id == status.id { "myself," } else { "" };
    let master = match leader {
        Some(leader) if !leads => long_id(status, leader),
        _ => "-".to_owned(),
    };
    let mut text = format!(
        "{} {host}:{port}@{raft_port} {myself}{}{} {master} 0 0 {} {}",
        long_id(status, member.id),
        if leads { "master" } else { "slave" },
        if member.is_lost { ",fail" } else { "" },
        status.term,
        if member.is_lost { "disconnected" } else { "connected" },
    );
    for shard in shards.iter().filter(|shard| shard.leader.id == member.id) {
        let _ = write!(text, " {}", shard.slots);
    }
    text
}

/// Finds the member with this id of 40 digits.
fn member<'a>(status: &'a Status, id: &[u8]) -> Result<&'a MemberStatus, CommandError> {
    let found = status.members.iter().find(|one| long_id(status, one.id).as_bytes() == id);
    found.ok_or_else(|| {
        CommandError::new(format!("ERR Unknown node {}", String::from_utf8_lossy(id)))
    })
}

/// `CLUSTER REPLICAS node-id`, `CLUSTER SLAVES node-id`: the followers, if the node leads.
fn replicas(call: &mut Call<'_>) -> Answer {
    let status = match raft_of(call) {
        Ok(raft) => raft.monitor.status(),
        Err(error) => return error.into(),
    };
    let shards = Shard::all(call.node, &status);
    let leads = |id| shards.iter().any(|shard| shard.leader.id == id);
    match member(&status, call.args[2]) {
        Err(error) => error.into(),
        Ok(master) if !leads(master.id) => {
            CommandError::known("ERR The specified node is not a master").into()
        }
        Ok(master) => {
            let others = status
                .members
                .iter()
                .filter(|other| !leads(other.id) && status.last_leader == Some(master.id));
            let lines = others.map(|other| Reply::bulk(line(&status, &shards, other).as_bytes()));
            Reply::Array(lines.collect()).into()
        }
    }
}

/// `CLUSTER COUNT-FAILURE-REPORTS node-id`: 1 if the leader has lost the node, else 0. Other
/// members do not report failures.
fn count_failure_reports(call: &mut Call<'_>) -> Answer {
    let status = match raft_of(call) {
        Ok(raft) => raft.monitor.status(),
        Err(error) => return error.into(),
    };
    match member(&status, call.args[2]) {
        Ok(member) => Reply::Integer(i64::from(member.is_lost)).into(),
        Err(error) => error.into(),
    }
}

/// `CLUSTER LINKS`: the open connections between this node and other members.
fn links(call: &mut Call<'_>) -> Answer {
    let status = match raft_of(call) {
        Ok(raft) => raft.monitor.status(),
        Err(error) => return error.into(),
    };
    let pair = |name: &str, value| (Reply::bulk(name.as_bytes()), value);
    let links = open_links().into_iter().map(|link| {
        let direction: &[u8] = match link.direction {
            Direction::To => b"to",
            Direction::From => b"from",
        };
        let used = link.buffer_used.load(Relaxed);
        let since_ms = i64::try_from(link.since_unix_ms).unwrap_or(i64::MAX);
        Reply::Map(vec![
            pair("direction", Reply::bulk(direction)),
            pair("node", Reply::bulk(long_id(&status, link.peer).as_bytes())),
            pair("create-time", Reply::Integer(since_ms)),
            pair("events", Reply::bulk(if used > 0 { b"rw" } else { b"r" })),
            pair("send-buffer-allocated", Reply::count(link.buffer_room.load(Relaxed))),
            pair("send-buffer-used", Reply::count(used)),
        ])
    });
    Reply::Array(links.collect()).into()
}

/// `CLUSTER MYSHARDID`: that of group 0, which every node holds.
fn my_shard_id(call: &mut Call<'_>) -> Answer {
    match raft_of(call) {
        Ok(raft) => Reply::bulk(long_id(&raft.monitor.status(), 0).as_bytes()).into(),
        Err(error) => error.into(),
    }
}

/// `CLUSTER HELP`
fn help(call: &mut Call<'_>) -> Answer {
    match raft_of(call) {
        Ok(_) => help_reply(help_texts::CLUSTER),
        Err(error) => error.into(),
    }
}

/// `CLUSTER INFO`
fn info(call: &mut Call<'_>) -> Answer {
    let status = match raft_of(call) {
        Ok(raft) => raft.monitor.status(),
        Err(error) => return error.into(),
    };
    let shards = Shard::all(call.node, &status);
    let up = shards.iter().filter(|shard| shard.is_up);
    let slots: u16 = up.map(|shard| shard.slots.end - shard.slots.first).sum();
    let state = if slots == SLOTS { "ok" } else { "fail" };
    let leads = |member: &&MemberStatus| shards.iter().any(|shard| shard.leader.id == member.id);
    let size = status.members.iter().filter(leads).count().max(1);
    let text = format!(
        "cluster_state:{state}\r\ncluster_slots_assigned:{SLOTS}\r\ncluster_slots_ok:{slots}\r\n\
         cluster_slots_pfail:0\r\ncluster_slots_fail:{}\r\ncluster_known_nodes:{}\r\n\
         cluster_size:{size}\r\ncluster_current_epoch:{}\r\ncluster_my_epoch:{}\r\n",
        SLOTS - slots,
        status.members.len(),
        status.term,
        status.term,
    );
    Reply::Verbatim(text.into()).into()
}

/// `CLUSTER MYID`
fn my_id(call: &mut Call<'_>) -> Answer {
    match raft_of(call) {
        Ok(raft) => {
            let status = raft.monitor.status();
            Reply::bulk(long_id(&status, status.id).as_bytes()).into()
        }
        Err(error) => error.into(),
    }
}

/// `CLUSTER RESET | MEET | …`: refused, because RAFT.CLUSTER and RAFT.NODE change the members, and
/// slots do not move.
fn refused(call: &mut Call<'_>) -> Answer {
    match raft_of(call) {
        Ok(_) => CommandError::known(
            "ERR not supported: use RAFT.CLUSTER, RAFT.NODE and RAFT.TRANSFER_LEADER",
        )
        .into(),
        Err(error) => error.into(),
    }
}

/// Refuses READONLY and READWRITE as a Redis without cluster support does, unless they choose
/// between stale and linearizable reads.
fn check_read_modes(call: &Call<'_>) -> Result<(), CommandError> {
    let may_read_stale = call.node.settings.raft_stale_reads() || call.session.readonly;
    match call.node.mode().raft() {
        Some(_) if may_read_stale => Ok(()),
        _ => raft_of(call).map(drop),
    }
}

/// `READONLY`: this client may read this node's data although it may be stale.
fn read_only(call: &mut Call<'_>) -> Answer {
    if let Err(error) = check_read_modes(call) {
        return error.into();
    }
    call.session.readonly = true;
    call.session.moves = true;
    Reply::Ok.into()
}

/// `READWRITE`: ends READONLY.
fn read_write(call: &mut Call<'_>) -> Answer {
    if let Err(error) = check_read_modes(call) {
        return error.into();
    }
    call.session.readonly = false;
    Reply::Ok.into()
}

/// `ASKING`: does nothing, because slots never move.
fn asking(call: &mut Call<'_>) -> Answer {
    match raft_of(call) {
        Ok(_) => Reply::Ok.into(),
        Err(error) => error.into(),
    }
}

const fn sub(name: &'static str, arity: i32) -> Command {
    Command::server(name, arity, Group::Cluster).of("cluster").flags(Flags::STALE)
}

/// A subcommand that is always refused. `why` is the reason in the documentation.
const fn absent(
    (name, arity): (&'static str, i32),
    (since, complexity): (&'static str, &'static str),
    (syntax, summary): (&'static str, &'static str),
    why: &'static str,
) -> ServerCommand {
    let row = sub(name, arity).flags(Flags::ADMIN);
    ServerCommand::new(row.doc(since, complexity, syntax, summary).differs(why), At::Here, refused)
}

const SHARD: &str = "each Raft group is a shard, and its leader the master";
const REFUSED: &str = "refused: members come and go by RAFT.CLUSTER and RAFT.NODE";
const ONE_SHARD: &str = "refused: slots move by RAFT.GROUP SPLIT and MOVE";
const OF_RAFT: &str = "refused: Raft keeps the cluster's terms and members";
const PER_SLOT: &str = "O(N) where N is the total number of hash slot arguments";
const PER_RANGE: &str =
    "O(N) where N is the total number of the slots between the start slot and end slot arguments.";

const CLUSTER: &[ServerCommand] = &[
    absent(
        ("addslots", -3),
        ("3.0.0", PER_SLOT),
        ("slot [slot ...]", "Assigns new hash slots to a node."),
        ONE_SHARD,
    ),
    absent(
        ("addslotsrange", -4),
        ("7.0.0", PER_RANGE),
        (
            "start-slot end-slot [start-slot end-slot ...]",
            "Assigns new hash slot ranges to a node.",
        ),
        ONE_SHARD,
    ),
    absent(
        ("bumpepoch", 2),
        ("3.0.0", "O(1)"),
        ("", "Advances the cluster config epoch."),
        OF_RAFT,
    ),
    ServerCommand::new(
        sub("count-failure-reports", 3)
            .flags(Flags::ADMIN)
            .doc(
                "3.0.0",
                "O(N) where N is the number of failure reports",
                "node-id",
                "Returns the number of active failure reports active for a node.",
            )
            .differs("1 if the leader has lost the member, else 0; other members report nothing"),
        At::Here,
        count_failure_reports,
    ),
    ServerCommand::new(
        sub("countkeysinslot", 3)
            .flags(Flags::LOCKS_KEYS)
            .doc(
                "3.0.0",
                "O(N) with N being all keys",
                "slot",
                "Returns the number of keys in a hash slot.",
            )
            .differs("looks at every key of database 0"),
        At::Here,
        count_keys_in_slot,
    ),
    absent(
        ("delslots", -3),
        ("3.0.0", PER_SLOT),
        ("slot [slot ...]", "Sets hash slots as unbound for a node."),
        ONE_SHARD,
    ),
    absent(
        ("delslotsrange", -4),
        ("7.0.0", PER_RANGE),
        (
            "start-slot end-slot [start-slot end-slot ...]",
            "Sets hash slot ranges as unbound for a node.",
        ),
        ONE_SHARD,
    ),
    ServerCommand::new(
        sub("failover", -2).flags(Flags::ADMIN)
            .doc(
                "3.0.0",
                "O(1)",
                "[FORCE | TAKEOVER]",
                "Forces a replica to perform a manual failover of its master.",
            )
            .differs("refused: use RAFT.TRANSFER_LEADER"),
        At::Here,
        refused,
    ),
    absent(
        ("flushslots", 2),
        ("3.0.0", "O(1)"),
        ("", "Deletes all slots information from a node."),
        ONE_SHARD,
    ),
    ServerCommand::new(
        sub("forget", 3).flags(Flags::ADMIN)
            .doc("3.0.0", "O(1)", "node-id", "Removes a node from the nodes table.")
            .differs(REFUSED),
        At::Here,
        refused,
    ),
    ServerCommand::new(
        sub("getkeysinslot", 4)
            .flags(Flags::LOCKS_KEYS)
            .doc(
                "3.0.0",
                "O(N) with N being all keys",
                "slot count",
                "Returns the key names in a hash slot.",
            )
            .differs("looks at every key of database 0"),
        At::Here,
        get_keys_in_slot,
    ),
    ServerCommand::new(
        sub("help", 2).flags(Flags::LOADING).doc(
            "5.0.0",
            "O(1)",
            "",
            "Returns helpful text about the different subcommands.",
        ),
        At::Here,
        help,
    ),
    ServerCommand::new(
        sub("info", 2)
            .doc("3.0.0", "O(1)", "", "Returns information about the state of a node.")
            .differs("epochs are Raft terms; there are no fields about the cluster bus"),
        At::Here,
        info,
    ),
    ServerCommand::new(
        sub("keyslot", 3).doc(
            "3.0.0",
            "O(N) where N is the number of bytes in the key",
            "key",
            "Returns the hash slot for a key.",
        ),
        At::Here,
        key_slot,
    ),
    ServerCommand::new(
        sub("links", 2)
            .doc(
                "7.0.0",
                "O(N) where N is the total number of Cluster nodes",
                "",
                "Returns a list of all TCP links to and from peer nodes.",
            )
            .differs("members have several connections, one for each purpose"),
        At::Here,
        links,
    ),
    ServerCommand::new(
        sub("meet", -4).flags(Flags::ADMIN)
            .doc(
                "3.0.0",
                "O(1)",
                "ip port [cluster-bus-port]",
                "Forces a node to handshake with another node.",
            )
            .differs(REFUSED),
        At::Here,
        refused,
    ),
    ServerCommand::new(
        sub("myid", 2).doc("3.0.0", "O(1)", "", "Returns the ID of a node."),
        At::Here,
        my_id,
    ),
    ServerCommand::new(
        sub("myshardid", 2).doc("7.2.0", "O(1)", "", "Returns the shard ID of a node."),
        At::Here,
        my_shard_id,
    ),
    ServerCommand::new(
        sub("nodes", 2)
            .doc(
                "3.0.0",
                "O(N) where N is the total number of Cluster nodes",
                "",
                "Returns the cluster configuration for a node.",
            )
            .differs(SHARD),
        At::Here,
        nodes,
    ),
    ServerCommand::new(
        sub("replicas", 3)
            .flags(Flags::ADMIN)
            .doc("5.0.0", "O(1)", "node-id", "Lists the replica nodes of a master node.")
            .differs(SHARD),
        At::Here,
        replicas,
    ),
    absent(
        ("replicate", 3),
        ("3.0.0", "O(1)"),
        ("node-id", "Configure a node as replica of a master node."),
        "refused: followers replicate the leader by themselves",
    ),
    ServerCommand::new(
        sub("reset", -2)
            .flags(Flags::ADMIN.with(Flags::NOSCRIPT))
            .doc("3.0.0", "O(1)", "[HARD | SOFT]", "Resets a node.")
            .differs(REFUSED),
        At::Here,
        refused,
    ),
    absent(
        ("saveconfig", 2),
        ("3.0.0", "O(1)"),
        ("", "Forces a node to save the cluster configuration to disk."),
        OF_RAFT,
    ),
    absent(
        ("set-config-epoch", 3),
        ("3.0.0", "O(1)"),
        ("config-epoch", "Sets the configuration epoch for a new node."),
        OF_RAFT,
    ),
    absent(
        ("setslot", -4),
        ("3.0.0", "O(1)"),
        (
            "slot <IMPORTING node-id | MIGRATING node-id | NODE node-id | STABLE>",
            "Binds a hash slot to a node.",
        ),
        ONE_SHARD,
    ),
    ServerCommand::new(
        sub("shards", 2)
            .flags(Flags::LOADING)
            .doc(
                "7.0.0",
                "O(N) where N is the total number of cluster nodes",
                "",
                "Returns the mapping of cluster slots to shards.",
            )
            .differs(SHARD),
        At::Here,
        shards,
    ),
    ServerCommand::new(
        sub("slaves", 3)
            .flags(Flags::ADMIN)
            .doc("3.0.0", "O(1)", "node-id", "Lists the replica nodes of a master node.")
            .differs(SHARD),
        At::Here,
        replicas,
    ),
    ServerCommand::new(
        sub("slot-stats", -4)
            .flags(Flags::LOADING.with(Flags::LOCKS_KEYS))
            .doc(
                "8.2.0",
                "O(N) with N being all keys",
                "<SLOTSRANGE start-slot end-slot | ORDERBY metric [LIMIT limit] [ASC | DESC]>",
                "Returns usage statistics of hash slots.",
            )
            .differs("Not in Redis 7.2; as Valkey 8, so without memory-bytes. Looks at every key of database 0. Each node counts the time and bytes of its own clients, for the slot of a command's first key."),
        At::Here,
        slot_stats,
    ),
    ServerCommand::new(
        sub("slots", 2)
            .flags(Flags::LOADING)
            .doc(
                "3.0.0",
                "O(N) where N is the total number of Cluster nodes",
                "",
                "Returns the mapping of cluster slots to nodes.",
            )
            .differs(SHARD),
        At::Here,
        slots,
    ),
];

const ASKS: Flags = Flags::FAST.with(Flags::CONNECTION);
const MODE: Flags = ASKS.with(Flags::LOADING).with(Flags::STALE);

/// The rows of this file.
pub const ROWS: &[ServerCommand] = &[
    ServerCommand::container(
        Command::container("cluster", Group::Cluster, &[]).doc(
            "3.0.0",
            "Depends on subcommand.",
            "",
            "A container for Redis Cluster commands.",
        ),
        CLUSTER,
    ),
    ServerCommand::new(
        Command::server("clusterscan", -2, Group::Cluster)
            .flags(Flags::READONLY.with(Flags::KEYSPACE).with(Flags::LOCKS_KEYS))
            .doc(
                "9.1.0",
                "O(N) where N is the number of elements returned.",
                "cursor [MATCH pattern] [COUNT count] [TYPE type] [SLOT slot]",
                "Iterates over the keys in the cluster.",
            )
            .differs("Not in Redis; as Valkey 9.1. Keys come in SCAN's order, not slot by slot."),
        At::Here,
        cluster_scan,
    ),
    ServerCommand::new(
        Command::server("readonly", 1, Group::Cluster).flags(MODE).doc(
            "3.0.0",
            "O(1)",
            "",
            "Enables read-only queries for a connection to a Redis Cluster replica node.",
        ),
        At::Here,
        read_only,
    ),
    ServerCommand::new(
        Command::server("readwrite", 1, Group::Cluster).flags(MODE).doc(
            "3.0.0",
            "O(1)",
            "",
            "Enables read-write queries for a connection to a Reids Cluster replica node.",
        ),
        At::Here,
        read_write,
    ),
    ServerCommand::new(
        Command::server("asking", 1, Group::Cluster).flags(ASKS).doc(
            "3.0.0",
            "O(1)",
            "",
            "Signals that a cluster client is following an -ASK redirect.",
        ),
        At::Here,
        asking,
    ),
];
