//! Gives a batch of commands to the cluster, and answers them in order.

use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use holdfast_cluster::protocol::message::Publication;
use holdfast_cluster::{Access, Cluster, Outcome, Refusal};
use holdfast_engine::command::{Args, Group};
use holdfast_engine::{CommandError, Reply};

use super::{Gathered, Slot, Way};
use crate::net::connection::state::{Connection, End};
use crate::route::run::waiting_for_keys;
use crate::route::{self, At, CommandEntry, Waiting, admit, deliver, exec};

/// A tracking client waits at most this long until this node has applied its writes.
const OWN_WRITES_PATIENCE: Duration = Duration::from_secs(1);

impl Connection {
    /// Runs a batch and answers it.
    pub(super) async fn settle(
        &mut self,
        cluster: &Arc<Cluster>,
        batch: Gathered,
    ) -> Result<(), End> {
        let Gathered { mut items, mut slots, publications, way } = batch;
        let Way::Run(access) = way else { return self.publish(cluster, publications, slots).await };
        loop {
            let mut position = std::mem::take(&mut self.session.position);
            let ends = cluster.router.run(&mut position, access, &items);
            let ends =
                if self.may_message_itself() { ends.await } else { self.finishing(ends).await? };
            self.session.position = position;
            if access == Access::Write {
                self.follow_writes(cluster).await?;
            }
            if ends.len() == items.count() {
                drop(items);
                return self.answer(cluster, slots, ends).await;
            }
            items = items.after(ends.len());
            let mut sent = (0..slots.len()).filter(|nth| !matches!(slots[*nth], Slot::Known(_)));
            let answered = sent.nth(ends.len()).unwrap_or(slots.len());
            Box::pin(self.answer(cluster, slots.drain(..answered).collect(), ends)).await?;
            if self.overflowed {
                return Ok(());
            }
        }
    }

    /// Waits for what must precede the replies to writes.
    async fn follow_writes(&mut self, cluster: &Cluster) -> Result<(), End> {
        if self.session.tracking.is_some() {
            self.wait_for_tracked_keys(cluster).await;
        }
        Ok(())
    }

    /// Sends messages to the subscribers on all nodes. Replies with the number of receivers of
    /// each.
    async fn publish(
        &mut self,
        cluster: &Arc<Cluster>,
        messages: Vec<Publication>,
        slots: Vec<Slot>,
    ) -> Result<(), End> {
        let began_ns = self.scratch.tally.now_ns(&self.node);
        let behind = self.session.position.take_news();
        let elsewhere =
            self.finishing(cluster.publisher.publish_elsewhere(&behind, &messages)).await;
        // This node comes last, so that a client that receives its own message gets the reply
        // first. Its subscribers get the messages even if the publisher has gone.
        let mut counts = cluster.subscribers.publish_here(&behind, messages).await;
        counts.iter_mut().zip(elsewhere?).for_each(|(count, more)| *count += more);
        let took_ns = self.scratch.tally.elapsed_ns(&self.node, began_ns);
        let share_ns = took_ns / counts.len().max(1) as u64;
        for (slot, count) in slots.into_iter().zip(counts) {
            let reply = Reply::Integer(i64::try_from(count).unwrap_or(i64::MAX));
            if let Slot::One(entry, command) = slot {
                let args: Vec<&[u8]> = command.iter().map(Vec::as_slice).collect();
                let (node, client) = (&self.node, &self.session.client);
                self.scratch.tally.note(node, client, (entry, &args), share_ns, false);
                self.answer_in_order(entry, &args, &reply);
            } else {
                self.reply_in_order(&reply);
            }
        }
        Ok(())
    }

    /// Waits until this node has the events of what a tracking client has just written, and with them has
    /// entered the keys that the client read in a transaction or script. If that takes too long,
    /// the client must drop all that it has cached.
    async fn wait_for_tracked_keys(&self, cluster: &Cluster) {
        let (map, position) = (cluster.groups.map(), &self.session.position);
        let applied = join_all(
            map.routes()
                .iter()
                .map(|of| cluster.subscribers.delivers(&of.group, position.of(of.view.id))),
        );
        if tokio::time::timeout(OWN_WRITES_PATIENCE, applied).await.is_err() {
            self.node.tracking.invalidate_all(&self.node.clients, self.session.client.id);
        }
    }

    /// Whether the client's own commands may send messages to it. These must not come before the
    /// replies.
    pub(super) fn may_message_itself(&self) -> bool {
        self.session.tracking.is_some() || self.session.is_subscriber()
    }

    pub(super) fn reply_in_order(&mut self, reply: &Reply) {
        self.reply(reply);
        route::after_command(&mut self.session);
    }

    /// Like [`Self::reply_in_order`], for a command that has run and was counted last.
    pub(super) fn answer_in_order(&mut self, entry: &CommandEntry, args: &[&[u8]], reply: &Reply) {
        self.reply_to(entry, args, reply);
        route::after_command(&mut self.session);
    }

    /// Answers the commands of a batch that has run.
    async fn answer(
        &mut self,
        cluster: &Arc<Cluster>,
        slots: Vec<Slot>,
        ends: Vec<Result<Outcome, Refusal>>,
    ) -> Result<(), End> {
        let mut ends = ends.into_iter();
        for slot in slots {
            let end = if matches!(slot, Slot::Known(_)) { None } else { ends.next() };
            let outcome = end.map(|end| end.unwrap_or_else(|refusal| outcome_of(refusal, &slot)));
            let (entry, command) = match slot {
                Slot::Known(reply) => {
                    self.reply_in_order(&reply);
                    continue;
                }
                Slot::Transaction(entry, command, mut transaction) => {
                    if matches!(outcome, Some(Outcome::Transaction(Some(_)))) {
                        Box::pin(self.share_scripts(&mut transaction)).await?;
                    }
                    let (node, session) = (&self.node, &mut self.session);
                    let (reply, took_ns) = match outcome {
                        Some(Outcome::Transaction(Some((done, took_us)))) => {
                            let done = (done, took_us * 1000);
                            let scratch = &mut self.scratch;
                            let reply =
                                exec::finish(node, session, &transaction, done, None, scratch)
                                    .await;
                            (reply, took_us * 1000)
                        }
                        Some(Outcome::Transaction(None)) => (Reply::NilArray, 0),
                        Some(Outcome::Reply { reply, took_us, .. }) => (reply, took_us * 1000),
                        Some(Outcome::Wait(_) | Outcome::Bounced(_)) | None => {
                            (Reply::error(CommandError::from(Refusal::Unknown)), 0)
                        }
                    };
                    let args: Vec<&[u8]> = command.iter().map(Vec::as_slice).collect();
                    let (client, failed) = (&session.client, reply.is_error());
                    self.scratch.tally.note(node, client, (entry, &args), took_ns, failed);
                    if node.monitors.any() {
                        node.monitors.show_client(node.now(), session, entry.row, &args);
                    }
                    self.answer_in_order(entry, &args, &reply);
                    continue;
                }
                Slot::One(entry, command) => (entry, command),
            };
            match outcome {
                Some(Outcome::Reply { reply, hits, misses, took_us }) => {
                    self.scratch.tally.lookups(hits, misses);
                    let args: Vec<&[u8]> = command.iter().map(Vec::as_slice).collect();
                    let (node, client) = (&self.node, &self.session.client);
                    let (took_ns, failed) = (took_us * 1000, reply.is_error());
                    self.scratch.tally.note(node, client, (entry, &args), took_ns, failed);
                    self.note_reply(entry, &args, &reply);
                    if entry.row.group == Group::Scripting || entry.at == At::Once {
                        self.follow_script_change(entry, &args, &reply).await?;
                    }
                    self.answer_in_order(entry, &args, &reply);
                }
                Some(Outcome::Wait(wait)) => {
                    if let Waiting::Keys { timeout, reply } = waiting_for_keys(wait) {
                        self.park(cluster, entry, &command, timeout, &reply).await?;
                    }
                }
                Some(Outcome::Transaction(_) | Outcome::Bounced(_)) | None => {
                    self.reply_in_order(&Reply::error(CommandError::from(Refusal::Unknown)));
                }
            }
        }
        Ok(())
    }

    /// Remembers the lock that a command was granted.
    pub(super) fn note_reply(&self, entry: &CommandEntry, args: Args<'_>, reply: &Reply) {
        deliver::note_grant(
            &self.node,
            &self.session.client,
            (entry.row, args),
            self.session.db,
            reply,
        );
    }
}

fn outcome_of(refusal: Refusal, slot: &Slot) -> Outcome {
    match slot {
        Slot::Transaction(..) if refusal != Refusal::Unknown => {
            admit::discarded(&refusal.into()).into()
        }
        _ => CommandError::from(refusal).into(),
    }
}
