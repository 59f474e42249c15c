//! SENTINEL: answers clients that ask a Redis Sentinel where the master is.
//!
//! With `sentinel yes` every node answers on its ordinary port. With `sentinel-port` it also listens
//! on a port where INFO, ROLE and HELLO say that it is a Sentinel. The only service is this server,
//! or its cluster, whose members count as Sentinels too. Source:
//! <https://redis.io/docs/latest/develop/reference/sentinel-clients/>

pub mod announce;
mod entrance;
mod events;

use std::fmt::Write;

use holdfast_cluster::membership::status::MemberStatus;
use holdfast_engine::command::{Flags, Group};
use holdfast_engine::handler::Command;
use holdfast_engine::{CommandError, Reply};

use self::entrance::Entrance;
use crate::member::slots::host_and_port;
use crate::node::Node;
use crate::node::sentinel::{Ports, is_on};
use crate::route::{Answer, At, Call, ServerCommand};

const UNKNOWN_MASTER: CommandError = CommandError::known("ERR No such master with that name");

/// A server of the service, or one of its Sentinels.
struct Seat {
    host: String,
    port: String,
    /// Its id, which is 0 outside a cluster.
    id: u64,
    is_lost: bool,
    /// Since when it has not answered.
    silent_ms: u64,
}

impl Seat {
    fn outside_cluster(host: &str, port: u16) -> Self {
        Self { host: host.to_owned(), port: port.to_string(), id: 0, is_lost: false, silent_ms: 0 }
    }

    fn of_member(member: &MemberStatus, (host, port): (&str, u16)) -> Self {
        let (id, is_lost, silent_ms) = (member.id, member.is_lost, member.silent_ms.unwrap_or(0));
        Self { host: host.to_owned(), port: port.to_string(), id, is_lost, silent_ms }
    }

    fn address(&self) -> String {
        format!("{}:{}", self.host, self.port)
    }

    /// The fields that Sentinel has for every server.
    fn fields(&self, name: String, role: &str) -> Vec<(&'static str, String)> {
        let flags = if self.is_lost { format!("s_down,{role},disconnected") } else { role.into() };
        vec![
            ("name", name),
            ("ip", self.host.clone()),
            ("port", self.port.clone()),
            ("runid", format!("{:040x}", self.id)),
            ("flags", flags),
            ("link-pending-commands", "0".to_owned()),
            ("link-refcount", "1".to_owned()),
            ("last-ping-sent", "0".to_owned()),
            ("last-ok-ping-reply", self.silent_ms.to_string()),
            ("last-ping-reply", self.silent_ms.to_string()),
        ]
    }
}

/// The service, with the ports that suit the client who asks.
struct Service {
    master: Seat,
    /// The other members, unless they say that they are masters (`raft-client-mode standalone`).
    replicas: Vec<Seat>,
    /// All members.
    sentinels: Vec<Seat>,
    /// Whether the master can accept writes.
    has_quorum: bool,
    /// The term, which grows with each new master.
    term: u64,
}

impl Service {
    /// Number of members that a new master needs.
    fn majority(&self) -> usize {
        self.sentinels.len() / 2 + 1
    }

    fn describe_master(&self, node: &Node) -> Reply {
        let name = String::from_utf8_lossy(&node.settings.sentinel_master_name()).into_owned();
        let mut fields = self.master.fields(name, "master");
        if !self.has_quorum {
            fields.retain(|(name, _)| *name != "flags");
            fields.push(("flags", "s_down,o_down,master".to_owned()));
        }
        fields.extend([
            ("role-reported", "master".to_owned()),
            ("config-epoch", self.term.to_string()),
            ("num-slaves", self.replicas.len().to_string()),
            ("num-other-sentinels", self.sentinels.len().saturating_sub(1).to_string()),
            ("quorum", self.majority().to_string()),
        ]);
        map(fields)
    }

    fn describe_replicas(&self) -> Reply {
        let describe = |seat: &Seat| {
            let mut fields = seat.fields(seat.address(), "slave");
            let status = if seat.is_lost { "err" } else { "ok" };
            fields.extend([
                ("role-reported", "slave".to_owned()),
                ("master-link-status", status.to_owned()),
                ("master-host", self.master.host.clone()),
                ("master-port", self.master.port.clone()),
                ("slave-priority", "100".to_owned()),
            ]);
            map(fields)
        };
        Reply::Array(self.replicas.iter().map(describe).collect())
    }
}

fn map(fields: Vec<(&'static str, String)>) -> Reply {
    let pair = |(name, value): (&str, String)| {
        (Reply::bulk(name.as_bytes()), Reply::bulk(value.as_bytes()))
    };
    Reply::Map(fields.into_iter().map(pair).collect())
}

/// Returns the service that the call names.
///
/// # Errors
/// If `sentinel` is `no`, the call names another service, or this node belongs to no cluster yet.
fn service(call: &Call<'_>) -> Result<Service, CommandError> {
    let settings = &call.node.settings;
    if !is_on(settings) {
        return Err(CommandError::known(
            "ERR this node does not answer for Sentinel: add 'sentinel yes' to the configuration of every node",
        ));
    }
    if call.args.get(2).is_some_and(|name| **name != *settings.sentinel_master_name()) {
        return Err(UNKNOWN_MASTER);
    }
    only_service(call)
}

fn only_service(call: &Call<'_>) -> Result<Service, CommandError> {
    let node = call.node;
    let entrance = Entrance::of(node, &call.session.client);
    let Some(raft) = node.mode().raft() else { return Ok(service_of_one(call, entrance)) };
    let status = raft.monitor.status();
    let find = |id| status.members.iter().find(|member| Some(member.id) == id);
    let master = find(node.sentinel.master()).or_else(|| find(status.last_leader));
    let master = master.ok_or(UNKNOWN_MASTER)?;
    let server = |member: &MemberStatus| {
        Seat::of_member(member, entrance.server(node, member.id, &member.member))
    };
    let sentinel = |member: &MemberStatus| {
        Seat::of_member(member, entrance.sentinel(node, member.id, &member.member))
    };
    let replicas = status.members.iter().filter(|one| one.id != master.id && node.shows_cluster());
    Ok(Service {
        master: server(master),
        replicas: replicas.map(server).collect(),
        sentinels: status.members.iter().map(sentinel).collect(),
        has_quorum: status.quorum,
        term: status.term,
    })
}

/// The service of a server without Raft.
fn service_of_one(call: &Call<'_>, entrance: Entrance) -> Service {
    let settings = &call.node.settings;
    let (host, port) = host_and_port(&call.session.client.local_addr);
    let master = match call.node.source.link() {
        Some(link) => Seat::outside_cluster(&link.address.host, link.address.port),
        None if entrance == Entrance::SentinelPort => {
            let tls = entrance.tls_port(settings, Ports::of(settings));
            Seat::outside_cluster(host, tls.unwrap_or(settings.port()))
        }
        None => Seat::outside_cluster(host, port),
    };
    let sentinels = vec![Seat::outside_cluster(host, port)];
    Service { master, replicas: Vec::new(), sentinels, has_quorum: true, term: 0 }
}

/// `SENTINEL GET-MASTER-ADDR-BY-NAME name`: host and port, or nil.
fn get_master_addr_by_name(call: &mut Call<'_>) -> Answer {
    match service(call) {
        // The others may have a new leader. Nil makes the client ask them, instead of returning here.
        Ok(Service { master, has_quorum: false, .. }) if master.id == own_id(call.node) => {
            Reply::NilArray.into()
        }
        Ok(Service { master, .. }) => {
            let fields = [master.host, master.port].map(|field| Reply::bulk(field.as_bytes()));
            Reply::Array(fields.into()).into()
        }
        Err(error) if !is_on(&call.node.settings) => error.into(),
        Err(_) => Reply::NilArray.into(),
    }
}

/// `SENTINEL MASTERS`: the only service.
fn masters(call: &mut Call<'_>) -> Answer {
    match service(call) {
        Ok(service) => Reply::Array(vec![service.describe_master(call.node)]).into(),
        Err(error) => error.into(),
    }
}

/// `SENTINEL MASTER name`
fn master(call: &mut Call<'_>) -> Answer {
    match service(call) {
        Ok(service) => service.describe_master(call.node).into(),
        Err(error) => error.into(),
    }
}

/// `SENTINEL REPLICAS name`: the followers.
fn replicas(call: &mut Call<'_>) -> Answer {
    match service(call) {
        Ok(service) => service.describe_replicas().into(),
        Err(error) => error.into(),
    }
}

/// `SENTINEL SENTINELS name`: the other nodes.
fn sentinels(call: &mut Call<'_>) -> Answer {
    let service = match service(call) {
        Ok(service) => service,
        Err(error) => return error.into(),
    };
    let own = own_id(call.node);
    let others = service.sentinels.iter().filter(|seat| seat.id != own);
    let describe = |seat: &Seat| map(seat.fields(format!("{:040x}", seat.id), "sentinel"));
    Reply::Array(others.map(describe).collect()).into()
}

/// `SENTINEL CKQUORUM name`: whether a majority answers.
fn ckquorum(call: &mut Call<'_>) -> Answer {
    let service = match service(call) {
        Ok(service) => service,
        Err(error) => return error.into(),
    };
    let usable = service.sentinels.iter().filter(|seat| !seat.is_lost).count();
    if service.has_quorum {
        let text = format!(
            "OK {usable} usable Sentinels. Quorum and failover authorization can be reached"
        );
        return Reply::Simple(text.into()).into();
    }
    CommandError::new(format!(
        "NOQUORUM {usable} usable Sentinels. Not enough available Sentinels to reach the majority \
         and authorize a failover"
    ))
    .into()
}

/// `SENTINEL MYID`
fn myid(call: &mut Call<'_>) -> Answer {
    Reply::bulk(format!("{:040x}", own_id(call.node)).as_bytes()).into()
}

/// The id of this node; 0 outside a cluster.
fn own_id(node: &Node) -> u64 {
    node.mode().member_id().unwrap_or(0)
}

/// Whether the client has connected to `sentinel-port`, where this node says that it is a Sentinel.
pub(crate) fn is_on_own_port(call: &Call<'_>) -> bool {
    Entrance::of(call.node, &call.session.client) == Entrance::SentinelPort
}

/// INFO's section `sentinel`.
pub(crate) fn info(call: &Call<'_>) -> String {
    let service = only_service(call).ok();
    let mut out = "# Sentinel\r\n".to_owned();
    lines!(out, "sentinel_masters": u8::from(service.is_some()), "sentinel_tilt": 0);
    if let Some(service) = service {
        let name = call.node.settings.sentinel_master_name();
        lines!(out, "master0": format_args!(
            "name={},status={},address={},slaves={},sentinels={}",
            String::from_utf8_lossy(&name),
            if service.has_quorum { "ok" } else { "odown" },
            service.master.address(),
            service.replicas.len(),
            service.sentinels.len(),
        ));
    }
    out
}

const fn sentinel(
    name: &'static str,
    arity: i32,
    syntax: &'static str,
    doc: &'static str,
) -> Command {
    Command::server(name, arity, Group::Server)
        .of("sentinel")
        .flags(Flags::NOSCRIPT.with(Flags::LOADING).with(Flags::STALE))
        .doc("2.8.4", "O(N) where N is the number of members", syntax, doc)
        .differs("with `sentinel yes`, about this server or its cluster")
}

const SUBCOMMANDS: &[ServerCommand] = &[
    ServerCommand::new(
        sentinel("ckquorum", 3, "master-name", "Checks whether a majority answers."),
        At::Here,
        ckquorum,
    ),
    ServerCommand::new(
        sentinel("get-master-addr-by-name", 3, "master-name", "Returns the master's address."),
        At::Here,
        get_master_addr_by_name,
    ),
    ServerCommand::new(
        sentinel("master", 3, "master-name", "Describes the master."),
        At::Here,
        master,
    ),
    ServerCommand::new(
        sentinel("masters", 2, "", "Describes the master of the only service."),
        At::Here,
        masters,
    ),
    ServerCommand::new(sentinel("myid", 2, "", "Returns this node's id."), At::Here, myid),
    ServerCommand::new(
        sentinel("replicas", 3, "master-name", "Describes the followers."),
        At::Here,
        replicas,
    ),
    ServerCommand::new(
        sentinel("sentinels", 3, "master-name", "Describes the other nodes."),
        At::Here,
        sentinels,
    ),
    ServerCommand::new(
        sentinel("slaves", 3, "master-name", "Describes the followers."),
        At::Here,
        replicas,
    ),
];

/// The rows of this file.
pub const ROWS: &[ServerCommand] =
    &[ServerCommand::container(Command::container("sentinel", Group::Server, &[]), SUBCOMMANDS)];
