//! The unanswered commands of a connection, in order. The newest of them form the batch that is being built.

use std::collections::VecDeque;
use std::sync::Arc;

use holdfast_blocking::may_block;
use holdfast_cluster::entry::batch::Items;
use holdfast_cluster::protocol::message::Publication;
use holdfast_cluster::{Access, Overlap, Pipeline};
use holdfast_engine::Reply;
use holdfast_engine::command::Group;
use holdfast_engine::context::Touch;
use holdfast_engine::time::DbIndex;

use super::plan::Way;
use super::sent_exec::SentExec;
use crate::member::classify::Kind;
use crate::member::propose::{self, Scripts};
use crate::node::Node;
use crate::route::{At, CommandEntry, exec};
use crate::session::{PackedCommand, Session};

/// A batch is complete once it has this many commands, or the bytes below.
const BATCH_COUNT_MAX: usize = 1024;
const BATCH_LEN_AIM: usize = 1 << 20;
/// On a crowded node it is complete with this many.
const CROWDED_COUNT_MAX: usize = 16;
/// Limit on the replies that wait, with those that are known already.
const SLOTS_MAX: usize = 8192;
/// An idle connection keeps room for so many.
const SLOTS_KEPT: usize = 16;

/// A command that the cluster runs.
pub(super) struct Sent {
    pub(super) entry: &'static CommandEntry,
    pub(super) command: PackedCommand,
    /// The command's database. The session may have selected another one by the time of the reply.
    pub(super) db: DbIndex,
    /// Set for EXEC.
    pub(super) exec: Option<Box<SentExec>>,
    pub(super) may_block: bool,
    /// Set if no client has sent it: it looks up the `$` at this place in the client's next command.
    pub(super) last_id_for: Option<usize>,
}

impl Sent {
    /// Whether it may change the script cache, which this node must follow before the reply leaves.
    pub(super) fn may_change_scripts(&self) -> bool {
        self.entry.row.group == Group::Scripting || self.entry.at == At::Once
    }
}

/// The place of a reply.
pub(super) enum Slot {
    /// The reply is known, and waits only for those before it.
    Known(Reply),
    Sent(Sent),
}

/// What may follow a command.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Next {
    /// More commands of its batch.
    Commands,
    /// Another batch, because it may block.
    Batch,
    /// Nothing until it is answered, because the session depends on its reply.
    Reply,
}

/// The batch that the newest commands form. It has not been sent yet.
#[derive(Default)]
struct BatchBuilder {
    /// The number of its slots, which are the last ones of the queue.
    len: usize,
    way: Option<Way>,
    items: Items,
    publications: Vec<Publication>,
    /// Whether no other batch may be in flight beside it.
    is_alone: bool,
    /// The user of its last command, if the leader may queue that at once.
    waiter: Option<Arc<[u8]>>,
}

/// One slot for each reply that the client is owed, oldest first.
#[derive(Default)]
pub(super) struct CommandQueue {
    slots: VecDeque<Slot>,
    batch: BatchBuilder,
    /// How many slots there are up to the last command that may write.
    writes_until: usize,
}

impl CommandQueue {
    pub(super) fn is_empty(&self) -> bool {
        self.slots.is_empty()
    }

    pub(super) fn has_room(&self) -> bool {
        self.slots.len() < SLOTS_MAX
    }

    /// Whether commands before the batch are unanswered.
    pub(super) fn has_in_flight(&self) -> bool {
        self.slots.len() > self.batch.len
    }

    pub(super) fn has_writes(&self) -> bool {
        self.writes_until > 0
    }

    /// How the batch runs, unless it is empty.
    pub(super) fn batch_way(&self) -> Option<Way> {
        self.batch.way.filter(|_| self.batch.len > 0)
    }

    pub(super) fn set_batch_way(&mut self, way: Way) {
        self.batch.way = Some(way);
    }

    pub(super) fn batch_has_items(&self) -> bool {
        self.batch.items.count() > 0
    }

    pub(super) fn is_batch_alone(&self) -> bool {
        self.batch.is_alone
    }

    pub(super) fn run_batch_alone(&mut self) {
        self.batch.is_alone = true;
    }

    pub(super) fn is_batch_full(&self, is_crowded: impl FnOnce() -> bool) -> bool {
        self.batch.len >= BATCH_COUNT_MAX
            || self.batch.len >= CROWDED_COUNT_MAX && is_crowded()
            || self.batch.items.len_bytes() >= BATCH_LEN_AIM
    }

    pub(super) fn slots(&self) -> impl Iterator<Item = &Slot> {
        self.slots.iter()
    }

    pub(super) fn batch_slots(&self) -> impl Iterator<Item = &Slot> {
        self.slots.range(self.slots.len() - self.batch.len..)
    }

    /// Hands the batch to the pipeline, and begins an empty one.
    pub(super) fn send_batch(&mut self, pipeline: &mut Pipeline) {
        let Some(Way::Run(access)) = self.batch_way() else { return };
        let next = BatchBuilder { items: pipeline.spare_items(), ..BatchBuilder::default() };
        let BatchBuilder { items, is_alone, waiter, .. } = std::mem::replace(&mut self.batch, next);
        let overlap = match self.slots.back() {
            _ if is_alone => Overlap::Alone,
            Some(Slot::Sent(Sent { may_block: true, .. })) => {
                waiter.map_or(Overlap::MayBlock, Overlap::MayQueue)
            }
            _ => Overlap::Free,
        };
        if items.count() > 0 {
            pipeline.push(access, items, overlap);
        }
    }

    /// Removes a batch of messages, with its slots.
    pub(super) fn take_publications(&mut self) -> (Vec<Publication>, VecDeque<Slot>) {
        assert!(!self.has_in_flight(), "Invariant: messages outside the log overtake no command");
        let Self { batch, slots, .. } = std::mem::take(self);
        (batch.publications, slots)
    }

    /// Removes the oldest slot.
    #[inline(always)]
    pub(super) fn pop(&mut self) -> Option<Slot> {
        debug_assert_eq!(self.batch.len, 0, "Invariant: the batch is sent before any reply");
        self.writes_until = self.writes_until.saturating_sub(1);
        self.slots.pop_front()
    }

    /// Takes back a write that is sent again.
    pub(super) fn put_back(&mut self, sent: Sent) {
        assert!(self.is_empty(), "Invariant: no command follows one that may be sent again");
        self.slots.push_back(Slot::Sent(sent));
        self.writes_until = 1;
    }

    /// The oldest command, if nothing but its reply follows from its result.
    #[inline(always)]
    pub(super) fn next_plain(&self) -> Option<&Sent> {
        match self.slots.front()? {
            Slot::Sent(sent @ Sent { exec: None, may_block: false, last_id_for: None, .. }) => {
                (!sent.may_change_scripts()).then_some(sent)
            }
            _ => None,
        }
    }

    /// Whether the oldest slot has its reply already.
    pub(super) fn is_next_known(&self) -> bool {
        matches!(self.slots.front(), Some(Slot::Known(_)))
    }

    /// Frees the memory that a long pipeline has needed.
    pub(super) fn shrink(&mut self) {
        self.slots.shrink_to(SLOTS_KEPT);
    }

    /// Returns the commands that still wait for their results.
    pub(super) fn into_sent(self) -> VecDeque<Sent> {
        let sent = |slot| if let Slot::Sent(sent) = slot { Some(sent) } else { None };
        self.slots.into_iter().filter_map(sent).collect()
    }

    /// Replaces the `$` at this place of the client's next command by the id that was looked up for it.
    pub(super) fn set_last_id(&mut self, place: usize, id: &[u8]) {
        let reader = self.slots.iter_mut().find_map(|slot| match slot {
            Slot::Sent(sent) if sent.last_id_for.is_none() => Some(sent),
            _ => None,
        });
        if let Some(reader) = reader {
            let before = std::mem::take(&mut reader.command);
            let mut args = before.args().into_vec();
            args[place] = id;
            reader.command.fill(&args);
        }
    }

    #[inline(always)]
    fn push(&mut self, slot: Slot) {
        self.batch.len += 1;
        self.slots.push_back(slot);
    }

    /// Adds a reply that is known, and only waits for those before it.
    pub(super) fn add_reply(&mut self, reply: Reply) {
        if self.batch.len == 0 {
            // Both reads and writes can join such a batch.
            self.set_batch_way(Way::Run(Access::Read));
        }
        self.push(Slot::Known(reply));
    }

    /// Adds a look-up of a stream's last id, for the `$` at this place of the command that is added next.
    pub(super) fn add_last_id_lookup(
        &mut self,
        entry: &'static CommandEntry,
        db: DbIndex,
        stream: &[u8],
        place: usize,
    ) {
        self.batch.items.sent_by(None);
        self.batch.items.command(db, Touch::No, &[b"xinfo", b"stream", stream]);
        self.push(Slot::Sent(Sent {
            entry,
            command: PackedCommand::default(),
            db,
            exec: None,
            may_block: false,
            last_id_for: Some(place),
        }));
    }

    /// Adds a command that `plan` lets join the batch.
    #[inline(always)]
    pub(super) fn add(
        &mut self,
        node: &Arc<Node>,
        session: &mut Session,
        (kind, entry): (Kind, &'static CommandEntry),
        args: &[&[u8]],
        scripts: Scripts,
    ) -> Next {
        let sender = propose::track(node, session, (kind, entry), args);
        self.batch.items.sent_by(sender);
        let mut next = Next::Commands;
        let mut exec = None;
        let added = match kind {
            Kind::Publish if self.batch.way == Some(Way::Publish) => {
                self.batch.publications.push(propose::publication(entry, args));
                Ok(())
            }
            Kind::Read | Kind::ReadAtLeader | Kind::Write | Kind::Publish => {
                if may_block(entry.row, args) {
                    next = Next::Batch;
                }
                propose::propose(node, session, (entry, args), scripts, &mut self.batch.items)
                    .map_err(Reply::error)
            }
            Kind::Once => propose::propose_once(node, session, args, &mut self.batch.items)
                .map_err(Reply::error),
            Kind::Script => {
                propose::propose_script(entry, args, &mut self.batch.items);
                // Later commands may name the script.
                next = Next::Reply;
                self.run_batch_alone();
                Ok(())
            }
            Kind::Exec => exec::prepare(node, session, args).map(|prepared| {
                propose::propose_transaction(node, session, &prepared, &mut self.batch.items);
                let sent = exec.insert(Box::new(SentExec::new(node, prepared, sender)));
                // MONITOR shows a transaction when it is answered, and other commands before.
                if sent.transaction.has_server_commands()
                    || sent.may_repeat()
                    || node.monitors.any()
                {
                    next = Next::Reply;
                }
            }),
            Kind::Local | Kind::OnLeader | Kind::Watch | Kind::AfterBarrier => {
                unreachable!("Invariant: these run between batches")
            }
        };
        if let Err(reply) = added {
            self.push(Slot::Known(reply));
            return Next::Commands;
        }
        let may_block = next == Next::Batch;
        self.push(Slot::Sent(Sent {
            entry,
            command: PackedCommand::default(),
            db: session.db,
            exec,
            may_block,
            last_id_for: None,
        }));
        if let Some(Slot::Sent(sent)) = self.slots.back_mut() {
            sent.command.fill(args);
        }
        // The key of a later read could be invalidated during the block, and be tracked no more when that runs.
        if may_block && session.tracking.is_some() {
            next = Next::Reply;
        }
        // The messages that a waiter causes must follow its reply, and are held back only once its wait has begun.
        if may_block
            && entry.row.is_write()
            && session.tracking.is_none()
            && !session.is_subscriber()
        {
            self.batch.waiter = Some(session.client.user());
        }
        if matches!(kind, Kind::Write | Kind::Once | Kind::Script | Kind::Exec) {
            self.writes_until = self.slots.len();
        }
        next
    }
}
