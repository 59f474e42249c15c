//! Sets: distinct members, in the encodings that OBJECT ENCODING names.
//!
//! A set of integers is an [`IntSet`], a few short members are a [`Listpack`], everything else is a
//! `Table`. A set changes its encoding at Redis 7.2's limits and only to a larger one. The order of
//! iteration depends only on the commands that built the set: ascending, or the order of insertion,
//! where a removal moves the last member to the free place.

pub(crate) mod filler;
mod table;

use table::Table;

use holdfast_alloc::defrag::{Defrag, Mover};

use super::integer_text;
use super::intset::IntSet;
pub use super::listpack::Entry;
use super::listpack::{LISTPACK_ENTRIES_MAX, Listpack, Packed};
use super::members::{MembersImage, content_digest, hash_of};
use super::mortal::{Mortal, Perishable};
use crate::limits::Limits;

/// Distinct members. Invariant: the set of a key is never empty.
///
/// The tag is one byte, so that `Object`, which can also be a short lock, needs only 32 bytes.
#[derive(Debug, Clone)]
#[repr(u8)]
pub enum Set {
    /// Integers only, ascending: `intset`.
    Ints(IntSet),
    /// A few short members: `listpack`.
    Pack(Listpack),
    /// Anything else: `hashtable`.
    Table(Box<Table>),
    /// Any of the others, with members that expire.
    Mortal(Box<Mortal<Set>>),
}

impl Perishable for Set {
    fn from_mortal(mortal: Box<Mortal<Self>>) -> Self {
        Self::Mortal(mortal)
    }

    #[inline]
    fn mortal(&self) -> Option<&Mortal<Self>> {
        if let Self::Mortal(mortal) = self { Some(mortal) } else { None }
    }

    fn mortal_mut(&mut self) -> Option<&mut Mortal<Self>> {
        if let Self::Mortal(mortal) = self { Some(mortal) } else { None }
    }

    fn has(&self, member: &[u8]) -> bool {
        self.contains(member)
    }

    fn count(&self) -> usize {
        self.len()
    }

    fn take(&mut self, member: &[u8]) -> bool {
        self.remove(member)
    }

    fn is_large(&self) -> bool {
        matches!(self, Self::Table(_))
    }

    fn enlarge(&mut self) {
        self.become_table(self.len());
    }

    fn number_of(&self, member: &[u8]) -> Option<u32> {
        match self {
            Self::Table(table) => table.number_of(member),
            _ => self.contains(member).then(|| hash_of(member)),
        }
    }

    fn each_numbered(&self, mut found: impl FnMut(u32, &[u8])) {
        match self {
            Self::Table(table) => table.each_numbered(found),
            _ => self.iter().for_each(|member| {
                let text = &mut itoa::Buffer::new();
                let member = member.text(text);
                found(hash_of(member), member);
            }),
        }
    }

    fn member_of(&self, number: u32) -> &[u8] {
        let Self::Table(table) = self else { unreachable!("Invariant: only a table has handles") };
        table.member_of(number)
    }

    fn index_of(&self, number: u32) -> usize {
        let Self::Table(table) = self else { unreachable!("Invariant: only a table has handles") };
        table.index_of(number)
    }

    fn remove_numbered(&mut self, numbers: Vec<u32>) {
        if let Self::Table(table) = self {
            table.remove_numbered(&numbers);
        }
    }
}

impl Default for Set {
    fn default() -> Self {
        Self::Ints(IntSet::new())
    }
}

/// A threshold as a count. A negative threshold means 0.
#[inline]
fn bound(limit: i64) -> usize {
    usize::try_from(limit).unwrap_or(0)
}

/// Maximum number of integers in an intset, whatever the configuration says.
#[inline]
fn intset_max(limits: &Limits) -> usize {
    /// An insertion into a larger set would move gigabytes.
    const HARD_MAX: usize = 1 << 30;
    bound(limits.set_max_intset_entries()).min(HARD_MAX)
}

/// Whether a set in the small encoding keeps it with another member.
#[inline]
fn has_room(pack: &Listpack, member: &Packed<'_>, limits: &Limits) -> bool {
    pack.len() < bound(limits.set_max_listpack_entries()).min(LISTPACK_ENTRIES_MAX / 2)
        && member.entry().text_len() <= bound(limits.set_max_listpack_value())
        && pack.has_room_for(member.packed_len())
}

impl Set {
    /// An empty set in the encoding for about `count` members, one of which is `first`.
    #[must_use]
    pub fn for_members(first: &[u8], count: usize, limits: &Limits) -> Self {
        if count <= intset_max(limits)
            && let Some(number) = integer_text(first)
        {
            Self::Ints(IntSet::with_capacity(count, number))
        } else if count <= bound(limits.set_max_listpack_entries()).min(LISTPACK_ENTRIES_MAX / 2) {
            Self::Pack(Listpack::new())
        } else {
            Self::Table(Box::new(Table::with_capacity(count)))
        }
    }

    /// The members in their encoding, without the expiries.
    #[inline]
    #[must_use]
    pub fn plain(&self) -> &Self {
        match self {
            Self::Mortal(mortal) => &mortal.members,
            plain => plain,
        }
    }

    /// An empty set in the large encoding, with room for `count` members. Used for results.
    #[must_use]
    pub fn hashed(count: usize) -> Self {
        Self::Table(Box::new(Table::with_capacity(count)))
    }

    /// The intset of these ascending, distinct integers; `None` if they are too many for one.
    pub(crate) fn of_ascending(numbers: &[i64], limits: &Limits) -> Option<Self> {
        (numbers.len() <= intset_max(limits)).then(|| Self::Ints(IntSet::of_ascending(numbers)))
    }

    /// Prepares the set for `count` new members.
    pub fn expect(&mut self, count: usize, limits: &Limits) {
        let too_many = match self {
            Self::Mortal(mortal) => return mortal.change(|set| set.expect(count, limits)),
            Self::Ints(_) => count > intset_max(limits),
            Self::Pack(_) => {
                count > bound(limits.set_max_listpack_entries()).min(LISTPACK_ENTRIES_MAX / 2)
            }
            Self::Table(_) => false,
        };
        if too_many {
            self.become_table(count);
        }
    }

    /// Number of members.
    #[inline]
    #[must_use]
    pub fn len(&self) -> usize {
        match self {
            Self::Ints(ints) => ints.len(),
            Self::Pack(pack) => pack.len(),
            Self::Table(table) => table.len(),
            Self::Mortal(mortal) => mortal.members.len(),
        }
    }

    /// Whether the set has no members.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// Whether `member` is in the set.
    #[inline]
    #[must_use]
    pub fn contains(&self, member: &[u8]) -> bool {
        match self {
            Self::Ints(ints) => integer_text(member).is_some_and(|number| ints.contains(number)),
            Self::Pack(pack) => pack.find(&Packed::new(member), 0, 1).is_some(),
            Self::Table(table) => table.contains(member),
            Self::Mortal(mortal) => mortal.members.contains(member),
        }
    }

    /// Whether a member of another set is in this one.
    #[inline]
    #[must_use]
    pub fn contains_entry(&self, member: Entry<'_>) -> bool {
        match (self, member) {
            (_, Entry::Bytes(bytes)) => self.contains(bytes),
            (Self::Ints(ints), Entry::Integer(number)) => ints.contains(number),
            (Self::Pack(pack), Entry::Integer(number)) => {
                pack.find(&Packed::integer(number), 0, 1).is_some()
            }
            (Self::Table(table), entry) => table.contains(entry.text(&mut itoa::Buffer::new())),
            (Self::Mortal(mortal), entry) => mortal.members.contains_entry(entry),
        }
    }

    /// Adds a member. Returns whether it is new.
    #[inline]
    pub fn insert(&mut self, member: &[u8], limits: &Limits) -> bool {
        match self {
            Self::Table(table) => table.insert(member),
            Self::Mortal(mortal) => mortal.add(member, |set| set.insert(member, limits)),
            Self::Pack(pack) => {
                let packed = Packed::new(member);
                if pack.find(&packed, 0, 1).is_some() {
                    return false;
                }
                if has_room(pack, &packed, limits) {
                    pack.push_back_packed(&packed);
                } else {
                    self.become_table(self.len() + 1).insert(member);
                }
                true
            }
            Self::Ints(ints) => match integer_text(member) {
                Some(number) => {
                    let added = ints.insert(number);
                    if added && ints.len() > intset_max(limits) {
                        self.become_table(self.len());
                    }
                    added
                }
                None => {
                    self.leave_ints(member, limits);
                    true
                }
            },
        }
    }

    /// Adds a member of another set. Returns whether it is new.
    #[inline]
    pub fn insert_entry(&mut self, member: Entry<'_>, limits: &Limits) -> bool {
        match (&mut *self, member) {
            (Self::Ints(ints), Entry::Integer(number)) if ints.len() < intset_max(limits) => {
                ints.insert(number)
            }
            _ => self.insert(member.text(&mut itoa::Buffer::new()), limits),
        }
    }

    /// Adds the first member that is not an integer, which changes the encoding.
    #[cold]
    fn leave_ints(&mut self, member: &[u8], limits: &Limits) {
        let Self::Ints(ints) = self else { return };
        // Redis also checks whether the longest integer is too long for a listpack.
        let digits = [ints.get(0), ints.iter().next_back()]
            .into_iter()
            .flatten()
            .map(|number| itoa::Buffer::new().format(number).len())
            .max();
        let value_max = bound(limits.set_max_listpack_value());
        if ints.len() < bound(limits.set_max_listpack_entries()).min(LISTPACK_ENTRIES_MAX / 2)
            && member.len() <= value_max
            && digits.unwrap_or(0) <= value_max
        {
            let mut pack = Listpack::new();
            for number in ints.iter() {
                pack.push_back_packed(&Packed::integer(number));
            }
            pack.push_back(member);
            pack.shrink_to_fit();
            *self = Self::Pack(pack);
        } else {
            self.become_table(self.len() + 1).insert(member);
        }
    }

    /// Moves all members to a table with room for `count`.
    fn become_table(&mut self, count: usize) -> &mut Table {
        if !matches!(self, Self::Table(_)) {
            let mut table = Table::with_capacity(count.max(self.len()));
            for member in self.iter() {
                table.insert(member.text(&mut itoa::Buffer::new()));
            }
            *self = Self::Table(Box::new(table));
        }
        match self {
            Self::Table(table) => table,
            _ => unreachable!("Invariant: it has just become a table"),
        }
    }

    /// Changes a result of SINTERSTORE to an intset if possible.
    pub fn prefer_ints(&mut self, limits: &Limits) {
        if matches!(self, Self::Ints(_) | Self::Mortal(_)) || self.len() > intset_max(limits) {
            return;
        }
        let numbers: Option<Vec<i64>> = self
            .iter()
            .map(|member| match member {
                Entry::Integer(number) => Some(number),
                Entry::Bytes(bytes) => integer_text(bytes),
            })
            .collect();
        if let Some(mut numbers) = numbers {
            numbers.sort_unstable();
            *self = Self::Ints(IntSet::of_ascending(&numbers));
        }
    }

    /// Removes a member. Returns whether it existed.
    #[inline]
    pub fn remove(&mut self, member: &[u8]) -> bool {
        match self {
            Self::Ints(ints) => integer_text(member).is_some_and(|number| ints.remove(number)),
            Self::Pack(pack) => match pack.find(&Packed::new(member), 0, 1) {
                Some(index) => {
                    pack.remove(index);
                    true
                }
                None => false,
            },
            Self::Table(table) => table.remove(member),
            Self::Mortal(mortal) => {
                mortal.forget(member);
                mortal.members.remove(member)
            }
        }
    }

    /// The member at `index` in the order of iteration. Used to draw random members.
    #[inline]
    #[must_use]
    pub fn get(&self, index: usize) -> Option<Entry<'_>> {
        match self {
            Self::Ints(ints) => ints.get(index).map(Entry::Integer),
            Self::Pack(pack) => pack.get(index),
            Self::Table(table) => table.get(index).map(Entry::Bytes),
            Self::Mortal(mortal) => mortal.members.get(index),
        }
    }

    /// Removes the member at `index`, which must exist.
    pub fn remove_at(&mut self, index: usize) {
        match self {
            Self::Ints(ints) => ints.remove_at(index),
            Self::Pack(pack) => pack.remove(index),
            Self::Table(table) => table.remove_at(index),
            Self::Mortal(mortal) => {
                let member = mortal.members.get(index).map(|member| member.to_vec());
                mortal.forget(&member.unwrap_or_default());
                mortal.members.remove_at(index);
            }
        }
    }

    /// The members.
    #[inline]
    #[must_use]
    pub fn iter(&self) -> Members<'_> {
        let plain = self.plain();
        Members {
            set: plain,
            next: 0,
            pack: match plain {
                Self::Pack(pack) => Some(pack.iter()),
                _ => None,
            },
        }
    }

    /// Visits about `count` members from `cursor` on and returns the next cursor; 0 at the end. The
    /// small encodings are visited whole. A member that is present throughout a scan is visited,
    /// whatever is added or removed meanwhile.
    pub fn scan(&self, cursor: u64, count: usize, mut found: impl FnMut(Entry<'_>)) -> u64 {
        match self.plain() {
            Self::Table(table) => table.scan(cursor, count, |member| found(Entry::Bytes(member))),
            _ => {
                self.iter().for_each(found);
                0
            }
        }
    }

    /// The name OBJECT ENCODING gives.
    #[must_use]
    pub fn encoding(&self) -> &'static str {
        match self {
            Self::Ints(_) => "intset",
            Self::Pack(_) => "listpack",
            Self::Table(_) => "hashtable",
            Self::Mortal(mortal) => mortal.members.encoding(),
        }
    }

    /// Feeds the content to `hasher`. Equal content feeds equal bytes, whatever the encoding.
    pub fn digest(&self, hasher: &mut impl std::hash::Hasher) {
        let sum = self.iter().fold(0u64, |sum, member| {
            sum.wrapping_add(content_digest(member.text(&mut itoa::Buffer::new()), 0))
        });
        hasher.write_u64(sum);
        hasher.write_usize(self.len());
        if let Self::Mortal(mortal) = self {
            mortal.digest_expiries(hasher);
        }
    }

    /// Approximate number of steps that freeing it takes.
    #[must_use]
    pub fn free_effort(&self) -> usize {
        match self {
            Self::Table(table) => table.len(),
            Self::Mortal(mortal) => mortal.members.free_effort() + mortal.free_effort(),
            _ => 1,
        }
    }

    /// Keeps the members for a snapshot; `None` in a small encoding.
    pub(crate) fn image(&self) -> Option<MembersImage<4>> {
        match self {
            Self::Table(table) => Some(table.image()),
            Self::Mortal(mortal) => Some(mortal.members.image()?.expiring(mortal.deadlines())),
            Self::Ints(_) | Self::Pack(_) => None,
        }
    }

    /// Approximate heap bytes.
    #[must_use]
    pub fn memory_len(&self) -> usize {
        match self {
            Self::Ints(ints) => ints.memory_len(),
            Self::Pack(pack) => pack.memory_len(),
            Self::Table(table) => size_of::<Table>() + table.memory_len(),
            Self::Mortal(mortal) => mortal.members.memory_len() + mortal.extra_len(),
        }
    }
}

/// The members of a set, in its order of iteration.
#[derive(Debug, Clone)]
pub struct Members<'a> {
    set: &'a Set,
    next: usize,
    /// Iterator of a listpack: access by index would walk the listpack for each member.
    pack: Option<super::listpack::Iter<'a>>,
}

impl<'a> Iterator for Members<'a> {
    type Item = Entry<'a>;

    #[inline]
    fn next(&mut self) -> Option<Entry<'a>> {
        if let Some(pack) = &mut self.pack {
            return pack.next();
        }
        let member = self.set.get(self.next)?;
        self.next += 1;
        Some(member)
    }
}

impl PartialEq for Set {
    fn eq(&self, other: &Self) -> bool {
        self.len() == other.len() && self.iter().all(|member| other.contains_entry(member))
    }
}

impl Defrag for Set {
    fn defrag(&mut self, mover: &mut Mover) {
        match self {
            Self::Ints(ints) => ints.defrag(mover),
            Self::Pack(pack) => pack.defrag(mover),
            Self::Table(table) => table.defrag(mover),
            Self::Mortal(mortal) => mortal.defrag(mover),
        }
    }
}

#[cfg(test)]
mod tests;
