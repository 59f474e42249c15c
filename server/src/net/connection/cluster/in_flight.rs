//! Drives a connection's pipeline, and answers its commands in order.
//!
//! Invariant: a subscriber or a tracking client gets messages only while none of its commands is in flight. Otherwise an
//! invalidation could overtake the value that it is about. Once a message waits, the connection takes no more commands.

use std::future::poll_fn;
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::vec::IntoIter;

use holdfast_blocking::{BlockingCommand, undoing};
use holdfast_cluster::{
    Access, Cluster, CommandResult, Completion, Delivery, DeliveryEnd, Overlap, Pipeline, Position,
    Reason, Refusal, Sending, give_back,
};
use holdfast_engine::Reply;
use holdfast_raft::runtime::tasks;
use tokio::time::Instant;

use super::client_watch::ClientWatch;
use super::last_ids;
use super::queue::{CommandQueue, Sent, Slot};
use crate::net::connection::jobs::{Pop, WorkerDelivery};
use crate::net::connection::outage::owed_replies;
use crate::net::connection::presence::{Delay, HELD_MAX, Stage, Verdict, decide};
use crate::net::connection::sizes::READ_AHEAD_MAX;
use crate::net::connection::state::{Connection, End, Event};
use crate::node::departed::Offer;
use crate::route::{CommandEntry, deliver, rights};
use crate::session::PackedCommand;

/// What a connection waits for before it takes more commands.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Default)]
pub(super) enum Until {
    /// New input, and room for it.
    #[default]
    Input,
    /// Room for the input that it has.
    Room,
    /// All replies.
    Answered,
}

/// Pairs the results of a connection's pipeline with the commands in its queue.
pub(super) struct InFlight {
    pub(super) queue: CommandQueue,
    cluster: Arc<Cluster>,
    pipeline: Pipeline,
    watch: Option<ClientWatch>,
    /// What becomes of the commands that are not in flight.
    verdict: Verdict,
    offer: Option<Offer>,
}

impl InFlight {
    pub(super) fn new(cluster: &Arc<Cluster>) -> Self {
        Self {
            queue: CommandQueue::default(),
            cluster: Arc::clone(cluster),
            pipeline: Pipeline::new(&cluster.router),
            watch: None,
            verdict: Verdict::GoOn,
            offer: None,
        }
    }

    /// Whether the cluster lets batches be in flight together.
    pub(super) fn may_overlap(&self) -> bool {
        self.pipeline.overlaps()
    }

    pub(super) fn is_crowded(&self) -> bool {
        self.pipeline.is_crowded()
    }

    pub(super) fn has_room(&self) -> bool {
        self.queue.has_room() && self.pipeline.has_room()
    }

    /// Notes that commands may have arrived, which an outage could delay.
    pub(super) fn watch_client(&mut self, connection: &Connection) {
        let outages = self.cluster.home().peers().outages();
        self.watch.get_or_insert_with(|| ClientWatch::begin(outages, connection));
    }

    /// Notes that all commands are answered, so that the next one is new.
    pub(super) fn stop_watching_client(&mut self) {
        self.watch = None;
        if self.verdict == Verdict::Refuse {
            self.enforce(Verdict::GoOn);
        }
    }

    /// Whether the network may have held the commands for so long that their client has given up.
    pub(super) fn may_be_late(&self) -> bool {
        self.watch.as_ref().is_some_and(ClientWatch::has_waited_long)
    }

    /// Stops the commands that are not in flight, if they must not run. It must be called before any of them is sent.
    #[inline]
    fn check_client(&mut self, connection: &Connection) {
        let Some(watch) = &mut self.watch else { return };
        let delay = watch.check(self.cluster.home().peers().outages());
        watch.note_wait(connection);
        let stage = if self.pipeline.control().is_paused() { Stage::Paused } else { Stage::Ready };
        // Every batch passes here, so the kernel is asked only when its answer can matter.
        let verdict = if delay.held > HELD_MAX {
            connection.judge(stage, delay)
        } else {
            decide(stage, connection.departure.peer(), delay)
        };
        if verdict != Verdict::GoOn {
            self.enforce(verdict);
        }
    }

    fn enforce(&mut self, verdict: Verdict) {
        self.verdict = verdict;
        self.pipeline.control().set(match verdict {
            Verdict::GoOn | Verdict::Probe | Verdict::Discard => Sending::Allowed,
            Verdict::Refuse => Sending::Refused,
            Verdict::Close | Verdict::Reset => Sending::Withdrawn,
        });
    }

    /// Hands the batch that has been built to the pipeline.
    pub(super) fn send_batch(&mut self) {
        self.queue.send_batch(&mut self.pipeline);
    }

    /// Answers commands until the connection may take more, and serves its socket meanwhile. The caller must release the
    /// client's messages afterwards.
    pub(super) async fn answer(
        &mut self,
        connection: &mut Connection,
        mut until: Until,
    ) -> Result<(), End> {
        loop {
            self.answer_known(connection);
            if connection.has_dropped_reply {
                self.abandon();
            }
            if connection.has_unread_output() && self.pipeline.may_pause() {
                Box::pin(connection.wait_for_reader()).await?;
            }
            if self.queue.is_empty() {
                self.queue.shrink();
                return Ok(());
            }
            let takes_more = until != Until::Answered
                && connection.takes_commands()
                && self.has_room()
                && !connection.has_held_messages();
            if takes_more && until == Until::Room {
                return Ok(());
            }
            if let Some(results) =
                poll_fn(|context| self.poll_results(context, connection, takes_more)).await?
            {
                if self.queue.has_writes() && connection.session.tracking.is_some() {
                    connection.wait_for_tracked_keys(&self.cluster).await;
                }
                self.answer_results(connection, results).await?;
            }
            // A command that has blocked has read meanwhile, too.
            until = until.max(Until::Room);
        }
    }

    /// The results of the oldest commands, or `None` if the client sends more input first.
    fn poll_results(
        &mut self,
        context: &mut Context<'_>,
        connection: &mut Connection,
        takes_more: bool,
    ) -> Poll<Result<Option<Vec<CommandResult>>, End>> {
        if connection.may_message_itself() {
            connection.session.client.hold_pushes(true);
        }
        loop {
            self.check_client(connection);
            let results = self.pipeline.poll_results(context, &mut connection.session.position);
            connection.held_len = self.pipeline.held_len();
            if results.is_pending() && connection.held_len > 0 {
                connection.check_output_limit()?;
            }
            let has_input = !connection.input.is_empty() || !connection.aside.is_empty();
            if results.is_pending() && !has_input && connection.departure.has_input_ended() {
                self.offer_place(connection);
            } else {
                self.offer = None;
            }
            // With held messages nothing is sent, because the reply to a write must bring its invalidation along.
            if results.is_ready() || connection.has_held_messages() {
                return results.map(Ok);
            }
            // Without input it reads to notice a hang-up. Where batches run alone, it also gathers the next one.
            let is_paused = self.pipeline.control().is_paused();
            let has_enough = connection.input.len() >= READ_AHEAD_MAX
                || has_input && !is_paused && (self.may_overlap() || self.is_crowded());
            let reads = !connection.departure.has_input_ended() && (takes_more || !has_enough);
            match ready!(connection.poll_event(context, None, reads)) {
                Ok(Event::Read) => return Poll::Ready(Ok(None)),
                Ok(Event::Flushed | Event::Unblocked | Event::Deadline) | Err(End::Left) => {}
                Err(closed) => return Poll::Ready(Err(closed)),
            }
        }
    }

    /// Offers the place of a client that has left, for as long as all its writes would run without it.
    #[cold]
    fn offer_place(&mut self, Connection { node, session, .. }: &Connection) {
        match self.pipeline.handed_over_len() {
            Some(_) if self.offer.is_some() => {}
            Some(len) => {
                self.offer = Some(node.departed.offer(&session.client, Instant::now(), len))
            }
            None => self.offer = None,
        }
    }

    #[inline(always)]
    fn answer_known(&mut self, connection: &mut Connection) {
        while self.queue.is_next_known()
            && let Some(Slot::Known(reply)) = self.queue.pop()
        {
            connection.reply_in_order(&reply);
        }
    }

    async fn answer_results(
        &mut self,
        connection: &mut Connection,
        results: Vec<CommandResult>,
    ) -> Result<(), End> {
        self.watch.iter_mut().for_each(ClientWatch::note_results);
        // With several groups, the commands of a pipeline fail independently.
        let owed = if self.may_overlap() { owed_replies(&results) } else { 0 };
        let unowed = results.len() - owed;
        let mut results = results.into_iter();
        while let Some(mut result) = self.answer_plain(connection, &mut results, unowed) {
            self.answer_known(connection);
            let Some(Slot::Sent(mut sent)) = self.queue.pop() else {
                unreachable!("Invariant: each result belongs to a command")
            };
            if let Some(place) = sent.last_id_for {
                if let Some(id) = last_ids::id_in(&result) {
                    self.queue.set_last_id(place, &id);
                }
                continue;
            }
            if let Some(exec) = &mut sent.exec
                && exec.needs_review(&result)
                && let Some(items) =
                    Box::pin(exec.review(connection, &self.cluster, &mut result)).await?
            {
                self.queue.put_back(sent);
                self.pipeline.push(Access::Write, items, Overlap::Alone);
                continue;
            }
            let undo = undo_of(&sent, &result);
            if sent.may_block
                && let Some(reply) = result.reply()
            {
                deliver::note_uncovered_pop(&connection.node, sent.entry.row, sent.db, reply);
            }
            let mut delivery = delivery_of(&self.cluster, &mut result);
            let verdict = self.judge(connection, &result, undo.as_ref(), delivery.as_ref());
            let is_refused = verdict == Verdict::Refuse;
            if is_refused {
                result = Refusal::NoQuorum.into();
                delivery = None;
            }
            let is_blocked = result.is_blocked();
            if is_blocked {
                connection.session.client.hold_pushes(false);
            }
            if matches!(verdict, Verdict::Close | Verdict::Reset) {
                self.abandon_with(results.collect());
                return Err(if verdict == Verdict::Close { End::Left } else { End::Reset });
            }
            let delivery = delivery.map(|delivery| {
                WorkerDelivery::new(
                    delivery,
                    &sent.command.args(),
                    self.pop(&sent),
                    &connection.output,
                )
            });
            connection.owes_reply = results.len() >= unowed + usize::from(is_refused);
            connection
                .answer(&self.cluster, &mut sent, result, self.pipeline.take_queued())
                .await?;
            connection.owes_reply = false;
            connection.follow_delivery(delivery);
            if verdict == Verdict::Probe {
                Box::pin(connection.probe(undo)).await;
            }
            // A connection that is ending gives a command that has blocked no reply, so no later one may get one.
            if connection.has_dropped_reply
                || is_blocked && (connection.is_ending() || self.has_lost_rights(connection))
            {
                connection.session.closing = true;
                self.abandon_with(results.collect());
                break;
            }
        }
        Ok(())
    }

    /// What it would mean if the client closed without the reply to this pop.
    fn pop(&self, sent: &Sent) -> Pop {
        let outages = self.cluster.home().peers().outages();
        self.watch.as_ref().map_or(Pop::Late, |watch| watch.pop(outages, sent.entry.row))
    }

    /// Answers the oldest commands while they have taken nothing and wait for nothing. Moving their results and slots
    /// would cost more than writing their replies. Returns the next result. The last `unowed` ones may go unanswered.
    #[inline(never)]
    fn answer_plain(
        &mut self,
        connection: &mut Connection,
        results: &mut IntoIter<CommandResult>,
        unowed: usize,
    ) -> Option<CommandResult> {
        while let Some(CommandResult::Done(completion)) = results.as_slice().first()
            && let Completion::Command { reply, hits, misses, took_us } = completion
            // The jobs that the leader keeps come as a push, see `delivery_of`.
            && !matches!(reply, Reply::Push(_))
            && let Some(sent) = self.queue.next_plain()
        {
            connection.owes_reply = results.len() > unowed;
            connection.scratch.tally.lookups(*hits, *misses);
            connection.count_command(sent, reply, *took_us);
            connection.answer_command(sent, reply);
            connection.owes_reply = false;
            self.queue.pop();
            results.next();
            if connection.has_dropped_reply {
                connection.session.closing = true;
                self.abandon_with(results.collect());
            }
        }
        results.next()
    }

    /// Decides whether the client gets this result. What its command has taken has an `undo` or a `delivery`.
    #[inline]
    fn judge(
        &self,
        connection: &mut Connection,
        result: &CommandResult,
        undo: Option<&BlockingCommand>,
        delivery: Option<&Delivery>,
    ) -> Verdict {
        let stage = match result {
            CommandResult::Done(_) if undo.is_none() && delivery.is_none() => return Verdict::GoOn,
            CommandResult::Done(_) => Stage::Taken,
            CommandResult::Blocked(_) => Stage::Blocked,
            CommandResult::NotExecuted(Reason::Refused(Refusal::Withdrawn)) => return self.verdict,
            CommandResult::NotExecuted(_) | CommandResult::Unknown => Stage::Failed,
        };
        let delay = self.watch.as_ref().map_or(Delay::default(), ClientWatch::delay_of_reply);
        connection.judge_reply(stage, delay, || undo.cloned())
    }

    /// Whether the client may no longer run one of the commands that were admitted before it blocked.
    fn has_lost_rights(&self, Connection { node, session, .. }: &mut Connection) -> bool {
        session.refresh_user(&node.acl);
        let is_refused = |(entry, command): (&'static CommandEntry, &PackedCommand)| {
            rights::recheck(node, session, entry, &command.args()).is_some()
        };
        let has_refused = |slot: &Slot| match slot {
            Slot::Known(_) | Slot::Sent(Sent { last_id_for: Some(_), .. }) => false,
            Slot::Sent(Sent { exec: Some(exec), .. }) => exec.transaction.steps().any(is_refused),
            Slot::Sent(sent) => {
                rights::recheck(node, session, sent.entry, &sent.command.args()).is_some()
            }
        };
        !session.unrestricted && self.queue.slots().any(has_refused)
    }

    pub(super) fn abandon(&mut self) {
        self.abandon_with(Vec::new());
    }

    /// Answers no more commands. What those in flight take is given back. `results` are those of the first ones.
    fn abandon_with(&mut self, mut results: Vec<CommandResult>) {
        let Self { cluster, mut pipeline, queue, .. } =
            std::mem::replace(self, Self::new(&self.cluster));
        let mut sent = queue.into_sent();
        if !sent.iter().any(|sent| sent.may_block) {
            return;
        }
        pipeline.control().set(Sending::Withdrawn);
        tasks::spawn(async move {
            let mut position = Position::default();
            loop {
                for (sent, result) in sent.drain(..results.len()).zip(&mut results) {
                    if let Some(undo) = undo_of(&sent, result) {
                        give_back(&cluster.router, undo);
                    } else if let Some(delivery) = delivery_of(&cluster, result) {
                        delivery.end(DeliveryEnd::Failed);
                    }
                }
                let Some(more) =
                    poll_fn(|context| pipeline.poll_results(context, &mut position)).await
                else {
                    return;
                };
                results = more;
            }
        });
    }
}

/// Begins the delivery of jobs that the leader keeps. It must come after [`undo_of`], which would else give them back too.
#[inline]
fn delivery_of(cluster: &Cluster, result: &mut CommandResult) -> Option<Delivery> {
    cluster.router.deliveries.begin(result.reply_mut()?)
}

/// The command that gives back what a command that may block has taken.
fn undo_of(sent: &Sent, result: &CommandResult) -> Option<BlockingCommand> {
    let reply = result.reply().filter(|_| sent.may_block)?;
    undoing((sent.entry.row, &sent.command.args()), sent.db, reply)
}
