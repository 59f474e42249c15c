//! Runs the commands of another server: those that the source of a replica sends, or those of an
//! append-only file of Redis.
//!
//! The other server has run them already, so permissions, pauses and full memory do not matter.
//! Keys must not expire earlier than they did there: PEXPIREAT and a later PERSIST may both arrive
//! after the expiry. So the commands run at a time that is no later than that at which they ran
//! there. The other server sends a DEL for each key that has expired.

use std::sync::Arc;

use holdfast_engine::command::{Args, Flags, Group};
use holdfast_engine::time::UnixMillis;

use super::run::{Scratch, run_of_source};
use super::table::{At, CommandEntry, table};
use crate::node::Node;
use crate::session::{Client, Session};

/// Why a command did not run, or not completely.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum NotReplayed {
    /// There is no such command here, or it changes a server rather than data. The text names it.
    Unsupported(String),
    /// It failed here, so the data differs from that of the other server. The text names it.
    Failed(String),
}

impl std::fmt::Display for NotReplayed {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let (Self::Unsupported(text) | Self::Failed(text)) = self;
        f.write_str(text)
    }
}

/// Runs the commands of one server, in order.
#[derive(Debug)]
pub struct Replay {
    session: Session,
    scratch: Scratch,
}

impl Replay {
    /// Begins in database 0.
    #[must_use]
    pub fn new(node: &Node) -> Self {
        let now_us = node.clock.monotonic_us();
        let addresses = (String::new(), String::new());
        let client = Client::new(node.clients.next_id(), addresses, -1, false, now_us);
        let session = Session::of_source(&node.pubsub, Arc::new(client), &node.acl);
        Self { session, scratch: Scratch::default() }
    }

    /// Sets the time at which the next commands run; `None` for this node's clock.
    pub fn set_time(&mut self, at: Option<UnixMillis>) {
        self.session.at = at;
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
        self.scratch.tally.flush(node);
    }

    /// Runs a command, or queues it in a transaction.
    ///
    /// # Errors
    /// The reason why it did not run. Nothing may be run after it.
    pub fn run(&mut self, node: &Arc<Node>, args: Args<'_>) -> Result<(), NotReplayed> {
        let entry = resolve(args)?;
        let at = self.session.at;
        if self.stores_times(node, entry, args) {
            self.session.at = None;
        }
        let ran = run_of_source(node, &mut self.session, entry, args, &mut self.scratch);
        self.session.at = at;
        ran.map_err(|error| {
            NotReplayed::Failed(format!("the command '{}' failed here: {error}", named(args)))
        })
    }
}

impl Replay {
    /// Whether a command, or all of a transaction, must run at the present time: the groups of
    /// streams store when entries were delivered, which is never later than that.
    fn stores_times(&self, node: &Node, entry: &CommandEntry, args: Args<'_>) -> bool {
        let stores = |entry: &CommandEntry, args: Args<'_>| {
            let mut lives = entry.row.group == Group::Stream;
            let _ = entry.row.each_key(args, |index, _| {
                let found = node.replica.engine.group_of(self.session.db, args[index], node.now());
                // If the stream has expired by this clock, the other server still had it.
                lives &= found.is_some();
            });
            lives
        };
        match &self.session.queue {
            Some(queue) if entry.at == At::Exec => queue.commands.iter().all(|command| {
                let args: Vec<&[u8]> = command.iter().map(Vec::as_slice).collect();
                table().resolve(&args).is_ok_and(|entry| stores(entry, &args))
            }),
            _ => stores(entry, args),
        }
    }
}

/// A command's name, for errors.
pub(super) fn named(args: Args<'_>) -> String {
    /// Maximum length in bytes.
    const LEN_MAX: usize = 64;
    args[0][..args[0].len().min(LEN_MAX)].escape_ascii().to_string()
}

/// Returns the table entry of a command that another server may send.
///
/// # Errors
/// [`NotReplayed::Unsupported`]
pub(super) fn resolve(args: Args<'_>) -> Result<&'static CommandEntry, NotReplayed> {
    let what = match table().resolve(args) {
        Ok(entry) if is_of_data(entry) => return Ok(entry),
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
