//! Closes the socket of a connection, so that its client gets the last replies and can tell whether anything was dropped.

use std::sync::Arc;
use std::time::Duration;

use holdfast_cluster::{Cluster, DeliveryEnd};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::time::{Instant, sleep, timeout};

use super::jobs::{ACKNOWLEDGEMENT_TIME, RETRANSMISSION_MAX, Sign};
use super::presence::{Delay, Stage, Verdict};
use super::sizes::READ_LEN;
use super::state::{Connection, End};
use crate::net::stream::Peer;
use crate::session::Kill;

/// The last bytes reach a client, and its next ones arrive here, within this time.
const PAUSE: Duration = Duration::from_millis(50);
/// Limit on the wait for a client that is told to go.
const LINGER_MAX: Duration = Duration::from_secs(1);
/// With this much unread input the socket may be full, so that the client's close cannot arrive.
const BACKLOG_LEN_MIN: u64 = 16 << 10;

impl Connection {
    /// Prepares the socket to be dropped. `Ok` means that this node ends the connection, and has sent all replies.
    pub(super) async fn close(&mut self, end: Result<(), End>) {
        self.finish_deliveries(&end).await;
        match end {
            Ok(()) if self.has_dropped_reply => {
                if self.stream.unread_len() >= BACKLOG_LEN_MIN {
                    let _ = timeout(LINGER_MAX, self.discard_input()).await;
                }
                match self.judge(Stage::Unanswered, Delay::default()) {
                    Verdict::Reset => return self.reset().await,
                    _ => self.linger().await,
                }
            }
            Ok(()) if self.node.is_stopping() => self.linger().await,
            Ok(()) | Err(End::Gone) => {}
            Err(End::Left) => _ = self.flush().await,
            Err(End::Reset) => return self.reset().await,
            Err(End::Failed(error)) => {
                tracing::debug!(client = self.session.client.id, %error, "connection failed");
            }
        }
        self.stream.say_goodbye();
    }

    /// Waits until the client has the jobs that it has popped, or cannot get them.
    async fn finish_deliveries(&mut self, end: &Result<(), End>) {
        const POLL_INTERVAL: Duration = Duration::from_millis(5);
        if self.jobs.is_empty() {
            return;
        }
        match end {
            Err(End::Left) => _ = self.flush().await,
            Err(End::Reset) => _ = timeout(LINGER_MAX, self.flush()).await,
            _ => {}
        }
        let began = Instant::now();
        loop {
            // As for the rest of its output, a slow client is waited for unless it is thrown out.
            let is_evicted = !matches!(end, Ok(()) | Err(End::Left))
                || self.session.client.killed() == Kill::Now;
            let peer = self.stream.peer().max(self.departure.peer());
            if let Some(error) = self.stream.take_error() {
                self.note_broken(&error);
            }
            let sign = match peer {
                _ if self.departure.was_aborted() => Sign::Abort,
                _ if is_evicted && began.elapsed() > ACKNOWLEDGEMENT_TIME => Sign::Reset,
                Peer::Gone => Sign::Reset,
                Peer::Ended => Sign::Close,
                Peer::Present if self.has_client_gone_on() => Sign::Command,
                Peer::Present => Sign::Dismissal,
            };
            if sign == Sign::Reset && !is_evicted && self.has_closed_without_fault() {
                self.jobs.end_unwanted(&self.stream, &self.output);
            }
            self.jobs.fail_unsent(&self.output);
            self.jobs.review(sign, &self.stream, &self.output);
            if sign == Sign::Command {
                self.jobs.end_followed(DeliveryEnd::Confirmed);
            }
            if self.jobs.is_empty() {
                return;
            }
            sleep(began.elapsed().clamp(POLL_INTERVAL, PAUSE)).await;
        }
    }

    /// Whether a client that is gone has closed by itself, and neither the network nor this node has made it give up.
    fn has_closed_without_fault(&self) -> bool {
        let is_healthy = |cluster: &Arc<Cluster>| {
            cluster.groups.has_caught_up()
                && !cluster.home().peers().outages().was_isolated_within(RETRANSMISSION_MAX)
        };
        !self.departure.was_broken()
            && !self.stream.is_resending()
            && self.node.groups.get().is_some_and(is_healthy)
    }

    /// Whether the client has sent a command that has ended the connection, such as QUIT, or one that will not be read.
    /// It waits for the close then, and must not do so for the time that a silent client gets.
    fn has_client_gone_on(&self) -> bool {
        self.session.closing && !self.is_ending() || self.stream.unread_len() > 0
    }

    /// Ends the output, and discards input until the client pauses or closes. Closing a socket with
    /// unread input resets the connection, and the client may then lose the last replies.
    async fn linger(&mut self) {
        let discard = async {
            let _ = self.stream.shutdown().await;
            self.discard_input().await;
        };
        let _ = timeout(LINGER_MAX, discard).await;
    }

    async fn discard_input(&mut self) {
        let mut buffer = vec![0; READ_LEN];
        while let Ok(read) = timeout(PAUSE, self.stream.read(&mut buffer)).await {
            if !matches!(read, Ok(1..)) {
                return self.departure.end_input();
            }
        }
    }

    /// A reset discards what the socket has not sent, so the replies of the commands that have run get a moment first.
    async fn reset(&mut self) {
        tracing::debug!(
            client = self.session.client.id,
            "client reset: it has left during a fault"
        );
        let _ = timeout(LINGER_MAX, self.flush()).await;
        sleep(PAUSE).await;
        self.stream.reset_on_close();
    }
}
