//! Builds a sorted set from elements in any order, which it sorts once.

use super::bound::SCORE_LEN;
use super::table::Table;
use super::{Boxed, Element, SortedSet, fits_pack, pack, sort};
use crate::limits::Limits;
use crate::value::listpack::{Entry, Listpack};
use crate::value::members::{Handle, Members};

impl SortedSet {
    /// A set of elements with distinct members, in the encoding for their number and length. A large one begins
    /// with room for `room` members.
    #[must_use]
    pub fn of_distinct(mut elements: Vec<Element<'_>>, room: usize, limits: &Limits) -> Self {
        let longest = elements.iter().map(|(member, _)| member.text_len()).max().unwrap_or(0);
        if fits_pack(elements.len(), longest, limits) {
            sort(&mut elements);
            if let Some(pack) = pack::of_sorted(&elements) {
                return Self::Pack(pack);
            }
        }
        let mut all = Accumulator::with_capacity(room);
        elements.into_iter().for_each(|(member, score)| _ = all.insert(member, score));
        all.finish(limits)
    }

    /// What [`SortedSet::for_members`] for `expected` members becomes if these distinct ones are added in turn.
    #[must_use]
    pub fn of_added(mut elements: Vec<Element<'_>>, expected: usize, limits: &Limits) -> Self {
        for (nth, (member, score)) in elements.iter_mut().enumerate() {
            if !fits_pack(expected.max(nth + 1), member.text_len(), limits) {
                break;
            }
            // It would pass through the small encoding, which turns -0 into 0.
            *score += 0.0;
        }
        let room = elements.len();
        Self::of_distinct(elements, room, limits)
    }
}

/// Elements with distinct members.
#[derive(Debug, Default)]
pub(crate) struct Accumulator {
    members: Members<SCORE_LEN>,
    /// In the order of arrival, which is often that of the set, or its reverse.
    elements: Vec<(f64, Handle)>,
}

impl Accumulator {
    /// An empty accumulator with room for `count` members.
    fn with_capacity(count: usize) -> Self {
        Self { members: Members::with_capacity(count), elements: Vec::with_capacity(count) }
    }

    /// Adds an element if its member is new. Returns whether it is.
    #[inline]
    pub(crate) fn insert(&mut self, member: Entry<'_>, score: f64) -> bool {
        let text = &mut itoa::Buffer::new();
        let (handle, is_new) = self.members.insert(member.text(text), score.to_le_bytes());
        if is_new {
            self.elements.push((score, handle));
        }
        is_new
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.elements.is_empty()
    }

    /// The elements in the large encoding.
    pub(crate) fn finish_large(self) -> SortedSet {
        SortedSet::Boxed(Boxed::Table(Box::new(Table::from_members(self.members, self.elements))))
    }

    /// The elements in the small encoding if they fit its format.
    pub(crate) fn finish_compact(self) -> SortedSet {
        let table = Table::from_members(self.members, self.elements);
        let mut pack = Listpack::new();
        let fits = table.ascend(0).all(|(member, score)| {
            let fits = pack.has_room_for(member.len() + 4 * SCORE_LEN);
            if fits {
                pack.push_back(member);
                pack.push_back_packed(&pack::PackedScore::new(score).packed());
            }
            fits
        });
        if !fits {
            return SortedSet::Boxed(Boxed::Table(Box::new(table)));
        }
        pack.shrink_to_fit();
        SortedSet::Pack(pack)
    }

    /// The elements in the encoding for their number and length.
    pub(crate) fn finish(self, limits: &Limits) -> SortedSet {
        let fits = |(_, handle): &(f64, Handle)| {
            fits_pack(self.elements.len(), self.members.member(*handle).len(), limits)
        };
        if self.elements.iter().all(fits) { self.finish_compact() } else { self.finish_large() }
    }
}
