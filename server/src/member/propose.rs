//! Turns commands into proposals for the log.

use bytes::Bytes;
use holdfast_cluster::entry::batch::{Items, Seen, Sender};
use holdfast_cluster::host::Memory;
use holdfast_cluster::protocol::message::Publication;
use holdfast_engine::CommandError;
use holdfast_engine::command::{Access, Args, Flags};
use holdfast_engine::effects::Audience;
use holdfast_engine::handler::{Command, Handler, ScriptName};
use holdfast_engine::script::Sha;
use smallvec::SmallVec;

use super::classify::{Kind, each_queued, tagged};
use crate::node::Node;
use crate::route::exec::Transaction;
use crate::route::rights::{self, Heard};
use crate::route::table::{At, CommandEntry, RunBy, table};
use crate::route::{libraries, memory};
use crate::session::Session;
use crate::session::tracking::Reads;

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
