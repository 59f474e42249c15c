//! How a command runs in a cluster: on which node, and how it becomes a proposal.
//!
//! Used only on nodes that run Raft. Commands of the engine go through the log or a read barrier,
//! whichever node leads. Commands that touch only the session or this node run on this node.

use bytes::Bytes;
use holdfast_cluster::entry::batch::{Items, Seen, Sender, Tag};
use holdfast_cluster::host::Memory;
use holdfast_cluster::protocol::message::Publication;
use holdfast_cluster::{LocalGroup, may_write};
use holdfast_commands::would_wait;
use holdfast_engine::command::{Access, Args, Flags, Group};
use holdfast_engine::effects::Audience;
use holdfast_engine::handler::{Channels, Command, Handler, ScriptName};
use holdfast_engine::script::Sha;
use holdfast_engine::slots::slot_of;
use holdfast_engine::{CommandError, Reply};
use smallvec::SmallVec;

use crate::node::Node;
use crate::route::admit::IS_LOADING;
use crate::route::exec::Transaction;
use crate::route::exec::scripts::{is_flush, manages_cache};
use crate::route::rights::{self, Heard};
use crate::route::table::{At, CommandEntry, RunBy, table};
use crate::route::{libraries, memory};
use crate::session::tracking::Reads;
use crate::session::{PackedCommand, Queue, Session};
use crate::settings::shared;

/// How a command runs in a cluster.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Kind {
    /// On this node, at once.
    Local,
    /// On the leader.
    OnLeader,
    /// WATCH: reads the versions of its keys. If that fails, the next EXEC fails.
    Watch,
    /// On this node after a read barrier.
    AfterBarrier,
    /// A message for the subscribers on all nodes.
    Publish,
    /// A read of replicated data. Any node can run it.
    Read,
    /// A read of state that only the leader has: which clients wait for a lock.
    ReadAtLeader,
    /// A command that is proposed.
    Write,
    /// EXEC of a queue that can run.
    Exec,
    /// RAFT.ONCE of a command that can run.
    Once,
    /// SCRIPT LOAD or FLUSH.
    Script,
}

/// Limit on the client's name in RAFT.ONCE, in bytes.
const CLIENT_LEN_MAX: usize = 256;

/// Whether a command reads no data. TIME is such a command: its clock advances even while no client
/// writes.
#[must_use]
pub fn reads_no_data(entry: &CommandEntry) -> bool {
    entry.row.flags.has(Flags::NO_DATA)
}

/// Whether a command that reads no data answers with the clock. The others are about the connection.
#[must_use]
pub fn tells_time(entry: &CommandEntry) -> bool {
    reads_no_data(entry) && entry.row.group == Group::Server
}

/// Whether a command sends a message and does nothing else.
fn is_publication(entry: &CommandEntry) -> bool {
    entry.row.group == Group::PubSub
}

/// Whether a command adds a subscription at once.
#[must_use]
pub fn subscribes(session: &Session, entry: &CommandEntry) -> bool {
    session.queue.is_none() && !entry.is_of_engine() && entry.row.channels != Channels::None
}

/// Whether a command of the engine changes nothing and does not wait.
#[must_use]
pub fn is_read(entry: &CommandEntry) -> bool {
    match entry.row.handler {
        Handler::Read(_) => true,
        Handler::Script(_) => entry.row.flags.has(Flags::READONLY),
        _ => false,
    }
}

/// Whether it is an XREAD with BLOCK that a pipeline may run on this node's replica. The keys of a tracking client must
/// be entered in the order of the log, and READONLY would let the wait begin on stale data.
#[must_use]
pub fn blocks_as_read(session: &Session, entry: &CommandEntry) -> bool {
    matches!(entry.row.handler, Handler::Wait(_)) && session.tracking.is_none() && !session.readonly
}

/// Whether a command only begins, fills or drops the queue of a transaction.
#[must_use]
pub fn only_queues(session: &Session, entry: &CommandEntry) -> bool {
    match entry.row.flags.has(Flags::NOT_QUEUED) {
        true => entry.row.group == Group::Transactions && entry.at == At::Here,
        // CLIENT TRACKING waits for the other groups when it is queued.
        false => session.queue.is_some() && entry.at != At::Tracking,
    }
}

/// Whether a command has one reply that depends only on the session, and changes nothing that the replies to earlier
/// commands depend on, except for the database.
#[must_use]
pub fn needs_only_session(session: &Session, entry: &CommandEntry) -> bool {
    const NAMES: [&str; 6] = [
        "unwatch",
        "client|caching",
        "client|id",
        "client|getname",
        "client|setname",
        "client|setinfo",
    ];
    // The reply to their PING tells these clients that they have all messages so far.
    let hears_messages = session.tracking.is_some() || session.is_subscriber();
    let name = entry.full_name.as_str();
    match &session.queue {
        Some(queue) => entry.at == At::Exec && queue.failed,
        None => {
            reads_no_data(entry) && !tells_time(entry) && !hears_messages
                || matches!(entry.at, At::Select | At::Exec)
                || NAMES.contains(&name)
                || name.starts_with("command|")
        }
    }
}

/// Whether a queue has commands for the engine or for what the members share, and EXEC will try to run them.
fn has_steps(node: &Node, queue: &Queue) -> bool {
    let of_engine = |command: &PackedCommand| {
        let args = command.args();
        table().resolve(&args).is_ok_and(|entry| {
            entry.is_of_engine() || manages_cache(entry) || shared::proposes(node, entry, &args)
        })
    };
    !queue.failed && queue.commands.iter().any(of_engine)
}

/// Whether EXEC needs the data.
fn needs_log(node: &Node, session: &Session) -> bool {
    let queue = session.queue.as_ref();
    queue.is_some_and(|queue| {
        has_steps(node, queue) || !queue.failed && !session.watched.watches().is_empty()
    })
}

/// Returns how an admitted command runs.
#[must_use]
pub fn classify(node: &Node, session: &Session, entry: &CommandEntry, args: Args<'_>) -> Kind {
    if session.queue.is_some() && !entry.row.flags.has(Flags::NOT_QUEUED) {
        return Kind::Local;
    }
    match entry.run {
        RunBy::Engine if session.in_subscriber_mode() => Kind::Local,
        // PING and TIME ask about this node, not about data.
        RunBy::Engine if reads_no_data(entry) => Kind::Local,
        RunBy::Engine if is_publication(entry) => Kind::Publish,
        RunBy::Engine | RunBy::Script => match entry.row.handler {
            Handler::Read(_) if entry.row.flags.has(Flags::LEADER) => Kind::ReadAtLeader,
            // FUNCTION KILL and STATS: functions that may write run at the leader.
            Handler::Read(_)
                if entry.row.flags.has(Flags::ALLOW_BUSY)
                    && entry.row.group == Group::Scripting
                    && node.scripts.running_function().is_none() =>
            {
                Kind::ReadAtLeader
            }
            // XREAD without BLOCK is a plain read. With BLOCK, see `blocks_as_read`.
            Handler::Wait(_) if !would_wait(args) => Kind::Read,
            _ if is_read(entry) => Kind::Read,
            _ => Kind::Write,
        },
        RunBy::Server(_) => match entry.at {
            At::Exec if !session.watch_lost && needs_log(node, session) => Kind::Exec,
            At::Watch if session.queue.is_none() => Kind::Watch,
            At::Barrier => Kind::AfterBarrier,
            At::Once if tagged(args).is_ok() => Kind::Once,
            At::ScriptLoad => Kind::Script,
            At::ScriptFlush if is_flush(args) => Kind::Script,
            At::Leader | At::AsksLeaders => Kind::OnLeader,
            // Calls with wrong arguments get their error from this node.
            At::Here
            | At::Users
            | At::Settings
            | At::NamedClient
            | At::Tracking
            | At::Select
            | At::Exec
            | At::Watch
            | At::Once
            | At::ScriptFlush => Kind::Local,
        },
        RunBy::Container => Kind::Local,
    }
}

/// Returns `MOVED …` if the client speaks the protocol of Redis Cluster, the command names a key,
/// and another node is known to lead.
#[inline(always)]
#[must_use]
pub fn moved(
    node: &Node,
    session: &Session,
    raft: &LocalGroup,
    (kind, entry): (Kind, &CommandEntry),
    args: Args<'_>,
) -> Option<Reply> {
    let reads_here = session.readonly && kind == Kind::Read;
    if !session.moves
        || !node.shows_cluster()
        || session.queue.is_some()
        || reads_here
        || !matches!(kind, Kind::Read | Kind::Write)
    {
        return None;
    }
    redirection(node, raft, entry, args)
}

/// The MOVED that names the leader of the command's first key, if that is another node.
fn redirection(
    node: &Node,
    raft: &LocalGroup,
    entry: &CommandEntry,
    args: Args<'_>,
) -> Option<Reply> {
    let mut first = None;
    entry.row.each_named_key(args, |key| _ = first.get_or_insert(key));
    let slot = slot_of(first?);
    let cluster = node.groups.get()?;
    let (id, known) = cluster
        .groups
        .owner_of(&[slot])
        .filter(|owner| !owner.leads())?
        .client()
        .known()
        .leadership()
        .leader?;
    raft.running().filter(|own| own.id != id)?;
    let leader = cluster
        .groups
        .nodes()
        .remove(&id)
        .or(Some(known))
        .filter(|of| !of.client_addr.is_empty())?;
    let (host, port) = host_and_port(&leader.client_addr);
    Some(Reply::error(CommandError::new(format!("MOVED {slot} {host}:{port}"))))
}

/// Splits the address of a member as Redis names hosts to its clients: IPv6 without brackets.
#[must_use]
pub fn host_and_port(address: &str) -> (&str, u16) {
    let (host, port) = address.rsplit_once(':').unwrap_or((address, ""));
    (host.trim_matches(['[', ']']), port.parse().unwrap_or(0))
}

/// Whether a command, or the transaction that it runs, names keys of more than one slot.
#[must_use]
pub fn crosses_slots(
    session: &Session,
    (kind, entry): (Kind, &CommandEntry),
    args: Args<'_>,
) -> bool {
    let (mut first, mut crosses) = (None, false);
    let mut look = |entry: &CommandEntry, args: Args<'_>| {
        entry.row.each_named_key(args, |key| {
            let slot = slot_of(key);
            crosses |= *first.get_or_insert(slot) != slot;
        });
    };
    match kind {
        Kind::Exec => each_queued(session, look),
        Kind::Once => {
            if let Ok((_, args)) = tagged(args)
                && let Ok(entry) = table().resolve(args)
            {
                look(entry, args);
            }
        }
        _ => look(entry, args),
    }
    crosses
}

/// Prepares a command of a tracking client. The keys of a read are entered now. A proposal gets a
/// sender: this node enters its keys when it applies it.
#[inline]
pub fn track(
    node: &Node,
    session: &mut Session,
    (kind, entry): (Kind, &CommandEntry),
    args: Args<'_>,
) -> Option<Sender> {
    let choice = session.tracking.as_mut()?;
    let reads_tracked = choice.reads() == Reads::Tracked;
    choice.caching = false;
    let client = session.client.id;
    let remember = |entry: &CommandEntry, args: Args<'_>| {
        let keys_max = node.settings.tracking_table_max_keys();
        let _ = entry.row.each_key(args, |index, access| {
            if access != Access::NotKey {
                node.tracking.remember(&node.clients, client, args[index], keys_max);
            }
        });
    };
    if kind == Kind::Exec && reads_tracked {
        // A read of several groups may borrow a key. The key's next change is in another log than the
        // read, and may reach this node first.
        each_queued(session, |entry, args| {
            if entry.row.flags.has(Flags::READONLY)
                && node
                    .groups
                    .get()
                    .and_then(|cluster| cluster.groups.owner_of_keys(entry.row, args))
                    .is_none()
            {
                remember(entry, args);
            }
        });
    }
    match kind {
        Kind::Write | Kind::Exec | Kind::Once => {
            let node = node.mode().member_id()?;
            Some(Sender { node, client, reads_tracked })
        }
        Kind::Read if reads_tracked => {
            remember(entry, args);
            // Only its run shows which other keys a script reads.
            let node = node.mode().member_id()?;
            matches!(entry.run, RunBy::Script).then_some(Sender { node, client, reads_tracked })
        }
        _ => None,
    }
}

/// Calls `look` with each command between MULTI and EXEC.
fn each_queued(session: &Session, mut look: impl FnMut(&'static CommandEntry, Args<'_>)) {
    for command in session.queue.iter().flat_map(|queue| &queue.commands) {
        let args = command.args();
        if let Ok(entry) = table().resolve(&args) {
            look(entry, &args);
        }
    }
}

/// Why a cluster that replicates another server, or is being restored, refuses a client's command now;
/// `None` if it does not.
#[must_use]
pub fn refused_on_replica(
    node: &Node,
    session: &Session,
    (kind, entry): (Kind, &CommandEntry),
) -> Option<CommandError> {
    // Commands of a transaction are refused when they are queued.
    if kind == Kind::Local {
        return None;
    }
    let mut needs_data = !entry.row.flags.has(Flags::LOADING);
    let mut writes = kind == Kind::Once || may_write(entry.row);
    if kind == Kind::Exec {
        each_queued(session, |entry, _| {
            needs_data |= !entry.row.flags.has(Flags::LOADING);
            writes |= may_write(entry.row);
        });
    }
    if needs_data && (node.source.is_loading() || node.import.is_active()) {
        return Some(IS_LOADING);
    }
    (writes && node.persist.is_read_only()).then_some(CommandError::READ_ONLY)
}

/// Parses the arguments of RAFT.ONCE: returns the tag and the command to run.
///
/// # Errors
/// If the number is missing or the command cannot be tagged.
pub fn tagged<'a, 'b>(args: Args<'b>) -> Result<(Tag<'b>, &'a [&'b [u8]]), CommandError>
where
    'b: 'a,
    Args<'b>: 'a,
{
    let number = holdfast_engine::value::integer_text(args[2]);
    let number = number.and_then(|number| u64::try_from(number).ok());
    let number = number.ok_or(CommandError::NOT_AN_INTEGER)?;
    if args[1].is_empty() || args[1].len() > CLIENT_LEN_MAX {
        return Err(CommandError::known("ERR a client's name has 1 to 256 bytes"));
    }
    let command = &args[3..];
    let entry = table().resolve(command)?;
    let runs = entry.is_of_engine() && !entry.row.flags.has(Flags::BLOCKING);
    if !runs || matches!(entry.row.script, ScriptName::Sha { .. }) {
        return Err(CommandError::known(
            "ERR RAFT.ONCE runs only commands on keys and EVAL, and no blocking commands",
        ));
    }
    Ok(((args[1], number), command))
}

/// Returns the ACL rules that limit what a script may call or which unnamed keys a command may reach, if there are any.
/// They are part of the proposal, because the leader runs it, whose users may differ from this
/// node's.
#[must_use]
pub fn bounds(session: &Session, entry: &CommandEntry, args: Args<'_>) -> Option<Vec<u8>> {
    let is_bound = !session.unrestricted && rights::apply_while_running(entry, args);
    is_bound.then(|| session.user.rules())
}

/// Appends the command of RAFT.ONCE to the proposals.
///
/// # Errors
/// As [`tagged`], and `NOPERM …`.
pub fn propose_once(
    node: &Node,
    session: &Session,
    args: Args<'_>,
    items: &mut Items,
) -> Result<(), CommandError> {
    let (tag, command) = tagged(args)?;
    let entry = table().resolve(command)?;
    if !session.unrestricted {
        rights::check(node, session, entry, command, Heard::Yes)?;
    }
    libraries::try_out(node, entry.row, command)?;
    items.bind(bounds(session, entry, command));
    items.once((session.db, session.touch), session.user.name(), tag, command);
    items.note(seen(node));
    Ok(())
}

/// Replaces the name of a script by its text, for a leader that may not know it.
///
/// # Errors
/// `NOSCRIPT …`
fn with_body<'a>(
    node: &Node,
    entry: &CommandEntry,
    args: &[&'a [u8]],
    body: &'a mut Vec<u8>,
) -> Result<Vec<&'a [u8]>, CommandError> {
    let mut args = args.to_vec();
    if let ScriptName::Sha { with_text } = entry.row.script {
        let script =
            Sha::parse(args[1]).and_then(|sha| node.replica.engine.scripts().find_for_use(&sha));
        *body = script.ok_or(CommandError::NO_SCRIPT)?.body.to_vec();
        args[0] = with_text.as_bytes();
        args[1] = body;
    }
    Ok(args)
}

/// Whether a command names a script that this node does not have. Asking counts as a use, because the script may
/// run on another node.
#[must_use]
pub fn lacks_script(node: &Node, row: &Command, args: Args<'_>) -> bool {
    let is_known = |sha| node.replica.engine.scripts().find_for_use(&sha).is_some();
    matches!(row.script, ScriptName::Sha { .. }) && !Sha::parse(args[1]).is_some_and(is_known)
}

/// Whether a command, or one of a transaction, names a script that this node does not know.
#[must_use]
pub fn names_unknown_script(
    node: &Node,
    session: &Session,
    (kind, entry): (Kind, &CommandEntry),
    args: Args<'_>,
) -> bool {
    let is_unknown = |entry: &CommandEntry, args: Args<'_>| {
        let names = match entry.row.script {
            ScriptName::Sha { .. } => &args[1..2],
            _ if entry.at == At::Barrier => &args[2..],
            _ => &[],
        };
        let mut names = names.iter().filter_map(|name| Sha::parse(name));
        names.any(|sha| !node.replica.engine.scripts().contains(&sha))
    };
    match kind {
        Kind::Read | Kind::Write => is_unknown(entry, args),
        Kind::Exec => {
            let mut found = false;
            each_queued(session, |entry, args| found |= is_unknown(entry, args));
            found
        }
        _ => false,
    }
}

/// How a proposal names its script.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Scripts {
    /// By its hash, if the leader is likely to know it. Otherwise the leader bounces the proposal.
    ByHash,
    /// By its text.
    ByText,
}

impl Scripts {
    /// A script that this node lacks is asked for by its text, which fails unless it has come meanwhile.
    #[must_use]
    pub fn of(node: &Node, entry: &CommandEntry, args: Args<'_>) -> Self {
        if lacks_script(node, entry.row, args) { Self::ByText } else { Self::ByHash }
    }
}

/// Appends a command of the engine to the proposals.
///
/// # Errors
/// `NOSCRIPT …`
#[inline(always)]
pub fn propose(
    node: &Node,
    session: &Session,
    (entry, args): (&CommandEntry, Args<'_>),
    scripts: Scripts,
    items: &mut Items,
) -> Result<(), CommandError> {
    let (mut body, expanded);
    let mut args = args;
    if scripts == Scripts::ByText && matches!(entry.row.script, ScriptName::Sha { .. }) {
        body = Vec::new();
        expanded = with_body(node, entry, args, &mut body)?;
        args = &expanded;
    }
    libraries::try_out(node, entry.row, args)?;
    items.bind(bounds(session, entry, args));
    items.command(session.db, session.touch, args);
    if matches!(entry.row.handler, Handler::Write(_) | Handler::Script(_)) {
        items.note(seen(node));
    }
    Ok(())
}

/// Appends a transaction to the proposals.
pub fn propose_transaction(
    node: &Node,
    session: &Session,
    transaction: &Transaction,
    items: &mut Items,
) {
    let calls: SmallVec<_, 8> = transaction.calls().collect();
    let proposed: SmallVec<_, 8> = calls.iter().map(|(db, args)| (*db, &args[..])).collect();
    if !session.unrestricted {
        let mut commands = transaction.commands();
        items.bind(commands.find_map(|(entry, command)| bounds(session, entry, &command.args())));
    }
    items.transaction(session.db, session.touch, &proposed, transaction.watches());
    items.note(seen(node));
}

/// What the leader must know of this node to run a write: whether its memory is full.
pub fn seen(node: &Node) -> Seen {
    Seen { is_full: memory::level(node) >= Memory::Exhausted, ..Seen::default() }
}

/// The message that a PUBLISH or SPUBLISH sends.
#[must_use]
pub fn publication(entry: &CommandEntry, args: Args<'_>) -> Publication {
    // SPUBLISH names its channel like a key, because shard channels have hash slots.
    let is_shard = !entry.row.keys.is_empty();
    Publication {
        audience: if is_shard { Audience::Shard } else { Audience::Channel },
        channel: Bytes::copy_from_slice(args[1]),
        payload: Bytes::copy_from_slice(args[2]),
    }
}

/// Appends SCRIPT LOAD or SCRIPT FLUSH.
pub fn propose_script(entry: &CommandEntry, args: Args<'_>, items: &mut Items) {
    match entry.at {
        At::ScriptLoad => items.script_load(args[2]),
        _ => items.script_flush(),
    }
}
