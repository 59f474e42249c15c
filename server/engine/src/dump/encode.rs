//! Writes values in RDB's encodings.
//!
//! Except for hashes with expiring fields, only types that redis-server 7.0 knows are written. It has no type for a small set of strings,
//! which is therefore written as a plain set; its [`Form`](super::Form) preserves the encoding.

use super::compact::{self, ListpackWriter};
use super::kind::{self, NODE_PACKED, NODE_PLAIN};
use super::sink::{Drain, Sink};
use crate::record::{Record, Value};
use crate::time::ClockMillis;
use crate::value::Object;
use crate::value::hash::Hash;
use crate::value::list::List;
use crate::value::listpack::{Entry, Listpack};
use crate::value::set::Set;
use crate::value::sorted_set::SortedSet;

/// The only element of a node is written as a plain string from this length on.
const PLAIN_FROM: usize = 8192;

/// The RDB type of a record's value.
#[must_use]
pub(super) fn kind_of(record: &Record) -> u8 {
    match record.value() {
        Value::Integer(_) | Value::String(_) => kind::STRING,
        Value::Object(object) => kind_of_object(object),
    }
}

fn kind_of_object(object: &Object) -> u8 {
    match object {
        Object::String(_) => kind::STRING,
        Object::Hash(hash) if hash.is_compact() => kind::HASH_LISTPACK,
        Object::Hash(_) => kind::HASH,
        Object::List(_) => kind::LIST_QUICKLIST_2,
        Object::Set(set) if matches!(set.plain(), Set::Ints(_)) => kind::SET_INTSET,
        Object::Set(_) => kind::SET,
        Object::SortedSet(set) if matches!(set.plain(), SortedSet::Pack(_)) => kind::ZSET_LISTPACK,
        Object::SortedSet(_) => kind::ZSET_2,
        Object::Stream(_) => kind::STREAM_2,
        Object::ShortLock(_) | Object::Lock(_) => not_a_value(),
    }
}

/// Locks have no RDB type.
fn not_a_value() -> ! {
    unreachable!("Invariant: locks are written to AUX fields, see `record`")
}

/// Writes a record's value, without its type.
pub fn encode(record: &Record, sink: &mut Sink<impl Drain>) {
    match record.value() {
        Value::Integer(number) => sink.integer(number),
        Value::String(text) => sink.string(text),
        Value::Object(object) => encode_object(object, sink),
    }
}

fn push_entry(entry: Entry<'_>, sink: &mut Sink<impl Drain>) {
    match entry {
        Entry::Bytes(text) => sink.string(text),
        Entry::Integer(number) => sink.integer(number),
    }
}

fn encode_object(object: &Object, sink: &mut Sink<impl Drain>) {
    match object {
        Object::String(text) => sink.string(text),
        Object::Hash(hash) if hash.is_compact() => {
            let mut pack = ListpackWriter::with_capacity(hash.memory_len());
            hash.each_stored(|field, value| {
                pack.push(field);
                pack.push(value);
            });
            sink.string(&pack.finish());
        }
        Object::Hash(hash) => {
            sink.len(hash.stored_len() as u64);
            hash.each_stored(|field, value| {
                push_entry(field, sink);
                push_entry(value, sink);
            });
        }
        Object::List(list) => encode_list(list, sink),
        Object::Set(set) => match set.plain() {
            Set::Ints(ints) => sink.string(&compact::write_intset(ints)),
            set => {
                sink.len(set.len() as u64);
                set.iter().for_each(|member| push_entry(member, sink));
            }
        },
        Object::SortedSet(set) => match set.plain() {
            SortedSet::Pack(pack) => {
                let mut writer = ListpackWriter::with_capacity(pack.packed_len() * 2);
                set.for_each(|member, score| {
                    writer.push(member);
                    push_score(score, &mut writer);
                });
                sink.string(&writer.finish());
            }
            set => {
                sink.len(set.len() as u64);
                set.for_each(|member, score| {
                    push_entry(member, sink);
                    sink.raw(&score.to_le_bytes());
                });
            }
        },
        Object::Stream(stream) => super::stream::encode(stream, sink),
        Object::ShortLock(_) | Object::Lock(_) => not_a_value(),
    }
}

fn push_score(score: f64, writer: &mut ListpackWriter) {
    /// Whole numbers up to this one are written as integers, as in Redis.
    const WHOLE_MAX: f64 = (i64::MAX / 2) as f64;
    if score.abs() <= WHOLE_MAX && score as i64 as f64 == score {
        writer.push(Entry::Integer(score as i64));
    } else {
        writer.push_bytes(crate::value::number::format_g17(score).as_bytes());
    }
}

fn encode_list(list: &List, sink: &mut Sink<impl Drain>) {
    sink.len(list.nodes().count() as u64);
    list.nodes().for_each(|node| encode_node(node, sink));
}

/// Writes one node of a list.
pub(super) fn encode_node(node: &Listpack, sink: &mut Sink<impl Drain>) {
    match (node.len(), node.first()) {
        (1, Some(Entry::Bytes(text))) if text.len() >= PLAIN_FROM => {
            sink.len(NODE_PLAIN);
            sink.string(text);
        }
        _ => {
            let mut writer = ListpackWriter::with_capacity(node.packed_len() * 2);
            node.iter().for_each(|entry| writer.push(entry));
            sink.len(NODE_PACKED);
            sink.string(&writer.finish());
        }
    }
}

/// How Redis 7.4 stores the expiry of a field; 0 means none.
pub(super) fn expiry_distance(at: Option<ClockMillis>, earliest: ClockMillis) -> u64 {
    at.map_or(0, |at| at.0.abs_diff(earliest.0) + 1)
}

/// Encodes a hash with the expiries of its fields, as Redis 7.4 does.
pub(super) fn encode_hash_with_expiries(
    hash: &Hash,
    earliest: ClockMillis,
    sink: &mut Sink<impl Drain>,
) {
    sink.time(earliest);
    sink.len(hash.stored_len() as u64);
    hash.each_stored(|field, value| {
        let at = hash.field_expiry(field.text(&mut itoa::Buffer::new()));
        sink.len(expiry_distance(at, earliest));
        push_entry(field, sink);
        push_entry(value, sink);
    });
}
