//! Streams: entries by ascending id, and consumer groups.
//!
//! The entries are in blocks of about a hundred. Each block is one allocation in the layout of
//! Redis's listpacks ([`block`]), and a tree finds blocks by their first id ([`entries`]). An
//! append changes only the last block; a search walks one block. The layout is Redis's because
//! clients can see it: `XTRIM ~` removes whole blocks, and dump files contain them unchanged.

pub mod block;
pub mod delayed;
mod due;
pub mod element;
pub mod entries;
pub mod feed;
pub mod group;
mod id;
mod idle_order;
pub mod producers;
#[cfg(test)]
mod tests;

use std::collections::BTreeMap;
use std::hash::Hasher;

pub use delayed::Delayed;
pub use entries::{BlockLimits, Entries, Keep, Trim};
pub use group::Group;
pub use id::StreamId;
pub use idle_order::Delivery;
pub use producers::Producers;

/// A stream.
#[derive(Debug, Clone, PartialEq, Default)]
pub struct Stream {
    /// Its entries.
    pub entries: Entries,
    /// Its groups by name.
    /// Each is boxed, because a node of the tree has room for eleven, and most streams have one.
    pub groups: BTreeMap<Box<[u8]>, Box<Group>>,
    /// Its messages that are not due yet.
    pub delayed: Option<Box<Delayed>>,
    /// What producers have sent that may send it again.
    pub producers: Option<Box<Producers>>,
    /// Set if the server appends to it.
    pub feed: Option<Box<feed::Feed>>,
}

/// Approximate bytes of a tree with `count` pairs of `each` bytes: its nodes are 2/3 full.
const fn tree_len(count: usize, each: usize) -> usize {
    count * each * 3 / 2
}

impl Stream {
    /// See `Object::digest`. The times at which consumers were last seen are left out, because a
    /// read that returns nothing is not a change.
    pub fn digest(&self, hasher: &mut impl Hasher) {
        let id = |id: StreamId, hasher: &mut dyn Hasher| hasher.write(&id.to_bytes());
        let text = |text: &[u8], hasher: &mut dyn Hasher| {
            hasher.write_usize(text.len());
            hasher.write(text);
        };
        let entries = &self.entries;
        for told in [entries.last_id, entries.max_deleted_id] {
            id(told, hasher);
        }
        hasher.write_u64(entries.added);
        if let Some(feed) = &self.feed {
            text(&feed.rule.encode(), hasher);
        }
        for (first, block) in entries.blocks() {
            hasher.write_u64(block.live());
            hasher.write_u64(block.len());
            for item in block.items(first).filter(|item| !item.deleted) {
                id(item.id, hasher);
                let room = &mut itoa::Buffer::new();
                for (field, value) in item.fields {
                    text(field.text(room), hasher);
                    text(value.text(room), hasher);
                }
            }
        }
        for (due_ms, message, packed) in self.delayed.iter().flat_map(|delayed| delayed.iter()) {
            hasher.write_u64(due_ms);
            id(message, hasher);
            text(packed, hasher);
        }
        if let Some(producers) = &self.producers {
            hasher.write_u32(producers.duration_s);
            hasher.write_u32(producers.messages_max);
            hasher.write_u64(producers.added);
            hasher.write_u64(producers.duplicates);
            for (producer, message, at, entry) in producers.iter() {
                text(producer, hasher);
                text(message, hasher);
                hasher.write_i64(at.0);
                id(entry, hasher);
            }
        }
        for (name, group) in &self.groups {
            text(name, hasher);
            if let Some(dead_letters) = &group.dead_letters {
                text(&dead_letters.stream, hasher);
                hasher.write_u64(dead_letters.deliveries_max);
            }
            id(group.last_id, hasher);
            hasher.write_i64(group.entries_read.unwrap_or(-1));
            for (pending_id, pending) in group.pending() {
                id(*pending_id, hasher);
                text(&pending.consumer, hasher);
                hasher.write_i64(pending.delivered_at.0);
                hasher.write_u64(pending.deliveries);
            }
            for (name, consumer) in group.consumers() {
                text(name, hasher);
                hasher.write_i64(consumer.active_at.map_or(-1, |at| at.0));
            }
        }
    }

    /// See `Object::free_effort`.
    #[must_use]
    pub fn free_effort(&self) -> usize {
        let groups = self.groups.values();
        self.entries.blocks().len()
            + self.delayed.as_ref().map_or(0, |delayed| delayed.len())
            + self.producers.as_ref().map_or(0, |producers| producers.messages_len())
            + groups.map(|group| group.pending().len() + group.consumers().len()).sum::<usize>()
    }

    /// See `Object::memory_len`.
    #[must_use]
    pub fn memory_len(&self) -> usize {
        /// A block, its first id and the overhead of an allocation.
        const BLOCK: usize = size_of::<block::Block>() + size_of::<StreamId>() + 16;
        /// A pending entry in both trees.
        const PENDING: usize = size_of::<group::Pending>() + 2 * size_of::<StreamId>();
        /// A consumer, the pointer to its name and two allocations.
        const CONSUMER: usize = size_of::<group::Consumer>() + 48;
        const GROUP: usize = size_of::<Box<Group>>() + 32;
        let blocks = self.entries.blocks();
        let mut len = size_of::<Self>() + tree_len(blocks.len(), BLOCK);
        len += blocks.map(|(_, block)| block.memory_len()).sum::<usize>();
        len += self.delayed.as_ref().map_or(0, |delayed| delayed.memory_len());
        len += self.producers.as_ref().map_or(0, |producers| producers.memory_len());
        for (name, group) in &self.groups {
            len += group.dead_letters.as_ref().map_or(0, |letters| letters.stream.len());
            len += tree_len(1, GROUP) + size_of::<Group>() + name.len();
            len += tree_len(group.pending().len(), PENDING);
            len += tree_len(group.indexed_len(), size_of::<Delivery>());
            len += tree_len(group.consumers().len(), CONSUMER);
            len += group.consumers().keys().map(|name| name.len()).sum::<usize>();
        }
        len
    }
}
