//! Proposes or reads a group of commands, and answers them in order.

use holdfast_commands::lock::hold::RELEASE;
use std::sync::Arc;
use std::time::Duration;

use holdfast_engine::command::Group;
use holdfast_engine::time::UnixMillis;
use holdfast_engine::{CommandError, Reply};
use holdfast_raft::batch::Items;
use holdfast_raft::forward::{Publication, ReadPoint};
use holdfast_raft::groups::Route;
use holdfast_raft::threads::LongWork;
use holdfast_raft::{Bounce, Outcome, RaftNode, Refusal};

use super::super::state::{Connection, End};
use super::{Gathered, Slot, Way};
use crate::route::run::waiting_for_keys;
use crate::route::{self, At, CommandEntry, Waiting, admit, cluster, exec};

/// Delay before retrying commands that reached a node which has just lost leadership.
const RETRY: Duration = Duration::from_millis(2);
/// A read that may be stale waits at most this long for the writes of its own client.
const OWN_WRITES_PATIENCE: Duration = Duration::from_secs(1);

impl Connection {
    /// Proposes or reads a group and answers it.
    pub(super) async fn settle(
        &mut self,
        raft: &Arc<RaftNode>,
        group: Gathered,
    ) -> Result<(), End> {
        let Gathered { items, slots, publications, way } = group;
        if way != Way::Publish && self.node.several_groups().is_some() {
            self.wrote_in_groups |= way == Way::Log;
            let outcomes = self.run_in_groups(items, &slots).await?;
            return self.answer(slots, outcomes).await;
        }
        match way {
            Way::Log => self.settle_writes(raft, items, slots).await,
            Way::Publish => self.publish(raft, publications, slots).await,
            Way::AtLeader => self.read_at_leader(raft, items, slots).await,
            Way::Stale => {
                let own = raft.applied().reaches(self.session.seen_index);
                let reached = tokio::time::timeout(OWN_WRITES_PATIENCE, own);
                if self.waiting_for(reached).await?.is_err() {
                    return self.read_at_leader(raft, items, slots).await;
                }
                let left = self.read_here(raft, raft.applied().now(), slots);
                self.read_elsewhere(raft, left).await
            }
            Way::Read => {
                let point = raft.read();
                let point = match self.may_message_itself() {
                    true => point.await,
                    false => self.waiting_for(point).await?,
                };
                match point {
                    Ok(ReadPoint::Here(now)) => {
                        let left = self.read_here(raft, now, slots);
                        self.read_elsewhere(raft, left).await
                    }
                    Ok(ReadPoint::AtLeader) => self.read_at_leader(raft, items, slots).await,
                    Err(refusal) => self.refuse(slots, refusal).await,
                }
            }
        }
    }

    async fn settle_writes(
        &mut self,
        raft: &Arc<RaftNode>,
        items: Items,
        slots: Vec<Slot>,
    ) -> Result<(), End> {
        // Only single commands can be taken up again if nothing was proposed, see `refuse`.
        let are_single = slots.iter().all(|slot| matches!(slot, Slot::One(..)));
        let outcomes = if raft.leads() && raft.has_quorum() {
            let kept = (!are_single).then(|| items.clone());
            let may_wait = matches!(&slots[..], [Slot::One(entry, command)]
                if self.node.replica.blocked.only_queues(&self.node, self.session.db, entry.row, command));
            let told = raft.submit_or_linger(items, may_wait);
            for slot in &slots {
                if let Slot::One(entry, command) = slot
                    && entry.row.is(&RELEASE)
                {
                    self.node.replica.blocked.follow_release(&self.node, self.session.db, command);
                }
            }
            let outcomes =
                if self.may_message_itself() { told.await } else { self.waiting_for(told).await? };
            let outcomes = outcomes.unwrap_or(Err(Refusal::Unknown));
            // Clients that wait for the pushed keys are served before the client that pushed them.
            if self.node.replica.blocked.any() {
                let node = Arc::clone(&self.node);
                self.waiting_for(async move { node.replica.blocked.served().await }).await?;
            }
            match (outcomes, kept) {
                (Err(Refusal::NotLeader | Refusal::NoQuorum), Some(items)) => {
                    self.waiting_for(raft.propose(items)).await?
                }
                (Err(Refusal::NoQuorum), None) if !raft.has_quorum() => Err(Refusal::NotLeader),
                (outcomes, _) => outcomes.map(|outcomes| (raft.applied().next_index(), outcomes)),
            }
        } else {
            let told = raft.propose(items);
            if self.may_message_itself() { told.await } else { self.waiting_for(told).await? }
        };
        match outcomes {
            Ok((next, outcomes)) => {
                self.session.seen_index = self.session.seen_index.max(next);
                raft.applied().note_answered(next);
                if self.session.tracking.is_some() && !raft.leads() {
                    self.wait_for_tracked_keys(raft, next).await;
                }
                self.answer(slots, outcomes).await
            }
            Err(refusal) => self.refuse(slots, refusal).await,
        }
    }

    /// Answers the reads that [`Self::read_here`] has left.
    async fn read_elsewhere(&mut self, raft: &Arc<RaftNode>, slots: Vec<Slot>) -> Result<(), End> {
        if slots.is_empty() {
            return Ok(());
        }
        if self.node.several_groups().is_some() {
            let outcomes = vec![Outcome::Bounced(Bounce::Moved); slots.len()];
            return Box::pin(self.answer(slots, outcomes)).await;
        }
        let mut items = Items::default();
        let encode = |slot| match &slot {
            Slot::One(entry, command) => {
                let args: Vec<&[u8]> = command.iter().map(Vec::as_slice).collect();
                let encoded = cluster::propose(&self.node, &self.session, entry, &args, &mut items);
                encoded.map_or_else(|error| Slot::Known(Reply::error(error)), |()| slot)
            }
            Slot::Known(_) | Slot::Transaction(..) => slot,
        };
        let slots = slots.into_iter().map(encode).collect();
        Box::pin(self.read_at_leader(raft, items, slots)).await
    }

    /// Runs reads on this node's data. Returns those that it cannot answer: after a split, or while
    /// a snapshot replaces the data.
    fn read_here(&mut self, raft: &RaftNode, now: UnixMillis, slots: Vec<Slot>) -> Vec<Slot> {
        let mut slots = slots.into_iter();
        let mut work = LongWork::new(self.node.clock.monotonic_us());
        while let Some(slot) = slots.next() {
            match &slot {
                Slot::Known(reply) => self.reply_in_order(reply),
                Slot::One(entry, command) => {
                    let args: Vec<&[u8]> = command.iter().map(Vec::as_slice).collect();
                    let now = now.max(raft.applied().now());
                    let (node, scratch) = (&self.node, &mut self.scratch);
                    let mark = raft.applied().disturbances.mark();
                    let read = |_| cluster::read(node, &self.session, entry, &args, now, scratch);
                    let Some(reply) = mark.map(read).filter(|_| {
                        raft.applied().disturbances.mark() == mark
                            && !node.replica.engine.keyspace().is_partial()
                    }) else {
                        return std::iter::once(slot).chain(slots).collect();
                    };
                    self.answer_in_order(entry, &args, &reply);
                    work.go_on(self.node.clock.monotonic_us());
                }
                Slot::Transaction(..) => unreachable!("Invariant: a transaction is proposed"),
            }
        }
        Vec::new()
    }

    /// Runs reads on the leader, because only it has the state or this node is too far behind.
    async fn read_at_leader(
        &mut self,
        raft: &Arc<RaftNode>,
        items: Items,
        slots: Vec<Slot>,
    ) -> Result<(), End> {
        if raft.leads() {
            let left = match self.waiting_for(raft.read()).await? {
                Ok(_) => self.read_here(raft, raft.applied().now(), slots),
                Err(refusal) => return self.refuse(slots, refusal).await,
            };
            return self.read_elsewhere(raft, left).await;
        }
        match self.waiting_for(raft.read_at_leader(items)).await? {
            Ok(outcomes) => self.answer(slots, outcomes).await,
            Err(refusal) => self.refuse(slots, refusal).await,
        }
    }

    /// Sends messages to the subscribers on all nodes. Replies with the number of receivers of
    /// each.
    async fn publish(
        &mut self,
        raft: &Arc<RaftNode>,
        messages: Vec<Publication>,
        slots: Vec<Slot>,
    ) -> Result<(), End> {
        let began_ns = self.scratch.tally.now_ns(&self.node);
        let Some(groups) = self.node.groups.get().map(Arc::clone) else { return Err(End::Gone) };
        let mut behind = vec![(raft.group(), self.session.seen_index)];
        if std::mem::take(&mut self.wrote_in_groups) {
            let answered = |route: &Route| (route.view.id, route.raft.applied().answered());
            behind = groups.map().routes().iter().map(answered).collect();
        }
        let elsewhere = self.waiting_for(groups.publish_elsewhere(&behind, &messages)).await;
        // This node comes last, so that a client that receives its own message gets the reply
        // first. Its subscribers get the messages even if the publisher has gone.
        let mut counts = groups.publish_here(&behind, messages).await;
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

    /// Waits until this node has applied what a tracking client has just written, and with it has
    /// entered the keys that the client read in a transaction or script. If that takes too long,
    /// the client must drop all that it has cached.
    pub(super) async fn wait_for_tracked_keys(&self, raft: &RaftNode, next: u64) {
        let applied = raft.applied().delivers(next);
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

    /// Answers the commands of a group that was applied.
    async fn answer(&mut self, slots: Vec<Slot>, outcomes: Vec<Outcome>) -> Result<(), End> {
        let mut outcomes = outcomes.into_iter();
        for slot in slots {
            let mut outcome = if matches!(slot, Slot::Known(_)) { None } else { outcomes.next() };
            if matches!(outcome, Some(Outcome::Bounced(_))) {
                outcome = Box::pin(self.run_after_split(&slot)).await?;
            }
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
                                exec::finish(node, session, &transaction, done, None, scratch);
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
                        self.park(entry, &command, timeout, &reply).await?;
                    }
                }
                Some(Outcome::Transaction(_) | Outcome::Bounced(_)) | None => {
                    self.reply_in_order(&Reply::error(CommandError::from(Refusal::Unknown)));
                }
            }
        }
        Ok(())
    }

    /// Answers a group that was not proposed or whose outcome is unknown. If leadership has
    /// changed, retries it instead.
    pub(super) async fn refuse(&mut self, slots: Vec<Slot>, refusal: Refusal) -> Result<(), End> {
        let again =
            refusal == Refusal::NotLeader && slots.iter().all(|slot| matches!(slot, Slot::One(..)));
        if again {
            // No command has run, so the group is retried at the new leader. This node may not know
            // yet that it has lost leadership.
            self.waiting_for(tokio::time::sleep(RETRY)).await?;
            for slot in slots.into_iter().rev() {
                if let Slot::One(_, command) = slot {
                    self.aside.push_front(command);
                }
            }
            return Ok(());
        }
        for slot in slots {
            let error = CommandError::from(refusal.clone());
            let reply = match slot {
                Slot::Known(reply) => reply,
                // No command has run. EXEC says so with an error of its own.
                Slot::Transaction(..) if refusal != Refusal::Unknown => {
                    Reply::error(admit::discarded(&error))
                }
                Slot::One(..) | Slot::Transaction(..) => Reply::error(error),
            };
            self.reply_in_order(&reply);
        }
        Ok(())
    }
}
