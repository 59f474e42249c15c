//! A client's connection while a member of a cluster reads its snapshots and logs.
//!
//! The client is told to wait, and may ask how the node is. Nothing here depends on users or on
//! shared settings, because those of the cluster are not known yet.

use holdfast_engine::command::{Flags, Group};

use super::lane::{Lane, Parts, Submitted};
use super::state::{Connection, End, OwnedCommand};
use crate::admin::info;
use crate::lifecycle::is_starting;
use crate::route::admit::IS_LOADING;
use crate::route::{self, At, CommandEntry, Flow, Waiting};

/// The sections of INFO that are true without Raft.
const SECTIONS: [&[u8]; 4] = [b"server", b"clients", b"memory", b"persistence"];

/// Answers `LOADING` to all commands but INFO and those that only prepare the session.
pub(super) struct Starting;

/// Whether a command only changes its session. If SELECT or MULTI were refused, the commands after
/// them could run with another meaning. No password can be checked yet.
fn prepares_session(entry: &CommandEntry) -> bool {
    let row = entry.row;
    // Of the commands that need no login, only QUIT and RESET are open to subscribers.
    let logs_in = row.flags.has(Flags::NO_AUTH) && !row.flags.has(Flags::IN_SUBSCRIBER_MODE);
    matches!(row.group, Group::Connection | Group::Transactions)
        && matches!(entry.at, At::Here | At::Select)
        && row.flags.has(Flags::LOADING)
        && !row.flags.has(Flags::ADMIN)
        && !logs_in
}

/// INFO with those of its sections that can be told.
fn narrowed<'a>(args: &[&'a [u8]]) -> Vec<&'a [u8]> {
    let is_named = |name: &[u8]| args[1..].iter().any(|arg| arg.eq_ignore_ascii_case(name));
    let named: Vec<&[u8]> = SECTIONS.into_iter().filter(|name| is_named(name)).collect();
    [&args[..1], if named.is_empty() { &SECTIONS[..] } else { &named[..] }].concat()
}

impl Lane for Starting {
    type Wait = Box<Waiting>;

    fn has_ended(&self, connection: &Connection) -> bool {
        !is_starting(&connection.node)
    }

    fn begin(&mut self, _connection: &mut Connection) {}

    fn submit(&mut self, parts: Parts<'_>, args: &[&[u8]]) -> Submitted<Self::Wait> {
        let Parts { node, session, scratch, output } = parts;
        let args = match route::table().resolve(args) {
            Ok(entry) if prepares_session(entry) => args.to_vec(),
            Ok(entry) if entry.row.is(&info::ROWS[0].row) && session.queue.is_none() => {
                narrowed(args)
            }
            Ok(entry) => {
                if entry.at == At::Watch {
                    session.lose_watches();
                }
                route::refuse(node, session, args, IS_LOADING, output);
                return Submitted::Done;
            }
            Err(_) => args.to_vec(),
        };
        match route::dispatch(node, session, &args, scratch, output) {
            Flow::Done => Submitted::Done,
            Flow::Wait(waiting) => Submitted::Wait(waiting),
        }
    }

    async fn settle(&mut self, _connection: &mut Connection) -> Result<bool, End> {
        Ok(false)
    }

    async fn wait(
        &mut self,
        connection: &mut Connection,
        waiting: Self::Wait,
        command: OwnedCommand,
    ) -> Result<(), End> {
        connection.wait(*waiting, command).await
    }
}
