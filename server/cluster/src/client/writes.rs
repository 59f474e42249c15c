//! Sends a lone batch until some leader has run it.
//!
//! Invariant: a batch runs at most once. It has a ticket for one term, and gets another only when the first has not run
//! and never will.

use std::future::poll_fn;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::BoxFuture;
use tokio::time::{Instant, sleep};

use super::lost::IssuedTicket;
use super::sender::{Batches, Sender};
use super::session::Attempts;
use super::{LeaderClient, PAUSED_RETRY, RETRY};
use crate::entry::batch::{DecodedBatch, Items};
use crate::entry::outcome::{Refusal, is_bounced};
use crate::leader::mode::ExecutionMode;
use crate::protocol::requests::{Executed, Origin};
use crate::replica::Replica;

/// Limit on the delay before a batch is tried again.
const RETRY_MAX: Duration = Duration::from_millis(100);

fn runs_only_at_leader(items: &[u8]) -> bool {
    DecodedBatch::new(items, None)
        .is_ok_and(|batch| ExecutionMode::of(&batch) == ExecutionMode::Shared)
}

impl LeaderClient {
    /// Runs a batch at the leader, whichever node that is.
    ///
    /// # Errors
    /// [`Refusal::Unknown`] if there was no leader in time that could tell whether it has run. After any other error
    /// nothing was done.
    pub fn write<'a>(
        self: &'a Arc<Self>,
        items: &'a Items,
    ) -> BoxFuture<'a, Result<Executed, Refusal>> {
        self.write_as(items, Origin::Client, Attempts::default())
    }

    /// As [`Self::write`], for a batch that may have been tried before.
    pub(crate) fn write_as<'a>(
        self: &'a Arc<Self>,
        items: &'a Items,
        origin: Origin,
        attempts: Attempts,
    ) -> BoxFuture<'a, Result<Executed, Refusal>> {
        Box::pin(async move {
            self.counting(items.count(), pin!(self.send_until_run(items, origin, attempts))).await
        })
    }

    async fn send_until_run(
        self: &Arc<Self>,
        items: &Items,
        origin: Origin,
        mut attempts: Attempts,
    ) -> Result<Executed, Refusal> {
        if let Some(refusal) = self.replica().and_then(Replica::held) {
            return Err(refusal);
        }
        let mut arrived = attempts.since.unwrap_or_else(Instant::now);
        loop {
            let reply = match self.local_leader() {
                // A client that is still there would only use up its retries while the outage lasts.
                _ if attempts.is_withheld() && self.peers.outages().is_isolated() => {
                    Err(Refusal::NotSent)
                }
                _ if attempts.is_withheld() => return Err(Refusal::NoQuorum),
                Some(leader) => {
                    let issued = IssuedTicket::new(self, self.peers.id(), self.known.term());
                    leader.execute(items.bytes(), Some(issued.ticket()), origin).await
                }
                None => self.forward(items, origin, arrived, &mut attempts).await,
            };
            let is_paused = matches!(reply, Err(Refusal::Paused));
            match reply {
                Err(Refusal::Paused) => {
                    arrived = Instant::now();
                    attempts.note_pause();
                    sleep(PAUSED_RETRY).await;
                }
                Err(refusal) if refusal.is_passing() => {}
                reply => return reply,
            }
            Box::pin(self.find_leader(arrived)).await?;
            if self.wait_left(arrived).is_zero() {
                return Err(self.no_leader());
            }
            if !is_paused {
                self.peers.outages().note_interruption();
            }
            sleep(self.retry_delay()).await;
            if attempts.is_withdrawn() {
                return Err(Refusal::Withdrawn);
            }
        }
    }

    /// Sends a batch to another node, once.
    async fn forward(
        self: &Arc<Self>,
        items: &Items,
        origin: Origin,
        arrived: Instant,
        attempts: &mut Attempts,
    ) -> Result<Executed, Refusal> {
        let mut sender = Sender::new(self, Batches::Lone(origin));
        let len = items.len_bytes();
        if sender.open(len).is_none() {
            Box::pin(self.prepare(len)).await;
            sender.open(len).filter(|()| !attempts.is_withheld()).ok_or(Refusal::NotSent)?;
        }
        sender.send(items, None, arrived);
        let mut remains = match poll_fn(|context| sender.poll_reply(context)).await {
            Ok(executed) if executed.outcomes.len() == items.count() => return Ok(executed),
            reply @ (Ok(_) | Err(Refusal::Unknown)) => {
                sender.break_off(reply, std::iter::once(items)).await
            }
            refused => return refused,
        };
        if remains.has_lost_leader
            && runs_only_at_leader(items.bytes())
            && (attempts.has_lost_leader || remains.is_suspected)
        {
            remains.refuse_rest();
        }
        attempts.has_lost_leader |= remains.has_lost_leader;
        if remains.ends.iter().all(is_bounced) {
            return Err(Refusal::NotLeader);
        }
        let outcomes = remains.ends.into_iter().collect::<Result<_, _>>()?;
        Ok(Executed { next: remains.next, outcomes })
    }

    /// Grows with an outage, in which thousands of clients may wait. An election leaves it at its least.
    fn retry_delay(&self) -> Duration {
        let reached = self.replica().and_then(Replica::majority_reached);
        reached.map_or(RETRY, |at| (at.elapsed() / 16).clamp(RETRY, RETRY_MAX))
    }
}
