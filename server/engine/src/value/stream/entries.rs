//! The entries of a stream: blocks by first id, and counters.

use std::collections::BTreeMap;

use holdfast_alloc::defrag::{Defrag, Mover};

use super::block::{Block, Item, ItemPlace};
use super::group::Group;
use super::id::StreamId;
use crate::limits::Limits;

/// Maximum size of a block, and of an entry, in bytes, whatever the configuration says.
pub const BLOCK_LEN_MAX: usize = 1 << 30;

/// The size at which a new block begins.
#[derive(Debug, Clone, Copy)]
pub struct BlockLimits {
    /// Bytes in Redis's layout.
    bytes: usize,
    /// Entries, including removed ones.
    entries: u64,
}

impl From<&Limits> for BlockLimits {
    fn from(limits: &Limits) -> Self {
        let or_all = |number: i64, all: u64| match u64::try_from(number) {
            Ok(0) | Err(_) => all,
            Ok(number) => number.min(all),
        };
        Self {
            bytes: or_all(limits.stream_node_max_bytes(), BLOCK_LEN_MAX as u64) as usize,
            entries: or_all(limits.stream_node_max_entries(), u64::MAX),
        }
    }
}

/// Whose rules give the `entries-read` and the lag of a group.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Counting {
    /// Entries that were trimmed before the group read them stay in its lag.
    Redis7,
    /// They do not.
    Redis8,
}

impl From<&Limits> for Counting {
    fn from(limits: &Limits) -> Self {
        if limits.compat_version() >= 8 { Self::Redis8 } else { Self::Redis7 }
    }
}

/// What a trim keeps.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Keep {
    /// The newest entries, this many.
    Newest(u64),
    /// The entries from this id on.
    From(StreamId),
}

/// How a stream is trimmed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Trim {
    /// What to keep.
    pub keep: Keep,
    /// Whether to remove only whole blocks.
    pub whole_blocks: bool,
    /// Maximum number of entries to remove; 0 means no limit.
    pub limit: u64,
}

/// The entries of a stream.
#[derive(Debug, Clone, PartialEq, Default)]
pub struct Entries {
    /// Blocks by first id. Invariant: each has an entry that is not removed.
    blocks: BTreeMap<StreamId, Block>,
    len: u64,
    /// The sum of [`Block::len_bytes`].
    len_bytes: usize,
    /// Where the first entry is in the first block. Half the size of its id.
    first_place: ItemPlace,
    /// The greatest id ever added. New ids must be greater.
    pub last_id: StreamId,
    /// The greatest id that XDEL removed.
    pub max_deleted_id: StreamId,
    /// Number of entries ever added.
    pub added: u64,
}

impl Entries {
    /// The entries from a dump file; `None` if a block begins before the previous one ends.
    /// Counters and last id are raised if the entries need it.
    #[must_use]
    pub fn from_blocks(
        blocks: impl IntoIterator<Item = (StreamId, Block)>,
        last_id: StreamId,
        max_deleted_id: StreamId,
        added: u64,
    ) -> Option<Self> {
        let mut made = Self { last_id, max_deleted_id, added, ..Self::default() };
        let mut before = None;
        for (first, block) in blocks {
            if before.is_some_and(|before| first <= before) {
                return None;
            }
            before = Some(block.items(first).next_back().map_or(first, |item| item.id));
            if block.live() > 0 {
                made.len += block.live();
                made.len_bytes += block.len_bytes();
                made.blocks.insert(first, block);
            }
        }
        made.last_id = before.map_or(last_id, |before| last_id.max(before));
        made.added = added.max(made.len);
        made.find_first();
        Some(made)
    }

    /// Number of entries.
    #[must_use]
    pub fn len(&self) -> u64 {
        self.len
    }

    /// Bytes of its blocks.
    pub(crate) fn len_bytes(&self) -> usize {
        self.len_bytes
    }

    /// Whether there are no entries.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.len == 0
    }

    /// The id of the first entry; [`StreamId::MIN`] if there is none.
    #[must_use]
    pub fn first_id(&self) -> StreamId {
        let block = self.blocks.first_key_value();
        let item =
            block.and_then(|(first, block)| block.items_from(*first, self.first_place).next());
        item.map_or(StreamId::MIN, |item| item.id)
    }

    /// The blocks with their first ids.
    pub fn blocks(&self) -> impl ExactSizeIterator<Item = (StreamId, &Block)> {
        self.blocks.iter().map(|(first, block)| (*first, block))
    }

    /// The next id for `XADD *` at this time; `None` if there is none left.
    #[must_use]
    pub fn next_id(&self, now_ms: u64) -> Option<StreamId> {
        if now_ms > self.last_id.ms {
            return Some(StreamId::new(now_ms, 0));
        }
        self.last_id.next()
    }

    /// The next id for `XADD ms-*`; `None` if it would not be greater than the last id.
    #[must_use]
    pub fn next_id_within(&self, ms: u64) -> Option<StreamId> {
        if ms == self.last_id.ms {
            return Some(StreamId::new(ms, self.last_id.seq.checked_add(1)?));
        }
        Some(StreamId::new(ms, 0)).filter(|id| *id > self.last_id)
    }

    /// Appends an entry of alternating fields and values, whose id must be greater than all others.
    pub fn add(&mut self, id: StreamId, fields: &[&[u8]], limits: BlockLimits) {
        debug_assert!(id > self.last_id, "Invariant: ids ascend");
        let more: usize = fields.iter().map(|text| text.len()).sum();
        match self.blocks.last_entry() {
            Some(mut entry)
                if entry.get().redis_len() + more < limits.bytes
                    && entry.get().len() < limits.entries =>
            {
                let first = *entry.key();
                self.len_bytes -= entry.get().len_bytes();
                entry.get_mut().append(first, id, fields);
                self.len_bytes += entry.get().len_bytes();
            }
            full => {
                if let Some(mut full) = full {
                    full.get_mut().close();
                }
                let mut block = Block::new(fields);
                block.append(id, id, fields);
                self.len_bytes += block.len_bytes();
                self.blocks.insert(id, block);
            }
        }
        self.last_id = id;
        // The count in a loaded file may be any number, so this may overflow.
        self.added = self.added.wrapping_add(1);
        self.len += 1;
        if self.len == 1 {
            self.find_first();
        }
    }

    /// Forgets the removed entries after the last id, which XSETID has set back. Otherwise the ids
    /// of new entries would not ascend from theirs.
    pub fn forget_after_last_id(&mut self) {
        if let Some(mut entry) = self.blocks.last_entry() {
            let first = *entry.key();
            self.len_bytes -= entry.get().len_bytes();
            entry.get_mut().truncate(first, self.last_id);
            self.len_bytes += entry.get().len_bytes();
        }
    }

    /// The entries between two ids, inclusive, in order.
    pub fn range(&self, from: StreamId, to: StreamId) -> impl Iterator<Item = Item<'_>> {
        let first = self.block_of(from);
        // Most readers follow the end of a stream, and should not decode its whole last block.
        let is_near_end = self.last_id.ms.saturating_sub(from.ms) < from.ms - first.ms;
        self.blocks
            .range(first..=to.max(first))
            .flat_map(move |(id, block)| match is_near_end && *id == first {
                true => block.last_items(first, from),
                false => block.items(*id),
            })
            .skip_while(move |item| item.id < from)
            .take_while(move |item| item.id <= to)
            .filter(|item| !item.deleted)
    }

    /// [`Self::range`] in reverse order.
    pub fn range_back(&self, from: StreamId, to: StreamId) -> impl Iterator<Item = Item<'_>> {
        let first = self.block_of(from);
        self.blocks
            .range(first..=to.max(first))
            .rev()
            .flat_map(|(first, block)| block.items(*first).rev())
            .skip_while(move |item| item.id > to)
            .take_while(move |item| item.id >= from)
            .filter(|item| !item.deleted)
    }

    /// The first id of the block that may contain `id`; `id` itself if there is none.
    fn block_of(&self, id: StreamId) -> StreamId {
        self.blocks.range(..=id).next_back().map_or(id, |(first, _)| *first)
    }

    /// The entry with this id.
    #[must_use]
    pub fn get(&self, id: StreamId) -> Option<Item<'_>> {
        self.range(id, id).next()
    }

    /// The id of the last entry that is not removed.
    #[must_use]
    pub fn last_entry_id(&self) -> Option<StreamId> {
        self.range_back(StreamId::MIN, StreamId::MAX).next().map(|item| item.id)
    }

    /// Removes the entries with these ids. Returns their number.
    pub fn delete(&mut self, ids: &[StreamId]) -> u64 {
        let mut gone = 0;
        for id in ids {
            let Some((first, block)) = self.blocks.range_mut(..=*id).next_back() else { continue };
            let first = *first;
            let place = block
                .items(first)
                .take_while(|item| item.id <= *id)
                .find(|item| item.id == *id && !item.deleted)
                .map(|item| item.place());
            let Some(place) = place else { continue };
            block.delete(place);
            if block.live() == 0 {
                self.len_bytes -= self.blocks.remove(&first).map_or(0, |block| block.len_bytes());
            }
            self.len -= 1;
            self.max_deleted_id = self.max_deleted_id.max(*id);
            gone += 1;
        }
        if gone > 0 {
            self.find_first();
        }
        gone
    }

    /// Deletes the first entry.
    pub(super) fn delete_oldest(&mut self) {
        let Some(mut entry) = self.blocks.first_entry() else { return };
        let (first, block) = (*entry.key(), entry.get_mut());
        let items = block.items_from(first, self.first_place);
        let mut live = items.filter(|item| !item.deleted).map(|item| (item.id, item.place()));
        let (Some((id, place)), next) = (live.next(), live.next()) else { return };
        block.delete(place);
        self.len -= 1;
        self.max_deleted_id = id;
        match next {
            Some((_, place)) => self.first_place = place,
            None => {
                self.len_bytes -= entry.remove().len_bytes();
                self.find_first();
            }
        }
    }

    /// Deletes the entries of the first block.
    pub(super) fn delete_first_block(&mut self) {
        let Some((first, block)) = self.blocks.pop_first() else { return };
        self.len -= block.live();
        self.len_bytes -= block.len_bytes();
        self.max_deleted_id = block.items(first).next_back().map_or(first, |item| item.id);
        self.find_first();
    }

    /// Removes entries from the beginning. Returns their number.
    pub fn trim(&mut self, trim: Trim) -> u64 {
        let mut gone = 0;
        while let Some(mut entry) = self.blocks.first_entry() {
            let first = *entry.key();
            let live = entry.get().live();
            if matches!(trim.keep, Keep::Newest(count) if self.len <= count)
                || trim.limit > 0 && gone + live > trim.limit
            {
                break;
            }
            let whole = match trim.keep {
                Keep::Newest(count) => self.len - live >= count,
                Keep::From(id) => {
                    entry.get().items(first).next_back().is_none_or(|last| last.id < id)
                }
            };
            if whole {
                self.len_bytes -= entry.remove().len_bytes();
                self.len -= live;
                gone += live;
                continue;
            }
            if !trim.whole_blocks {
                let surplus = match trim.keep {
                    Keep::Newest(count) => usize::try_from(self.len - count).unwrap_or(usize::MAX),
                    Keep::From(_) => usize::MAX,
                };
                let block = entry.get_mut();
                let places: Vec<_> = block
                    .items(first)
                    .take_while(|item| !matches!(trim.keep, Keep::From(id) if item.id >= id))
                    .filter(|item| !item.deleted)
                    .take(surplus)
                    .map(|item| item.place())
                    .collect();
                places.iter().for_each(|place| block.delete(*place));
                if block.live() == 0 {
                    self.len_bytes -= entry.remove().len_bytes();
                }
                self.len -= places.len() as u64;
                gone += places.len() as u64;
            }
            break;
        }
        if gone > 0 {
            self.find_first();
        }
        gone
    }

    /// Like [`Self::trim`], but entry by entry: removes only entries up to `until` for which
    /// `may_go` returns true. Returns their ids.
    ///
    /// As in Redis, the trim ends with the first block that cannot go as a whole, and it takes
    /// entries from that block also if only whole blocks were asked for.
    pub fn trim_each(
        &mut self,
        trim: Trim,
        until: StreamId,
        mut may_go: impl FnMut(StreamId) -> bool,
    ) -> Vec<StreamId> {
        let is_surplus = |id: StreamId, len: u64| match trim.keep {
            Keep::Newest(count) => len > count,
            Keep::From(first_kept) => id < first_kept,
        };
        let (mut gone, mut emptied) = (Vec::new(), Vec::new());
        for (first, block) in self.blocks.range_mut(..=until) {
            if trim.limit > 0 && gone.len() as u64 + block.live() > trim.limit {
                break;
            }
            let last = block.items(*first).next_back().map_or(*first, |item| item.id);
            let is_all_surplus = is_surplus(last, self.len - block.live() + 1);
            let mut places = Vec::new();
            for item in block.items(*first).filter(|item| !item.deleted) {
                if item.id > until || !is_surplus(item.id, self.len) {
                    break;
                }
                if may_go(item.id) {
                    places.push(item.place());
                    gone.push(item.id);
                    self.len -= 1;
                }
            }
            places.iter().for_each(|place| block.delete(*place));
            if block.live() == 0 {
                emptied.push(*first);
            }
            if !is_all_surplus {
                break;
            }
        }
        for first in emptied {
            self.len_bytes -= self.blocks.remove(&first).map_or(0, |block| block.len_bytes());
        }
        self.find_first();
        gone
    }

    fn find_first(&mut self) {
        let first = self.range(StreamId::MIN, StreamId::MAX).next().map(|item| item.place());
        self.first_place = first.unwrap_or_default();
    }

    /// Whether XDEL may have removed an entry from `from` on, so that the entries read cannot be
    /// counted exactly.
    fn has_gap_after(&self, from: StreamId) -> bool {
        self.len > 0
            && self.max_deleted_id != StreamId::MIN
            && self.first_id() <= self.max_deleted_id
            && from <= self.max_deleted_id
    }

    /// Number of entries ever added up to this id; `None` if it is unknown.
    #[must_use]
    pub fn added_up_to(&self, id: StreamId) -> Option<i64> {
        let added = self.added as i64;
        if added == 0 {
            return Some(0);
        }
        if self.len == 0 && id <= self.last_id || id == self.last_id {
            return Some(added);
        }
        if id > self.last_id {
            return None;
        }
        if self.max_deleted_id == StreamId::MIN || self.max_deleted_id < self.first_id() {
            let before = added.wrapping_sub(self.len as i64);
            if id < self.first_id() {
                return Some(before);
            }
            if id == self.first_id() {
                return Some(before.wrapping_add(1));
            }
        }
        None
    }

    /// The `entries-read` of a group after it has read this entry; `None` if it is unknown.
    #[must_use]
    pub fn read_count_after(&self, group: &Group, id: StreamId, counting: Counting) -> Option<i64> {
        let is_next = match counting {
            Counting::Redis7 => !self.has_gap_after(id),
            Counting::Redis8 => {
                group.last_id >= self.first_id() && !self.has_gap_after(group.last_id)
            }
        };
        match group.entries_read {
            Some(count) if is_next => Some(count.wrapping_add(1)),
            before if self.added == 0 => before,
            _ => self.added_up_to(id),
        }
    }

    /// Number of entries that a group has not read yet; `None` if it is unknown.
    #[must_use]
    pub fn lag_of(&self, group: &Group, counting: Counting) -> Option<i64> {
        if self.added == 0 {
            return Some(0);
        }
        let is_all_unread = group.last_id.max(self.max_deleted_id) < self.first_id();
        if counting == Counting::Redis8 && (self.len == 0 || is_all_unread) {
            return Some(self.len as i64);
        }
        let read = match group.entries_read {
            Some(read) if !self.has_gap_after(group.last_id) => Some(read),
            _ => self.added_up_to(group.last_id),
        };
        read.map(|read| (self.added as i64).wrapping_sub(read))
    }
}

impl Defrag for Entries {
    fn defrag(&mut self, mover: &mut Mover) {
        mover.parts(self.blocks.len(), |range| self.blocks.values_mut().skip(range.start));
    }
}
