//! What a blocking command has taken is given back if its client leaves before it has the reply.
//!
//! Invariant: nothing is given back of which the client may have the whole reply.

use std::future::poll_fn;
use std::time::Duration;

use bytes::Buf;
use holdfast_blocking::{BlockingCommand, undoing};
use holdfast_engine::Reply;
use holdfast_engine::command::Args;
use holdfast_engine::handler::Command;
use holdfast_engine::time::DbIndex;
use tokio::time::{sleep, timeout};

use super::state::{Connection, End};
use crate::net::stream::Peer;
use crate::route::wake;
use crate::session::Kill;

/// A client that has closed its connection resets it within this time of a write, unless it is very far away.
const RESET_TIMEOUT: Duration = Duration::from_millis(200);
const RESET_POLL: Duration = Duration::from_millis(1);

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

    /// Runs `undo` if the client is gone. The output must end with the reply of the command that it undoes, and may be sent.
    ///
    /// For a command that has not had to block. A client that has closed only its sending side is owed its reply. It gets all
    /// but the last byte first, which one that is gone answers with a reset.
    pub(super) async fn undo_if_gone(&mut self, undo: Box<BlockingCommand>) -> Result<(), End> {
        if self.output.is_empty() || self.stream.peer() == Peer::Present {
            return Ok(());
        }
        let patience = if self.is_half_closed { Duration::ZERO } else { RESET_TIMEOUT };
        if Box::pin(timeout(patience, self.provoke_reset())).await.is_err() {
            self.is_half_closed = true;
            return Ok(());
        }
        wake::give_back(&self.node, *undo);
        Err(End::Gone)
    }

    /// Sends all but the last byte of the output. Ends once the connection is reset.
    async fn provoke_reset(&mut self) {
        while self.output.len() > 1 {
            let len = self.output.len() - 1;
            let mut first = (&mut self.output).take(len);
            match poll_fn(|context| self.stream.poll_write_buf(context, &mut first)).await {
                Ok(0) | Err(_) => return,
                Ok(sent) => self.scratch.tally.sent(sent),
            }
        }
        while self.stream.peer() != Peer::Gone {
            sleep(RESET_POLL).await;
        }
    }
}
