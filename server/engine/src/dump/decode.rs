//! Reads values in RDB's encodings: those of every Redis up to 8.12, and of Valkey 9.2.

use std::io::Read;

use super::compact;
use super::form::{Decoded, Fit, Form};
use super::hash::{hash, hash_with_expiries, template_hash, valkey_hash};
use super::kind::{self, NODE_PACKED, NODE_PLAIN};
use super::set::{set, set_with_expiries};
use super::source::{DumpError, Source, TWICE, Writer, score_of_text};
use crate::collections::ordered_map;
use crate::value::Object;
use crate::value::list::{End, List, ListForm, NodeLimit};
use crate::value::listpack::{Entry, Listpack};
use crate::value::sorted_set::SortedSet;
use crate::value::sorted_set::accumulator::Accumulator;

pub(super) const PATH_HASH: DumpError = DumpError::Unsupported("a path hash of Valkey 9.2");
pub(super) const BITMAP: DumpError = DumpError::Unsupported("a compressed bitmap of Redis 8.12");

/// Checks that [`decode()`] knows a type, at least by name. After an unknown type the rest of a
/// file cannot be parsed.
///
/// # Errors
/// If the type is unknown.
pub fn known(kind: u8, writer: Writer) -> Result<(), DumpError> {
    /// Opcodes are numbered down from 255 and types up from 0. No type is near this bound yet.
    const MARKS_FROM: u8 = 224;
    let newest = match writer {
        Writer::Redis => kind::SET_METADATA,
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
        kind::SET_LISTPACK_EX | kind::SET_METADATA if !source.is_payload => {
            Object::Set(set_with_expiries(kind, source, fit)?)
        }
        kind::BITMAP if !source.is_payload => return Err(BITMAP),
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
        let room = &mut itoa::Buffer::new();
        if form.is_some() {
            let mut node = Listpack::new();
            for element in elements {
                let text = element.text(room);
                if !node.has_room_for(text.len() + 16) {
                    return Err(DumpError::Damaged("a node of a list is too large"));
                }
                node.push_back(text);
            }
            // As in a list that was pushed, only the last node keeps room to grow.
            if let Some(full) = nodes.last_mut() {
                full.shrink_to_fit();
            }
            nodes.push(node);
            return Ok(());
        }
        match elements {
            // Extending copies the last node, which one element is not worth.
            [only] => {
                made.prepare(&[only.text(room)], limit);
                made.push(End::Right, only.text(room), limit);
            }
            _ => made.extend(elements, limit),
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
                    NODE_PACKED => {
                        let packed = source.string()?;
                        add(&compact::listpack_from(source, &packed)?)?;
                    }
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

fn sorted_set<R: Read>(
    kind: u8,
    source: &mut Source<R>,
    fit: Fit<'_>,
) -> Result<SortedSet, DumpError> {
    let mut made = Accumulator::default();
    let mut add =
        |member: Entry<'_>, score| if made.insert(member, score) { Ok(()) } else { Err(TWICE) };
    match kind {
        kind::ZSET | kind::ZSET_2 => {
            let mut room = Vec::new();
            for _ in 0..source.length()? {
                let member = source.string_in(&mut room)?;
                let score =
                    if kind == kind::ZSET { source.old_score()? } else { source.score()? };
                add(Entry::Bytes(member), score)?;
            }
        }
        _ => {
            let packed = source.string()?;
            let entries = if kind == kind::ZSET_ZIPLIST {
                compact::ziplist(&packed)?
            } else {
                compact::listpack_from(source, &packed)?
            };
            let (pairs, []) = entries.as_chunks::<2>() else {
                return Err(DumpError::Damaged("a member without a score"));
            };
            let mut scores = ordered_map(pairs.len());
            for [member, score] in pairs {
                let score = match score {
                    Entry::Integer(number) => *number as f64,
                    Entry::Bytes(text) => score_of_text(text)?,
                };
                if scores.insert(member.canonical(), score).is_some() {
                    return Err(TWICE);
                }
            }
            match fit {
                Fit::By(limits) if !scores.is_empty() => {
                    return Ok(SortedSet::of_distinct(scores.into_iter().collect(), 0, limits));
                }
                _ => scores.into_iter().try_for_each(|(member, score)| add(member, score))?,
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
