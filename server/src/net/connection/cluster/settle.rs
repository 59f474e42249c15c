//! Proposes or reads a group of commands, and answers them in order.

use std::sync::Arc;
use std::time::Duration;

use holdfast_cluster::entry::batch::Items;
use holdfast_cluster::groups::Route;
use holdfast_cluster::remote::{Publication, ReadPoint};
use holdfast_cluster::threads::LongWork;
use holdfast_cluster::{Bounce, Outcome, RaftNode, Refusal};
use holdfast_engine::command::Group;
use holdfast_engine::time::UnixMillis;
use holdfast_engine::{CommandError, Reply};

use super::super::state::{Connection, End};
use super::{Gathered, RETRY, Slot, Way};
use crate::route::cluster::Scripts;
use crate::route::run::waiting_for_keys;
use crate::route::{self, At, CommandEntry, Waiting, admit, cluster, exec};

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
            Way::Log => match self.propose(raft, items).await? {
                Ok(outcomes) => self.answer(slots, outcomes).await,
                Err(refusal) => self.refuse(slots, refusal).await,
            },
            Way::Publish => self.publish(raft, publications, slots).await,
            Way::AtLeader => self.read_at_leader(raft, items, slots).await,
            Way::Stale => {
                let own = raft.applied().reaches(self.session.seen_index);
                let reached = tokio::time::timeout(OWN_WRITES_PATIENCE, own);
                if self.waiting_for(reached).await?.is_err() {
                    return self.read_at_leader(raft, items, slots).await;
                }
                self.read_here(raft, raft.applied().floor(), slots).await
            }
            Way::Read => {
                let point = raft.read();
                let point = match self.may_message_itself() {
                    true => point.await,
                    false => self.waiting_for(point).await?,
                };
                match point {
                    Ok(ReadPoint::Here(now)) => self.read_here(raft, now, slots).await,
                    Ok(ReadPoint::AtLeader) => self.read_at_leader(raft, items, slots).await,
                    Err(refusal) => self.refuse(slots, refusal).await,
                }
            }
        }
    }

    /// Runs proposals at the leader of the only group.
    pub(super) async fn propose(
        &mut self,
        raft: &Arc<RaftNode>,
        items: Items,
    ) -> Result<Result<Vec<Outcome>, Refusal>, End> {
        let told = raft.propose(items);
        let told =
            if self.may_message_itself() { told.await } else { self.waiting_for(told).await? };
        // Clients that wait for the pushed keys are served before the client that pushed them.
        if raft.leads() && self.node.replica.blocked.any() {
            let node = Arc::clone(&self.node);
            self.waiting_for(async move { node.replica.blocked.served().await }).await?;
        }
        if let Ok((next, _)) = told {
            self.session.seen_index = self.session.seen_index.max(next);
            raft.applied().note_answered(next);
            if self.session.tracking.is_some() && !raft.leads() {
                self.wait_for_tracked_keys(raft, next).await;
            }
        }
        Ok(told.map(|(_, outcomes)| outcomes))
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
                let encoded = cluster::propose(
                    &self.node,
                    &self.session,
                    (entry, &args),
                    Scripts::ByText,
                    &mut items,
                );
                encoded.map_or_else(|error| Slot::Known(Reply::error(error)), |()| slot)
            }
            Slot::Known(_) | Slot::Transaction(..) => slot,
        };
        let slots = slots.into_iter().map(encode).collect();
        Box::pin(self.read_at_leader(raft, items, slots)).await
    }

    /// Runs reads on this node's data, and answers them once what they have seen is committed. The
    /// leader runs those that this node cannot answer: after a split, or while its data is replaced.
    async fn read_here(
        &mut self,
        raft: &Arc<RaftNode>,
        now: UnixMillis,
        slots: Vec<Slot>,
    ) -> Result<(), End> {
        let (applied, node) = (raft.applied(), Arc::clone(&self.node));
        let (engine, mark) = (&node.replica.engine, applied.disturbances.mark());
        let (mut slots, mut work) = (slots.into_iter(), LongWork::new(node.clock.monotonic_us()));
        let (mut held, mut marked, mut left) = (Vec::new(), 0, Vec::new());
        while let Some(slot) = slots.next() {
            let (entry, command) = match &slot {
                Slot::Known(reply) if held.is_empty() => {
                    self.reply_in_order(reply);
                    continue;
                }
                Slot::Known(_) => {
                    held.push((slot, Reply::Nil));
                    continue;
                }
                Slot::One(entry, command) => (*entry, command),
                Slot::Transaction(..) => unreachable!("Invariant: a transaction is proposed"),
            };
            let args: Vec<&[u8]> = command.iter().map(Vec::as_slice).collect();
            let (now, db) = (now.max(applied.now()), self.session.db);
            let read =
                |_| cluster::read(&node, &self.session, entry, &args, now, &mut self.scratch);
            let read = mark.map(read);
            let seen = || engine.last_seen(entry.row, &args, db);
            let is_settled = held.is_empty() && raft.is_settled(seen);
            // A command that is running at the leader may renew a key that has expired here.
            let is_final = |is_overdue: bool| {
                !is_overdue || raft.leads() || now <= applied.floor() || self.session.readonly
            };
            let Some((reply, _)) = read.filter(|(_, is_overdue)| {
                applied.disturbances.mark() == mark
                    && !engine.keyspace().is_partial()
                    && is_final(*is_overdue)
            }) else {
                left = std::iter::once(slot).chain(slots).collect();
                break;
            };
            if is_settled {
                self.answer_in_order(entry, &args, &reply);
            } else {
                marked = marked.max(seen());
                held.push((slot, reply));
            }
            work.go_on(node.clock.monotonic_us());
        }
        if !held.is_empty() {
            let settled = raft.settle_reads(mark, marked);
            let settled = match self.may_message_itself() {
                true => settled.await,
                false => self.waiting_for(settled).await?,
            };
            if let Err(refusal) = settled {
                let all = held.into_iter().map(|(slot, _)| slot).chain(left).collect();
                return self.refuse(all, refusal).await;
            }
            for (slot, reply) in held {
                match slot {
                    Slot::One(entry, command) => {
                        let args: Vec<&[u8]> = command.iter().map(Vec::as_slice).collect();
                        self.answer_in_order(entry, &args, &reply);
                    }
                    Slot::Known(reply) => self.reply_in_order(&reply),
                    Slot::Transaction(..) => {}
                }
            }
        }
        self.read_elsewhere(raft, left).await
    }

    /// Runs reads on the leader, because only it has the state or this node is too far behind.
    async fn read_at_leader(
        &mut self,
        raft: &Arc<RaftNode>,
        items: Items,
        slots: Vec<Slot>,
    ) -> Result<(), End> {
        if raft.leads() {
            return match self.waiting_for(raft.read()).await? {
                Ok(_) => Box::pin(self.read_here(raft, raft.applied().now(), slots)).await,
                Err(refusal) => self.refuse(slots, refusal).await,
            };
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
                outcome = Box::pin(self.run_again(&slot)).await?;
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
        if refusal == Refusal::NotLeader && !slots.iter().all(|slot| matches!(slot, Slot::One(..)))
        {
            let outcomes = vec![Outcome::Bounced(Bounce::Moved); slots.len()];
            return Box::pin(self.answer(slots, outcomes)).await;
        }
        let again = refusal == Refusal::NotLeader;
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
