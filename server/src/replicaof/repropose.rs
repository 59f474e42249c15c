//! Proposes the commands that the source of a cluster sends, as [`replay`](crate::route::replay) runs them
//! on one server.
//!
//! The commands of a batch and the position that follows them are in one entry of the log, or in
//! one program across groups. So
//! whichever node leads next continues exactly there.

use std::sync::Arc;

use holdfast_cluster::entry::batch::Items;
use holdfast_cluster::{Outcome, Refusal};
use holdfast_commands::foreign::translate;
use holdfast_engine::command::{Args, Flags};
use holdfast_engine::source_time::SourceTime;
use holdfast_engine::time::DbIndex;
use holdfast_engine::{CommandError, Reply};

use crate::member::propose;
use crate::node::Node;
use crate::route::admit::enqueue;
use crate::route::exec;
use crate::route::replay::{NotReplayed, named, resolve};
use crate::route::table::{At, Call, RunBy};
use crate::session::{Client, Session};

/// Collects the commands of one source.
#[derive(Debug)]
pub struct Repropose {
    session: Session,
    items: Items,
    /// The database that is selected after the transaction that is being queued.
    selected: DbIndex,
}

impl Repropose {
    /// Begins in database `db`.
    #[must_use]
    pub fn new(node: &Node, db: DbIndex) -> Self {
        let now_us = node.clock.monotonic_us();
        let addresses = (String::new(), String::new());
        let client = Client::new(node.clients.next_id(), addresses, -1, false, now_us);
        let mut session = Session::of_source(&node.pubsub, Arc::new(client), &node.acl);
        session.db = db;
        Self { session, items: Items::default(), selected: db }
    }

    /// Begins a batch. The last one must have been committed.
    pub fn begin(&mut self, time: SourceTime) {
        self.items = Items::of_source(time);
    }

    /// The selected database.
    #[must_use]
    pub fn db(&self) -> DbIndex {
        self.session.db
    }

    /// Whether a transaction has begun and is not complete.
    #[must_use]
    pub fn is_in_transaction(&self) -> bool {
        self.session.queue.is_some()
    }

    /// Whether enough commands are collected for an entry.
    #[must_use]
    pub fn is_full(&self) -> bool {
        is_full(&self.items)
    }

    /// Whether no command is collected.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.items.count() == 0
    }

    /// Adds a command to the batch, or queues it in a transaction.
    ///
    /// # Errors
    /// The reason why it cannot be proposed.
    pub fn add(&mut self, node: &Arc<Node>, args: Args<'_>) -> Result<(), NotReplayed> {
        let Some(entry) = resolve(args)? else { return Ok(()) };
        if let Some(parts) = translate(entry.row, args) {
            return parts.each(|args| self.add(node, args));
        }
        let failed = |error: &CommandError| {
            NotReplayed::Failed(format!("the command '{}' failed here: {error}", named(args)))
        };
        let database = || {
            let db = args.get(1).and_then(|text| node.database(text));
            db.ok_or_else(|| failed(&CommandError::DB_OUT_OF_RANGE))
        };
        let session = &mut self.session;
        if session.queue.is_some() && !entry.row.flags.has(Flags::NOT_QUEUED) {
            if entry.at == At::Select {
                self.selected = database()?;
            }
            return enqueue(node, session, entry, args).map(drop).map_err(|error| failed(&error));
        }
        match (entry.run, entry.at) {
            (RunBy::Engine | RunBy::Script, _) => propose::propose(
                node,
                session,
                (entry, args),
                propose::Scripts::ByText,
                &mut self.items,
            )
            .map_err(|error| failed(&error)),
            (_, At::Select) => {
                self.session.db = database()?;
                self.selected = self.session.db;
                Ok(())
            }
            (_, At::Exec) => {
                let transaction =
                    exec::prepare(node, session, args).map_err(|reply| match reply {
                        Reply::Error(error) => failed(&error),
                        _ => failed(&CommandError::known("ERR the transaction was discarded")),
                    })?;
                propose::propose_transaction(node, session, &transaction, &mut self.items);
                session.db = self.selected;
                Ok(())
            }
            (_, At::ScriptLoad | At::ScriptFlush) => {
                propose::propose_script(entry, args, &mut self.items);
                Ok(())
            }
            (RunBy::Server(run), _) => {
                let in_transaction = false;
                run(&mut Call { node, session, args, in_transaction, tracked: None });
                Ok(())
            }
            (RunBy::Container, _) => Ok(()),
        }
    }

    /// Proposes the batch together with shared settings, given as names and values, and waits until
    /// it is applied.
    ///
    /// # Errors
    /// As [`submit`].
    pub fn commit(&mut self, node: &Node, settings: Args<'_>) -> Result<(), NotCommitted> {
        let mut items = std::mem::take(&mut self.items);
        items.settings(settings);
        submit(node, items)
    }
}

/// Whether these proposals are enough for an entry.
#[must_use]
pub fn is_full(items: &Items) -> bool {
    const COUNT_MAX: usize = 1000;
    const LEN_AIM: usize = 1 << 20;
    items.count() >= COUNT_MAX || items.len_bytes() >= LEN_AIM
}

/// Why a batch has not been applied, or not completely.
#[derive(Debug)]
pub enum NotCommitted {
    /// It is unknown whether it was applied. The settings in the log tell it.
    Refused(Refusal),
    /// A command failed.
    Failed(CommandError),
}

/// Proposes a batch on this node, which must lead, and waits until it is applied. Must not be
/// called on a worker thread.
///
/// # Errors
/// If the batch was refused, or one of its commands failed.
pub fn submit(node: &Node, items: Items) -> Result<(), NotCommitted> {
    let Some(cluster) = node.groups.get() else {
        return Err(NotCommitted::Refused(Refusal::NotLeader));
    };
    let (cluster, (tell, told)) = (Arc::clone(cluster), tokio::sync::oneshot::channel());
    tokio::runtime::Handle::current().spawn(async move {
        let _ = tell.send(cluster.replicate(items).await);
    });
    let told = told.blocking_recv().unwrap_or(Err(Refusal::Unknown));
    for outcome in told.map_err(NotCommitted::Refused)? {
        let failed = match outcome {
            Outcome::Reply { reply: Reply::Error(error), .. } => Some(*error),
            Outcome::Transaction(Some((done, _))) => {
                done.replies.into_iter().find_map(|reply| match reply {
                    Reply::Error(error) => Some(*error),
                    _ => None,
                })
            }
            Outcome::Reply { .. } | Outcome::Transaction(None) | Outcome::Wait(_) => None,
            Outcome::NotExecuted(_) => return Err(NotCommitted::Refused(Refusal::NotLeader)),
        };
        if let Some(error) = failed {
            return Err(NotCommitted::Failed(error));
        }
    }
    Ok(())
}
