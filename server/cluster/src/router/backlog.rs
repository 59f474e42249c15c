//! The batches of a pipeline that have no ends yet, in their order.

use std::collections::VecDeque;

use bytes::Bytes;

use crate::client::session::Access;
use crate::entry::batch::Items;

/// Whether a batch may be in flight together with others.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Overlap {
    /// Yes.
    Free,
    /// Yes, but its last command may block. Then those behind it are sent again.
    MayBlock,
    /// No: it runs after all earlier ones are answered, and before any later one.
    Alone,
}

/// Commands that were pushed together.
#[derive(Debug, Clone)]
pub(super) struct Batch {
    pub(super) access: Access,
    pub(super) bytes: Bytes,
    pub(super) count: usize,
    pub(super) may_block: bool,
    is_alone: bool,
    /// Whether a leader was lost while it had this batch.
    pub(super) has_lost_leader: bool,
}

/// See the module.
#[derive(Debug, Default)]
pub(super) struct Backlog {
    batches: VecDeque<Batch>,
    count: usize,
    len_bytes: usize,
    /// How many batches that may overlap are writes.
    writes: usize,
    is_abandoned: bool,
}

impl Batch {
    fn is_shared_write(&self) -> bool {
        !self.is_alone && self.access == Access::Write
    }
}

impl Backlog {
    pub(super) fn count(&self) -> usize {
        self.count
    }

    pub(super) fn len_bytes(&self) -> usize {
        self.len_bytes
    }

    pub(super) fn batches(&self) -> &VecDeque<Batch> {
        &self.batches
    }

    pub(super) fn batches_mut(&mut self) -> impl Iterator<Item = &mut Batch> {
        self.batches.iter_mut()
    }

    pub(super) fn abandon(&mut self) {
        self.is_abandoned = true;
    }

    pub(super) fn is_abandoned(&self) -> bool {
        self.is_abandoned
    }

    pub(super) fn push(&mut self, access: Access, items: Items, overlap: Overlap) {
        assert!(items.count() > 0, "Invariant: a batch has a command");
        let is_alone = overlap == Overlap::Alone || !matches!(access, Access::Write | Access::Read);
        let (count, may_block) = (items.count(), overlap == Overlap::MayBlock);
        let bytes = items.into_bytes().into();
        let batch = Batch { access, bytes, count, may_block, is_alone, has_lost_leader: false };
        self.note_added(&batch);
        self.batches.push_back(batch);
    }

    fn note_added(&mut self, batch: &Batch) {
        self.count += batch.count;
        self.len_bytes += batch.bytes.len();
        self.writes += usize::from(batch.is_shared_write());
    }

    fn pop(&mut self) -> Batch {
        let batch = self.batches.pop_front().expect("Invariant: an end is that of a command");
        self.count -= batch.count;
        self.len_bytes -= batch.bytes.len();
        self.writes -= usize::from(batch.is_shared_write());
        batch
    }

    /// How the oldest batch runs together with others: as a write if one follows it. `None` if it runs alone.
    pub(super) fn shared_access(&self) -> Option<Access> {
        let access = if self.writes > 0 { Access::Write } else { Access::Read };
        self.batches.front().filter(|batch| !batch.is_alone).map(|_| access)
    }

    /// The batch at `index`, if it joins a sequence. Reads do so only among writes, because a follower answers them sooner.
    pub(super) fn next_of_sequence(&self, index: usize) -> Option<&Batch> {
        let may_join = self.writes > 0 && !self.is_abandoned;
        self.batches.get(index).filter(|batch| may_join && !batch.is_alone)
    }

    /// Whether the batch at `index` is a read that may overlap.
    pub(super) fn has_read_at(&self, index: usize) -> bool {
        self.batches.get(index).is_some_and(|batch| !batch.is_alone && batch.access == Access::Read)
    }

    /// A copy of the commands of at most `count` batches, up to the first that may block.
    pub(super) fn items_until_block(&self, count: usize) -> Items {
        let blocking = self.batches.iter().take(count).position(|batch| batch.may_block);
        self.items(blocking.map_or(count, |index| index + 1))
    }

    /// A copy of the commands of the first `count` batches.
    fn items(&self, count: usize) -> Items {
        let batches = self.batches.iter().take(count);
        let mut bytes = Vec::with_capacity(batches.clone().map(|batch| batch.bytes.len()).sum());
        batches.clone().for_each(|batch| bytes.extend_from_slice(&batch.bytes));
        Items::from_parts(bytes, batches.map(|batch| batch.count).sum())
    }

    /// How many batches the first `count` commands fill.
    pub(super) fn batches_within(&self, count: usize) -> usize {
        let mut left = Some(count);
        let fits = |batch: &&Batch| {
            left = left.and_then(|left| left.checked_sub(batch.count));
            left.is_some()
        };
        self.batches.iter().take_while(fits).count()
    }

    /// Removes the first `count` commands.
    pub(super) fn remove(&mut self, mut count: usize) {
        while count > 0 {
            let mut batch = self.pop();
            let removed = count.min(batch.count);
            count -= removed;
            if removed < batch.count {
                let rest = Items::from_parts(batch.bytes.into(), batch.count).after(removed);
                (batch.count, batch.bytes) = (rest.count(), rest.into_bytes().into());
                self.note_added(&batch);
                self.batches.push_front(batch);
            }
        }
    }

    /// Joins the oldest batches, up to the first that may block, and takes their bytes until [`Self::put_back`].
    pub(super) fn take_joined(&mut self) -> Batch {
        let joins = |index: &usize| {
            let (before, batch) = (&self.batches[index - 1], &self.batches[*index]);
            !before.is_alone && !before.may_block && !batch.is_alone
        };
        let count = 1 + (1..self.batches.len()).take_while(joins).count();
        let bytes = (count > 1).then(|| self.items(count).into_bytes().into());
        let mut joined = self.pop();
        for _ in 1..count {
            let next = self.pop();
            joined.access = if next.access == Access::Write { next.access } else { joined.access };
            (joined.count, joined.may_block) = (joined.count + next.count, next.may_block);
            joined.has_lost_leader |= next.has_lost_leader;
        }
        let bytes = bytes.unwrap_or_else(|| std::mem::take(&mut joined.bytes));
        joined.bytes = Bytes::new();
        self.note_added(&joined);
        self.batches.push_front(joined.clone());
        Batch { bytes, ..joined }
    }

    /// Returns the commands of [`Self::take_joined`]. Their bytes are needed only if fewer than all have `ended`.
    pub(super) fn put_back(&mut self, items: Items, ended: usize) {
        if ended < items.count() {
            self.len_bytes += items.len_bytes();
            self.batches[0].bytes = items.into_bytes().into();
        }
    }
}
