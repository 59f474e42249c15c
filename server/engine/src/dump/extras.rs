//! Reads the AUX fields that hold what RDB cannot express of a value.
//!
//! In a file they precede the value, and can be as large: they hold the delayed messages of a stream, and repeat
//! each member that expires. So they are freed piece by piece while the value grows.

use std::io::{BufRead, Read};

use super::decode::decode;
use super::form::{Decoded, Fit, Form};
use super::record::{
    AUX_ACTIVE_TIMES, AUX_FEED, AUX_FIELD_EXPIRIES, AUX_MEMBER_EXPIRIES, AUX_STREAM,
};
use super::source::{DumpError, Source, TWICE, capacity};
use super::spool::Spool;
use super::{kind, stream};
use crate::limits::Limits;
use crate::time::{ClockMillis, DateOffset};
use crate::value::Object;
use crate::value::mortal::Perishable;
use crate::value::set::Set;
use crate::value::sorted_set::{Loader, SortedSet};
use crate::value::stream::feed::{Feed, Rule};

const BAD_FIELDS: DumpError = DumpError::Damaged("the field holdfast-field-expiries is not valid");
const BAD_MEMBERS: DumpError =
    DumpError::Damaged("the field holdfast-member-expiries is not valid");

/// The fields that belong to the next value of a snapshot, with their names.
#[derive(Debug, Default)]
pub struct Extras(Vec<(Vec<u8>, Spool)>);

impl Extras {
    /// Whether an AUX field with this name belongs to the next value.
    #[must_use]
    pub fn includes(name: &[u8]) -> bool {
        matches!(
            name,
            AUX_FIELD_EXPIRIES | AUX_MEMBER_EXPIRIES | AUX_ACTIVE_TIMES | AUX_STREAM | AUX_FEED
        )
    }

    /// Reads the content of a field.
    ///
    /// # Errors
    /// If it is truncated or damaged.
    pub fn read<R: Read>(
        &mut self,
        name: Vec<u8>,
        source: &mut Source<R>,
    ) -> Result<(), DumpError> {
        self.0.push((name, source.spool()?));
        Ok(())
    }

    /// Decodes the next value, and moves the fields into it.
    ///
    /// # Errors
    /// Those of [`decode()`], and if a field is damaged or does not belong to this value.
    pub fn decode<R: Read>(
        &mut self,
        kind: u8,
        source: &mut Source<R>,
        fit: Fit<'_>,
    ) -> Result<Decoded, DumpError> {
        let mut fields = std::mem::take(&mut self.0);
        if let [(name, told)] = &mut fields[..]
            && name == AUX_MEMBER_EXPIRIES
        {
            match (kind, fit) {
                (kind::SET, Fit::As(Form::LargeSet)) => {
                    return large_set(source, told).map(Object::Set).map(Decoded::Object);
                }
                (kind::ZSET_2, Fit::As(_)) => {
                    return large_sorted_set(source, told)
                        .map(Object::SortedSet)
                        .map(Decoded::Object);
                }
                _ => {}
            }
        }
        let mut value = decode(kind, source, fit)?;
        for (name, mut told) in fields {
            match &name[..] {
                AUX_FEED => set_feed(&mut value, &read_all(&mut told)?)?,
                _ => complete(&mut value, &name, &mut told, source.offset)?,
            }
        }
        Ok(value)
    }
}

/// Completes a value with any field but [`AUX_FEED`], which no payload of a client may have.
pub(super) fn complete(
    value: &mut Decoded,
    name: &[u8],
    told: &mut dyn BufRead,
    offset: DateOffset,
) -> Result<(), DumpError> {
    const BAD_TIMES: DumpError = DumpError::Damaged("the field holdfast-active-times is not valid");
    match (name, value) {
        (AUX_FIELD_EXPIRIES, Decoded::Object(Object::Hash(hash))) => {
            for expiry in expiries(told, offset, BAD_FIELDS)? {
                let (field, at) = expiry?;
                hash.get(&field, ClockMillis(i64::MIN)).ok_or(BAD_FIELDS)?;
                hash.set_field_expiry(&field, Some(at));
            }
            Ok(())
        }
        (AUX_FIELD_EXPIRIES, _) => Err(BAD_FIELDS),
        (AUX_MEMBER_EXPIRIES, Decoded::Object(Object::Set(set))) => {
            expiries(told, offset, BAD_MEMBERS)?.try_for_each(|expiry| set_expiry(set, expiry))
        }
        (AUX_MEMBER_EXPIRIES, Decoded::Object(Object::SortedSet(set))) => {
            expiries(told, offset, BAD_MEMBERS)?.try_for_each(|expiry| set_expiry(set, expiry))
        }
        (AUX_MEMBER_EXPIRIES, _) => Err(BAD_MEMBERS),
        (AUX_STREAM, Decoded::Object(Object::Stream(stream))) => {
            stream::set_extras(stream, told, offset)
        }
        (AUX_STREAM, _) => Err(stream::BAD_EXTRAS),
        (_, Decoded::Object(Object::Stream(stream))) => {
            stream::set_active_times(stream, &read_all(told)?, offset)
                .then_some(())
                .ok_or(BAD_TIMES)
        }
        _ => Err(BAD_TIMES),
    }
}

fn read_all(told: &mut dyn BufRead) -> Result<Vec<u8>, DumpError> {
    let mut bytes = Vec::new();
    told.read_to_end(&mut bytes)?;
    Ok(bytes)
}

fn set_feed(value: &mut Decoded, told: &[u8]) -> Result<(), DumpError> {
    let (Decoded::Object(Object::Stream(stream)), Some(rule)) = (value, Rule::decode(told)) else {
        return Err(DumpError::Damaged(
            "the field holdfast-feed is not valid, or of a later release",
        ));
    };
    stream.feed = Some(Feed::new(rule));
    Ok(())
}

/// A field or member, and when it expires.
type Expiry = Result<(Vec<u8>, ClockMillis), DumpError>;

/// The expiries in an AUX field. If anything follows them, the last item is `damaged`.
fn expiries(
    told: &mut dyn BufRead,
    offset: DateOffset,
    damaged: DumpError,
) -> Result<impl Iterator<Item = Expiry>, DumpError> {
    let mut source = Source::new(told);
    source.set_dates(offset);
    let mut left = 0..source.length()?;
    let mut damaged = Some(damaged);
    Ok(std::iter::from_fn(move || match left.next() {
        Some(_) => Some(read_expiry(&mut source)),
        None if source.is_at_end() => None,
        None => damaged.take().map(Err),
    }))
}

fn read_expiry(source: &mut Source<impl Read>) -> Expiry {
    let len = source.length()?;
    Ok((source.bytes(len)?, source.time()?))
}

fn set_expiry(set: &mut impl Perishable, expiry: Expiry) -> Result<(), DumpError> {
    let (member, at) = expiry?;
    if !set.has(&member) {
        return Err(BAD_MEMBERS);
    }
    set.set_expiry(&member, Some(at));
    Ok(())
}

/// The expiries of a set are written in the order of its members, so both are read side by side.
fn large_set<R: Read>(source: &mut Source<R>, told: &mut Spool) -> Result<Set, DumpError> {
    let mut expiries = expiries(told, source.offset, BAD_MEMBERS)?.peekable();
    let count = source.length()?;
    let mut set = Set::hashed(capacity(count));
    let limits = Limits::default();
    for _ in 0..count {
        let member = source.string()?;
        if !set.insert(&member, &limits) {
            return Err(TWICE);
        }
        if let Some(Ok((_, at))) =
            expiries.next_if(|next| next.as_ref().is_ok_and(|(name, _)| *name == member))
        {
            set.set_expiry(&member, Some(at));
        }
    }
    expiries.try_for_each(|expiry| set_expiry(&mut set, expiry))?;
    if count == 0 { Err(DumpError::Empty) } else { Ok(set) }
}

/// The expiries of a sorted set come in any order, so their members are stored first, and get their scores later.
fn large_sorted_set<R: Read>(
    source: &mut Source<R>,
    told: &mut Spool,
) -> Result<SortedSet, DumpError> {
    let mut loader = Loader::default();
    for expiry in expiries(told, source.offset, BAD_MEMBERS)? {
        let (member, at) = expiry?;
        loader.set_expiry(&member, at);
    }
    for _ in 0..source.length()? {
        if !loader.set_score(&source.string()?, source.score()?) {
            return Err(TWICE);
        }
    }
    SortedSet::loaded(loader).ok_or(BAD_MEMBERS)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::dump::Sink;

    /// Loads members of one letter each. Those in `expiring` expire at the letter's code.
    fn load(kind: u8, expiring: &[u8], members: &[u8]) -> Option<Vec<Option<i64>>> {
        let mut field = vec![expiring.len() as u8];
        for member in expiring {
            field.extend([1, *member]);
            field.extend(i64::from(*member).to_le_bytes());
        }
        let mut file = Sink::compressing();
        file.string(&field);
        file.len(members.len() as u64);
        for member in members {
            file.string(&[*member]);
            if kind == kind::ZSET_2 {
                file.raw(&1.5f64.to_le_bytes());
            }
        }
        let source = &mut Source::new(&file.bytes[..]);
        let mut extras = Extras::default();
        extras.read(AUX_MEMBER_EXPIRIES.to_vec(), source).unwrap();
        let value = extras.decode(kind, source, Fit::As(Form::LargeSet)).ok()?;
        let expiry_of = |member: &[u8]| match &value {
            Decoded::Object(Object::Set(set)) => set.expiry_of(member),
            Decoded::Object(Object::SortedSet(set)) => set.expiry_of(member),
            other => panic!("{other:?}"),
        };
        Some(members.chunks(1).map(|member| expiry_of(member).map(|at| at.0)).collect())
    }

    #[test]
    fn expiries_come_in_any_order_but_must_name_members() {
        for kind in [kind::SET, kind::ZSET_2] {
            for expiring in [b"ac", b"ca"] {
                assert_eq!(load(kind, expiring, b"abc"), Some(vec![Some(97), None, Some(99)]));
            }
            for members in [&b"bc"[..], b"aba", b"abb", b""] {
                assert_eq!(load(kind, b"a", members), None);
            }
        }
    }
}
