//! Messages that are added to a stream later, when they are due.

use std::collections::BTreeMap;

use holdfast_alloc::cow::CowBytes;

use super::id::StreamId;
use crate::value::estimate::estimated_sum;

/// The messages of a stream that are not due yet.
///
/// A message keeps the id that XADD answered, unless the stream has an id as great when it is due.
/// It then gets the next id, and XDEL finds it by either.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Delayed {
    /// Fields and values, packed, by the time in ms at which they are due, then by id.
    pub(super) messages: BTreeMap<(u64, StreamId), CowBytes>,
    /// When a message is due whose id has another `ms`: one of the client's choice, or a date with an offset.
    pub(super) chosen: BTreeMap<StreamId, u64>,
    /// The ids of entries that could not keep the id that was answered, by that id.
    pub(super) renamed: BTreeMap<StreamId, StreamId>,
}

impl Delayed {
    /// Number of messages that are not due.
    #[must_use]
    pub fn len(&self) -> usize {
        self.messages.len()
    }

    /// Whether every message has been added to the stream.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.messages.is_empty()
    }

    /// The messages in the order in which they are due: time in ms, id, and packed fields.
    pub fn iter(&self) -> impl ExactSizeIterator<Item = (u64, StreamId, &[u8])> {
        self.messages.iter().map(|((due_ms, id), packed)| (*due_ms, *id, &packed[..]))
    }

    /// Keeps the result of [`Self::iter`] for a snapshot.
    pub(crate) fn image(&self) -> Vec<(u64, StreamId, CowBytes)> {
        self.messages.iter().map(|((due_ms, id), packed)| (*due_ms, *id, packed.clone())).collect()
    }

    /// The answered ids of entries with another id, and that id.
    #[must_use]
    pub fn renamed(&self) -> &BTreeMap<StreamId, StreamId> {
        &self.renamed
    }

    /// Restores a message from a file. Returns whether its id is new.
    pub fn restore(&mut self, due_ms: u64, id: StreamId, packed: &[u8]) -> bool {
        if id.ms != due_ms {
            self.chosen.insert(id, due_ms);
        }
        self.messages.insert((due_ms, id), CowBytes::concat(&[packed])).is_none()
    }

    /// Restores the two ids of an entry from a file.
    pub fn restore_renamed(&mut self, answered: StreamId, id: StreamId) {
        self.renamed.insert(answered, id);
    }

    /// When the message with this id is due, in ms.
    fn due_ms(&self, id: StreamId) -> u64 {
        self.chosen.get(&id).copied().unwrap_or(id.ms)
    }

    pub(super) fn contains(&self, id: StreamId) -> bool {
        self.messages.contains_key(&(self.due_ms(id), id))
    }

    /// Whether XADD has answered this id for a message that is not due or got another one.
    pub(super) fn is_promised(&self, id: StreamId) -> bool {
        self.contains(id) || self.renamed.contains_key(&id)
    }

    /// `id`, or the next one that is not promised. `id` must be greater than those of all entries.
    pub(super) fn free_from(&self, id: StreamId) -> Option<StreamId> {
        if !self.is_promised(id) {
            return Some(id);
        }
        let taken = self.last_within(id.ms)?;
        Some(StreamId::new(id.ms, taken.seq.checked_add(1)?))
    }

    pub(super) fn remove(&mut self, id: StreamId) -> bool {
        let found = self.messages.remove(&(self.due_ms(id), id)).is_some();
        self.chosen.remove(&id);
        found
    }

    /// The greatest id with this `ms` that was answered for a delayed message.
    pub(super) fn last_within(&self, ms: u64) -> Option<StreamId> {
        let ids = StreamId::new(ms, 0)..=StreamId::new(ms, u64::MAX);
        let times = (ms, *ids.start())..=(ms, *ids.end());
        let waiting = self.messages.range(times).next_back().map(|((_, id), _)| *id);
        let chosen = self.chosen.range(ids.clone()).next_back().map(|(id, _)| *id);
        let renamed = self.renamed.range(ids).next_back().map(|(id, _)| *id);
        waiting.max(chosen).max(renamed)
    }

    /// Approximate heap bytes.
    #[must_use]
    pub fn memory_len(&self) -> usize {
        /// A message in the tree, and the overhead of its allocation.
        const MESSAGE: usize = size_of::<(u64, StreamId)>() + size_of::<CowBytes>() + 16;
        const PAIR: usize = 2 * size_of::<StreamId>();
        let packed = estimated_sum(self.messages.values().map(CowBytes::heap_len));
        let trees = self.messages.len() * MESSAGE + (self.chosen.len() + self.renamed.len()) * PAIR;
        // The nodes of a tree are 2/3 full.
        size_of::<Self>() + packed + trees * 3 / 2
    }
}

/// Packs texts: for each its length as u32 LE, then its bytes.
pub(super) fn pack(texts: &[&[u8]]) -> Vec<u8> {
    let mut packed = Vec::with_capacity(texts.iter().map(|text| text.len() + 4).sum());
    for text in texts {
        packed.extend_from_slice(&(text.len() as u32).to_le_bytes());
        packed.extend_from_slice(text);
    }
    packed
}

/// The alternating fields and values of a packed message; `None` if it is damaged.
#[must_use]
pub fn unpack(mut packed: &[u8]) -> Option<Vec<&[u8]>> {
    let mut texts = Vec::new();
    while !packed.is_empty() {
        let (len, rest) = packed.split_first_chunk::<4>()?;
        let (text, rest) = rest.split_at_checked(u32::from_le_bytes(*len) as usize)?;
        texts.push(text);
        packed = rest;
    }
    (!texts.is_empty() && texts.len().is_multiple_of(2)).then_some(texts)
}
