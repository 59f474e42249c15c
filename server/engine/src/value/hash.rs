//! Hashes: fields with values, each optionally with its own expiry.
//!
//! A small hash is one [`Listpack`] with alternating fields and values, or only the values if others
//! have the same fields (`shaped`); a large one is a [`Table`]. All keep the order of insertion, except that a removal from a table moves the last field to the
//! free place. So the order depends only on the commands that ran. A hash that has ever had an
//! expiring field also has [`Expiries`]. Every read takes the current time, and an expired field is
//! absent even if it is still stored.
//!
//! A hash never removes expired fields by itself: writers call [`Hash::remove_expired`] first.

mod expiries;
mod field_set;
mod setting;
mod shaped;
mod table;

pub use expiries::Expiries;
pub use field_set::FieldSet;
use shaped::Shaped;
pub(crate) use table::Pair;
pub use table::Table;

use holdfast_alloc::defrag::{Defrag, Mover};

use crate::limits::Limits;
use crate::time::{ClockMillis, Date};
use crate::value::listpack::{Entry, LISTPACK_ENTRIES_MAX, Listpack, Packed};
use crate::value::search::SearchStep;
use crate::value::seen::Seen;

/// The latest expiry that commands give a field: 46 bits, as in Redis.
pub const FIELD_EXPIRY_MAX: Date = Date((1 << 46) - 1);

/// Fields with values.
#[derive(Debug, Clone)]
pub struct Hash(Form);

/// A small hash without expiries is stored in the object itself. Everything else is behind a
/// pointer, so that small hashes do not pay for it.
#[derive(Debug, Clone)]
enum Form {
    Compact(Listpack),
    Boxed(Boxed),
}

/// Apart from [`Form`], which has no room for a third tag.
#[derive(Debug, Clone)]
enum Boxed {
    Shaped(Shaped),
    Rich(Box<Rich>),
}

#[derive(Debug, Clone, Default)]
struct Rich {
    fields: Fields,
    expiries: Expiries,
}

#[derive(Debug, Clone)]
enum Fields {
    Compact(Listpack),
    Table(Table),
}

impl Default for Fields {
    fn default() -> Self {
        Self::Compact(Listpack::new())
    }
}

/// What happens to a field's expiry when its value is set.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum FieldExpiry {
    /// HSET removes it.
    Dropped,
    /// HINCRBY keeps it.
    Kept,
}

/// Thresholds of the compact encoding.
#[derive(Debug, Clone, Copy)]
pub struct HashLimits {
    /// Maximum number of fields.
    pub entries: usize,
    /// Longest field or value, in bytes.
    pub value_len: usize,
}

impl From<&Limits> for HashLimits {
    fn from(limits: &Limits) -> Self {
        Self {
            entries: usize::try_from(limits.hash_max_listpack_entries())
                .map_or(0, |entries| entries.min(LISTPACK_ENTRIES_MAX / 2)),
            value_len: usize::try_from(limits.hash_max_listpack_value()).unwrap_or(0),
        }
    }
}

impl Default for Hash {
    fn default() -> Self {
        Self(Form::Compact(Listpack::new()))
    }
}

enum FieldsRef<'a> {
    Compact(&'a Listpack),
    Shaped(&'a Shaped),
    Table(&'a Table),
}

impl Hash {
    /// Where its content is in memory, for prefetching.
    #[inline]
    pub(crate) fn address(&self) -> *const u8 {
        match &self.0 {
            Form::Compact(pack) => pack.address(),
            Form::Boxed(Boxed::Shaped(shaped)) => shaped.address(),
            Form::Boxed(Boxed::Rich(rich)) => std::ptr::from_ref(&**rich).cast(),
        }
    }

    /// Gives `add` the addresses that a search for `field` will read in this step, if this hash has
    /// a table.
    #[inline]
    pub(crate) fn prefetch(&self, field: &[u8], step: SearchStep, add: impl FnMut(*const u8)) {
        if let FieldsRef::Table(table) = self.fields() {
            table.prefetch(field, step, add);
        }
    }

    #[inline]
    fn fields(&self) -> FieldsRef<'_> {
        match &self.0 {
            Form::Compact(pack) => FieldsRef::Compact(pack),
            Form::Boxed(Boxed::Shaped(shaped)) => FieldsRef::Shaped(shaped),
            Form::Boxed(Boxed::Rich(rich)) => match &rich.fields {
                Fields::Compact(pack) => FieldsRef::Compact(pack),
                Fields::Table(table) => FieldsRef::Table(table),
            },
        }
    }

    /// A hash in the small encoding, from alternating fields and values.
    #[must_use]
    pub fn compact(pack: Listpack) -> Self {
        match Shaped::new(pack.iter().map(Packed::from)) {
            Some(shaped) => Self(Form::Boxed(Boxed::Shaped(shaped))),
            None => Self(Form::Compact(pack)),
        }
    }

    /// [`Hash::compact`] for entries that are not yet packed. `None` if a field occurs twice, or if they might not fit the
    /// format.
    pub(crate) fn of_entries(entries: &[Entry<'_>]) -> Option<Self> {
        let packed = entries.iter().map(|entry| Packed::from(*entry));
        if let Some(shaped) = Shaped::new(packed.clone()) {
            return Some(Self(Form::Boxed(Boxed::Shaped(shaped))));
        }
        let pack = Listpack::of(packed.clone())?;
        let mut seen = Seen::new();
        let is_first = |(index, field): (usize, Packed<'_>)| {
            seen.is_surely_new(field.entry()) || pack.find(&field, 0, 2) == Some(index)
        };
        let are_distinct = packed.enumerate().step_by(2).all(is_first);
        are_distinct.then_some(Self(Form::Compact(pack)))
    }

    /// The same hash. A small one shares the names of its fields with others if it can.
    #[must_use]
    pub fn with_shared_names(self) -> Self {
        match self.0 {
            Form::Compact(pack) => Self::compact(pack),
            form => Self(form),
        }
    }

    /// A hash in the large encoding.
    #[must_use]
    pub fn large(table: Table) -> Self {
        let fields = Fields::Table(table);
        Self(Form::Boxed(Boxed::Rich(Box::new(Rich { fields, expiries: Expiries::default() }))))
    }

    /// The expiries of the fields, if any field has one.
    #[inline]
    #[must_use]
    pub fn expiries(&self) -> Option<&Expiries> {
        match &self.0 {
            Form::Compact(_) | Form::Boxed(Boxed::Shaped(_)) => None,
            Form::Boxed(Boxed::Rich(rich)) => (!rich.expiries.is_empty()).then_some(&rich.expiries),
        }
    }

    /// Gives the hash its own names, so that they can change.
    #[inline]
    fn unshare(&mut self) {
        if let Form::Boxed(Boxed::Shaped(shaped)) = &self.0 {
            self.0 = Form::Compact(shaped.to_listpack());
        }
    }

    fn rich(&mut self) -> &mut Rich {
        self.unshare();
        if let Form::Compact(pack) = &mut self.0 {
            let fields = Fields::Compact(std::mem::take(pack));
            self.0 =
                Form::Boxed(Boxed::Rich(Box::new(Rich { fields, expiries: Expiries::default() })));
        }
        match &mut self.0 {
            Form::Boxed(Boxed::Rich(rich)) => rich,
            Form::Compact(_) | Form::Boxed(Boxed::Shaped(_)) => {
                unreachable!("Invariant: the form was just changed")
            }
        }
    }

    /// The name OBJECT ENCODING gives. `listpackex`, a small hash with expiries, is Redis 7.4's.
    #[must_use]
    pub fn encoding(&self) -> &'static str {
        match self.fields() {
            FieldsRef::Table(_) => "hashtable",
            FieldsRef::Compact(_) if self.expiries().is_some() => "listpackex",
            FieldsRef::Compact(_) | FieldsRef::Shaped(_) => "listpack",
        }
    }

    /// Number of stored fields, including expired ones that are not removed yet.
    #[inline]
    #[must_use]
    pub fn stored_len(&self) -> usize {
        match self.fields() {
            FieldsRef::Compact(pack) => pack.len() / 2,
            FieldsRef::Shaped(shaped) => shaped.len(),
            FieldsRef::Table(table) => table.len(),
        }
    }

    /// Number of fields that have not expired.
    #[inline]
    #[must_use]
    pub fn len(&self, now: ClockMillis) -> usize {
        let expired = self.expiries().map_or(0, |expiries| expiries.due_count(now));
        self.stored_len() - expired
    }

    /// Whether all fields have expired.
    #[must_use]
    pub fn is_empty(&self, now: ClockMillis) -> bool {
        self.len(now) == 0
    }

    /// When a live field expires; `None` if it does not expire or does not exist.
    #[must_use]
    pub fn field_expiry(&self, field: &[u8]) -> Option<ClockMillis> {
        self.expiries()?.of(field)
    }

    #[inline]
    fn is_field_expired(&self, field: &[u8], now: ClockMillis) -> bool {
        let due = self.expiries().filter(|expiries| expiries.is_due(now));
        due.is_some_and(|expiries| expiries.of(field).is_some_and(|at| at <= now))
    }

    /// The value of a live field.
    #[inline]
    #[must_use]
    pub fn get(&self, field: &[u8], now: ClockMillis) -> Option<Entry<'_>> {
        if self.is_field_expired(field, now) {
            return None;
        }
        match self.fields() {
            FieldsRef::Compact(pack) => Some(pack.find_pair(&Packed::new(field))?.1),
            FieldsRef::Shaped(shaped) => shaped.value(shaped.find(field)?),
            FieldsRef::Table(table) => table.get(field).map(Entry::Bytes),
        }
    }

    /// Calls `found` with every live field and its value, in order.
    pub fn each(&self, now: ClockMillis, mut found: impl FnMut(Entry<'_>, Entry<'_>)) {
        let expired = self.expiries().filter(|expiries| expiries.due_count(now) > 0);
        let is_live = |field: Entry<'_>| match expired {
            None => true,
            Some(expiries) => {
                expiries.of(field.text(&mut itoa::Buffer::new())).is_none_or(|at| at > now)
            }
        };
        self.each_stored(|field, value| {
            if is_live(field) {
                found(field, value);
            }
        });
    }

    /// Whether the hash is in the small encoding, so that access by place walks it.
    #[must_use]
    pub fn is_compact(&self) -> bool {
        !matches!(self.fields(), FieldsRef::Table(_))
    }

    /// Every stored field with its value, in the order of places; `None` in a small encoding.
    pub(crate) fn pairs(&self) -> Option<&[Pair]> {
        if let FieldsRef::Table(table) = self.fields() { Some(table.pairs()) } else { None }
    }

    /// Calls `found` with every stored field, expired or not, in the order of places.
    pub fn each_stored<'h>(&'h self, mut found: impl FnMut(Entry<'h>, Entry<'h>)) {
        match self.fields() {
            FieldsRef::Compact(pack) => {
                let mut entries = pack.iter();
                while let (Some(field), Some(value)) = (entries.next(), entries.next()) {
                    found(field, value);
                }
            }
            FieldsRef::Shaped(shaped) => {
                shaped.iter().for_each(|(field, value)| found(field, value));
            }
            FieldsRef::Table(table) => table
                .iter()
                .for_each(|(field, value)| found(Entry::Bytes(field), Entry::Bytes(value))),
        }
    }

    /// Visits about `count` fields from `cursor` on and returns the next cursor; 0 at the end.
    ///
    /// The walk goes from the last place to the first, and the cursor is the number of places not
    /// yet visited. A removal moves the last field to an earlier place. So a field never moves from
    /// the unvisited places to the visited ones, and no field is missed. A compact hash is visited
    /// whole.
    pub fn scan(
        &self,
        cursor: u64,
        count: usize,
        now: ClockMillis,
        mut found: impl FnMut(Entry<'_>, Entry<'_>),
    ) -> u64 {
        let FieldsRef::Table(table) = self.fields() else {
            self.each(now, found);
            return 0;
        };
        let end = match usize::try_from(cursor) {
            Ok(0) | Err(_) => table.len(),
            Ok(places) => places.min(table.len()),
        };
        let start = end.saturating_sub(count.max(1));
        for index in (start..end).rev() {
            if let Some((field, value)) = table.at(index)
                && !self.is_field_expired(field, now)
            {
                found(Entry::Bytes(field), Entry::Bytes(value));
            }
        }
        start as u64
    }

    /// The field and value at a place below [`Hash::stored_len`], if it is live.
    #[must_use]
    pub fn at(&self, place: usize, now: ClockMillis) -> Option<(Entry<'_>, Entry<'_>)> {
        let (field, value) = match self.fields() {
            FieldsRef::Compact(pack) => {
                let mut entries = pack.iter_from(place * 2);
                (entries.next()?, entries.next()?)
            }
            FieldsRef::Shaped(shaped) => shaped.iter().nth(place)?,
            FieldsRef::Table(table) => {
                let (field, value) = table.at(place)?;
                (Entry::Bytes(field), Entry::Bytes(value))
            }
        };
        let live = self.expiries().is_none()
            || !self.is_field_expired(field.text(&mut itoa::Buffer::new()), now);
        live.then_some((field, value))
    }

    /// Removes a field with its expiry. Returns whether it existed.
    pub fn remove(&mut self, field: &[u8]) -> bool {
        if let Form::Boxed(Boxed::Rich(rich)) = &mut self.0 {
            rich.expiries.set(field, None);
        }
        if let Form::Boxed(Boxed::Shaped(shaped)) = &self.0
            && shaped.find(field).is_none()
        {
            return false;
        }
        self.unshare();
        let pack = match &mut self.0 {
            Form::Compact(pack) => pack,
            Form::Boxed(Boxed::Shaped(_)) => unreachable!("Invariant: the hash has its own names"),
            Form::Boxed(Boxed::Rich(rich)) => match &mut rich.fields {
                Fields::Compact(pack) => pack,
                Fields::Table(table) => return table.remove(field),
            },
        };
        match pack.find(&Packed::new(field), 0, 2) {
            Some(index) => {
                pack.remove_range(index, 2);
                true
            }
            None => false,
        }
    }

    /// Removes at most `limit` fields that have expired at `now`, the earliest first. Returns their
    /// number, and appends them to `names`.
    #[inline]
    pub fn remove_expired(
        &mut self,
        now: ClockMillis,
        limit: usize,
        mut names: Option<&mut Vec<Vec<u8>>>,
    ) -> usize {
        if self.expiries().is_none_or(|expiries| !expiries.is_due(now)) {
            return 0;
        }
        let mut removed = 0;
        while removed < limit
            && let Some(field) = self.rich().expiries.first_due(now)
        {
            self.remove(&field);
            if let Some(names) = &mut names {
                names.push(field.to_vec());
            }
            removed += 1;
        }
        removed
    }

    /// Sets or clears the expiry of a field, which must exist.
    pub fn set_field_expiry(&mut self, field: &[u8], at: Option<ClockMillis>) {
        if at.is_none() && self.expiries().is_none() {
            return;
        }
        self.rich().expiries.set(field, at);
    }

    /// The key's own expiry, given the record's.
    ///
    /// They can differ only while every field has an expiry. The record then expires no later than
    /// the last field. So a hash without live fields is an expired key, and no caller has to look
    /// inside.
    #[must_use]
    pub fn own_expiry(&self, in_record: Option<ClockMillis>) -> Option<ClockMillis> {
        match &self.0 {
            Form::Compact(_) | Form::Boxed(Boxed::Shaped(_)) => in_record,
            Form::Boxed(Boxed::Rich(rich)) => rich.expiries.own_expiry(in_record),
        }
    }

    /// Stores the key's own expiry and returns the expiry that its record must have. Must be called
    /// whenever the expiry of the key or of a field has changed, and after fields were added or
    /// removed.
    #[must_use]
    pub fn settle_expiry(&mut self, own: Option<ClockMillis>) -> Option<ClockMillis> {
        let stored = self.stored_len();
        match &mut self.0 {
            Form::Compact(_) | Form::Boxed(Boxed::Shaped(_)) => own,
            Form::Boxed(Boxed::Rich(rich)) => rich.expiries.settle(own, stored),
        }
    }

    /// Whether the record's expiry may differ from the key's own.
    #[inline]
    #[must_use]
    pub fn may_shadow_expiry(&self) -> bool {
        matches!(&self.0, Form::Boxed(Boxed::Rich(rich)) if rich.expiries.is_in_use())
    }

    /// Feeds the content to `hasher`. Equal content feeds equal bytes, whatever the encoding and
    /// the order.
    pub fn digest(&self, hasher: &mut impl std::hash::Hasher) {
        use std::hash::{BuildHasher, Hasher};
        let mut sum = 0u64;
        self.each(ClockMillis(i64::MIN), |field, value| {
            let mut pair = foldhash::fast::FixedState::default().build_hasher();
            let mut room = itoa::Buffer::new();
            let field = field.text(&mut room);
            pair.write_usize(field.len());
            pair.write(field);
            pair.write(value.text(&mut itoa::Buffer::new()));
            pair.write_i64(self.field_expiry(field).map_or(-1, |at| at.0));
            sum = sum.wrapping_add(pair.finish());
        });
        hasher.write_usize(self.stored_len());
        hasher.write_u64(sum);
    }

    /// Approximate number of steps that freeing it takes.
    #[must_use]
    pub fn free_effort(&self) -> usize {
        let fields = match self.fields() {
            FieldsRef::Compact(_) | FieldsRef::Shaped(_) => 1,
            FieldsRef::Table(table) => table.len(),
        };
        fields + self.expiries().map_or(0, Expiries::len)
    }

    /// Approximate heap bytes.
    #[must_use]
    pub fn memory_len(&self) -> usize {
        let fields = match self.fields() {
            FieldsRef::Compact(pack) => pack.memory_len(),
            FieldsRef::Shaped(shaped) => shaped.memory_len(),
            FieldsRef::Table(table) => table.memory_len(),
        };
        match &self.0 {
            Form::Compact(_) | Form::Boxed(Boxed::Shaped(_)) => fields,
            Form::Boxed(Boxed::Rich(rich)) => {
                fields + size_of::<Rich>() + rich.expiries.memory_len()
            }
        }
    }
}

impl PartialEq for Hash {
    fn eq(&self, other: &Self) -> bool {
        let always = ClockMillis(i64::MIN);
        let mut equal = self.stored_len() == other.stored_len();
        self.each(always, |field, value| {
            let (mut room, mut value_room) = (itoa::Buffer::new(), itoa::Buffer::new());
            let (field, value) = (field.text(&mut room), value.text(&mut value_room));
            equal &= other
                .get(field, always)
                .is_some_and(|found| found.text(&mut itoa::Buffer::new()) == value)
                && self.field_expiry(field) == other.field_expiry(field);
        });
        equal
    }
}

impl Defrag for Hash {
    fn defrag(&mut self, mover: &mut Mover) {
        match &mut self.0 {
            Form::Compact(pack) => pack.defrag(mover),
            Form::Boxed(Boxed::Shaped(shaped)) => shaped.defrag(mover),
            Form::Boxed(Boxed::Rich(rich)) => rich.defrag(mover),
        }
    }
}

impl Defrag for Rich {
    fn defrag(&mut self, mover: &mut Mover) {
        match &mut self.fields {
            Fields::Compact(pack) => pack.defrag(mover),
            Fields::Table(table) => table.defrag(mover),
        }
    }
}

#[cfg(test)]
mod tests;
