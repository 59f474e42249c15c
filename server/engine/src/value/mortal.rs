//! Sets and sorted sets some of whose members expire.
//!
//! A collection without such members has none of this. The members that have expired stay stored
//! until [`Perishable::remove_expired`]; every command that changes the collection begins with it.

use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::Relaxed;

use holdfast_alloc::defrag::{Defrag, Mover};

use super::deadlines::Deadlines;
use super::members::{content_digest, hash_of};
use crate::time::ClockMillis;

static IS_USED: AtomicBool = AtomicBool::new(false);

/// Whether any member in this process has ever had an expiry. Until then, no write looks for expired ones.
#[inline]
pub(crate) fn is_used() -> bool {
    IS_USED.load(Relaxed)
}

/// A collection with the expiries of its members.
///
/// A member has a number: its handle in the large encoding, its hash in a small one, where no other
/// member may have the same hash if it expires.
#[derive(Debug, Clone)]
pub struct Mortal<T> {
    pub(super) members: T,
    deadlines: Deadlines,
    /// Whether `deadlines` has the numbers of the large encoding.
    has_handles: bool,
}

impl<T: Perishable> Mortal<T> {
    pub(super) fn new(members: T, deadlines: Deadlines) -> Box<Self> {
        if !is_used() {
            IS_USED.store(true, Relaxed);
        }
        Box::new(Self { has_handles: members.is_large(), members, deadlines })
    }

    pub(super) fn deadlines(&self) -> &Deadlines {
        &self.deadlines
    }

    /// Changes the members in a way that may change their encoding.
    pub(super) fn change<R>(&mut self, work: impl FnOnce(&mut T) -> R) -> R {
        let result = work(&mut self.members);
        if !self.has_handles && self.members.is_large() {
            self.renumber();
        }
        result
    }

    /// [`Mortal::change`] for adding this member.
    pub(super) fn add<R>(&mut self, member: &[u8], work: impl FnOnce(&mut T) -> R) -> R {
        if !self.has_handles
            && self.deadlines.get(hash_of(member)).is_some()
            && !self.members.has(member)
        {
            self.enlarge();
        }
        self.change(work)
    }

    /// Forgets the expiry of a member that is about to be removed.
    pub(super) fn forget(&mut self, member: &[u8]) {
        if let Some(number) = self.members.number_of(member) {
            self.deadlines.remove(number);
        }
    }

    /// Changes the members to the large encoding.
    fn enlarge(&mut self) {
        self.members.enlarge();
        self.renumber();
    }

    /// Replaces the hashes by handles, after the members have got the large encoding.
    #[cold]
    fn renumber(&mut self) {
        let hashes = std::mem::take(&mut self.deadlines);
        let deadlines = &mut self.deadlines;
        self.members.each_numbered(|number, member| {
            if let Some(at) = hashes.get(hash_of(member)) {
                deadlines.set(number, at);
            }
        });
        self.has_handles = true;
    }

    fn set(&mut self, member: &[u8], at: Option<ClockMillis>) {
        let Some(at) = at else { return self.forget(member) };
        let Some(mut number) = self.members.number_of(member) else { return };
        if !self.has_handles {
            let mut same = 0;
            self.members.each_numbered(|other, _| same += usize::from(other == number));
            if same > 1 {
                self.enlarge();
                number = self.members.number_of(member).unwrap_or(number);
            }
        }
        self.deadlines.set(number, at);
    }

    /// Calls `found` with each member that expires.
    fn each_expiry(&self, mut found: impl FnMut(&[u8], ClockMillis)) {
        self.members.each_numbered(|number, member| {
            if let Some(at) = self.deadlines.get(number) {
                found(member, at);
            }
        });
    }

    fn remove_expired(
        &mut self,
        now: ClockMillis,
        most: usize,
        names: Option<&mut Vec<Vec<u8>>>,
    ) -> usize {
        let mut numbers = self.deadlines.take_due(now, most);
        let count = numbers.len();
        if self.has_handles {
            if let Some(names) = names {
                names.extend(numbers.iter().map(|number| self.members.member_of(*number).to_vec()));
            }
            self.members.remove_numbered(numbers);
            return count;
        }
        numbers.sort_unstable();
        let mut gone: Vec<Vec<u8>> = Vec::with_capacity(count);
        self.members.each_numbered(|number, member| {
            if numbers.binary_search(&number).is_ok() {
                gone.push(member.to_vec());
            }
        });
        gone.iter().for_each(|member| {
            self.members.take(member);
        });
        if let Some(names) = names {
            names.append(&mut gone);
        }
        count
    }

    /// Approximate number of steps that freeing the expiries takes.
    pub(super) fn free_effort(&self) -> usize {
        self.deadlines.len() / 64
    }

    /// Approximate heap bytes besides those of the members.
    pub(super) fn extra_len(&self) -> usize {
        size_of::<Self>() + self.deadlines.memory_len()
    }

    /// Feeds the expiries to `hasher`.
    pub(super) fn digest_expiries(&self, hasher: &mut impl std::hash::Hasher) {
        let mut sum = 0u64;
        self.each_expiry(|member, at| {
            sum = sum.wrapping_add(content_digest(member, at.0 as u64));
        });
        hasher.write_u64(sum);
    }
}

/// A collection whose members can expire.
pub trait Perishable: Sized + Default + Clone {
    /// Puts a collection into its variant with expiries.
    fn from_mortal(mortal: Box<Mortal<Self>>) -> Self;

    /// The expiries with the members, if any member expires.
    fn mortal(&self) -> Option<&Mortal<Self>>;

    /// As [`Perishable::mortal`], for changing them.
    fn mortal_mut(&mut self) -> Option<&mut Mortal<Self>>;

    /// Whether `member` is stored.
    fn has(&self, member: &[u8]) -> bool;

    /// Number of members.
    fn count(&self) -> usize;

    /// Removes a member with its expiry. Returns whether it was stored.
    fn take(&mut self, member: &[u8]) -> bool;

    /// Whether the encoding is the large one, whose members have handles.
    fn is_large(&self) -> bool;

    /// Changes the encoding to the large one.
    fn enlarge(&mut self);

    /// The number of a stored member; see [`Mortal`].
    fn number_of(&self, member: &[u8]) -> Option<u32>;

    /// Calls `found` with the number and the bytes of each member.
    fn each_numbered(&self, found: impl FnMut(u32, &[u8]));

    /// Removes the members with these numbers. The encoding must be the large one.
    fn remove_numbered(&mut self, numbers: Vec<u32>);

    /// The member with this number. The encoding must be the large one.
    fn member_of(&self, number: u32) -> &[u8];

    /// Where the member with this number is in the collection's order. The encoding must be the large one.
    fn index_of(&self, number: u32) -> usize;

    /// The indices of the members that have expired at `now`, ascending. The encoding must be the large one.
    fn expired_indices(&self, now: ClockMillis) -> Vec<usize> {
        let Some(Mortal { members, deadlines, .. }) = self.mortal() else { return Vec::new() };
        let mut indices: Vec<_> =
            deadlines.due_numbers(now).map(|number| members.index_of(number)).collect();
        indices.sort_unstable();
        indices
    }

    /// Whether members expire, and the encoding is the large one.
    fn is_large_and_mortal(&self) -> bool {
        self.mortal().is_some_and(|mortal| mortal.has_handles)
    }

    /// Whether every member has expired at `now`.
    fn is_emptied(&self, now: ClockMillis) -> bool {
        self.mortal().is_some()
            && self.expiring_len() == self.count()
            && self.expired_len(now) == self.count()
    }

    /// When `member` expires.
    fn expiry_of(&self, member: &[u8]) -> Option<ClockMillis> {
        let mortal = self.mortal()?;
        mortal.deadlines.get(mortal.members.number_of(member)?)
    }

    /// Whether `member` has expired at `now` and is still stored.
    #[inline]
    fn has_expired(&self, member: &[u8], now: ClockMillis) -> bool {
        self.mortal().is_some() && self.expiry_of(member).is_some_and(|at| at <= now)
    }

    /// Number of members that expire.
    fn expiring_len(&self) -> usize {
        self.mortal().map_or(0, |mortal| mortal.deadlines.len())
    }

    /// Calls `found` with each member that expires.
    fn each_expiry(&self, found: impl FnMut(&[u8], ClockMillis)) {
        if let Some(mortal) = self.mortal() {
            mortal.each_expiry(found);
        }
    }

    /// A time before which no member expires; `None` if none does.
    #[inline]
    fn first_expiry(&self) -> Option<ClockMillis> {
        self.mortal()?.deadlines.first()
    }

    /// Number of members that have expired at `now` and are still stored.
    #[inline]
    fn expired_len(&self, now: ClockMillis) -> usize {
        self.mortal().map_or(0, |mortal| mortal.deadlines.due_len(now))
    }

    /// Sets or clears the expiry of a member, which must exist.
    fn set_expiry(&mut self, member: &[u8], at: Option<ClockMillis>) {
        if at.is_some() && self.mortal().is_none() {
            *self = Self::from_mortal(Mortal::new(std::mem::take(self), Deadlines::default()));
        }
        if let Some(mortal) = self.mortal_mut() {
            mortal.set(member, at);
        }
        self.forget_expiries();
    }

    /// Gives each member of a collection without expiries the one that `expiry_of` returns. O(N) in every encoding.
    fn set_expiries(&mut self, expiry_of: impl Fn(&[u8]) -> Option<ClockMillis>) {
        if !self.is_large() {
            let mut numbers = Vec::with_capacity(self.count());
            self.each_numbered(|number, _| numbers.push(number));
            numbers.sort_unstable();
            if numbers.array_windows().any(|[one, next]| one == next) {
                self.enlarge();
            }
        }
        let mut deadlines = Deadlines::default();
        self.each_numbered(|number, member| {
            if let Some(at) = expiry_of(member) {
                deadlines.set(number, at);
            }
        });
        if deadlines.len() > 0 {
            *self = Self::from_mortal(Mortal::new(std::mem::take(self), deadlines));
        }
    }

    /// Removes members that have expired at `now`: all, or about `most` of the earliest. Returns
    /// their number, and appends them to `names`.
    fn remove_expired(
        &mut self,
        now: ClockMillis,
        most: usize,
        names: Option<&mut Vec<Vec<u8>>>,
    ) -> usize {
        let removed = self.mortal_mut().map_or(0, |mortal| mortal.remove_expired(now, most, names));
        self.forget_expiries();
        removed
    }

    /// Becomes an ordinary collection again if no member expires any more.
    fn forget_expiries(&mut self) {
        let members = match self.mortal_mut() {
            Some(mortal) if mortal.deadlines.len() == 0 => std::mem::take(&mut mortal.members),
            _ => return,
        };
        *self = members;
    }
}

impl<T: Defrag> Defrag for Mortal<T> {
    fn defrag(&mut self, mover: &mut Mover) {
        self.members.defrag(mover);
    }
}
