//! The commands that a connection has gathered for its next batch.

use std::collections::VecDeque;
use std::sync::Arc;

use holdfast_blocking::may_block;
use holdfast_cluster::Access;
use holdfast_cluster::entry::batch::Items;
use holdfast_cluster::protocol::message::Publication;
use holdfast_engine::Reply;
use holdfast_engine::time::DbIndex;

use super::packed::PackedCommand;
use crate::node::Node;
use crate::route::CommandEntry;
use crate::route::cluster::{self, Kind, Scripts};
use crate::route::exec::{self, Transaction};
use crate::session::Session;

/// A batch is complete once it has this many commands, or the bytes below.
const BATCH_COUNT_MAX: usize = 1024;
const BATCH_LEN_AIM: usize = 1 << 20;
/// On a crowded node it is complete with this many.
const CROWDED_COUNT_MAX: usize = 16;

/// A command that the cluster runs.
pub(super) struct Sent {
    pub(super) entry: &'static CommandEntry,
    pub(super) command: PackedCommand,
    /// The session may have selected another one by the time of the reply.
    pub(super) db: DbIndex,
    /// Set for EXEC.
    pub(super) transaction: Option<Box<Transaction>>,
    pub(super) may_block: bool,
    /// Set if no client has sent it: it looks up the `$` at this place in the client's next command.
    pub(super) last_id_for: Option<usize>,
}

/// The place of a reply.
pub(super) enum Slot {
    /// It is known already.
    Known(Reply),
    Sent(Sent),
}

/// How the commands of a batch run.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub(super) enum Way {
    /// On keys.
    Run(Access),
    /// Messages to subscribers, past the log.
    #[default]
    Publish,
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

/// Commands that are proposed or read together.
#[derive(Default)]
pub(super) struct Gathered {
    pub(super) items: Items,
    pub(super) slots: VecDeque<Slot>,
    pub(super) publications: Vec<Publication>,
    pub(super) way: Way,
    /// How many slots there are up to the last command that may write.
    pub(super) writes_until: usize,
    /// Whether no other batch may be in flight beside it.
    pub(super) is_alone: bool,
    /// The buffer for its next command.
    pub(super) spare: PackedCommand,
    /// The user of its last command, if the leader may queue that at once.
    pub(super) waiter: Option<Arc<[u8]>>,
}

impl Gathered {
    /// Whether a command that runs this way may join. Reads may join writes: they then run at the
    /// leader, in their place.
    pub(super) fn admits(&mut self, way: Way) -> bool {
        if self.slots.is_empty() {
            self.way = way;
            return true;
        }
        match (self.way, way) {
            (Way::Run(Access::Write), Way::Run(Access::Read)) => true,
            (Way::Run(Access::Read), Way::Run(Access::Write)) => {
                self.way = Way::Run(Access::Write);
                true
            }
            (all, one) => all == one,
        }
    }

    pub(super) fn is_full(&self, is_crowded: impl FnOnce() -> bool) -> bool {
        self.slots.len() >= BATCH_COUNT_MAX
            || self.slots.len() >= CROWDED_COUNT_MAX && is_crowded()
            || self.items.len_bytes() >= BATCH_LEN_AIM
    }

    /// Adds a command that [`Self::admits`] has admitted.
    pub(super) fn add(
        &mut self,
        node: &Arc<Node>,
        session: &mut Session,
        (kind, entry): (Kind, &'static CommandEntry),
        args: &[&[u8]],
        scripts: Scripts,
    ) -> Next {
        let (mut next, mut transaction) = (Next::Commands, None);
        let added = match kind {
            Kind::Publish if self.way == Way::Publish => {
                self.publications.push(cluster::publication(entry, args));
                Ok(())
            }
            Kind::Read | Kind::ReadAtLeader | Kind::Write | Kind::Publish => {
                if may_block(entry.row, args) {
                    next = Next::Batch;
                }
                cluster::propose(node, session, (entry, args), scripts, &mut self.items)
                    .map_err(Reply::error)
            }
            Kind::Once => {
                cluster::propose_once(node, session, args, &mut self.items).map_err(Reply::error)
            }
            Kind::Script => {
                cluster::propose_script(entry, args, &mut self.items);
                // Later commands may name the script.
                (next, self.is_alone) = (Next::Reply, true);
                Ok(())
            }
            Kind::Exec => exec::prepare(node, session).map(|prepared| {
                exec::propose(node, session, &prepared, &mut self.items);
                // MONITOR shows a transaction when it is answered, and other commands before.
                if prepared.has_server_commands() || node.monitors.any() {
                    next = Next::Reply;
                }
                transaction = Some(Box::new(prepared));
            }),
            Kind::Local | Kind::OnLeader | Kind::Watch | Kind::AfterBarrier => {
                unreachable!("Invariant: these run between batches")
            }
        };
        if let Err(reply) = added {
            self.slots.push_back(Slot::Known(reply));
            return Next::Commands;
        }
        let (command, db, may_block) =
            (std::mem::take(&mut self.spare).refilled(args), session.db, next == Next::Batch);
        self.slots.push_back(Slot::Sent(Sent {
            entry,
            command,
            db,
            transaction,
            may_block,
            last_id_for: None,
        }));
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
            self.waiter = Some(session.client.user());
        }
        if matches!(kind, Kind::Write | Kind::Once | Kind::Script | Kind::Exec) {
            self.writes_until = self.slots.len();
        }
        next
    }
}
