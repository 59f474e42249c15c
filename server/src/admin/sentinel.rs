//! SENTINEL: answers clients that ask a Redis Sentinel where the master is.
//!
//! With `sentinel yes` every node answers on its ordinary port. The only service is this server, or
//! its cluster, whose members count as Sentinels too. Source:
//! <https://redis.io/docs/latest/develop/reference/sentinel-clients/>

use holdfast_engine::command::{Flags, Group};
use holdfast_engine::handler::Command;
use holdfast_engine::{CommandError, Reply};

use crate::node::Node;
use crate::route::{Answer, At, Call, ServerCommand};

/// The channel that clients of Sentinel subscribe to.
const SWITCH_MASTER: &[u8] = b"+switch-master";

/// A server of the service.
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
    fn new(address: &str, id: u64) -> Self {
        let (host, port) = split(address);
        Self { host: host.to_owned(), port: port.to_owned(), id, is_lost: false, silent_ms: 0 }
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

/// Splits `host:port`. An IPv6 address may have brackets.
fn split(address: &str) -> (&str, &str) {
    let (host, port) = address.rsplit_once(':').unwrap_or((address, "0"));
    (host.trim_matches(['[', ']']), port)
}

/// The service: its master and the other servers.
struct Service {
    master: Seat,
    others: Vec<Seat>,
    /// Whether the master can accept writes.
    has_quorum: bool,
    /// The term, which grows with each new master.
    term: u64,
}

impl Service {
    /// Number of members that a new master needs.
    fn majority(&self) -> usize {
        self.others.len().div_ceil(2) + 1
    }

    fn describe_master(&self, node: &Node) -> Reply {
        let name = String::from_utf8_lossy(&node.settings.sentinel_master_name()).into_owned();
        let mut fields = self.master.fields(name, "master");
        if !self.has_quorum {
            fields.retain(|(name, _)| *name != "flags");
            fields.push(("flags", "s_down,o_down,master".to_owned()));
        }
        let others = self.others.len().to_string();
        fields.extend([
            ("role-reported", "master".to_owned()),
            ("config-epoch", self.term.to_string()),
            ("num-slaves", others.clone()),
            ("num-other-sentinels", others),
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
        Reply::Array(self.others.iter().map(describe).collect())
    }
}

fn map(fields: Vec<(&'static str, String)>) -> Reply {
    let pair = |(name, value): (&str, String)| {
        (Reply::bulk(name.as_bytes()), Reply::bulk(value.as_bytes()))
    };
    Reply::Map(fields.into_iter().map(pair).collect())
}

/// Returns the service.
///
/// # Errors
/// If `sentinel` is `no`, the call names another service, or this node belongs to no cluster yet.
fn service(call: &Call<'_>) -> Result<Service, CommandError> {
    const UNKNOWN: CommandError = CommandError::known("ERR No such master with that name");
    let node = call.node;
    if !node.settings.sentinel() {
        return Err(CommandError::known(
            "ERR this node does not answer for Sentinel: CONFIG SET sentinel yes",
        ));
    }
    if call.args.get(2).is_some_and(|name| **name != *node.settings.sentinel_master_name()) {
        return Err(UNKNOWN);
    }
    let Some(raft) = node.replica.raft() else {
        let master = match node.source.link() {
            Some(link) => Seat::new(&link.address.to_string(), 0),
            None => Seat::new(&call.session.client.local_addr, 0),
        };
        return Ok(Service { master, others: Vec::new(), has_quorum: true, term: 0 });
    };
    let status = raft.status();
    let (mut master, mut others) = (None, Vec::new());
    for member in &status.members {
        let mut seat = Seat::new(&member.member.client_addr, member.id);
        seat.is_lost = member.is_lost;
        seat.silent_ms = member.silent_ms.unwrap_or(0);
        if status.last_leader == Some(member.id) {
            master = Some(seat);
        } else {
            others.push(seat);
        }
    }
    let master = master.ok_or(UNKNOWN)?;
    Ok(Service { master, others, has_quorum: status.quorum, term: status.term })
}

/// `SENTINEL GET-MASTER-ADDR-BY-NAME name`: host and port, or nil.
fn get_master_addr_by_name(call: &mut Call<'_>) -> Answer {
    match service(call) {
        Ok(Service { master, .. }) => {
            let fields = [master.host, master.port].map(|field| Reply::bulk(field.as_bytes()));
            Reply::Array(fields.into()).into()
        }
        Err(error) if !call.node.settings.sentinel() => error.into(),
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
    let others = service.others.iter().chain([&service.master]).filter(|seat| seat.id != own);
    let describe = |seat: &Seat| map(seat.fields(format!("{:040x}", seat.id), "sentinel"));
    Reply::Array(others.map(describe).collect()).into()
}

/// `SENTINEL CKQUORUM name`: whether a majority answers.
fn ckquorum(call: &mut Call<'_>) -> Answer {
    let service = match service(call) {
        Ok(service) => service,
        Err(error) => return error.into(),
    };
    let seats = service.others.iter().chain([&service.master]);
    let usable = seats.filter(|seat| !seat.is_lost).count();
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
    node.replica.raft().and_then(|raft| raft.running()).map_or(0, |running| running.id)
}

/// Tells the subscribers of this node when another one has become the leader.
#[derive(Debug, Default)]
pub struct Announcer {
    /// The client address of the last leader.
    leader: Option<String>,
}

impl Announcer {
    /// Publishes `+switch-master` if the leader has changed since the last call. Called several
    /// times a second.
    pub fn look(&mut self, node: &Node) {
        let leader = node.replica.raft().and_then(|raft| raft.leadership().leader);
        let Some((_, member)) = leader else { return };
        if self.leader.as_ref() == Some(&member.client_addr) {
            return;
        }
        let before = self.leader.replace(member.client_addr.clone());
        let Some(before) = before.filter(|_| node.settings.sentinel()) else { return };
        let name = node.settings.sentinel_master_name();
        let name = String::from_utf8_lossy(&name);
        let ((old_host, old_port), (host, port)) = (split(&before), split(&member.client_addr));
        let message = format!("{name} {old_host} {old_port} {host} {port}");
        node.pubsub.publish(SWITCH_MASTER, message.as_bytes());
    }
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
