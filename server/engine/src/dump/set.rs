//! Reads sets in RDB's encodings, with and without expiries of their members.

use std::io::Read;

use super::form::{Fit, Form};
use super::source::{DumpError, Source, TWICE, capacity};
use super::{compact, kind};
use crate::time::Date;
use crate::value::intset::IntSet;
use crate::value::listpack::{Entry, Listpack};
use crate::value::mortal::Perishable;
use crate::value::set::Set;
use crate::value::set::filler::Filler;

pub(super) fn set<R: Read>(
    kind: u8,
    source: &mut Source<R>,
    fit: Fit<'_>,
) -> Result<Set, DumpError> {
    if kind == kind::SET_INTSET {
        let numbers = compact::intset(&source.string()?)?;
        let Some(first) = numbers.first() else { return Err(DumpError::Empty) };
        let Fit::By(limits) = fit else { return Ok(Set::Ints(IntSet::of_ascending(&numbers))) };
        return Ok(Set::of_ascending(&numbers, limits).unwrap_or_else(|| {
            let room = &mut itoa::Buffer::new();
            let empty = Set::for_members(room.format(*first).as_bytes(), numbers.len(), limits);
            empty.filled(numbers.iter().copied().map(Entry::Integer), limits)
        }));
    }
    if kind == kind::SET_LISTPACK {
        let packed = source.string()?;
        let entries = compact::listpack_from(source, &packed)?;
        let first = *entries.first().ok_or(DumpError::Empty)?;
        let mut made = set_for(entries.len() as u64, first, fit);
        entries.into_iter().try_for_each(|entry| add_member(&mut made, entry, fit))?;
        return Ok(made.finish());
    }
    let count = source.length()?;
    let mut member = if count > 0 { source.string()? } else { return Err(DumpError::Empty) };
    let mut made = set_for(count, Entry::Bytes(&member), fit);
    add_member(&mut made, Entry::Bytes(&member), fit)?;
    for _ in 1..count {
        add_member(&mut made, Entry::Bytes(source.string_in(&mut member)?), fit)?;
    }
    Ok(made.finish())
}

fn set_for(count: u64, first: Entry<'_>, fit: Fit<'_>) -> Filler {
    Filler::new(match fit {
        Fit::As(Form::SmallSet) => Set::Pack(Listpack::new()),
        Fit::As(_) => Set::hashed(capacity(count)),
        Fit::By(limits) => {
            Set::for_members(first.text(&mut itoa::Buffer::new()), capacity(count), limits)
        }
    })
}

fn add_member(set: &mut Filler, member: Entry<'_>, fit: Fit<'_>) -> Result<(), DumpError> {
    let new = match fit {
        Fit::By(limits) => set.insert(member, limits),
        Fit::As(_) => {
            set.insert_in_place(member).ok_or(DumpError::Damaged("a small set is too large"))?
        }
    };
    if new { Ok(()) } else { Err(TWICE) }
}

/// A member of a set of Redis 8.12.
pub(super) struct Member {
    pub(super) name: Vec<u8>,
    pub(super) expires_on: Option<Date>,
}

/// Reads the members of a set of Redis 8.12. Both of its types begin with the earliest expiry.
pub(super) fn members_with_expiries<R: Read>(
    kind: u8,
    source: &mut Source<R>,
) -> Result<Vec<Member>, DumpError> {
    const BAD_EXPIRY: DumpError = DumpError::Damaged("an expiry of a member is out of range");
    /// Redis keeps an expiry in 48 bits.
    const DATES_END: i64 = 1 << 48;
    let date =
        |ms: Option<i64>| ms.filter(|ms| (0..DATES_END).contains(ms)).map(Date).ok_or(BAD_EXPIRY);
    let earliest = i64::from_le_bytes(source.array()?);
    if kind == kind::SET_METADATA {
        // Each member follows its distance from the earliest expiry plus one, or 0 for none.
        let members = (0..source.length()?).map(|_| {
            let distance = source.length()?.checked_sub(1);
            let expires_on =
                distance.map(|ms| date(earliest.checked_add_unsigned(ms))).transpose()?;
            Ok(Member { name: source.string()?, expires_on })
        });
        return members.collect();
    }
    let packed = source.string()?;
    let entries = compact::listpack_from(source, &packed)?;
    let (pairs, []) = entries.as_chunks::<2>() else {
        return Err(DumpError::Damaged("a member without an expiry"));
    };
    let members = pairs.iter().map(|[name, expiry]| {
        let expires_on = match expiry.integer() {
            Some(0) => None,
            ms => Some(date(ms)?),
        };
        Ok(Member { name: name.to_vec(), expires_on })
    });
    members.collect()
}

/// Decodes a set of Redis 8.12.
pub(super) fn set_with_expiries<R: Read>(
    kind: u8,
    source: &mut Source<R>,
    fit: Fit<'_>,
) -> Result<Set, DumpError> {
    let members = members_with_expiries(kind, source)?;
    let first = members.first().ok_or(DumpError::Empty)?;
    let mut made = set_for(members.len() as u64, Entry::Bytes(&first.name), fit);
    for member in &members {
        add_member(&mut made, Entry::Bytes(&member.name), fit)?;
    }
    let mut set = made.finish();
    for Member { name, expires_on } in members {
        if let Some(date) = expires_on {
            set.set_expiry(&name, Some(source.offset.time(date)));
        }
    }
    Ok(set)
}
