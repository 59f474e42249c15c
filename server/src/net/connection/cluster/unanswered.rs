//! The commands of a connection that wait for their replies, in order.
//!
//! Invariant: a subscriber or a tracking client gets messages only while none of its commands is in flight. Otherwise an
//! invalidation could overtake the value that it is about. Once a message waits, the connection takes no more commands.

use std::collections::VecDeque;
use std::future::poll_fn;
use std::sync::Arc;
use std::task::{Context, Poll, ready};

use holdfast_blocking::{BlockingCommand, undoing};
use holdfast_cluster::entry::outcome::End as CommandEnd;
use holdfast_cluster::router::blocking::give_back;
use holdfast_cluster::{Cluster, Outcome, Overlap, Pipeline, Position, Refusal};
use holdfast_raft::runtime::tasks;

use super::client_watch::ClientWatch;
use super::gathered::{Gathered, Sent, Slot, Way};
use super::last_ids;
use super::packed::PackedCommand;
use crate::net::connection::outage::owed_replies;
use crate::net::connection::state::{Connection, End, Event, OwnedCommand, READ_AHEAD_MAX};
use crate::route::{CommandEntry, rights};

/// Limit on the replies that wait, with those that are known already.
const SLOTS_MAX: usize = 8192;
/// An idle connection keeps room for so many.
const SLOTS_KEPT: usize = 16;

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

/// See the module.
pub(super) struct Unanswered {
    cluster: Arc<Cluster>,
    pipeline: Pipeline,
    slots: VecDeque<Slot>,
    spare: PackedCommand,
    /// How many slots there are up to the last command that may write.
    writes_until: usize,
    watch: Option<ClientWatch>,
}

impl Unanswered {
    pub(super) fn new(cluster: &Arc<Cluster>) -> Self {
        let pipeline = Pipeline::new(&cluster.router);
        Self {
            cluster: Arc::clone(cluster),
            pipeline,
            slots: VecDeque::new(),
            writes_until: 0,
            watch: None,
            spare: PackedCommand::default(),
        }
    }

    pub(super) fn is_empty(&self) -> bool {
        self.slots.is_empty()
    }

    /// Whether the cluster lets batches be in flight together.
    pub(super) fn may_overlap(&self) -> bool {
        self.pipeline.overlaps()
    }

    pub(super) fn has_writes(&self) -> bool {
        self.writes_until > 0
    }

    pub(super) fn is_crowded(&self) -> bool {
        self.pipeline.is_crowded()
    }

    pub(super) fn has_room(&self) -> bool {
        self.slots.len() < SLOTS_MAX && self.pipeline.has_room()
    }

    /// Notes that commands may have arrived, which an outage could delay.
    pub(super) fn watch_client(&mut self) {
        self.watch.get_or_insert_with(|| ClientWatch::begin(self.cluster.home().peers().outages()));
    }

    /// Notes that all commands are answered, so that the next one is new.
    pub(super) fn stop_watching_client(&mut self) {
        self.watch = None;
        self.pipeline.presence().stop_withholding();
    }

    /// Appends a batch of commands on keys, and leaves an empty one.
    pub(super) fn push(&mut self, batch: &mut Gathered) {
        if batch.slots.is_empty() {
            return;
        }
        let items = std::mem::replace(&mut batch.items, self.pipeline.spare_items());
        let is_alone = std::mem::take(&mut batch.is_alone);
        let waiter = batch.waiter.take();
        if let Way::Run(access) = std::mem::take(&mut batch.way)
            && items.count() > 0
        {
            let overlap = match batch.slots.back() {
                _ if is_alone => Overlap::Alone,
                Some(Slot::Sent(Sent { may_block: true, .. })) => {
                    waiter.map_or(Overlap::MayBlock, Overlap::MayQueue)
                }
                _ => Overlap::Free,
            };
            self.pipeline.push(access, items, overlap);
        }
        if batch.writes_until > 0 {
            self.writes_until = self.slots.len() + std::mem::take(&mut batch.writes_until);
        }
        if self.slots.is_empty() {
            std::mem::swap(&mut self.slots, &mut batch.slots);
        } else {
            self.slots.append(&mut batch.slots);
        }
        batch.slots.shrink_to(SLOTS_KEPT);
        std::mem::swap(&mut batch.spare, &mut self.spare);
    }

    /// Answers commands, and reads and writes meanwhile. It may leave messages held back.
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
            if self.is_empty() {
                self.slots.shrink_to(SLOTS_KEPT);
                return Ok(());
            }
            let takes_more = until != Until::Answered
                && connection.takes_commands()
                && self.has_room()
                && !connection.has_held_messages();
            if takes_more && until == Until::Room {
                return Ok(());
            }
            if let Some(ends) =
                poll_fn(|context| self.poll_ends(context, connection, takes_more)).await?
            {
                if self.has_writes() && connection.session.tracking.is_some() {
                    connection.wait_for_tracked_keys(&self.cluster).await;
                }
                self.answer_ended(connection, ends).await?;
            }
            // A command that has blocked has read meanwhile, too.
            until = until.max(Until::Room);
        }
    }

    /// The ends of the oldest commands, or `None` if the client has sent something before.
    fn poll_ends(
        &mut self,
        context: &mut Context<'_>,
        connection: &mut Connection,
        takes_more: bool,
    ) -> Poll<Result<Option<Vec<CommandEnd>>, End>> {
        if connection.may_message_itself() {
            connection.session.client.hold_pushes(true);
        }
        loop {
            if let Some(watch) = &mut self.watch {
                watch.check(
                    self.cluster.home().peers().outages(),
                    connection,
                    self.pipeline.presence(),
                );
            }
            let ends = self.pipeline.poll_ends(context, &mut connection.session.position);
            connection.held_len = self.pipeline.held_len();
            if ends.is_pending() && connection.held_len > 0 {
                connection.check_output_limit()?;
            }
            let presence = self.pipeline.presence();
            // With held messages nothing is sent, because the reply to a write must bring its invalidation along.
            if ends.is_ready() || presence.is_gone() || connection.has_held_messages() {
                return ends.map(Ok);
            }
            // Without input it reads to notice a hang-up. Where batches run alone, it also gathers the next one.
            let has_input = !connection.input.is_empty() || !connection.aside.is_empty();
            let has_enough = connection.input.len() >= READ_AHEAD_MAX
                || has_input && !presence.is_paused() && (self.may_overlap() || self.is_crowded());
            let reads = !presence.has_input_ended() && (takes_more || !has_enough);
            match ready!(connection.poll_event(context, None, reads)) {
                Ok(Event::Read) => return Poll::Ready(Ok(None)),
                Ok(Event::Flushed | Event::Unblocked | Event::Deadline) => {}
                Err(End::Gone) if std::mem::take(&mut connection.has_input_ended) => {
                    presence.end_input()
                }
                // As in Redis, what it has sent still runs, unless that has to wait.
                Err(End::Failed(_)) => presence.leave(),
                Err(end) => return Poll::Ready(Err(end)),
            }
        }
    }

    fn pop(&mut self) -> Option<Slot> {
        self.writes_until = self.writes_until.saturating_sub(1);
        self.slots.pop_front()
    }

    #[inline(always)]
    fn answer_known(&mut self, connection: &mut Connection) {
        while matches!(self.slots.front(), Some(Slot::Known(_)))
            && let Some(Slot::Known(reply)) = self.pop()
        {
            connection.reply_in_order(&reply);
        }
    }

    async fn answer_ended(
        &mut self,
        connection: &mut Connection,
        ends: Vec<CommandEnd>,
    ) -> Result<(), End> {
        // With several groups, the commands of a pipeline fail independently.
        let owed = if self.may_overlap() { owed_replies(&ends) } else { 0 };
        let unowed = ends.len() - owed;
        let mut ends = ends.into_iter();
        while let Some(mut end) = ends.next() {
            self.answer_known(connection);
            let Some(Slot::Sent(mut sent)) = self.pop() else {
                unreachable!("Invariant: an end is that of a command")
            };
            if let Some(place) = sent.last_id_for {
                self.note_last_id(place, &end);
                continue;
            }
            let is_taken_back = sent.may_block && self.take_back(&sent, &mut end);
            connection.owes_reply = ends.len() >= unowed + usize::from(is_taken_back);
            let is_wait = matches!(end, Ok(Outcome::Wait(_)));
            let presence = self.pipeline.presence();
            let is_gone = match &end {
                Ok(_) => is_wait && presence.has_input_ended(),
                Err(refusal) => *refusal == Refusal::Withdrawn || presence.is_gone(),
            };
            let undo = undo_of(&sent, &end);
            if is_wait {
                connection.session.client.hold_pushes(false);
            }
            if !is_gone {
                connection
                    .answer(&self.cluster, &mut sent, end, self.pipeline.take_queued())
                    .await?;
            }
            connection.owes_reply = false;
            if sent.command.is_short() {
                self.spare = sent.command;
            }
            if let Some(undo) = undo
                && let Err(gone) = connection.undo_if_gone(Box::new(undo)).await
            {
                self.abandon_with(ends.collect());
                return Err(gone);
            }
            // A connection that is ending gives a command that has blocked no reply, so no later one may get one.
            if is_gone
                || connection.has_dropped_reply
                || is_wait && (connection.is_ending() || self.has_lost_rights(connection))
            {
                connection.session.closing = true;
                self.abandon_with(ends.collect());
                break;
            }
        }
        Ok(())
    }

    /// Refuses a command that has taken a job or would wait for one, if its client may have been dropped unnoticed.
    /// Returns whether it has done so.
    fn take_back(&self, sent: &Sent, end: &mut CommandEnd) -> bool {
        let presence = self.pipeline.presence();
        if !presence.is_withheld() || presence.has_input_ended() {
            return false;
        }
        match undo_of(sent, end) {
            Some(undo) => give_back(&self.cluster.router, undo),
            None if matches!(end, Ok(Outcome::Wait(_))) => {}
            None => return false,
        }
        *end = Err(Refusal::NoQuorum);
        true
    }

    /// Gives the next command of the client the id for which its `$` at this place stands.
    fn note_last_id(&mut self, place: usize, end: &CommandEnd) {
        let reader = self.slots.iter_mut().find_map(|slot| match slot {
            Slot::Sent(sent) if sent.last_id_for.is_none() => Some(sent),
            _ => None,
        });
        if let (Some(reader), Some(id)) = (reader, last_ids::id_in(end)) {
            let mut args = reader.command.args().into_vec();
            args[place] = &id;
            reader.command = PackedCommand::default().refilled(&args);
        }
    }

    /// Whether the client may no longer run one of the commands that were admitted before it blocked.
    fn has_lost_rights(&self, Connection { node, session, .. }: &mut Connection) -> bool {
        session.refresh_user(&node.acl);
        let is_refused = |(entry, command): (&'static CommandEntry, &OwnedCommand)| {
            let args: Vec<&[u8]> = command.iter().map(Vec::as_slice).collect();
            rights::recheck(node, session, entry, &args).is_some()
        };
        let has_refused = |slot: &Slot| match slot {
            Slot::Known(_) | Slot::Sent(Sent { last_id_for: Some(_), .. }) => false,
            Slot::Sent(Sent { transaction: Some(transaction), .. }) => {
                transaction.steps().any(is_refused)
            }
            Slot::Sent(sent) => {
                rights::recheck(node, session, sent.entry, &sent.command.args()).is_some()
            }
        };
        !session.unrestricted && self.slots.iter().any(has_refused)
    }

    pub(super) fn abandon(&mut self) {
        self.abandon_with(Vec::new());
    }

    /// Answers no more commands. What those in flight take is given back. `ends` are those of the first ones.
    fn abandon_with(&mut self, mut ends: Vec<CommandEnd>) {
        let Self { cluster, mut pipeline, slots, .. } =
            std::mem::replace(self, Self::new(&self.cluster));
        let sent = slots
            .into_iter()
            .filter_map(|slot| if let Slot::Sent(sent) = slot { Some(sent) } else { None });
        let mut sent: VecDeque<Sent> = sent.collect();
        if !sent.iter().any(|sent| sent.may_block) {
            return;
        }
        pipeline.abandon();
        tasks::spawn(async move {
            let mut position = Position::default();
            loop {
                for (end, sent) in ends.iter().zip(sent.drain(..ends.len())) {
                    if let Some(undo) = undo_of(&sent, end) {
                        give_back(&cluster.router, undo);
                    }
                }
                let Some(more) =
                    poll_fn(|context| pipeline.poll_ends(context, &mut position)).await
                else {
                    return;
                };
                ends = more;
            }
        });
    }
}

/// The command that gives back what a command that may block has taken.
fn undo_of(sent: &Sent, end: &CommandEnd) -> Option<BlockingCommand> {
    let (true, Ok(Outcome::Reply { reply, .. })) = (sent.may_block, end) else { return None };
    undoing((sent.entry.row, &sent.command.args()), sent.db, reply)
}
