//! Runs the commands of another server: those that the source of a replica sends, or those of an
//! append-only file of Redis.
//!
//! The other server has run them already, so permissions, pauses and full memory do not matter.
//! They run at a time at which their keys are alive, see [`holdfast_engine::source_time`].

use std::sync::{Arc, Once};

use holdfast_commands::foreign::translate;
use holdfast_engine::command::{Args, Flags, Group};
use holdfast_engine::context::Context;
use holdfast_engine::handler::options::is;
use holdfast_engine::source_time::SourceTime;
use holdfast_engine::time::{ClockMillis, DbIndex};
use holdfast_engine::transaction::Step;

use super::run::{Scratch, run_of_source};
use super::table::{At, CommandEntry, table};
use crate::node::Node;
use crate::session::{Client, Session};

/// Why a command did not run, or not completely.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
pub enum NotReplayed {
    /// There is no such command here, or it changes a server rather than data. The text names it.
    Unsupported(String),
    /// It failed here, so the data differs from that of the other server. The text names it.
    Failed(String),
}

/// Runs the commands of one server, in order.
#[derive(Debug)]
pub struct Replay {
    session: Session,
    scratch: Scratch,
    time: SourceTime,
}

impl Replay {
    /// Begins in database 0.
    #[must_use]
    pub fn new(node: &Node) -> Self {
        let now_us = node.clock.monotonic_us();
        let addresses = (String::new(), String::new());
        let client = Client::new(node.clients.next_id(), addresses, -1, false, now_us);
        let session = Session::of_source(&node.pubsub, Arc::new(client), &node.acl);
        Self { session, scratch: Scratch::default(), time: SourceTime::Relative }
    }

    /// Selects the database of the next commands.
    pub fn select(&mut self, db: DbIndex) {
        self.session.db = db;
    }

    /// Sets what is known of the time at which the other server ran the next commands.
    pub fn set_time(&mut self, time: SourceTime) {
        self.time = time;
    }

    /// Whether a transaction has begun and is not complete.
    #[must_use]
    pub fn is_in_transaction(&self) -> bool {
        self.session.queue.is_some()
    }

    /// Drops a transaction that is not complete.
    pub fn discard(&mut self) {
        self.session.discard();
    }

    /// Begins a batch of commands.
    pub fn begin(&mut self, node: &Node) {
        self.scratch.tally.start(node);
    }

    /// Ends a batch: adds it to the statistics.
    pub fn end(&mut self, node: &Node) {
        self.scratch.tally.flush(node, &self.session.client);
    }

    /// Runs a command, or queues it in a transaction.
    ///
    /// # Errors
    /// The reason why it did not run. Nothing may be run after it.
    pub fn run(&mut self, node: &Arc<Node>, args: Args<'_>) -> Result<(), NotReplayed> {
        let Some(entry) = resolve(args)? else { return Ok(()) };
        if let Some(parts) = translate(entry.row, args) {
            return parts.each(|args| self.run(node, args));
        }
        self.session.at = Some(self.time_for(node, entry, args));
        let ran = run_of_source(node, &mut self.session, entry, args, &mut self.scratch);
        ran.map_err(|error| {
            NotReplayed::Failed(format!("the command '{}' failed here: {error}", named(args)))
        })
    }

    /// The time at which a command runs, or the transaction that it completes.
    fn time_for(&self, node: &Node, entry: &CommandEntry, args: Args<'_>) -> ClockMillis {
        let (engine, mut db) = (&node.replica.engine, self.session.db);
        let context = Context::in_db(db, node.now());
        let Some(queue) = self.session.queue.as_ref().filter(|_| entry.at == At::Exec) else {
            return engine.time_for(&[Step { row: entry.row, args, db }], self.time, context);
        };
        let commands: Vec<_> = queue.commands.iter().map(|command| command.args()).collect();
        let mut steps = Vec::with_capacity(commands.len());
        for args in &commands {
            let Ok(entry) = table().resolve(args) else { continue };
            if entry.at == At::Select {
                db = node.database(args[1]).unwrap_or(db);
            } else {
                steps.push(Step { row: entry.row, args, db });
            }
        }
        engine.time_for(&steps, self.time, context)
    }
}

/// A command's name, for errors.
pub(crate) fn named(args: Args<'_>) -> String {
    /// Maximum length in bytes.
    const LEN_MAX: usize = 64;
    args[0][..args[0].len().min(LEN_MAX)].escape_ascii().to_string()
}

/// Returns the table entry of a command that another server may send; `None` if the command is
/// about that server's cluster or its eviction, and means nothing here.
///
/// # Errors
/// If it cannot run here.
pub(crate) fn resolve(args: Args<'_>) -> Result<Option<&'static CommandEntry>, NotReplayed> {
    let of_cluster = |name| matches!(args, [one, two, ..] if is(one, "CLUSTER") && is(two, name));
    if of_cluster("SYNCSLOTS") {
        // The progress of a migration of slots, whose keys come as ordinary commands.
        return Ok(None);
    }
    if is(args[0], "BLESS") {
        static WARNED: Once = Once::new();
        WARNED.call_once(|| {
            tracing::warn!(
                "BLESS is skipped, so its keys are not protected from eviction: use 'evictable-keys' instead"
            );
        });
        return Ok(None);
    }
    if of_cluster("FLUSHSLOT") || is(args[0], "TRIMSLOTS") {
        return Err(NotReplayed::Failed(format!(
            "the command '{}' has removed whole slots, which takes a new snapshot here (for an \
             append-only file: send BGREWRITEAOF to its server)",
            named(args)
        )));
    }
    let what = match table().resolve(args) {
        Ok(entry) if is_of_data(entry) => return Ok(Some(entry)),
        Ok(_) => "does not change data".to_owned(),
        Err(error) => format!("is not supported: {error}"),
    };
    Err(NotReplayed::Unsupported(format!("the command '{}' {what}", named(args))))
}

/// Whether a command works on data, or says where and how others run. Another server must not
/// change this server itself.
fn is_of_data(entry: &CommandEntry) -> bool {
    let flags = entry.row.flags;
    if entry.row.group == Group::Lock {
        // The server that grants a lock must know its holder.
        return false;
    }
    // MULTI and its like. QUIT and RESET, which are not queued either, need no user.
    let is_bracket = flags.has(Flags::NOT_QUEUED) && !flags.has(Flags::NO_AUTH);
    entry.is_of_engine()
        || is_bracket
        || matches!(entry.at, At::Select | At::Exec | At::ScriptLoad | At::ScriptFlush)
}
