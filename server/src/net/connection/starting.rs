//! A client's connection until Raft runs on a member, and that has the cluster's users.
//!
//! Invariant: what Redis takes while it loads is never refused, because libraries do not send it again. If it needs the
//! cluster or its users, it waits for them.

use std::time::Duration;

use holdfast_engine::command::{Flags, Group};
use tokio::time::Instant;

use super::lane::{Lane, Parts, Submitted};
use super::presence::{Delay, Stage, Verdict};
use super::state::{Connection, End, OwnedCommand};
use crate::commands::info;
use crate::route::admit::IS_LOADING;
use crate::route::{self, At, CommandEntry, Flow, Waiting};

/// The sections of INFO that are true without Raft.
const SECTIONS: [&[u8]; 4] = [b"server", b"clients", b"memory", b"persistence"];

/// How often a command that waits looks whether the node has come further.
const POLL_INTERVAL: Duration = Duration::from_millis(10);

/// The lane of a member that can check no password yet.
#[derive(Default)]
pub(super) struct Starting {
    /// When a command has begun to wait for the next lane.
    waits_since: Option<Instant>,
}

/// Whether a command only changes its session, and can do so now.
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

/// Operators and other members must hear at once that Raft does not run: on a damaged member it never will.
fn is_raft_command(name: &[u8]) -> bool {
    name.get(..5).is_some_and(|prefix| prefix.eq_ignore_ascii_case(b"raft."))
}

/// INFO with those of its sections that can be told.
fn narrowed<'a>(args: &[&'a [u8]]) -> Vec<&'a [u8]> {
    let is_named = |name: &[u8]| args[1..].iter().any(|arg| arg.eq_ignore_ascii_case(name));
    let named: Vec<&[u8]> = SECTIONS.into_iter().filter(|name| is_named(name)).collect();
    [&args[..1], if named.is_empty() { &SECTIONS[..] } else { &named[..] }].concat()
}

impl Lane for Starting {
    /// `None` if it waits for the next lane.
    type Wait = Option<Box<Waiting>>;

    fn has_ended(&self, connection: &Connection) -> bool {
        !connection.node.lacks_users()
    }

    fn begin(&mut self, _connection: &mut Connection) {}

    fn submit(&mut self, parts: Parts<'_>, args: &[&[u8]]) -> Submitted<Self::Wait> {
        let Parts { node, session, scratch, output } = parts;
        let args = match route::table().resolve(args) {
            Ok(entry) if prepares_session(entry) => args.to_vec(),
            Ok(entry) if entry.row.is(&info::ROWS[0].row) && session.queue.is_none() => {
                narrowed(args)
            }
            Ok(entry) if entry.row.flags.has(Flags::LOADING) && !is_raft_command(args[0]) => {
                return Submitted::Wait(None);
            }
            Ok(_) => {
                route::refuse(node, session, args, IS_LOADING, output);
                return Submitted::Done;
            }
            Err(_) => args.to_vec(),
        };
        match route::dispatch(node, session, &args, scratch, output) {
            Flow::Done => Submitted::Done,
            Flow::Wait(waiting) => Submitted::Wait(Some(waiting)),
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
        if let Some(waiting) = waiting {
            return connection.wait(*waiting, command).await;
        }
        connection.aside.push_front(command);
        connection.finishing(tokio::time::sleep(POLL_INTERVAL)).await?;
        let held = self.waits_since.get_or_insert_with(Instant::now).elapsed();
        match connection.judge(Stage::Ready, Delay { held, may_be_dropped: false }) {
            Verdict::GoOn => Ok(()),
            _ => Err(End::Reset),
        }
    }
}
