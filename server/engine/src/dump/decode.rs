//! Reads values in RDB's encodings: those of every Redis up to 8.10, and of Valkey 9.2.

use std::io::Read;

use super::compact;
use super::form::{Decoded, Fit, Form};
use super::hash::{hash, hash_with_expiries, template_hash, valkey_hash};
use super::kind::{self, NODE_PACKED, NODE_PLAIN};
use super::source::{DumpError, Source, Writer, capacity, score_of_text};
use crate::limits::Limits;
use crate::value::Object;
use crate::value::list::{End, List, ListForm, NodeLimit};
use crate::value::listpack::{Entry, Listpack};
use crate::value::set::Set;
use crate::value::sorted_set::{Accumulator, SortedSet};

pub(super) const PATH_HASH: DumpError = DumpError::Unsupported("a path hash of Valkey 9.2");

/// Checks that [`decode()`] knows a type, at least by name. After an unknown type the rest of a
/// file cannot be parsed.
///
/// # Errors
/// If the type is unknown.
pub fn known(kind: u8, writer: Writer) -> Result<(), DumpError> {
    /// Opcodes are numbered down from 255 and types up from 0. No type is near this bound yet.
    const MARKS_FROM: u8 = 224;
    let newest = match writer {
        Writer::Redis => kind::TEMPLATE_ARRAY_REF,
        Writer::Valkey => kind::VALKEY_PATH_HASH,
    };
    match kind {
        8 => Err(DumpError::UnknownType(kind)),
        _ if kind <= newest => Ok(()),
        MARKS_FROM.. => Err(DumpError::UnknownMark(kind)),
        _ => Err(DumpError::UnknownType(kind)),
    }
}

/// Decodes a value of an RDB type.
///
/// # Errors
/// If it is truncated, damaged, an empty collection, or of an unsupported type.
pub fn decode<R: Read>(
    kind: u8,
    source: &mut Source<R>,
    fit: Fit<'_>,
) -> Result<Decoded, DumpError> {
    let object = match kind {
        kind::STRING => {
            let text = source.string()?;
            return Ok(match fit {
                Fit::As(Form::RawString) => Decoded::Raw(text),
                Fit::As(Form::Text) => Decoded::Text(text),
                _ => Decoded::String(text),
            });
        }
        kind::LIST | kind::LIST_ZIPLIST | kind::LIST_QUICKLIST | kind::LIST_QUICKLIST_2 => {
            Object::List(list(kind, source, fit)?)
        }
        kind::SET | kind::SET_INTSET | kind::SET_LISTPACK => Object::Set(set(kind, source, fit)?),
        kind::ZSET | kind::ZSET_2 | kind::ZSET_ZIPLIST | kind::ZSET_LISTPACK => {
            Object::SortedSet(sorted_set(kind, source, fit)?)
        }
        kind::HASH | kind::HASH_ZIPMAP | kind::HASH_ZIPLIST | kind::HASH_LISTPACK => {
            Object::Hash(hash(kind, source, fit)?)
        }
        kind::HASH_METADATA_PRE_GA if source.writer() == Writer::Valkey => {
            Object::Hash(valkey_hash(source, fit)?)
        }
        kind::VALKEY_PATH_HASH if source.writer() == Writer::Valkey && !source.is_payload => {
            return Err(PATH_HASH);
        }
        kind::TEMPLATE_LISTPACK..=kind::TEMPLATE_ARRAY_REF if !source.is_payload => {
            Object::Hash(template_hash(kind, source, fit)?)
        }
        kind::HASH_METADATA_PRE_GA..=kind::HASH_LISTPACK_EX => {
            Object::Hash(hash_with_expiries(kind, source, fit)?)
        }
        kind::STREAM | kind::STREAM_2 | kind::STREAM_3 | kind::STREAM_4 | kind::STREAM_5 => {
            Object::Stream(Box::new(super::stream::decode(kind, source)?))
        }
        kind::ARRAY => return Err(DumpError::Unsupported("an array of Redis 8.8")),
        kind::MODULE_PRE_GA | kind::MODULE => {
            return Err(DumpError::Unsupported("a value of a module"));
        }
        _ => return Err(DumpError::UnknownType(kind)),
    };
    Ok(Decoded::Object(object))
}

fn list<R: Read>(kind: u8, source: &mut Source<R>, fit: Fit<'_>) -> Result<List, DumpError> {
    let form = match fit {
        Fit::As(Form::SmallList) => Some(ListForm::Small),
        Fit::As(Form::ListpackList) => Some(ListForm::Listpack),
        Fit::As(_) => Some(ListForm::Quicklist),
        Fit::By(_) => None,
    };
    let limit = match fit {
        Fit::By(limits) => NodeLimit::from(limits),
        Fit::As(_) => NodeLimit::of(-2),
    };
    let mut made = List::default();
    let mut nodes = Vec::<Listpack>::new();
    let mut add = |elements: &[Entry<'_>]| -> Result<(), DumpError> {
        if form.is_some() {
            let mut node = Listpack::new();
            for element in elements {
                let text = element.to_vec();
                if !node.has_room_for(text.len() + 16) {
                    return Err(DumpError::Damaged("a node of a list is too large"));
                }
                node.push_back(&text);
            }
            // As in a list that was pushed, only the last node keeps room to grow.
            if let Some(full) = nodes.last_mut() {
                full.shrink_to_fit();
            }
            nodes.push(node);
            return Ok(());
        }
        let room = &mut itoa::Buffer::new();
        for element in elements {
            let text = element.text(room);
            made.prepare(&[text], limit);
            made.push(End::Right, text, limit);
        }
        Ok(())
    };
    match kind {
        kind::LIST => {
            for _ in 0..source.length()? {
                add(&[Entry::Bytes(&source.string()?)])?;
            }
        }
        kind::LIST_ZIPLIST => add(&compact::ziplist(&source.string()?)?)?,
        kind::LIST_QUICKLIST => {
            for _ in 0..source.length()? {
                add(&compact::ziplist(&source.string()?)?)?;
            }
        }
        _ => {
            for _ in 0..source.length()? {
                match source.length()? {
                    NODE_PLAIN => add(&[Entry::Bytes(&source.string()?)])?,
                    NODE_PACKED => add(&compact::listpack(&source.string()?)?)?,
                    _ => return Err(DumpError::Damaged("an unknown kind of list node")),
                }
            }
        }
    }
    if let Some(form) = form {
        made = List::from_nodes(form, nodes);
    }
    if made.is_empty() { Err(DumpError::Empty) } else { Ok(made) }
}

pub(super) const TWICE: DumpError = DumpError::Damaged("a member occurs twice");

fn set<R: Read>(kind: u8, source: &mut Source<R>, fit: Fit<'_>) -> Result<Set, DumpError> {
    let room = &mut itoa::Buffer::new();
    if kind == kind::SET_INTSET {
        let numbers = compact::intset(&source.string()?)?;
        let Some(first) = numbers.first() else { return Err(DumpError::Empty) };
        if let Fit::By(limits) = fit {
            let mut made = Set::for_members(room.format(*first).as_bytes(), numbers.len(), limits);
            for number in &numbers {
                made.insert(room.format(*number).as_bytes(), limits);
            }
            return Ok(made);
        }
        return Ok(Set::Ints(numbers.into_iter().collect()));
    }
    if kind == kind::SET_LISTPACK {
        let packed = source.string()?;
        let entries = compact::listpack(&packed)?;
        let mut made = set_for(entries.len() as u64, entries.first().copied(), fit)?;
        for entry in entries {
            add_member(&mut made, entry.text(room), fit)?;
        }
        return Ok(made);
    }
    let count = source.length()?;
    let first = if count > 0 { source.string()? } else { return Err(DumpError::Empty) };
    let mut made = set_for(count, Some(Entry::Bytes(&first)), fit)?;
    add_member(&mut made, &first, fit)?;
    for _ in 1..count {
        add_member(&mut made, &source.string()?, fit)?;
    }
    Ok(made)
}

fn set_for(count: u64, first: Option<Entry<'_>>, fit: Fit<'_>) -> Result<Set, DumpError> {
    let Some(first) = first else { return Err(DumpError::Empty) };
    Ok(match fit {
        Fit::As(Form::SmallSet) => Set::Pack(Listpack::new()),
        Fit::As(_) => Set::hashed(capacity(count)),
        Fit::By(limits) => {
            Set::for_members(first.text(&mut itoa::Buffer::new()), capacity(count), limits)
        }
    })
}

fn add_member(set: &mut Set, member: &[u8], fit: Fit<'_>) -> Result<(), DumpError> {
    let new = match (&mut *set, fit) {
        (Set::Pack(pack), Fit::As(_)) => {
            if !pack.has_room_for(member.len() + 16) {
                return Err(DumpError::Damaged("a small set is too large"));
            }
            let new = pack.find(&crate::value::listpack::Packed::new(member), 0, 1).is_none();
            pack.push_back(member);
            new
        }
        (set, Fit::By(limits)) => set.insert(member, limits),
        (set, Fit::As(_)) => set.insert(member, &Limits::default()),
    };
    if new { Ok(()) } else { Err(TWICE) }
}

fn sorted_set<R: Read>(
    kind: u8,
    source: &mut Source<R>,
    fit: Fit<'_>,
) -> Result<SortedSet, DumpError> {
    let mut made = Accumulator::default();
    let mut add = |member: Entry<'_>, score: f64| {
        let before = made.len();
        made.merge(member, score, |kept| kept);
        if made.len() == before { Err(TWICE) } else { Ok(()) }
    };
    match kind {
        kind::ZSET | kind::ZSET_2 => {
            for _ in 0..source.length()? {
                let member = source.string()?;
                let score =
                    if kind == kind::ZSET { source.old_score()? } else { source.score()? };
                add(Entry::Bytes(&member), score)?;
            }
        }
        _ => {
            let packed = source.string()?;
            let entries = if kind == kind::ZSET_ZIPLIST {
                compact::ziplist(&packed)?
            } else {
                compact::listpack(&packed)?
            };
            let (pairs, []) = entries.as_chunks::<2>() else {
                return Err(DumpError::Damaged("a member without a score"));
            };
            for [member, score] in pairs {
                let score = match score {
                    Entry::Integer(number) => *number as f64,
                    Entry::Bytes(text) => score_of_text(text)?,
                };
                add(*member, score)?;
            }
        }
    }
    if made.is_empty() {
        return Err(DumpError::Empty);
    }
    Ok(match fit {
        Fit::By(limits) => made.finish(limits),
        Fit::As(_) if matches!(kind, kind::ZSET_LISTPACK | kind::ZSET_ZIPLIST) => {
            made.finish_compact()
        }
        Fit::As(_) => made.finish_large(),
    })
}
