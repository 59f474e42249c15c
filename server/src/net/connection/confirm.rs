//! Sends a connection's output while it has confirmations of subscriptions that must wait (`pubsub::Confirmations`).

use std::future::poll_fn;
use std::io;
use std::task::{Context, Poll};

use bytes::Buf;

use super::state::Connection;
use crate::member::peers::census;

impl Connection {
    /// Sends the output up to the first confirmation that is held. Returns whether there is one. Otherwise it sends nothing.
    #[inline(never)]
    pub(super) fn send_until_confirmation(
        &mut self,
        context: &mut Context<'_>,
    ) -> io::Result<bool> {
        let confirmations = &mut self.session.confirmations;
        let Some(len) = confirmations.poll_sendable_len(context, || census::counted(&self.node))
        else {
            return Ok(false);
        };
        let mut sendable = (&mut self.output).take(len);
        while sendable.has_remaining() {
            match self.stream.poll_write_buf(context, &mut sendable)? {
                Poll::Ready(0) => return Err(io::ErrorKind::WriteZero.into()),
                Poll::Ready(sent) => {
                    self.scratch.tally.sent(sent);
                    confirmations.note_sent(sent);
                }
                Poll::Pending => break,
            }
        }
        Ok(true)
    }

    /// Waits until no confirmation is held. That is short, and does not depend on the client.
    pub(super) async fn wait_for_confirmations(&mut self) {
        let (node, confirmations) = (&self.node, &mut self.session.confirmations);
        poll_fn(|context| {
            match confirmations.poll_sendable_len(context, || census::counted(node)) {
                Some(_) => Poll::Pending,
                None => Poll::Ready(()),
            }
        })
        .await;
    }
}
