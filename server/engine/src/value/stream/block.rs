//! A block of entries in one allocation, in the layout of a stream's listpacks in Redis.
//!
//! The block begins with the field names of its first entry, which most entries share: `[number of
//! names] [names …] [0]`. Each entry follows as `[flags] [ms and seq minus those of the block's
//! first id] ([number of fields]) [fields and values, or values alone] [number of these elements]`.
//!
//! So an entry with the shared names costs its values and about 8 bytes, can be walked from both
//! ends, and goes to dump files unchanged. A removed entry is only marked. The block is freed when
//! its last entry is removed.

use holdfast_alloc::cow::{BlockImage, CowBlock};
use holdfast_alloc::defrag::{Defrag, Mover};

use super::element;
use super::id::StreamId;
use crate::value::listpack::Entry;

/// The entry was removed.
const DELETED: u8 = 1;
/// The entry has the names of the block.
const SAME_NAMES: u8 = 2;
/// Elements of an entry besides fields and values: flags, ms, seq.
const FIXED_ELEMENTS: i64 = 3;
/// Bytes of a listpack besides its elements.
const FRAME_LEN: usize = 7;
const END: u8 = 0xff;

/// A block of entries. Its first id is its key in the stream.
#[derive(Debug, Clone, PartialEq)]
pub struct Block<B = CowBlock<Vec<u8>>> {
    /// Names and entries.
    bytes: B,
    /// Bytes of the names, including their number and the 0 at their end.
    names_len: usize,
    live: u32,
    deleted: u32,
}

/// Which ids of a stream from outside must ascend.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Ascending {
    /// Those of all entries.
    All,
    /// Those of live entries. Under protocol 1, XSETID could go back behind removed entries and leave them in place.
    Live,
}

/// An entry, possibly a removed one.
#[derive(Debug, Clone)]
pub struct Item<'a> {
    /// Its id.
    pub id: StreamId,
    /// Whether the entry was removed.
    pub deleted: bool,
    /// Offset of the entry in its block.
    at: usize,
    /// Its fields with their values.
    pub fields: Fields<'a>,
}

/// The fields of an entry with their values, in order.
#[derive(Debug, Clone)]
pub struct Fields<'a> {
    left: usize,
    /// The names of the block; `None` if fields and values alternate.
    names: Option<&'a [u8]>,
    values: &'a [u8],
}

impl<'a> Iterator for Fields<'a> {
    type Item = (Entry<'a>, Entry<'a>);

    #[inline]
    fn next(&mut self) -> Option<Self::Item> {
        self.left = self.left.checked_sub(1)?;
        let name = match &mut self.names {
            Some(names) => element::take(names),
            None => element::take(&mut self.values),
        };
        Some((name?, element::take(&mut self.values)?))
    }

    fn size_hint(&self) -> (usize, Option<usize>) {
        (self.left, Some(self.left))
    }
}

impl ExactSizeIterator for Fields<'_> {}

impl Block {
    /// An empty block whose entries share these names.
    fn with_names<'a>(names: impl ExactSizeIterator<Item = &'a [u8]>) -> Self {
        let mut bytes = Vec::new();
        element::push(&mut bytes, Entry::Integer(names.len() as i64));
        names.for_each(|name| element::push_text(&mut bytes, name));
        element::push(&mut bytes, Entry::Integer(0));
        Self { names_len: bytes.len(), bytes: CowBlock::new(bytes), live: 0, deleted: 0 }
    }

    /// An empty block for an entry with these alternating fields and values. The caller appends the
    /// entry.
    #[must_use]
    pub fn new(fields: &[&[u8]]) -> Self {
        let (pairs, _) = fields.as_chunks::<2>();
        Self::with_names(pairs.iter().map(|pair| pair[0]))
    }

    /// Number of entries that are not removed.
    #[must_use]
    pub fn live(&self) -> u64 {
        u64::from(self.live)
    }

    /// Number of entries, including removed ones.
    #[must_use]
    pub fn len(&self) -> u64 {
        self.live() + u64::from(self.deleted)
    }

    /// Whether no entry was ever added.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// Bytes of the block in Redis's format, which decide when a new block begins.
    #[must_use]
    pub fn redis_len(&self) -> usize {
        let counts = [self.live, self.deleted].map(|count| Entry::Integer(count.into()));
        let counts = counts.map(Entry::redis_len);
        FRAME_LEN + counts[0] + counts[1] + self.bytes.len()
    }

    /// Bytes of its names and entries, including removed ones.
    pub(super) fn len_bytes(&self) -> usize {
        self.bytes.len()
    }

    /// Bytes of the allocation.
    #[must_use]
    pub fn memory_len(&self) -> usize {
        self.bytes.capacity()
    }

    /// Frees the spare room, because no further entry will come.
    pub fn close(&mut self) {
        // Asked to shrink by less than half, the allocator keeps the whole block, and only counts less.
        self.bytes = CowBlock::new(self.bytes.to_vec());
    }

    #[inline]
    fn names(&self) -> (usize, &[u8]) {
        let mut rest = &self.bytes[..self.names_len];
        let count = element::take(&mut rest).and_then(Entry::integer);
        (count.and_then(|count| usize::try_from(count).ok()).unwrap_or(0), rest)
    }

    /// Whether these fields are the names of the block.
    fn has_names(&self, pairs: &[[&[u8]; 2]]) -> bool {
        let (count, mut names) = self.names();
        let room = &mut itoa::Buffer::new();
        count == pairs.len()
            && pairs.iter().all(|[field, _]| {
                element::take(&mut names).is_some_and(|name| name.text(room) == *field)
            })
    }

    /// Appends an entry whose id is greater than all others. `first` is the first id of the block.
    pub fn append(&mut self, first: StreamId, id: StreamId, fields: &[&[u8]]) {
        let (pairs, _) = fields.as_chunks::<2>();
        let flags = if self.has_names(pairs) { SAME_NAMES } else { 0 };
        self.write(flags, id.distance_from(first), pairs.len(), fields.iter().copied());
    }

    /// Writes an entry. With [`SAME_NAMES`], every second text, a field name, is left out.
    fn write<'a>(
        &mut self,
        flags: u8,
        (ms, seq): (i64, i64),
        count: usize,
        texts: impl Iterator<Item = &'a [u8]>,
    ) {
        let bytes = &mut *self.bytes;
        let mut push = |number| element::push(bytes, Entry::Integer(number));
        push(i64::from(flags));
        push(ms);
        push(seq);
        let count = count as i64;
        let mut elements = FIXED_ELEMENTS + count;
        let same_names = flags & SAME_NAMES != 0;
        if !same_names {
            push(count);
            elements += count + 1;
        }
        for (nth, text) in texts.enumerate() {
            if !same_names || nth % 2 == 1 {
                element::push_text(bytes, text);
            }
        }
        element::push(bytes, Entry::Integer(elements));
        match flags & DELETED {
            0 => self.live += 1,
            _ => self.deleted += 1,
        }
    }

    /// Marks an entry as removed. `item` is from [`Self::items`].
    pub fn delete(&mut self, item: ItemPlace) {
        debug_assert_eq!(self.bytes[item.0] & DELETED, 0, "removed twice");
        // Flags are a small integer, which is encoded as one byte, so they can be changed in place.
        self.bytes.overwrite(item.0..item.0 + 1, |flags| flags[0] |= DELETED);
        self.live -= 1;
        self.deleted += 1;
    }

    /// Forgets the entries after `last`, all of which must be removed ones.
    pub fn truncate(&mut self, first: StreamId, last: StreamId) {
        let after = self.items(first).rev().take_while(|item| item.id > last);
        let (count, end) = after.fold((0, self.bytes.len()), |(count, _), item| {
            debug_assert!(item.deleted, "Invariant: no entry is after the last id");
            (count + 1, item.at)
        });
        self.bytes.truncate(end);
        self.deleted -= count;
    }

    /// Forgets the removed entries at the end whose ids are not below `next`. Returns whether `next` may follow then.
    pub fn make_way(&mut self, first: StreamId, next: StreamId) -> bool {
        while let Some(Item { deleted, at, .. }) =
            self.items(first).next_back().filter(|last| last.id >= next)
        {
            if !deleted {
                return false;
            }
            self.bytes.truncate(at);
            self.deleted -= 1;
        }
        next >= first
    }

    /// The entries in order, from either end, including removed ones.
    #[must_use]
    pub fn items(&self, first: StreamId) -> Items<'_> {
        Items { block: self, first, from: self.names_len, to: self.bytes.len() }
    }

    /// [`Self::items`] from the one at `place` on.
    #[must_use]
    pub fn items_from(&self, first: StreamId, place: ItemPlace) -> Items<'_> {
        Items { from: place.0, ..self.items(first) }
    }

    /// [`Self::items`] from the id `from` on, which is searched from the end.
    #[must_use]
    pub fn last_items(&self, first: StreamId, from: StreamId) -> Items<'_> {
        let oldest = self.items(first).rev().take_while(|item| item.id >= from).last();
        Items { from: oldest.map_or(self.bytes.len(), |item| item.at), ..self.items(first) }
    }

    /// The entry that begins at offset `at`, and the offset at which it ends.
    #[inline]
    fn item_at(&self, first: StreamId, at: usize) -> Option<(Item<'_>, usize)> {
        let mut rest = self.bytes.get(at..)?;
        let flags = element::take(&mut rest)?.integer()? as u8;
        let ms = element::take(&mut rest)?.integer()?;
        let seq = element::take(&mut rest)?.integer()?;
        let id = StreamId::at_distance(first, (ms, seq));
        let (count, names, texts) = if flags & SAME_NAMES != 0 {
            let (count, names) = self.names();
            (count, Some(names), count)
        } else {
            let count = usize::try_from(element::take(&mut rest)?.integer()?).ok()?;
            (count, None, count.checked_mul(2)?)
        };
        let values = rest;
        // This also skips the number of elements at the end.
        for _ in 0..=texts {
            element::take(&mut rest)?;
        }
        let fields = Fields { left: count, names, values };
        let item = Item { id, deleted: flags & DELETED != 0, at, fields };
        Some((item, self.bytes.len() - rest.len()))
    }

    /// The offset at which the entry that ends at `end` begins.
    fn begin_of(&self, end: usize) -> Option<usize> {
        let step = |end: usize| Some(end - element::last_len(&self.bytes[..end])?);
        let mut at = step(end)?;
        let elements = element::decode(&self.bytes[at..])?.0.integer()?;
        for _ in 0..elements {
            at = step(at)?;
        }
        Some(at)
    }

    /// Keeps the block for a snapshot.
    pub(crate) fn image(&self) -> Block<BlockImage> {
        let Self { names_len, live, deleted, .. } = *self;
        Block { bytes: self.bytes.image(), names_len, live, deleted }
    }

    /// The block as a listpack of Redis.
    #[must_use]
    pub fn to_listpack(&self) -> Vec<u8> {
        let len = self.redis_len();
        let mut out = Vec::with_capacity(len);
        out.extend((len as u32).to_le_bytes());
        out.extend([0; 2]);
        for count in [self.live, self.deleted] {
            element::push(&mut out, Entry::Integer(count.into()));
        }
        out.extend_from_slice(&self.bytes);
        // The two counts, then every element of the block.
        let mut rest = &self.bytes[..];
        let mut elements = 2usize;
        while element::take(&mut rest).is_some() {
            elements += 1;
        }
        let elements = u16::try_from(elements).unwrap_or(u16::MAX);
        out[4..6].copy_from_slice(&elements.to_le_bytes());
        out.push(END);
        out
    }

    /// The block of a listpack's elements; `None` if they are invalid. The ids must ascend from
    /// `first`. Entries are counted here; the listpack's own counts are ignored.
    #[must_use]
    pub fn from_untrusted(
        first: StreamId,
        entries: &[Entry<'_>],
        order: Ascending,
    ) -> Option<Self> {
        let [live, deleted, count, rest @ ..] = entries else { return None };
        let count = usize::try_from(count.integer()?).ok()?;
        let (names, rest) = rest.split_at_checked(count)?;
        let (end, mut rest) = rest.split_first()?;
        if end.integer()? != 0 {
            return None;
        }
        let names: Vec<Vec<u8>> = names.iter().map(|name| name.to_vec()).collect();
        let mut block = Self::with_names(names.iter().map(Vec::as_slice));
        let mut least = Some(first);
        while let [flags, ms, seq, after @ ..] = rest {
            let flags = u8::try_from(flags.integer()?).ok()?;
            if flags & !(DELETED | SAME_NAMES) != 0 {
                return None;
            }
            let distance = (ms.integer()?, seq.integer()?);
            let id = StreamId::at_distance(first, distance);
            if least.is_none_or(|least| id < least)
                && (order == Ascending::All || !block.make_way(first, id))
            {
                return None;
            }
            least = id.next();
            let same_names = flags & SAME_NAMES != 0;
            let (fields, after) = match after.split_first()? {
                _ if same_names => (count, after),
                (told, after) => (usize::try_from(told.integer()?).ok()?, after),
            };
            let wanted = if same_names { fields } else { fields.checked_mul(2)? };
            let (texts, after) = after.split_at_checked(wanted)?;
            let (elements, after) = after.split_first()?;
            let extra = if same_names { 0 } else { 1 };
            if elements.integer()? != FIXED_ELEMENTS + extra + i64::try_from(wanted).ok()? {
                return None;
            }
            let texts: Vec<Vec<u8>> = texts.iter().map(|text| text.to_vec()).collect();
            let texts = texts.iter().map(Vec::as_slice);
            if same_names {
                // `write` skips every second text, so an empty name goes before each value.
                let texts = texts.flat_map(|value| [&b""[..], value]);
                block.write(flags, distance, fields, texts);
            } else {
                block.write(flags, distance, fields, texts);
            }
            rest = after;
        }
        live.integer()?;
        deleted.integer()?;
        block.close();
        Some(block)
    }
}

impl Block<BlockImage> {
    /// A copy of the block as it was.
    pub(crate) fn restore(self) -> Block {
        let Self { bytes, names_len, live, deleted } = self;
        Block { bytes: CowBlock::new(bytes.to_vec()), names_len, live, deleted }
    }
}

/// The place of an entry in its block.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct ItemPlace(usize);

impl Item<'_> {
    /// The place of this entry, for [`Block::delete`].
    #[must_use]
    pub fn place(&self) -> ItemPlace {
        ItemPlace(self.at)
    }
}

/// Iterates over a block from either end.
#[derive(Debug, Clone)]
pub struct Items<'a> {
    block: &'a Block,
    first: StreamId,
    from: usize,
    to: usize,
}

impl<'a> Iterator for Items<'a> {
    type Item = Item<'a>;

    #[inline]
    fn next(&mut self) -> Option<Item<'a>> {
        if self.from >= self.to {
            return None;
        }
        let (item, end) = self.block.item_at(self.first, self.from)?;
        self.from = end;
        Some(item)
    }
}

impl DoubleEndedIterator for Items<'_> {
    #[inline]
    fn next_back(&mut self) -> Option<Self::Item> {
        if self.from >= self.to {
            return None;
        }
        self.to = self.block.begin_of(self.to)?;
        Some(self.block.item_at(self.first, self.to)?.0)
    }
}

impl Defrag for Block {
    fn defrag(&mut self, mover: &mut Mover) {
        self.bytes.defrag(mover);
    }
}
