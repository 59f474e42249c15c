//! Streams in RDB's encoding.
//!
//! Streams are written as type 19 of Redis 7.0. The types of Redis 5 to 8.8 can be read. Type 15
//! lacks the counters. Only types from 21 on have the time at which a consumer last received an
//! entry, so Holdfast's files have it in an AUX field before the key.
//! Another one has what no Redis knows: delayed messages, and where groups send dead letters.

use std::borrow::Borrow;
use std::collections::BTreeMap;
use std::io::{BufRead, Read};

use super::compact;
use super::kind;
use super::sink::{Drain, Sink, Streaming};
use super::source::{DumpError, Source};
use crate::time::{ClockMillis, Date, DateOffset};
use crate::value::stream::block::{Ascending, Block};
use crate::value::stream::delayed::unpack;
use crate::value::stream::group::{DeadLetters, Group};
use crate::value::stream::{Delayed, Entries, Producers, Stream, StreamId};

const BAD_BLOCK: DumpError = DumpError::Damaged("a block of a stream is not valid");
const BAD_GROUP: DumpError = DumpError::Damaged("a group of a stream is not valid");
/// The AUX field of a stream is damaged or belongs to another value.
pub(super) const BAD_EXTRAS: DumpError =
    DumpError::Damaged("the field holdfast-stream is not valid");
/// Written if the number of entries that a group has read is unknown.
const UNKNOWN: u64 = u64::MAX;

fn push_id(id: StreamId, sink: &mut Sink<impl Drain>) {
    sink.len(id.ms);
    sink.len(id.seq);
}

fn read_id<R: Read>(source: &mut Source<R>) -> Result<StreamId, DumpError> {
    Ok(StreamId::new(source.length()?, source.length()?))
}

/// A consumer that has never received an entry has the date -1.
fn active_time(bytes: [u8; 8], offset: DateOffset) -> Option<ClockMillis> {
    let date = Date(i64::from_le_bytes(bytes));
    (date.0 != -1).then(|| offset.time(date))
}

/// Writes a stream.
pub(super) fn encode(stream: &Stream, sink: &mut Sink<impl Drain>) {
    write_blocks(stream.entries.blocks(), sink);
    write_counters_and_groups(stream, sink);
}

/// Writes the first part of a stream.
pub(super) fn write_blocks(
    blocks: impl ExactSizeIterator<Item = (StreamId, impl Borrow<Block>)>,
    sink: &mut Sink<impl Drain>,
) {
    sink.len(blocks.len() as u64);
    for (first, block) in blocks {
        sink.string(&first.to_bytes());
        sink.string(&block.borrow().to_listpack());
    }
}

/// Writes what follows the blocks.
pub(super) fn write_counters_and_groups(stream: &Stream, sink: &mut Sink<impl Drain>) {
    let entries = &stream.entries;
    sink.len(entries.len());
    for id in [entries.last_id, entries.first_id(), entries.max_deleted_id] {
        push_id(id, sink);
    }
    sink.len(entries.added);
    sink.len(stream.groups.len() as u64);
    for (name, group) in &stream.groups {
        sink.string(name);
        push_id(group.last_id, sink);
        sink.len(group.entries_read.map_or(UNKNOWN, |count| count as u64));
        sink.len(group.pending().len() as u64);
        for (id, pending) in group.pending() {
            sink.raw(&id.to_bytes());
            sink.time(pending.delivered_at);
            sink.len(pending.deliveries);
        }
        sink.len(group.consumers().len() as u64);
        for (name, consumer) in group.consumers() {
            sink.string(name);
            sink.time(consumer.seen_at);
            sink.len(consumer.pending().len() as u64);
            consumer.pending().iter().for_each(|id| sink.raw(&id.to_bytes()));
        }
    }
}

/// Decodes a stream of this type.
///
/// # Errors
/// If it is truncated or damaged.
pub(super) fn decode<R: Read>(kind: u8, source: &mut Source<R>) -> Result<Stream, DumpError> {
    let mut blocks = Vec::<(StreamId, Block)>::new();
    let order = if source.is_payload { Ascending::All } else { Ascending::Live };
    for _ in 0..source.length()? {
        let first: [u8; 16] = source.string()?.try_into().map_err(|_| BAD_BLOCK)?;
        let first = StreamId::from_bytes(first);
        let listpack = source.string()?;
        let elements = compact::listpack_from(source, &listpack)?;
        let block = Block::from_untrusted(first, &elements, order).ok_or(BAD_BLOCK)?;
        let told = elements.first().and_then(|told| told.integer());
        if told != i64::try_from(block.live()).ok() {
            source.correct(format!(
                "a block of a stream says that it has {} entries, and it has {}",
                told.unwrap_or(0),
                block.live()
            ));
        }
        if order == Ascending::Live
            && blocks.last_mut().is_some_and(|(own, before)| !before.make_way(*own, first))
        {
            return Err(BAD_BLOCK);
        }
        blocks.push((first, block));
    }
    let len = source.length()?;
    let last_id = read_id(source)?;
    let counts = match kind {
        kind::STREAM => None,
        _ => Some((read_id(source)?, read_id(source)?, source.length()?)),
    };
    let (_, max_deleted_id, added) = counts.unwrap_or((StreamId::MIN, StreamId::MIN, 0));
    let entries = Entries::from_blocks(blocks, last_id, max_deleted_id, added).ok_or(BAD_BLOCK)?;
    // Redis before 7 could miscount, and newer versions trust the counters. Here they are recounted
    // where that is possible.
    if entries.len() != len {
        source.correct(format!(
            "a stream says that it has {len} entries, and it has {}",
            entries.len()
        ));
    }
    if entries.last_id != last_id {
        source.correct(format!(
            "a stream says that its last id is {last_id}, and it has one of {}",
            entries.last_id
        ));
    }
    if counts.is_some() && entries.added != added {
        source.correct(format!(
            "a stream says that {added} entries were added, and it has {}",
            entries.len()
        ));
    }
    let mut stream = Stream { entries, ..Stream::default() };
    for _ in 0..source.length()? {
        let name = source.string()?;
        let last_id = read_id(source)?;
        let entries_read = match kind {
            kind::STREAM => stream.entries.added_up_to(last_id),
            _ => Some(source.length()?).filter(|count| *count != UNKNOWN).map(|count| count as i64),
        };
        let group = read_group(kind, source, Group::new(last_id, entries_read))?;
        if stream.groups.insert(name.into(), Box::new(group)).is_some() {
            return Err(BAD_GROUP);
        }
    }
    if kind >= kind::STREAM_4 {
        let producers = read_producers(source)?;
        stream.producers = Some(producers).filter(|of| *of != Producers::default()).map(Box::new);
    }
    Ok(stream)
}

/// Reads what producers have sent that they may send again, as Redis 8.6 writes it.
fn read_producers<R: Read>(source: &mut Source<R>) -> Result<Producers, DumpError> {
    let mut small = || u32::try_from(source.length()?).map_err(|_| BAD_EXTRAS);
    let (duration_s, messages_max) = (small()?, small()?);
    let mut producers = Producers::default();
    producers.configure(Some(duration_s), Some(messages_max));
    for _ in 0..source.length()? {
        let name = source.string()?;
        for _ in 0..source.length()? {
            let message = source.string()?;
            let entry = read_id(source)?;
            // Their ids are those of the time at which they were added.
            let at = source.offset.time(Date(i64::try_from(entry.ms).unwrap_or(i64::MAX)));
            producers.remember(&name, &message, entry, at);
        }
    }
    (producers.added, producers.duplicates) = (source.length()?, source.length()?);
    Ok(producers)
}

/// Decodes the pending entries of a group, and its consumers with their share of them.
fn read_group<R: Read>(
    kind: u8,
    source: &mut Source<R>,
    mut group: Group,
) -> Result<Group, DumpError> {
    let mut pending = BTreeMap::new();
    for _ in 0..source.length()? {
        let id = StreamId::from_bytes(source.array()?);
        let delivered = (source.time()?, source.length()?);
        if pending.insert(id, delivered).is_some() {
            return Err(BAD_GROUP);
        }
    }
    for _ in 0..source.length()? {
        let name = source.string()?;
        let seen_at = source.time()?;
        if !group.create_consumer(&name, seen_at) {
            return Err(BAD_GROUP);
        }
        let active_at = match kind {
            kind::STREAM_3.. => active_time(source.array()?, source.offset),
            // The best available estimate.
            _ => Some(seen_at),
        };
        if let Some(consumer) = group.consumer_mut(&name) {
            consumer.active_at = active_at;
        }
        for _ in 0..source.length()? {
            let id = StreamId::from_bytes(source.array()?);
            let (delivered_at, deliveries) = match pending.remove(&id) {
                Some(delivered) => delivered,
                // As in Redis, the last consumer that claims the entry gets it.
                None => match group.pending().get(&id) {
                    Some(told) => {
                        let delivered = (told.delivered_at, told.deliveries);
                        source.correct(format!(
                            "a group of a stream says that two consumers have {id} pending"
                        ));
                        delivered
                    }
                    None => return Err(BAD_GROUP),
                },
            };
            group.assign(id, &name, delivered_at, deliveries);
        }
    }
    if kind >= kind::STREAM_5 {
        // The entries that were given back with XNACK.
        for _ in 0..source.length()? {
            let id = StreamId::from_bytes(source.array()?);
            let (_, deliveries) = pending.remove(&id).ok_or(BAD_GROUP)?;
            group.give_back(id, deliveries);
        }
    }
    if !pending.is_empty() {
        source.correct(format!(
            "a group of a stream has {} pending entries of no consumer, which are left out",
            pending.len()
        ));
    }
    Ok(group)
}

/// When each consumer last received an entry, in order: ms, -1 for never. `None` if type 19 already
/// implies the times.
pub(super) fn active_times(stream: &Stream, offset: DateOffset) -> Option<Vec<u8>> {
    let consumers = || stream.groups.values().flat_map(|group| group.consumers().values());
    if consumers().all(|consumer| consumer.active_at == Some(consumer.seen_at)) {
        return None;
    }
    let times = consumers().map(|consumer| consumer.active_at.map_or(-1, |at| offset.date(at).0));
    Some(times.flat_map(i64::to_le_bytes).collect())
}

/// Sets the result of [`active_times`]. Returns whether it matches this stream.
pub(super) fn set_active_times(stream: &mut Stream, told: &[u8], offset: DateOffset) -> bool {
    let (times, []) = told.as_chunks::<8>() else { return false };
    let count: usize = stream.groups.values().map(|group| group.consumers().len()).sum();
    if times.len() != count {
        return false;
    }
    let mut times = times.iter();
    for group in stream.groups.values_mut() {
        for (consumer, time) in group.consumers_mut().zip(&mut times) {
            consumer.active_at = active_time(*time, offset);
        }
    }
    true
}

/// Whether [`write_extras`] has anything to write.
pub(super) fn has_extras(stream: &Stream, delayed: Option<&Delayed>) -> bool {
    delayed.is_some()
        || stream.producers.is_some()
        || stream.groups.values().any(|group| group.dead_letters.is_some())
}

/// Writes what type 19 cannot express. Four lists, each after its length: the
/// delayed messages, the entries that have two ids, the groups with dead letters, and, after four
/// numbers, the messages that producers may send again.
pub(super) fn write_extras(stream: &Stream, delayed: Option<&Delayed>, told: &mut Streaming<'_>) {
    let none = Delayed::default();
    let delayed = delayed.unwrap_or(&none);
    write_delayed(delayed.iter(), told);
    write_other_extras(stream, delayed, told);
}

fn push_text(text: &[u8], told: &mut Streaming<'_>) {
    told.len(text.len() as u64);
    told.raw(text);
}

/// Writes the first list of [`write_extras`].
pub(super) fn write_delayed<'a>(
    messages: impl ExactSizeIterator<Item = (u64, StreamId, &'a [u8])>,
    told: &mut Streaming<'_>,
) {
    told.len(messages.len() as u64);
    for (due_ms, id, packed) in messages {
        told.time(ClockMillis(due_ms.cast_signed()));
        told.raw(&id.to_bytes());
        push_text(packed, told);
    }
}

/// Writes the rest of [`write_extras`].
pub(super) fn write_other_extras(stream: &Stream, delayed: &Delayed, told: &mut Streaming<'_>) {
    let letters = || {
        let groups = stream.groups.iter();
        groups.filter_map(|(name, group)| Some((name, group.dead_letters.as_ref()?)))
    };
    told.len(delayed.renamed().len() as u64);
    for (answered, id) in delayed.renamed() {
        told.raw(&answered.to_bytes());
        told.raw(&id.to_bytes());
    }
    told.len(letters().count() as u64);
    for (name, letters) in letters() {
        push_text(name, told);
        push_text(&letters.stream, told);
        told.len(letters.deliveries_max);
    }
    if let Some(producers) = &stream.producers {
        let Producers { duration_s, messages_max, added, duplicates, .. } = **producers;
        for number in [u64::from(duration_s), u64::from(messages_max), added, duplicates] {
            told.len(number);
        }
        told.len(producers.messages_len() as u64);
        for (producer, message, at, entry) in producers.iter() {
            push_text(producer, told);
            push_text(message, told);
            told.time(at);
            told.raw(&entry.to_bytes());
        }
    }
}

/// Sets the result of [`write_extras`].
///
/// # Errors
/// If it is damaged or does not belong to this stream.
pub(super) fn set_extras(
    stream: &mut Stream,
    told: &mut dyn BufRead,
    offset: DateOffset,
) -> Result<(), DumpError> {
    let mut source = Source::new(told);
    source.set_dates(offset);
    let text = |source: &mut Source<&mut dyn BufRead>| {
        let len = source.length()?;
        source.bytes(len)
    };
    for _ in 0..source.length()? {
        let due_ms = source.time()?.0.max(0).cast_unsigned();
        let id = StreamId::from_bytes(source.array()?);
        let packed = text(&mut source)?;
        let delayed = stream.delayed.get_or_insert_default();
        if unpack(&packed).is_none() || !delayed.restore(due_ms, id, &packed) {
            return Err(BAD_EXTRAS);
        }
    }
    for _ in 0..source.length()? {
        let answered = StreamId::from_bytes(source.array()?);
        let id = StreamId::from_bytes(source.array()?);
        stream.delayed.get_or_insert_default().restore_renamed(answered, id);
    }
    for _ in 0..source.length()? {
        let (name, letters) = (text(&mut source)?, text(&mut source)?);
        let letters = DeadLetters::new(&letters, source.length()?);
        let group = stream.groups.get_mut(&name[..]).ok_or(BAD_EXTRAS)?;
        group.dead_letters = Some(Box::new(letters));
    }
    if !source.is_at_end() {
        let mut small = || u32::try_from(source.length()?).map_err(|_| BAD_EXTRAS);
        let (duration_s, messages_max) = (small()?, small()?);
        let (added, duplicates) = (source.length()?, source.length()?);
        let mut producers = Producers::default();
        producers.configure(Some(duration_s), Some(messages_max));
        for _ in 0..source.length()? {
            let (producer, message) = (text(&mut source)?, text(&mut source)?);
            let at = source.time()?;
            producers.remember(&producer, &message, StreamId::from_bytes(source.array()?), at);
        }
        (producers.added, producers.duplicates) = (added, duplicates);
        stream.producers = Some(Box::new(producers));
    }
    if source.is_at_end() { Ok(()) } else { Err(BAD_EXTRAS) }
}
