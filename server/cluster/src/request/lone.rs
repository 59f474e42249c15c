//! Runs a lone batch, which has no other batch of its client in flight beside it, across elections.
//!
//! Invariant: a batch runs at most once. It has a ticket for one term, and gets another only when the first has not run
//! and never will.

use std::future::poll_fn;
use std::pin::pin;
use std::sync::Arc;

use futures_util::future::BoxFuture;
use holdfast_engine::slots::SlotRange;
use tokio::time::{Instant, sleep};

use super::client::LeaderClient;
use super::forward::{Batches, SequenceSender};
use super::read::Reader;
use super::recover::{IssuedTicket, SentBatch};
use super::result::CommandResult;
use super::retry::{self, Attempts, PAUSED_RETRY};
use super::session::{Access, Demand, Sending};
use crate::REQUEST_TARGET;
use crate::entry::batch::Items;
use crate::entry::outcome::{Outcome, Refusal};
use crate::protocol::requests::{Executed, Origin};
use crate::replica::Replica;

impl LeaderClient {
    /// Runs a batch of any kind, if the group owns `slots`. `reader` is that of this node's replica, if it has one.
    #[tracing::instrument(name = "batch", target = REQUEST_TARGET, level = "debug", skip_all, fields(access = ?demand.access))]
    pub(crate) async fn run(
        self: &Arc<Self>,
        reader: Option<&Reader>,
        slots: SlotRange,
        demand: Demand,
        items: &Items,
        attempts: Attempts,
    ) -> Result<Executed, Refusal> {
        if demand.access != Access::Write {
            return Ok(Executed {
                next: 0,
                outcomes: self.read(reader, slots, demand, items).await?,
            });
        }
        let executed = self.write_as(items, Origin::Client, attempts).await?;
        self.known.note_answered(executed.next);
        Ok(executed)
    }

    /// Runs reads on this node's replica if it has one, and otherwise at the leader.
    pub(crate) async fn read(
        &self,
        reader: Option<&Reader>,
        slots: SlotRange,
        demand: Demand,
        reads: &Items,
    ) -> Result<Vec<Outcome>, Refusal> {
        if let Some(reader) = reader {
            return reader.query(slots, demand, reads).await;
        }
        if demand.follows_unknown {
            Box::pin(self.wait_for_revocations()).await?;
        }
        Box::pin(self.read_at_leader(slots, reads)).await
    }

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
            let reply = match (attempts.sending(), self.local_leader()) {
                (Sending::Withdrawn, _) => return Err(Refusal::Withdrawn),
                // A client that is still there would only use up its retries while the outage lasts.
                (Sending::Refused, _) if self.peers.outages().is_isolated() => {
                    Err(Refusal::NotSent)
                }
                (Sending::Refused, _) => return Err(Refusal::NoQuorum),
                (Sending::Allowed, Some(leader)) => {
                    let issued = IssuedTicket::new(self, self.peers.id(), self.known.term());
                    leader.execute(items.bytes(), Some(issued.ticket()), origin, None).await
                }
                (Sending::Allowed, None) => {
                    self.forward(items, origin, arrived, &mut attempts).await
                }
            };
            match reply {
                Err(Refusal::Paused) => {
                    // A pause is no outage, so it does not count towards the time limit.
                    arrived = Instant::now();
                    attempts.note_pause();
                    sleep(PAUSED_RETRY).await;
                }
                Err(refusal) if retry::may_resend(&refusal) => {}
                reply => return reply,
            }
            Box::pin(self.find_leader(arrived)).await?;
            if self.wait_left(arrived).is_zero() {
                return Err(self.no_leader());
            }
            sleep(retry::backoff(self.replica().and_then(Replica::majority_reached))).await;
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
        let mut sender = SequenceSender::new(self, Batches::Lone(origin));
        let len = items.len_bytes();
        if sender.open(len).is_none() {
            Box::pin(self.prepare(len)).await;
            if attempts.sending() != Sending::Allowed {
                return Err(Refusal::NotSent);
            }
            sender.open(len).ok_or(Refusal::NotSent)?;
        }
        sender.send(items, None, arrived);
        let recovery = match poll_fn(|context| sender.poll_reply(context)).await {
            Ok(executed) if executed.outcomes.len() == items.count() => return Ok(executed),
            reply @ (Ok(_) | Err(Refusal::Unknown)) => {
                sender
                    .break_off(
                        reply,
                        std::iter::once(SentBatch {
                            items,
                            has_lost_leader: attempts.has_lost_leader,
                        }),
                    )
                    .await
            }
            refused => return refused,
        };
        attempts.has_lost_leader |= recovery.has_lost_leader;
        if recovery.results.iter().all(CommandResult::needs_retry) {
            return Err(Refusal::NotLeader);
        }
        // The callers get what the leader would have answered.
        let outcomes = recovery.results.into_iter().map(CommandResult::into_outcome);
        Ok(Executed { next: recovery.next, outcomes: outcomes.collect::<Result<_, _>>()? })
    }
}
