//! Sorted sets: members ordered by score, then by their bytes.
//!
//! A few short members are in one listpack, everything else is a `Table`. A set changes its
//! encoding at Redis's limits and only to the larger one. Ranks count from 0 in ascending order.
//! Scores are never NaN, and 0 equals -0.

pub(crate) mod accumulator;
mod bound;
mod loader;
mod pack;
mod table;
mod tree;

use std::cmp::Ordering;

pub use bound::Bound;
use bound::SCORE_LEN;
pub(crate) use loader::Loader;
use table::Table;

use holdfast_alloc::defrag::{Defrag, Mover};

use super::listpack::{Entry, Iter, LISTPACK_ENTRIES_MAX, Listpack};
use super::members::{Members, MembersImage, content_digest, hash_of};
use super::mortal::{Mortal, Perishable};
use crate::limits::Limits;

/// Members ordered by score. Invariant: the sorted set of a key is never empty.
#[derive(Debug, Clone)]
pub enum SortedSet {
    /// A few short members: `listpack`.
    Pack(Listpack),
    /// Everything else.
    Boxed(Boxed),
}

/// What is behind a pointer. A third variant of `SortedSet` would need a tag, and `Object` has no
/// room for it.
#[derive(Debug, Clone)]
pub enum Boxed {
    /// Many or long members: `skiplist`, as Redis calls it.
    Table(Box<Table>),
    /// Any members of which some expire.
    Mortal(Box<Mortal<SortedSet>>),
}

impl Perishable for SortedSet {
    fn from_mortal(mortal: Box<Mortal<Self>>) -> Self {
        Self::Boxed(Boxed::Mortal(mortal))
    }

    #[inline]
    fn mortal(&self) -> Option<&Mortal<Self>> {
        if let Self::Boxed(Boxed::Mortal(mortal)) = self { Some(mortal) } else { None }
    }

    fn mortal_mut(&mut self) -> Option<&mut Mortal<Self>> {
        if let Self::Boxed(Boxed::Mortal(mortal)) = self { Some(mortal) } else { None }
    }

    fn has(&self, member: &[u8]) -> bool {
        self.score(member).is_some()
    }

    fn count(&self) -> usize {
        self.len()
    }

    fn take(&mut self, member: &[u8]) -> bool {
        self.remove(member)
    }

    fn is_large(&self) -> bool {
        matches!(self, Self::Boxed(Boxed::Table(_)))
    }

    fn enlarge(&mut self) {
        self.become_table(self.len());
    }

    fn number_of(&self, member: &[u8]) -> Option<u32> {
        match self {
            Self::Boxed(Boxed::Table(table)) => table.number_of(member),
            _ => self.score(member).map(|_| hash_of(member)),
        }
    }

    fn each_numbered(&self, mut found: impl FnMut(u32, &[u8])) {
        match self {
            Self::Boxed(Boxed::Table(table)) => table.each_numbered(found),
            _ => self.for_each(|member, _| {
                let text = &mut itoa::Buffer::new();
                let member = member.text(text);
                found(hash_of(member), member);
            }),
        }
    }

    fn member_of(&self, number: u32) -> &[u8] {
        let Self::Boxed(Boxed::Table(table)) = self else {
            unreachable!("Invariant: only a table has handles")
        };
        table.member_of(number)
    }

    fn index_of(&self, number: u32) -> usize {
        let Self::Boxed(Boxed::Table(table)) = self else {
            unreachable!("Invariant: only a table has handles")
        };
        table.index_of(number)
    }

    fn remove_numbered(&mut self, numbers: Vec<u32>) {
        if let Self::Boxed(Boxed::Table(table)) = self {
            table.remove_numbered(&numbers);
        }
    }
}

impl Default for SortedSet {
    fn default() -> Self {
        Self::Pack(Listpack::new())
    }
}

/// The order of a visit.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Direction {
    /// From the lowest score.
    Ascending,
    /// From the highest score.
    Descending,
}

/// What [`SortedSet::upsert`] did.
#[derive(Debug, Clone, Copy, PartialEq)]
pub enum Upsert {
    /// The member is new.
    Added,
    /// The member has a new score.
    Changed,
    /// The member existed and keeps its score.
    Kept,
}

/// A threshold as a count. A negative threshold means 0.
#[inline]
fn limit(limit: i64) -> usize {
    usize::try_from(limit).unwrap_or(0)
}

/// Whether so many members of at most this length have the small encoding.
#[inline]
fn fits_pack(count: usize, member_len: usize, limits: &Limits) -> bool {
    count <= limit(limits.zset_max_listpack_entries()).min(LISTPACK_ENTRIES_MAX / 2)
        && member_len <= limit(limits.zset_max_listpack_value())
}

/// A member with its score.
pub type Element<'a> = (Entry<'a>, f64);

/// Sorts elements as a sorted set does. That takes one pass if they are in order.
pub fn sort(elements: &mut [Element<'_>]) {
    elements.sort_by(|(a, one), (b, other)| {
        one.partial_cmp(other).unwrap_or(Ordering::Equal).then_with(|| a.cmp_text(*b))
    });
}

impl SortedSet {
    /// An empty set in the encoding for about `count` members of about `member_len` bytes.
    #[must_use]
    pub fn for_members(count: usize, member_len: usize, limits: &Limits) -> Self {
        if fits_pack(count, member_len, limits) {
            Self::default()
        } else {
            Self::Boxed(Boxed::Table(Box::new(Table::with_capacity(count))))
        }
    }

    /// The members in their encoding, without the expiries.
    #[inline]
    #[must_use]
    pub fn plain(&self) -> &Self {
        match self {
            Self::Boxed(Boxed::Mortal(mortal)) => &mortal.members,
            plain => plain,
        }
    }

    /// Prepares the set for `count` new members.
    #[inline]
    pub fn expect(&mut self, count: usize, limits: &Limits) {
        if let Self::Boxed(Boxed::Mortal(mortal)) = self {
            return mortal.change(|set| set.expect(count, limits));
        }
        if count > limit(limits.zset_max_listpack_entries()).min(LISTPACK_ENTRIES_MAX / 2) {
            self.become_table(count);
        }
    }

    /// Number of members.
    #[inline]
    #[must_use]
    pub fn len(&self) -> usize {
        match self {
            Self::Pack(pack) => pack.len() / 2,
            Self::Boxed(Boxed::Table(table)) => table.len(),
            Self::Boxed(Boxed::Mortal(mortal)) => mortal.members.len(),
        }
    }

    /// Whether the set has no members.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// The member's score.
    #[inline]
    #[must_use]
    pub fn score(&self, member: &[u8]) -> Option<f64> {
        match self {
            Self::Pack(pack) => pack::find(pack, member).map(|(_, score)| score),
            Self::Boxed(Boxed::Table(table)) => table.score(member),
            Self::Boxed(Boxed::Mortal(mortal)) => mortal.members.score(member),
        }
    }

    /// Adds a member with `score`. If the member exists, `change` gets its score and returns the
    /// new one, or `None` to keep it.
    pub fn upsert(
        &mut self,
        member: &[u8],
        score: f64,
        limits: &Limits,
        change: impl FnOnce(f64) -> Option<f64>,
    ) -> Upsert {
        if let Self::Boxed(Boxed::Mortal(mortal)) = self {
            return mortal.add(member, |set| set.upsert(member, score, limits, change));
        }
        if let Self::Pack(pack) = self {
            if let Some((index, before)) = pack::find(pack, member) {
                let Some(after) = change(before) else {
                    return Upsert::Kept;
                };
                pack.remove_range(index, 2);
                pack::insert(pack, member, after);
                return Upsert::Changed;
            }
            if self.len() < limit(limits.zset_max_listpack_entries()).min(LISTPACK_ENTRIES_MAX / 2)
                && member.len() <= limit(limits.zset_max_listpack_value())
                && let Self::Pack(pack) = self
                && pack.has_room_for(member.len() + 2 * SCORE_LEN)
            {
                pack::insert(pack, member, score);
                return Upsert::Added;
            }
        }
        let mut done = Upsert::Added;
        self.become_table(self.len() + 1).upsert(member, score, |before| {
            let after = change(before);
            done = if after.is_some() { Upsert::Changed } else { Upsert::Kept };
            after
        });
        done
    }

    fn become_table(&mut self, count: usize) -> &mut Table {
        if let Self::Pack(pack) = self {
            let mut members = Members::with_capacity(count.max(pack.len() / 2));
            let insert = |(member, score): Element<'_>| {
                (
                    score,
                    members.insert(member.text(&mut itoa::Buffer::new()), score.to_le_bytes()).0,
                )
            };
            let elements = pack::elements(pack).map(insert).collect();
            *self = Self::Boxed(Boxed::Table(Box::new(Table::from_members(members, elements))));
        }
        match self {
            Self::Boxed(Boxed::Table(table)) => table,
            _ => unreachable!("Invariant: it has just become a table"),
        }
    }

    /// Removes a member. Returns whether it existed.
    pub fn remove(&mut self, member: &[u8]) -> bool {
        match self {
            Self::Pack(pack) => match pack::find(pack, member) {
                Some((index, _)) => {
                    pack.remove_range(index, 2);
                    true
                }
                None => false,
            },
            Self::Boxed(Boxed::Table(table)) => table.remove(member),
            Self::Boxed(Boxed::Mortal(mortal)) => {
                mortal.forget(member);
                mortal.members.remove(member)
            }
        }
    }

    /// Removes `count` elements from rank `start` on, all of which must exist.
    pub fn remove_range(&mut self, start: usize, count: usize) {
        match self {
            Self::Pack(pack) => pack.remove_range(2 * start, 2 * count),
            Self::Boxed(Boxed::Table(table)) => table.remove_range(start, count),
            Self::Boxed(Boxed::Mortal(mortal)) => {
                let mut gone = Vec::with_capacity(count);
                mortal.members.visit(start, count, Direction::Ascending, |member, _| {
                    gone.push(member.to_vec());
                });
                gone.iter().for_each(|member| mortal.forget(member));
                mortal.members.remove_range(start, count);
            }
        }
    }

    /// Number of elements before `bound`.
    #[must_use]
    pub fn rank(&self, bound: Bound<'_>) -> usize {
        match self {
            Self::Pack(pack) => pack::rank(pack, bound),
            Self::Boxed(Boxed::Table(table)) => table.rank(bound),
            Self::Boxed(Boxed::Mortal(mortal)) => mortal.members.rank(bound),
        }
    }

    /// The element at this rank.
    #[must_use]
    pub fn get(&self, rank: usize) -> Option<(Entry<'_>, f64)> {
        if rank >= self.len() {
            return None;
        }
        match self {
            Self::Pack(pack) => {
                let mut entries = pack.iter_from(2 * rank);
                Some((entries.next()?, pack::score_of(entries.next()?)))
            }
            Self::Boxed(Boxed::Table(table)) => {
                let (member, score) = table.at(rank);
                Some((Entry::Bytes(member), score))
            }
            Self::Boxed(Boxed::Mortal(mortal)) => mortal.members.get(rank),
        }
    }

    /// Visits `count` elements from rank `start` on in either direction. All of them must exist.
    pub fn visit<'s>(
        &'s self,
        start: usize,
        count: usize,
        direction: Direction,
        mut found: impl FnMut(Entry<'s>, f64),
    ) {
        if count == 0 {
            return;
        }
        match (self.plain(), direction) {
            // What is plain has no expiries.
            (Self::Boxed(Boxed::Mortal(_)), _) => {}
            (Self::Pack(pack), Direction::Ascending) => {
                let mut entries: Iter<'_> = pack.iter_from(2 * start);
                for _ in 0..count {
                    if let (Some(member), Some(score)) = (entries.next(), entries.next()) {
                        found(member, pack::score_of(score));
                    }
                }
            }
            (Self::Pack(pack), Direction::Descending) => {
                let mut entries = pack.iter();
                for _ in 0..2 * (self.len() - 1 - start) {
                    entries.next_back();
                }
                for _ in 0..count {
                    if let (Some(score), Some(member)) = (entries.next_back(), entries.next_back())
                    {
                        found(member, pack::score_of(score));
                    }
                }
            }
            (Self::Boxed(Boxed::Table(table)), Direction::Ascending) => table
                .ascend(start)
                .take(count)
                .for_each(|(member, score)| found(Entry::Bytes(member), score)),
            (Self::Boxed(Boxed::Table(table)), Direction::Descending) => table
                .descend(start)
                .take(count)
                .for_each(|(member, score)| found(Entry::Bytes(member), score)),
        }
    }

    /// Visits all elements in ascending order.
    pub fn for_each<'s>(&'s self, found: impl FnMut(Entry<'s>, f64)) {
        self.visit(0, self.len(), Direction::Ascending, found);
    }

    /// Visits about `count` elements from `cursor` on and returns the next cursor; 0 at the end.
    /// The small encoding is visited whole. A member that is present throughout a scan is visited,
    /// whatever is added or removed meanwhile.
    pub fn scan(&self, cursor: u64, count: usize, mut found: impl FnMut(Entry<'_>, f64)) -> u64 {
        match self.plain() {
            Self::Pack(_) | Self::Boxed(Boxed::Mortal(_)) => {
                self.for_each(found);
                0
            }
            Self::Boxed(Boxed::Table(table)) => table.scan(cursor, count, |member, score| {
                found(Entry::Bytes(member), score);
            }),
        }
    }

    /// The name OBJECT ENCODING gives.
    #[must_use]
    pub fn encoding(&self) -> &'static str {
        match self {
            Self::Pack(_) => "listpack",
            Self::Boxed(Boxed::Table(_)) => "skiplist",
            Self::Boxed(Boxed::Mortal(mortal)) => mortal.members.encoding(),
        }
    }

    /// Feeds the content to `hasher`. Equal content feeds equal bytes, whatever the encoding.
    pub fn digest(&self, hasher: &mut impl std::hash::Hasher) {
        self.for_each(|member, score| {
            // 0 and -0 are the same score.
            let bits = (score + 0.0).to_bits();
            let text = &mut itoa::Buffer::new();
            hasher.write_u64(content_digest(member.text(text), bits));
        });
        hasher.write_usize(self.len());
        if let Self::Boxed(Boxed::Mortal(mortal)) = self {
            mortal.digest_expiries(hasher);
        }
    }

    /// Approximate number of steps that freeing it takes.
    #[must_use]
    pub fn free_effort(&self) -> usize {
        match self {
            Self::Pack(_) => 1,
            Self::Boxed(Boxed::Table(table)) => table.len(),
            Self::Boxed(Boxed::Mortal(mortal)) => {
                mortal.members.free_effort() + mortal.free_effort()
            }
        }
    }

    /// The set that `loader` has collected; `None` if it is incomplete.
    pub(crate) fn loaded(loader: Loader) -> Option<Self> {
        let (table, deadlines) = loader.finish()?;
        let members = Self::Boxed(Boxed::Table(Box::new(table)));
        Some(Self::from_mortal(Mortal::new(members, deadlines)))
    }

    /// Keeps the members for a snapshot, each with its score as f64 LE; `None` in the small encoding.
    pub(crate) fn image(&self) -> Option<MembersImage<SCORE_LEN>> {
        match self {
            Self::Boxed(Boxed::Table(table)) => Some(table.image()),
            Self::Boxed(Boxed::Mortal(mortal)) => {
                Some(mortal.members.image()?.expiring(mortal.deadlines()))
            }
            Self::Pack(_) => None,
        }
    }

    /// Approximate heap bytes.
    #[must_use]
    pub fn memory_len(&self) -> usize {
        match self {
            Self::Pack(pack) => pack.memory_len(),
            Self::Boxed(Boxed::Table(table)) => size_of::<Table>() + table.memory_len(),
            Self::Boxed(Boxed::Mortal(mortal)) => mortal.members.memory_len() + mortal.extra_len(),
        }
    }
}

impl PartialEq for SortedSet {
    fn eq(&self, other: &Self) -> bool {
        let mut equal = self.len() == other.len();
        self.for_each(|member, score| {
            let text = &mut itoa::Buffer::new();
            equal = equal && other.score(member.text(text)) == Some(score);
        });
        equal
    }
}

impl Defrag for SortedSet {
    fn defrag(&mut self, mover: &mut Mover) {
        match self {
            Self::Pack(pack) => pack.defrag(mover),
            Self::Boxed(Boxed::Table(table)) => table.defrag(mover),
            Self::Boxed(Boxed::Mortal(mortal)) => mortal.defrag(mover),
        }
    }
}

#[cfg(test)]
mod tests;
