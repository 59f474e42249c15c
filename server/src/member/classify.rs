//! Decides where a command runs on a node with Raft.
//!
//! Commands of the engine go through the log or a read barrier, whichever node leads. Commands that touch only the
//! session or this node run on this node.

use holdfast_cluster::entry::batch::Tag;
use holdfast_cluster::may_write;
use holdfast_commands::would_wait;
use holdfast_engine::CommandError;
use holdfast_engine::command::{Args, Flags, Group};
use holdfast_engine::handler::{Channels, Handler, ScriptName};

use crate::node::Node;
use crate::route::admit::IS_LOADING;
use crate::route::exec::scripts::{is_flush, manages_cache};
use crate::route::table::{At, CommandEntry, RunBy, table};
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
fn needs_log(node: &Node, session: &Session, args: Args<'_>) -> bool {
    let is_conditional = args.len() > 1 || !session.watched.watches().is_empty();
    let queue = session.queue.as_ref();
    queue.is_some_and(|queue| has_steps(node, queue) || !queue.failed && is_conditional)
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
            At::Exec if !session.watch_lost && needs_log(node, session, args) => Kind::Exec,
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

/// Calls `look` with each command between MULTI and EXEC.
pub(super) fn each_queued(
    session: &Session,
    mut look: impl FnMut(&'static CommandEntry, Args<'_>),
) {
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
