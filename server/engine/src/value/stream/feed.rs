//! What makes a stream a change feed: its rule, and the positions from which it can be read.
//!
//! The entries' `max_deleted_id` is the last id that was trimmed, and at first an id of the moment of
//! creation. So even an empty feed has a position, and a reader that is behind it has missed something.
//!
//! After a loss of data, readers may know ids that the feed has forgotten. So each loss begins a
//! *generation*, whose ids have sequence numbers of their own and repeat none of those.

use super::block::Item;
use super::entries::{BlockLimits, Entries};
use super::id::StreamId;
use crate::value::integer_text;

/// The sequence numbers of one generation: more than a feed can get entries in a millisecond.
const GENERATION_LEN: u64 = 1_000_000_000;

/// Version of the format of [`Rule::encode`]. The format is persisted: a change needs a new version.
const VERSION: u8 = 1;

/// Stored in place of [`Rule::value_len_max`] for a feed without values.
const NO_VALUES: u64 = u64::MAX;

/// Which changes a feed gets, and how many it keeps.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Rule {
    /// What the watched keys begin with.
    pub prefix: Box<[u8]>,
    /// The classes of events, as letters of `notify-keyspace-events`.
    pub events: Box<[u8]>,
    /// Number of entries that are kept; at least 1.
    pub len_max: u64,
    /// Longest string that an entry includes; `None` if entries have no values.
    pub value_len_max: Option<u64>,
}

impl Rule {
    /// `version u8 | len_max u64 | value_len_max u64 | length u8, events | prefix`, little-endian.
    #[must_use]
    pub fn encode(&self) -> Vec<u8> {
        let value_len_max = self.value_len_max.unwrap_or(NO_VALUES);
        let numbers = [self.len_max, value_len_max].map(u64::to_le_bytes).concat();
        [&[VERSION][..], &numbers, &[self.events.len() as u8], &self.events, &self.prefix].concat()
    }

    /// Decodes the result of [`Rule::encode`]; `None` if it is damaged or of a later version.
    #[must_use]
    pub fn decode(bytes: &[u8]) -> Option<Self> {
        let (len_max, rest) = bytes.strip_prefix(&[VERSION])?.split_first_chunk()?;
        let (value_len_max, rest) = rest.split_first_chunk()?;
        let (events_len, rest) = rest.split_first()?;
        let (events, prefix) = rest.split_at_checked(usize::from(*events_len))?;
        Some(Self {
            prefix: prefix.into(),
            events: events.into(),
            len_max: Some(u64::from_le_bytes(*len_max)).filter(|len| *len > 0)?,
            value_len_max: Some(u64::from_le_bytes(*value_len_max)).filter(|len| *len != NO_VALUES),
        })
    }
}

/// Whether a new entry follows all that readers may have seen.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum History {
    /// It does.
    Whole,
    /// Entries may have been lost before it.
    Lost,
}

/// The part of a stream that only a feed has.
#[derive(Debug, Clone, PartialEq)]
pub struct Feed {
    /// Its rule.
    pub rule: Rule,
}

impl Feed {
    /// A feed with this rule.
    #[must_use]
    pub fn new(rule: Rule) -> Box<Self> {
        Box::new(Self { rule })
    }

    /// Appends an entry, whose first field is its `seq`, and trims the oldest one if there are too many.
    pub(crate) fn append(
        &mut self,
        entries: &mut Entries,
        id: StreamId,
        fields: &[&[u8]],
        limits: BlockLimits,
    ) {
        entries.add(id, fields, limits);
        // The two differ only after an entry of the Raft log was skipped. No number may come twice then.
        let seq = fields.get(1).and_then(|seq| integer_text(seq));
        entries.added = seq.map_or(entries.added, i64::unsigned_abs).max(entries.len());
        if entries.len() > self.rule.len_max {
            entries.delete_oldest();
        }
    }
}

/// Whether [`shrink`] would remove anything.
pub(crate) fn can_shrink(entries: &Entries, len_max: usize) -> bool {
    entries.len_bytes() > len_max && entries.blocks().len() > 1
}

/// Removes the oldest blocks until at most `len_max` bytes are left, or only the newest block.
pub(crate) fn shrink(entries: &mut Entries, len_max: usize) {
    while can_shrink(entries, len_max) {
        entries.delete_first_block();
    }
}

/// The entries of a feed that begins at this position.
#[must_use]
pub fn no_entries(position: StreamId) -> Entries {
    let mut entries = Entries::default();
    entries.last_id = position;
    entries.max_deleted_id = entries.last_id;
    entries
}

fn generation(id: StreamId) -> u64 {
    id.seq / GENERATION_LEN
}

/// The id of a feed's next entry.
#[must_use]
pub fn next_id(entries: &Entries, now_ms: u64, history: History) -> StreamId {
    let last = entries.last_id;
    let first_seq = generation(last) * GENERATION_LEN;
    match history {
        History::Lost => {
            StreamId::new(now_ms.max(last.ms), first_seq.saturating_add(GENERATION_LEN))
        }
        History::Whole if now_ms > last.ms => StreamId::new(now_ms, first_seq),
        History::Whole => last.next().unwrap_or(last),
    }
}

/// Whether a reader at `position` would miss changes without meeting a `reset`. The id 0 asks for
/// whatever there is.
#[must_use]
pub fn is_lost(entries: &Entries, position: StreamId) -> bool {
    if position < entries.max_deleted_id {
        return position != StreamId::MIN;
    }
    if generation(position) == generation(entries.last_id) {
        return false;
    }
    let before = entries.range_back(StreamId::MIN, position).next();
    generation(before.map_or(entries.max_deleted_id, |item| item.id)) != generation(position)
}

/// Number of a feed's entries after `position`.
#[must_use]
pub fn count_after(entries: &Entries, position: StreamId) -> u64 {
    let seq_of = |mut item: Item<'_>| item.fields.next()?.1.integer();
    let next = position.next().and_then(|from| entries.range(from, StreamId::MAX).next());
    next.and_then(seq_of).map_or(0, |seq| entries.added.saturating_sub(seq.unsigned_abs()) + 1)
}
