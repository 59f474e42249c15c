//! How a connection runs commands.
//!
//! There are two lanes. [`LocalExecutor`] runs each command at once on this node's data, with or without a
//! journal. [`ReplicatedExecutor`](super::cluster::ReplicatedExecutor) collects commands and sends them through the
//! log of a cluster. Everything else of a connection is the same for both. The lane is a type
//! parameter, so that the choice costs a command nothing.

use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;

use holdfast_blocking::BlockingCommand;
use holdfast_engine::time::DbIndex;
use holdfast_raft::runtime::threads::park_while;
use holdfast_resp::Output;

use holdfast_engine::keyspace::ANY_RECORD;

use super::disk;
use super::presence::{Delay, Stage, Verdict};
use super::state::{Connection, End, OwnedCommand};
use super::waits::Rest;
use crate::net::gather;
use crate::node::Node;
use crate::persistence::saves;
use crate::route::table::At;
use crate::route::{self, Flow, Scratch, Waiting};
use crate::session::{PackedCommand, Session};

/// The parts of a connection that a command may use.
pub(super) struct Parts<'a> {
    pub(super) node: &'a Arc<Node>,
    pub(super) session: &'a mut Session,
    pub(super) scratch: &'a mut Scratch,
    pub(super) output: &'a mut Output,
}

/// The result of submitting a command to a lane.
pub(super) enum Submitted<W> {
    /// Its replies are in the output, or will be there once the lane has settled.
    Done,
    /// As `Done`, but the lane must settle before the next command runs.
    Last,
    /// The lane did not take it. The lane must settle, and then the command is submitted again.
    Later,
    /// It must wait for something before it can be answered.
    Wait(W),
}

/// Runs the commands of a connection.
pub(super) trait Lane: Send {
    /// What a command may have to wait for.
    type Wait: Send;

    /// Whether the connection must go on in another lane.
    fn has_ended(&self, _connection: &Connection) -> bool {
        false
    }

    /// Whether all commands that it has taken are answered.
    fn is_idle(&self) -> bool {
        true
    }

    /// Whether a new lane, on another worker, may take its place while it is idle.
    fn may_move(&self) -> bool {
        true
    }

    /// Answers none of the commands that it has taken, because the connection ends.
    fn abandon(&mut self) {}

    /// Begins a round of commands.
    fn begin(&mut self, connection: &mut Connection);

    /// Takes one command.
    fn submit(&mut self, parts: Parts<'_>, args: &[&[u8]]) -> Submitted<Self::Wait>;

    /// Completes the replies of the commands that were taken, or waits until it can take more. Returns whether the connection may
    /// have read more commands meanwhile.
    fn settle(
        &mut self,
        connection: &mut Connection,
    ) -> impl Future<Output = Result<bool, End>> + Send;

    /// Waits for what a command waits for, and answers it or sets it aside to run.
    fn wait(
        &mut self,
        connection: &mut Connection,
        wait: Self::Wait,
        command: OwnedCommand,
    ) -> impl Future<Output = Result<(), End>> + Send;
}

/// Runs commands at once. Their replies are sent once all that they may show is in the journal, if there
/// is one, and as durable as `appendfsync` requires.
#[derive(Debug, Default)]
pub(super) struct LocalExecutor {
    /// Once the round's commands have reached this position, each first looks how the journal keeps up.
    careful_from: u64,
    /// Whether the journal could not be written when the round began.
    is_failing: bool,
    /// How often FLUSHALL had run then.
    flushes: u64,
    /// Where the replies of the round begin in the output.
    held_from: usize,
    /// Whether the last command of the round was answered.
    has_answered: bool,
}

/// A round may add this many bytes to a journal that kept up when it began. So an ordinary command reads no shared counter.
const UNCHECKED_LEN: u64 = 256 << 10;

impl Lane for LocalExecutor {
    /// `None` if its shards are busy.
    type Wait = Option<Box<Waiting>>;

    #[inline]
    fn begin(&mut self, connection: &mut Connection) {
        let journal = &connection.node.persist.journal;
        self.is_failing = journal.is_failing();
        let is_behind = self.is_failing || journal.is_congested();
        self.careful_from = if is_behind { 0 } else { journal.appended() + UNCHECKED_LEN };
        self.flushes = connection.node.persist.flushes.load(Relaxed);
        self.has_answered = false;
        self.held_from = connection.held_from.take().unwrap_or(connection.output.len());
        if !self.is_failing {
            // Messages that wait for a sync are older than the replies of this round.
            connection.session.client.take_pushes(&mut connection.output);
        }
    }

    #[inline(always)]
    fn submit(&mut self, parts: Parts<'_>, args: &[&[u8]]) -> Submitted<Self::Wait> {
        let Parts { node, session, scratch, output } = parts;
        scratch.undo = None;
        if must_park(node, session, args) {
            self.has_answered = false;
            return Submitted::Wait(None);
        }
        let is_careful = scratch.seen >= self.careful_from;
        let flow = if is_careful && self.is_failing {
            disk::dispatch_after_failure(node, session, args, scratch, output)
        } else if is_careful && disk::must_wait(node, session, args) {
            scratch.seen = ANY_RECORD;
            self.has_answered = false;
            return Submitted::Later;
        } else {
            route::dispatch(node, session, args, scratch, output)
        };
        match flow {
            Flow::Done => {
                self.has_answered = true;
                Submitted::Done
            }
            Flow::Wait(waiting) => {
                self.has_answered = false;
                Submitted::Wait(Some(waiting))
            }
        }
    }

    async fn settle(&mut self, connection: &mut Connection) -> Result<bool, End> {
        let flushes = connection.node.persist.flushes.load(Relaxed);
        if std::mem::replace(&mut self.flushes, flushes) != flushes {
            saves::save_flush(&connection.node);
        }
        let mut seen = std::mem::take(&mut connection.scratch.seen);
        seen = seen.max(connection.session.client.outbox.taken_position());
        // After a failure, `disk` has judged each reply by itself.
        if !self.is_failing {
            seen = seen.max(connection.node.replica.engine.keyspace().last_unmarked_record());
        }
        let input_len = connection.input.len();
        if let Some(target) = connection.node.persist.journal.target(seen) {
            let rest = if self.has_answered { Rest::Nothing } else { Rest::Command };
            if let Some(reason) = connection.wait_for_disk(target, rest).await? {
                connection.replace_with_unknown_outcome(self.held_from, &reason);
                connection.scratch.undo = None;
            }
            let clients = connection.node.persist.journal.last_waited();
            connection.wide_reads.note_sync(connection.batch.len(), clients);
        } else if self.has_answered {
            gather::let_others_run().await;
        }
        // Without output the client has the reply, or wants none.
        if let Some(undo) = connection.scratch.undo.take().filter(|_| !connection.output.is_empty())
        {
            let copy = || Some(BlockingCommand::clone(&undo));
            if connection.judge_reply(Stage::Taken, Delay::default(), copy) == Verdict::Probe {
                Box::pin(connection.probe(Some(*undo))).await;
            }
        }
        Ok(connection.input.len() > input_len)
    }

    async fn wait(
        &mut self,
        connection: &mut Connection,
        waiting: Self::Wait,
        command: OwnedCommand,
    ) -> Result<(), End> {
        if let Some(waiting) = waiting {
            connection.wait(*waiting, command).await?;
            // Another task has made the reply, so what it shows is unknown. On a full disk only replies with data wait.
            if !connection.node.persist.journal.is_failing() {
                connection.scratch.seen = ANY_RECORD;
            }
            return Ok(());
        }
        let (node, db) = (Arc::clone(&connection.node), connection.session.db);
        let queue = connection.session.queue.as_ref();
        let alone = || command.iter().map(Vec::as_slice).collect::<Vec<_>>().as_slice().into();
        let commands = queue.map_or_else(|| vec![alone()], |queue| queue.commands.clone());
        connection.aside.push_front(command);
        let stalls = node.replica.engine.keyspace().stalls();
        connection
            .finishing(park_while(|| stalls.are_many() && any_would_wait(&node, &commands, db)))
            .await
    }
}

/// Whether a command must wait for its shards as a task, because enough threads do so already.
#[inline(always)]
fn must_park(node: &Node, session: &Session, args: &[&[u8]]) -> bool {
    node.replica.engine.keyspace().stalls().are_many()
        && session.authenticated
        && match &session.queue {
            Some(queue) => {
                route::table().resolve(args).is_ok_and(|entry| entry.at == At::Exec)
                    && any_would_wait(node, &queue.commands, session.db)
            }
            None => would_wait(node, args, session.db),
        }
}

#[cold]
fn would_wait(node: &Node, args: &[&[u8]], db: DbIndex) -> bool {
    let entry = route::table()
        .resolve(args)
        .ok()
        .filter(|entry| entry.is_of_engine() || entry.at == At::Watch);
    entry.is_some_and(|entry| node.replica.engine.would_wait(entry.row, args, db))
}

#[cold]
fn any_would_wait(node: &Node, commands: &[PackedCommand], db: DbIndex) -> bool {
    commands.iter().any(|command| would_wait(node, &command.args(), db))
}
