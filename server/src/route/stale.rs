//! `replica-serve-stale-data no`: a replica refuses to show its data while it has no link to its source.

use holdfast_engine::CommandError;
use holdfast_engine::command::{Args, Flags};

use super::table::{At, CommandEntry, RunBy, table};
use crate::node::Node;
use crate::session::Session;

const MASTER_DOWN: CommandError = CommandError::known(
    "MASTERDOWN Link with MASTER is down and replica-serve-stale-data is set to 'no'.",
);

/// Whether this node must not show its data now.
#[inline]
pub(super) fn is_stale(node: &Node) -> bool {
    node.source.is_set() && !node.settings.replica_serve_stale_data() && !is_link_up(node)
}

/// Whether the link is up. A follower knows the leader's, as of the log that it has applied.
fn is_link_up(node: &Node) -> bool {
    match node.mode().raft().is_none_or(|raft| raft.leads()) {
        true => node.source.is_up(),
        false => node.settings.replicaof_link()[..] == *b"up",
    }
}

/// Checks that a command may run while [`is_stale`] holds. EXEC stands for its queue.
#[cold]
pub(super) fn check(
    node: &Node,
    session: &Session,
    entry: &CommandEntry,
    args: Args<'_>,
) -> Result<(), CommandError> {
    let queue = session.queue.as_ref().filter(|_| entry.at == At::Exec);
    let is_queue_refused = queue.iter().flat_map(|queue| &queue.commands).any(|command| {
        let args = command.args();
        table().resolve(&args).is_ok_and(|entry| is_refused(node, entry, &args))
    });
    if is_queue_refused || is_refused(node, entry, args) { Err(MASTER_DOWN) } else { Ok(()) }
}

fn is_refused(node: &Node, entry: &CommandEntry, args: Args<'_>) -> bool {
    let flags = entry.row.flags;
    if matches!(entry.run, RunBy::Script) {
        // A leader runs the scripts that may write, and does not check their calls.
        let is_checked = node.mode().is_single() || flags.has(Flags::READONLY);
        let promises = node.replica.engine.promises(entry.row, args);
        return !(is_checked && promises.is_some_and(|promises| promises.allow_stale));
    }
    // As in Redis, a write gets READONLY instead.
    let is_read_only = flags.has(Flags::WRITE) && node.persist.is_read_only();
    !flags.has(Flags::STALE) && !is_read_only
}

/// Checks a call of a script with the flag `allow-stale`, which has begun while [`is_stale`] held.
pub(super) fn check_call(args: Args<'_>) -> Result<(), CommandError> {
    match table().resolve(args) {
        Ok(entry) if !entry.row.flags.has(Flags::STALE) => {
            Err(CommandError::known("ERR Can not execute the command on a stale replica"))
        }
        _ => Ok(()),
    }
}
