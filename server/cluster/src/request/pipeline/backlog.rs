//! The batches of a pipeline that are still waiting for their results, in order. They are kept to be sent again.

use std::borrow::Cow;
use std::collections::VecDeque;
use std::sync::Arc;

use crate::entry::batch::Items;
use crate::request::forward::KEPT_BATCHES;
use crate::request::session::Access;

/// An idle connection keeps the buffer of a batch up to this length.
const SPARE_LEN_MAX: usize = 512;

/// Whether a batch may be in flight together with others.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Overlap {
    /// The batch may overlap with any other.
    Free,
    /// The batch may overlap, but its last command may block. Then the batches behind it are sent again.
    MayBlock,
    /// As `MayBlock`, and the leader may queue that command at once for the user of this name, see [`crate::Queued`].
    MayQueue(Arc<[u8]>),
    /// The batch runs after all earlier ones are answered, and before any later one.
    Alone,
}

/// Commands that were pushed together.
#[derive(Debug)]
pub(super) struct Batch {
    pub(super) access: Access,
    pub(super) items: Items,
    /// The user for whom the leader may queue the last command at once, if that blocks.
    pub(super) waiter: Option<Arc<[u8]>>,
    pub(super) may_block: bool,
    is_alone: bool,
    /// Whether a leader was lost while it had this batch.
    pub(super) has_lost_leader: bool,
}

/// A queue of batches, oldest first.
#[derive(Debug, Default)]
pub(super) struct Backlog {
    batches: VecDeque<Batch>,
    len_bytes: usize,
    /// How many batches that may overlap are writes.
    writes: usize,
    spare: Vec<u8>,
}

impl Batch {
    fn is_shared_write(&self) -> bool {
        !self.is_alone && self.access == Access::Write
    }
}

impl Backlog {
    pub(super) fn len_bytes(&self) -> usize {
        self.len_bytes
    }

    pub(super) fn batches(&self) -> &VecDeque<Batch> {
        &self.batches
    }

    /// Notes that a leader was lost while it had the oldest `count` batches.
    pub(super) fn note_lost_leader(&mut self, count: usize) {
        self.batches.iter_mut().take(count).for_each(|batch| batch.has_lost_leader = true);
    }

    pub(super) fn take_spare(&mut self) -> Items {
        self.spare.clear();
        Items::from_parts(std::mem::take(&mut self.spare), 0)
    }

    pub(super) fn push(&mut self, access: Access, items: Items, overlap: Overlap) {
        assert!(items.count() > 0, "Invariant: a batch has a command");
        let is_alone = overlap == Overlap::Alone || !matches!(access, Access::Write | Access::Read);
        let may_block = matches!(overlap, Overlap::MayBlock | Overlap::MayQueue(_));
        let waiter = if let Overlap::MayQueue(user) = overlap { Some(user) } else { None };
        let batch = Batch { access, items, waiter, may_block, is_alone, has_lost_leader: false };
        self.note_added(&batch);
        self.batches.push_back(batch);
    }

    fn note_added(&mut self, batch: &Batch) {
        self.len_bytes += batch.items.len_bytes();
        self.writes += usize::from(batch.is_shared_write());
    }

    fn pop(&mut self) -> Batch {
        let batch = self.batches.pop_front().expect("Invariant: each result belongs to a command");
        self.len_bytes -= batch.items.len_bytes();
        self.writes -= usize::from(batch.is_shared_write());
        batch
    }

    /// Decides where the oldest batch runs, unless it runs alone. Reads run on this node only while no write is queued.
    /// Otherwise they go to the leader with that write, which then need not wait for them.
    pub(super) fn shared_access(&self) -> Option<Access> {
        let access = if self.writes > 0 { Access::Write } else { Access::Read };
        self.batches.front().filter(|batch| !batch.is_alone).map(|_| access)
    }

    /// The batch at `index`, if it joins a sequence. Reads do so only among writes, because a follower answers them sooner.
    pub(super) fn next_of_sequence(&self, index: usize) -> Option<&Batch> {
        self.batches.get(index).filter(|batch| self.writes > 0 && !batch.is_alone)
    }

    /// Whether the batch at `index` is a read that may overlap.
    pub(super) fn has_read_at(&self, index: usize) -> bool {
        self.batches.get(index).is_some_and(|batch| !batch.is_alone && batch.access == Access::Read)
    }

    /// The commands of at most `count` batches, up to the first that may block.
    pub(super) fn items_until_block(&self, count: usize) -> Cow<'_, Items> {
        let blocking = self.batches.iter().take(count).position(|batch| batch.may_block);
        let mut items = Cow::Borrowed(&self.batches[0].items);
        let later = self.batches.range(1..blocking.map_or(count, |index| index + 1));
        later.for_each(|batch| items.to_mut().extend(&batch.items));
        items
    }

    /// How many batches the first `count` commands fill.
    pub(super) fn batches_within(&self, count: usize) -> usize {
        let mut left = Some(count);
        let fits = |batch: &&Batch| {
            left = left.and_then(|left| left.checked_sub(batch.items.count()));
            left.is_some()
        };
        self.batches.iter().take_while(fits).count()
    }

    /// Removes the first `count` commands.
    pub(super) fn remove(&mut self, mut count: usize) {
        while count > 0 {
            let mut batch = self.pop();
            let removed = count.min(batch.items.count());
            count -= removed;
            if removed < batch.items.count() {
                batch.items = batch.items.after(removed);
                self.put_back(batch);
            } else if batch.items.len_bytes() <= SPARE_LEN_MAX {
                self.spare = batch.items.into_bytes();
            }
        }
        if self.batches.is_empty() {
            self.batches.shrink_to(KEPT_BATCHES);
        }
    }

    /// Takes the oldest batches as one, up to the first that may block.
    pub(super) fn take_joined(&mut self) -> Batch {
        let mut joined = self.pop();
        while !joined.is_alone
            && !joined.may_block
            && self.batches.front().is_some_and(|next| !next.is_alone)
        {
            let next = self.pop();
            joined.items.extend(&next.items);
            joined.access = if next.access == Access::Write { next.access } else { joined.access };
            joined.may_block = next.may_block;
            joined.has_lost_leader |= next.has_lost_leader;
        }
        joined
    }

    /// Makes a batch the oldest one again.
    pub(super) fn put_back(&mut self, batch: Batch) {
        self.note_added(&batch);
        self.batches.push_front(batch);
    }
}
