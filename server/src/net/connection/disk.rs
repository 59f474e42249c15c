//! Runs a command while the journal is behind, or cannot be written.
//!
//! Invariant: no reply shows a change that the journal lacks. Replies wait for a slow disk. A full one may stay full for
//! days, so an error then replaces each reply that would have to wait, and all others are sent.

use std::sync::Arc;

use holdfast_engine::command::{Args, Flags, Group};
use holdfast_engine::keyspace::ANY_RECORD;
use holdfast_engine::{CommandError, Reply};
use holdfast_resp::Output;

use crate::node::Node;
use crate::route::{self, At, Flow, Scratch, table};
use crate::session::Session;

/// Whether a command must wait before it runs, because too much waits for the disk already.
pub(super) fn must_wait(node: &Node, session: &Session, args: Args<'_>) -> bool {
    if !node.persist.journal.is_congested() {
        return false;
    }
    let Some(queue) = &session.queue else { return may_write(args) };
    table().resolve(args).is_ok_and(|entry| entry.at == At::Exec)
        && queue.commands.iter().any(|command| may_write(&command.args()))
}

/// Whether a command may make a record or a message.
fn may_write(args: Args<'_>) -> bool {
    let entry = table().resolve(args);
    entry.is_ok_and(|entry| entry.row.is_write() || entry.row.flags.has(Flags::MAY_REPLICATE))
}

/// Whether the reply to a command may depend on keys or functions. Statistics, as in INFO, do not count.
pub(super) fn may_show_data(session: &Session, args: Args<'_>) -> bool {
    let Ok(entry) = table().resolve(args) else { return false };
    if session.queue.is_some() {
        return entry.at == At::Exec;
    }
    let has_keys = || entry.row.find_keys(args).is_ok_and(|keys| !keys.is_empty());
    !matches!(entry.row.group, Group::Connection | Group::PubSub | Group::Transactions)
        && (entry.is_of_engine() || entry.row.is_write() || has_keys())
}

/// As [`route::dispatch`], after a write of the journal has failed.
#[cold]
pub(super) fn dispatch_after_failure(
    node: &Arc<Node>,
    session: &mut Session,
    args: Args<'_>,
    scratch: &mut Scratch,
    output: &mut Output,
) -> Flow {
    let journal = &node.persist.journal;
    let positions = || (journal.appended(), journal.written());
    let (positions_before, len_before) = (positions(), output.len());
    let seen_before = std::mem::take(&mut scratch.seen);
    let shows_data = may_show_data(session, args);
    let flow = route::dispatch(node, session, args, scratch, output);
    let unmarked = node.replica.engine.keyspace().last_unmarked_record();
    let mut seen = scratch.seen.max(unmarked);
    match journal.failure() {
        None => seen = ANY_RECORD,
        Some(_) if !shows_data => seen = 0,
        // A command that may have changed something must not pass for refused.
        Some(_) if positions() != positions_before || !matches!(flow, Flow::Done) => {}
        Some(reason) if journal.target(seen).is_some() => {
            seen = 0;
            if output.len() > len_before {
                output.truncate(len_before);
                route::send(node, session, &withheld(&reason), output);
            }
        }
        Some(_) => {}
    }
    scratch.seen = seen.max(seen_before);
    flow
}

fn withheld(reason: &str) -> Reply {
    Reply::error(CommandError::new(format!(
        "MISCONF Errors writing to the AOF file: {reason}. The command changed no key, and its \
         reply may show a change that is not on disk. Try again once the disk has room"
    )))
}
