//! A command that waits, and the client that it waits for.

use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::SeqCst;

use holdfast_commands::lock::acquire::patience;
use holdfast_commands::would_wait;
use holdfast_engine::command::{Args, Flags, Group};
use holdfast_engine::context::Touch;
use holdfast_engine::effects::Wait;
use holdfast_engine::handler::{Command, Handler};
use holdfast_engine::time::DbIndex;
use holdfast_engine::{CommandError, Reply};
use parking_lot::Mutex;
use tokio::sync::{mpsc, oneshot};

/// A key and its database.
pub type Key = (DbIndex, Vec<u8>);

/// Whether a command of the engine may block with these arguments.
#[must_use]
pub fn may_block(row: &Command, args: Args<'_>) -> bool {
    row.flags.has(Flags::BLOCKING)
        && match row.group {
            Group::Stream => would_wait(args),
            Group::Lock => patience(args).is_some(),
            _ => true,
        }
}

/// A blocking command that has found nothing.
#[derive(Debug, Clone)]
pub struct BlockingCommand {
    /// Its row in the table of commands.
    pub row: &'static Command,
    /// Its name and its arguments.
    pub args: Vec<Vec<u8>>,
    /// The database in which it runs.
    pub db: DbIndex,
    /// Whether it counts as a use of its keys.
    pub touch: Touch,
}

impl BlockingCommand {
    /// The arguments as the engine takes them.
    #[must_use]
    pub fn arg_slices(&self) -> Vec<&[u8]> {
        self.args.iter().map(Vec::as_slice).collect()
    }

    /// Whether it only reads, so that any replica can serve it.
    #[must_use]
    pub fn is_read(&self) -> bool {
        matches!(self.row.handler, Handler::Wait(_))
    }

    /// Whether it waits for a lock.
    #[must_use]
    pub fn is_lock(&self) -> bool {
        self.row.group == Group::Lock
    }

    /// Whether it runs whenever its key changes, also if that is deleted or has another type.
    #[must_use]
    pub fn wakes_on_any_change(&self) -> bool {
        self.is_lock() || self.row.flags.has(Flags::ENDS_WITH_KEY)
    }

    /// Its keys, each once.
    #[must_use]
    pub fn keys(&self) -> Vec<Key> {
        let mut keys = Vec::new();
        let _ = self.row.each_key(&self.arg_slices(), |index, _| {
            let key = (self.db, self.args[index].clone());
            if !keys.contains(&key) {
                keys.push(key);
            }
        });
        keys
    }
}

/// What happens to the command of a blocked client.
#[derive(Debug, Clone, Copy)]
pub enum Progress<'a> {
    /// It has its place in a queue.
    Queued,
    /// It runs in a cluster. The messages that it causes must not overtake its reply.
    Running,
    /// It has run and found nothing, or has not run after all.
    StillWaiting,
    /// Its reply is ready.
    Served {
        /// The command as it has run.
        command: &'a BlockingCommand,
        /// How long that took; `None` if it was refused.
        took_us: Option<u64>,
    },
}

/// The end of a wait.
#[derive(Debug)]
pub struct Served {
    /// The reply of its command.
    pub reply: Reply,
    /// How long that has run.
    pub took_us: u64,
}

/// A blocked client of this node.
pub trait BlockedClient: Send + Sync {
    /// `false` once it was killed or unblocked. It then leaves the queues by itself.
    fn is_waiting(&self) -> bool;

    /// Checks that it may still run its command.
    ///
    /// # Errors
    /// `NOPERM …`
    fn check_permissions(&self, args: Args<'_>) -> Result<(), CommandError>;

    /// Tells it what happens to its command. Must not call the queues.
    fn notify(&self, progress: Progress<'_>);
}

/// Gives a client of another member its turn. The inner sender returns how it goes on waiting, if it does.
pub type TurnSender = mpsc::UnboundedSender<oneshot::Sender<Option<Wait>>>;

/// What a leader needs to run the command of another member's client by itself.
#[derive(Debug)]
pub struct Delegation {
    /// The number by which that member finds the reply in the log.
    pub ticket: u64,
    /// The term in which the command may run.
    pub term: u64,
    /// The id of that member.
    pub node: u64,
    /// The id of the client there, if it uses CLIENT TRACKING.
    pub tracking_id: Option<u64>,
    /// The name of its user.
    pub user: Vec<u8>,
    /// Whether the member has a connection on which it waits for the reply.
    pub is_awaited: AtomicBool,
    /// Whether the member still reads that connection. Shared by all waiters of the connection.
    pub node_listens: Mutex<Arc<AtomicBool>>,
}

impl Delegation {
    /// Whether a reply would reach its client. Otherwise it is passed over, and keeps its place.
    pub(crate) fn is_reachable(&self) -> bool {
        let node_listens = self.node_listens.lock();
        self.is_awaited.load(SeqCst) && node_listens.load(SeqCst)
    }
}

/// Where the client of a waiter is.
pub enum WaiterOrigin {
    /// On this node.
    Local {
        /// The client.
        client: Arc<dyn BlockedClient>,
        /// Whether it uses CLIENT TRACKING.
        is_tracking: bool,
    },
    /// On another member, which leaves it to the leader to run the command.
    Delegated(Arc<Delegation>),
    /// On another member, which sends the command when it has its turn. Only with several groups.
    Parked(TurnSender),
}

/// A command in the queues.
pub struct Waiter {
    /// The command.
    pub command: BlockingCommand,
    /// The id that LOCK.INFO shows.
    pub client_id: u64,
    /// Where its client is.
    pub origin: WaiterOrigin,
}

impl Waiter {
    /// Its client, if that is on this node.
    #[must_use]
    pub fn client(&self) -> Option<&dyn BlockedClient> {
        match &self.origin {
            WaiterOrigin::Local { client, .. } => Some(&**client),
            _ => None,
        }
    }

    /// What the leader needs to run it, if its client is on another member.
    #[must_use]
    pub fn delegation(&self) -> Option<&Arc<Delegation>> {
        match &self.origin {
            WaiterOrigin::Delegated(delegation) => Some(delegation),
            _ => None,
        }
    }

    /// Whether its client is known to have left, or to be out of reach.
    pub(crate) fn is_absent(&self) -> bool {
        self.client().is_some_and(|client| !client.is_waiting())
            || self.delegation().is_some_and(|delegation| !delegation.is_reachable())
    }

    /// Tells its client what happens to the command, if that is on this node.
    pub fn notify(&self, progress: Progress<'_>) {
        if let Some(client) = self.client() {
            client.notify(progress);
        }
    }
}
