//! Finds out whether a connection's client has left, and does what `presence` decides then.
//!
//! Invariant: nothing is given back of which the client may have the whole reply.

use std::future::poll_fn;
use std::time::Duration;

use bytes::Buf;
use holdfast_blocking::BlockingCommand;
use tokio::time::{Instant, sleep, timeout};

use super::presence::{Delay, Stage, Verdict, decide};
use super::releases::only_releases;
use super::state::{Connection, End, Event};
use crate::net::stream::Peer;
use crate::route::wake;
use crate::session::Kill;

/// The steps of a probe: the bytes that each holds back, and its wait for a reset. A client that has closed its connection
/// resets it within their sum, unless it is very far away. A proxy passes that on only when it gets further bytes.
const PROBE_STEPS: &[(usize, Duration)] = &[
    (3, Duration::from_millis(25)),
    (2, Duration::from_millis(25)),
    (1, Duration::from_millis(150)),
];
const RESET_POLL: Duration = Duration::from_millis(1);
/// The close of a client follows the input that a cut link has held back within this time, unless that is very long.
/// A client that is still there waits as long for its reply, so this must stay far below the usual timeouts.
const CLOSE_TIMEOUT: Duration = Duration::from_millis(250);
/// The sockets of a client and of a proxy hold less, so a client that sends more is still there.
const STUCK_LEN_MAX: usize = 32 << 20;

impl Connection {
    /// Decides about a command. It asks the kernel, which knows of a close even if unread input comes before it.
    pub(super) fn judge(&self, stage: Stage, delay: Delay) -> Verdict {
        let peer = match self.session.client.killed() {
            Kill::Now => Peer::Gone,
            Kill::No | Kill::AfterReply => self.stream.peer().max(self.departure.peer()),
        };
        decide(stage, peer, delay)
    }

    /// As [`Self::judge`], for a command whose reply is not sent yet. Runs `undo` if the client is not to get that reply.
    pub(super) fn judge_reply(
        &mut self,
        stage: Stage,
        delay: Delay,
        undo: impl FnOnce() -> Option<BlockingCommand>,
    ) -> Verdict {
        let verdict = self.judge(stage, delay);
        if verdict == Verdict::Discard {
            self.departure.end_output();
        }
        if !matches!(verdict, Verdict::GoOn | Verdict::Probe)
            && let Some(undo) = undo()
        {
            wake::give_back(&self.node, undo);
        }
        verdict
    }

    /// Carries out [`Verdict::Probe`]. The output must end with the reply of the command that `undo` undoes, and may be sent.
    pub(super) async fn probe(&mut self, undo: Option<BlockingCommand>) {
        if self.output.is_empty() {
            return;
        }
        let steps =
            if self.departure.is_proven_reader() { &[(1, Duration::ZERO)] } else { PROBE_STEPS };
        for &(held_len, wait) in steps {
            if timeout(wait, self.provoke_reset(held_len)).await.is_ok() {
                self.departure.end_output();
                self.judge_reply(Stage::Taken, Delay::default(), || undo);
                return;
            }
        }
        self.departure.prove_reader();
    }

    /// Sends all but the last `held_len` bytes of the output. Ends once the connection is reset.
    async fn provoke_reset(&mut self, held_len: usize) {
        while self.output.len() > held_len {
            let len = self.output.len() - held_len;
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

    /// Decides about input that a cut link may have `held` back. The client's close would come behind it, so this reads on.
    pub(super) async fn judge_stuck_input(&mut self, held: Duration) -> Result<Verdict, End> {
        let len_max = STUCK_LEN_MAX.min(self.node.settings.client_query_buffer_limit() / 2);
        let until = Instant::now() + CLOSE_TIMEOUT;
        while self.input.len() < len_max {
            match self.event(Some(until), true).await {
                Ok(Event::Deadline) | Err(End::Left) => break,
                Ok(Event::Read | Event::Flushed | Event::Unblocked) => {}
                Err(end) => return Err(end),
            }
        }
        let is_release = only_releases(&self.input, self.parser.limits());
        let stage = if is_release { Stage::Releasing } else { Stage::Ready };
        Ok(self.judge(stage, Delay { held, may_be_dropped: false }))
    }
}
