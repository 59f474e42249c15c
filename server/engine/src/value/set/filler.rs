//! Fills a new set with many members. It becomes what single insertions would make it.

use std::iter::Peekable;

use super::{Entry, IntSet, Set, has_room, intset_max};
use crate::limits::Limits;
use crate::value::listpack::{Listpack, Packed};
use crate::value::seen::Seen;

/// Below this length, a listpack would grow in small steps.
const FIRST_ROOM: usize = 512;

impl Set {
    /// This empty set with these members.
    #[must_use]
    pub fn filled<'a>(self, members: impl Iterator<Item = Entry<'a>>, limits: &Limits) -> Self {
        let mut members = members.peekable();
        let mut filler = Filler::new(self);
        if let Self::Ints(ints) = &mut filler.set
            && let Some(first) = leading_integers(&mut members, intset_max(limits))
        {
            *ints = first;
        }
        members.for_each(|member| _ = filler.insert(member, limits));
        filler.finish()
    }
}

/// Takes up to `count_max` integers from the start of `members`. Sorting them once is faster than inserting each.
fn leading_integers<'a>(
    members: &mut Peekable<impl Iterator<Item = Entry<'a>>>,
    count_max: usize,
) -> Option<IntSet> {
    let integers = std::iter::from_fn(|| {
        members.next_if_map(|member| member.canonical().integer().ok_or(member))
    });
    let mut numbers = Vec::from_iter(integers.take(count_max));
    // The stable sort merges the ascending runs that come from intsets.
    numbers.sort();
    numbers.dedup();
    (!numbers.is_empty()).then(|| IntSet::of_ascending(&numbers))
}

/// A set that was empty, and has got all its members from here.
pub(crate) struct Filler {
    set: Set,
    seen: Seen,
}

impl Filler {
    #[inline]
    pub(crate) fn new(empty: Set) -> Self {
        debug_assert!(empty.is_empty());
        Self { set: empty, seen: Seen::new() }
    }

    /// Adds a member. Returns whether it is new.
    #[inline]
    pub(crate) fn insert(&mut self, member: Entry<'_>, limits: &Limits) -> bool {
        if let Set::Table(table) = &mut self.set {
            return table.insert(member.text(&mut itoa::Buffer::new()));
        }
        let member = member.canonical();
        // An intset that becomes a listpack brings integers that were not noted.
        let Entry::Bytes(bytes) = member else { return self.set.insert_entry(member, limits) };
        if self.set.is_empty() {
            self.set = Set::Pack(Listpack::with_capacity(FIRST_ROOM));
        }
        let packed = Packed::new(bytes);
        if self.seen.is_surely_new(member)
            && let Set::Pack(pack) = &mut self.set
            && has_room(pack, &packed, limits)
        {
            pack.push_back_packed(&packed);
            return true;
        }
        self.set.insert(bytes, limits)
    }

    /// [`Filler::insert`] for a listpack or a table that keeps its encoding, whatever the thresholds are. `None` if the
    /// member does not fit the format.
    pub(crate) fn insert_in_place(&mut self, member: Entry<'_>) -> Option<bool> {
        let pack = match &mut self.set {
            Set::Pack(pack) => pack,
            Set::Table(table) => return Some(table.insert(member.text(&mut itoa::Buffer::new()))),
            Set::Ints(_) | Set::Mortal(_) => return None,
        };
        if !pack.has_room_for(member.text_len() + 16) {
            return None;
        }
        if pack.is_empty() {
            *pack = Listpack::with_capacity(FIRST_ROOM);
        }
        let packed = Packed::from(member);
        let is_new = self.seen.is_surely_new(packed.entry()) || pack.find(&packed, 0, 1).is_none();
        if is_new {
            pack.push_back_packed(&packed);
        }
        Some(is_new)
    }

    #[inline]
    pub(crate) fn finish(mut self) -> Set {
        if let Set::Pack(pack) = &mut self.set {
            pack.shrink_to_fit();
        }
        self.set
    }
}
