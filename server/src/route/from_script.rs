//! Server commands that scripts call.

use std::sync::Arc;

use holdfast_engine::command::{Args, Flags};
use holdfast_engine::{CommandError, CommandResult};

use super::table::{Answer, Call, CommandEntry, RunBy, Runner, table};
use crate::node::Node;
use crate::session::{Client, Session};

const REFUSED: CommandError =
    CommandError::known("ERR This Redis command is not allowed from script");

/// Returns the entry of a server command that a script calls, if its row allows that.
///
/// # Errors
/// The error for the script if the call is not allowed.
pub fn callable_by_script(args: Args<'_>) -> Result<&'static CommandEntry, CommandError> {
    const UNKNOWN: CommandError =
        CommandError::known("ERR Unknown Redis command called from script");
    let Ok(entry) = table().resolve(args) else {
        let named = table().find(args[0]).ok_or(UNKNOWN)?;
        let has_no_such_subcommand = matches!(named.run, RunBy::Container)
            && args.get(1).is_some_and(|name| named.child(name).is_none());
        return Err(match has_no_such_subcommand {
            true => UNKNOWN,
            false => {
                CommandError::known("ERR Wrong number of args calling Redis command from script")
            }
        });
    };
    let flags = entry.row.flags;
    if flags.has(Flags::NOSCRIPT) || flags.has(Flags::LOCKS_KEYS) {
        return Err(REFUSED);
    }
    Ok(entry)
}

/// Runs a server command that a script calls. The command gets a session of its own, so it cannot
/// change the caller's. It never waits.
///
/// # Errors
/// The reason why it did not run.
pub fn script_calls_server(node: &Arc<Node>, args: Args<'_>) -> CommandResult {
    if let Some(entry) = table().find(args[0])
        && let Some(answer) = entry.in_script
        && let Some(reply) = answer(node, args, Runner::ThisNode)
    {
        return Ok(reply);
    }
    let RunBy::Server(run) = callable_by_script(args)?.run else { return Err(REFUSED) };
    let (id, now_us) = (node.clients.next_id(), node.clock.monotonic_us());
    let client = Client::new(id, (String::new(), String::new()), -1, false, now_us);
    let mut session = Session::new(&node.pubsub, Arc::new(client), &node.acl);
    let mut call = Call { node, session: &mut session, args, in_transaction: true, tracked: None };
    match run(&mut call) {
        // Scripts see no attributes.
        Answer::Reply(reply) | Answer::Attributed(_, reply) => Ok(reply),
        Answer::Many(mut replies) if replies.len() == 1 => Ok(replies.remove(0)),
        Answer::Many(_) | Answer::Subscribed(_) | Answer::Unsubscribed(_) | Answer::Wait(_) => {
            Err(REFUSED)
        }
    }
}

/// Runs a command of the server for a script that every member runs.
pub(super) fn every_member_calls_server(node: &Arc<Node>, args: &[&[u8]]) -> CommandResult {
    if let Some(answer) = table().find(args[0]).and_then(|entry| entry.in_script)
        && let Some(reply) = answer(node, args, Runner::EveryMember)
    {
        return Ok(reply);
    }
    // Server commands may answer differently on each node, and a script could write the answer
    // into the data. Errors are the same on all nodes.
    callable_by_script(args)?;
    Err(CommandError::known("ERR This Redis command is not allowed from script"))
}
