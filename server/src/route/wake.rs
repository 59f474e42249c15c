//! Serves clients that are blocked on keys, by BLPOP for example. `holdfast-blocking` has their queues.
//!
//! On one server, the thread that creates a key also runs the commands that wait for it.

use std::sync::Arc;
use std::sync::atomic::Ordering::Acquire;

use holdfast_blocking::{
    BlockedClient, BlockingCommand, Place, Progress, SWEEP_INTERVAL, Waiter, WaiterOrigin,
};
use holdfast_engine::CommandError;
use holdfast_engine::command::Args;
use holdfast_engine::effects::Effects;

use super::live::Live;
use super::{deliver, rights, tally};
use crate::context;
use crate::node::{Node, Shutdown};
use crate::session::client::Unblock;
use crate::session::{Client, Kill, Session};

/// A client while it waits for keys.
pub struct Blocked {
    /// Its server.
    pub node: Arc<Node>,
    /// The client.
    pub client: Arc<Client>,
}

impl BlockedClient for Blocked {
    fn is_waiting(&self) -> bool {
        !self.client.is_unblocked() && self.client.killed() == Kill::No
    }

    fn check_permissions(&self, args: Args<'_>) -> Result<(), CommandError> {
        rights::refuses_waiter(&self.node, &self.client, args).map_or(Ok(()), Err)
    }

    fn notify(&self, progress: Progress<'_>) {
        match progress {
            // A CLIENT UNBLOCK must not be forgotten when it moves to another queue.
            Progress::Queued if self.client.shown.blocked.load(Acquire) => {}
            Progress::Queued => self.client.begin_block(),
            Progress::Running => self.client.hold_pushes(true),
            Progress::StillWaiting => self.client.hold_pushes(false),
            Progress::Served { command, took_us } => {
                if let Some(took_us) = took_us {
                    tally::note_duration(
                        &self.node,
                        &self.client,
                        command.row,
                        &command.arg_slices(),
                        took_us,
                    );
                }
                self.client.unblock(Unblock::Served);
            }
        }
    }
}

/// Puts the command of a single server's client at the end of the queues of its keys.
pub fn park<'a>(node: &'a Arc<Node>, session: &Session, command: BlockingCommand) -> Place<'a> {
    let client = Arc::new(Blocked { node: Arc::clone(node), client: Arc::clone(&session.client) });
    let origin = WaiterOrigin::Local { client, is_tracking: session.tracking.is_some() };
    let waiter = Waiter { command, client_id: session.client.id, origin };
    let (place, ready) = node.replica.blocked.park(waiter, &node.replica.engine, node.now());
    deliver::serve_waiters(node, ready);
    place
}

/// Runs `undo`, which gives back what a client that is gone has taken. See [`BlockingCommand::undoing`].
pub fn give_back(node: &Arc<Node>, undo: BlockingCommand) {
    if let Some(cluster) = node.groups.get() {
        return holdfast_cluster::give_back(&cluster.router, undo);
    }
    let mut effects = Effects::new(deliver::wanted_events(node));
    let context = context::new(undo.db, node.now(), undo.touch);
    let live = Live::new(node).next_in_queue();
    node.replica.engine.give_back((undo.row, &undo.arg_slices()), context, &live, &mut effects);
    deliver::deliver(node, &mut effects, None);
}

/// Serves the waiters of a single server for which time alone has made a key ready, until it shuts down.
pub async fn run_timer(node: Arc<Node>) {
    let (mut shutdown, mut sweeps) =
        (node.shutdown_signal(), tokio::time::interval(SWEEP_INTERVAL));
    sweeps.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Skip);
    while *shutdown.borrow_and_update() != Shutdown::Requested && node.mode().is_single() {
        tokio::select! {
            ready = node.replica.blocked.next_due(&mut sweeps, || node.now()) => deliver::serve_waiters(&node, ready),
            _ = shutdown.changed() => continue,
        }
    }
}
