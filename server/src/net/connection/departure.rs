//! What a blocking command has taken is given back if its client leaves before it has the reply.
//!
//! Invariant: nothing is given back of which the client may have the whole reply.

use holdfast_blocking::undoing;
use holdfast_engine::Reply;
use holdfast_engine::command::Args;
use holdfast_engine::handler::Command;
use holdfast_engine::time::DbIndex;

use super::state::Connection;
use crate::net::stream::Peer;
use crate::route::wake;
use crate::session::Kill;

impl Connection {
    /// Whether a client that has blocked is gone. As in Redis, the end of its input ends its wait.
    pub(super) fn has_left(&self) -> bool {
        self.session.client.killed() == Kill::Now || self.stream.peer() != Peer::Present
    }

    /// Gives back what a command has taken, whose reply will not be sent.
    pub(super) fn give_back(&self, command: (&Command, Args<'_>), db: DbIndex, reply: &Reply) {
        if let Some(undo) = undoing(command, db, reply) {
            wake::give_back(&self.node, undo);
        }
    }
}
