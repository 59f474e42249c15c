//! What a snapshot keeps of a large record, so that it can write the record after the shard is unlocked.
//!
//! An image shares the elements with the live value, and has none of its indexes, which outweigh short elements.
//! It releases fields, nodes and blocks as it writes them, so that later changes need not copy them.

use std::sync::Arc;

use holdfast_alloc::cow::{BlockImage, CowBytes, Frozen};

use super::encode::{encode_node, expiry_distance, kind_of};
use super::record::{
    AUX_FIELD_EXPIRIES, AUX_MEMBER_EXPIRIES, AUX_STREAM, Chunk, Detail, Label, begin_aux,
    push_active_times, push_expiries, write_head, write_lead, write_record,
};
use super::sink::Streaming;
use super::spool::Spool;
use super::{kind, stream};
use crate::record::{Record, Value};
use crate::time::{ClockMillis, DateOffset};
use crate::value::Object;
use crate::value::hash::{Expiries, Pair};
use crate::value::listpack::Listpack;
use crate::value::members::MembersImage;
use crate::value::stream::block::Block;
use crate::value::stream::{Delayed, Stream, StreamId};

/// A record as it was at one moment.
pub(crate) struct Image {
    label: Label,
    access: u32,
    content: Frozen<Content>,
}

enum Content {
    /// A string, a lock, or a collection in one allocation.
    Whole(Record),
    Collection {
        lead: Spool,
        kind: u8,
        key: Box<[u8]>,
        elements: Box<Elements>,
    },
}

enum Elements {
    List(Vec<Listpack>),
    Hash { pairs: Vec<Pair>, expiries: Vec<(Arc<[u8]>, ClockMillis)> },
    Set(MembersImage<4>),
    SortedSet(MembersImage<8>),
    Stream(StreamImage),
}

impl Image {
    pub(crate) fn of(record: &Record, offset: DateOffset) -> Self {
        let content = Frozen::new(|| match Elements::of(record, offset).map(Box::new) {
            Some(elements) => {
                let lead = Spool::of(offset, |out| write_lead(record, out));
                Content::Collection {
                    lead,
                    kind: kind_of(record),
                    key: record.key().into(),
                    elements,
                }
            }
            None => Content::Whole(record.copy_under(record.key())),
        });
        Self { label: Label::of(record), access: record.access(), content }
    }

    /// Gives `put` the bytes of `chunk`, with this record as its last key.
    pub(crate) fn stream(self, chunk: &mut Chunk, put: &mut dyn FnMut(&[u8])) {
        chunk.count(self.label);
        let (detail, used) = (chunk.detail(), chunk.saved_use(self.access));
        let has_expiries = matches!(self.label, Label::ExpiringHash { .. });
        chunk.stream(put, |out| {
            self.content.consume(|content| match content {
                Content::Whole(record) => write_record(&record, detail, used, out),
                Content::Collection { lead, key, elements, .. }
                    if has_expiries && detail == Detail::Dump =>
                {
                    lead.write(out);
                    write_head(used, kind::HASH_METADATA, &key, out);
                    elements.write_with_expiries(out);
                }
                Content::Collection { lead, kind, key, elements } => {
                    elements.write_extras(out);
                    lead.write(out);
                    write_head(used, kind, &key, out);
                    elements.write(out);
                }
            });
        });
    }
}

impl Elements {
    fn of(record: &Record, offset: DateOffset) -> Option<Self> {
        let Value::Object(object) = record.value() else { return None };
        Some(match object {
            Object::List(list) => Self::List(list.nodes().cloned().collect()),
            Object::Hash(hash) => Self::Hash {
                pairs: hash.pairs()?.to_vec(),
                expiries: hash.expiries().map(Expiries::image).unwrap_or_default(),
            },
            Object::Set(set) => Self::Set(set.image()?),
            Object::SortedSet(set) => Self::SortedSet(set.image()?),
            Object::Stream(stream) => Self::Stream(StreamImage::of(stream, offset)),
            Object::String(_) | Object::ShortLock(_) | Object::Lock(_) => return None,
        })
    }

    /// Writes the AUX fields that precede the key.
    fn write_extras(&self, out: &mut Streaming<'_>) {
        match self {
            Self::List(_) => {}
            Self::Hash { expiries, .. } => {
                push_expiries(AUX_FIELD_EXPIRIES, expiries.len(), out, |push| {
                    expiries.iter().for_each(|(field, at)| push(field, *at));
                });
            }
            Self::Set(set) => push_member_expiries(set, out),
            Self::SortedSet(set) => push_member_expiries(set, out),
            Self::Stream(stream) => stream.write_extras(out),
        }
    }

    /// Writes a hash with expiring fields as Redis 7.4 does.
    fn write_with_expiries(self, out: &mut Streaming<'_>) {
        let Self::Hash { pairs, mut expiries } = self else {
            unreachable!("Invariant: only a hash has expiring fields")
        };
        let earliest = expiries.iter().map(|(_, at)| *at).min().unwrap_or(ClockMillis(0));
        expiries.sort_unstable();
        out.time(earliest);
        out.len(pairs.len() as u64);
        for pair in pairs {
            let (field, value) = pair.split();
            let place = expiries.binary_search_by(|(name, _)| (**name).cmp(field));
            out.len(expiry_distance(place.ok().map(|place| expiries[place].1), earliest));
            out.string(field);
            out.string(value);
        }
    }

    fn write(self, out: &mut Streaming<'_>) {
        match self {
            Self::List(nodes) => {
                out.len(nodes.len() as u64);
                nodes.into_iter().for_each(|node| encode_node(&node, out));
            }
            Self::Hash { pairs, .. } => {
                out.len(pairs.len() as u64);
                for pair in pairs {
                    let (field, value) = pair.split();
                    out.string(field);
                    out.string(value);
                }
            }
            Self::Set(set) => {
                out.len(set.len() as u64);
                set.each(|member, _| out.string(member));
            }
            Self::SortedSet(set) => {
                out.len(set.len() as u64);
                set.each(|member, score| {
                    out.string(member);
                    out.raw(score);
                });
            }
            Self::Stream(stream) => stream.write(out),
        }
    }
}

fn push_member_expiries<const H: usize>(set: &MembersImage<H>, out: &mut Streaming<'_>) {
    push_expiries(AUX_MEMBER_EXPIRIES, set.expiring_len(), out, |push| set.each_expiry(push));
}

/// Groups and producers are encoded at once, which takes far less memory than a clone of their trees.
struct StreamImage {
    active_times: Spool,
    delayed: Vec<(u64, StreamId, CowBytes)>,
    /// `None` if the stream has no extras at all.
    other_extras: Option<Spool>,
    blocks: Vec<(StreamId, Block<BlockImage>)>,
    counters_and_groups: Spool,
}

impl StreamImage {
    fn of(stream: &Stream, offset: DateOffset) -> Self {
        let none = Delayed::default();
        let delayed = stream.delayed.as_deref().unwrap_or(&none);
        Self {
            active_times: Spool::of(offset, |out| push_active_times(stream, out)),
            delayed: delayed.image(),
            other_extras: stream::has_extras(stream, stream.delayed.as_deref())
                .then(|| Spool::of(offset, |out| stream::write_other_extras(stream, delayed, out))),
            blocks: stream.entries.blocks().map(|(first, block)| (first, block.image())).collect(),
            counters_and_groups: Spool::of(offset, |out| {
                stream::write_counters_and_groups(stream, out)
            }),
        }
    }

    fn write_extras(&self, out: &mut Streaming<'_>) {
        self.active_times.write(out);
        let Some(other_extras) = &self.other_extras else { return };
        begin_aux(AUX_STREAM, out);
        out.string_from(|field| {
            let delayed = self.delayed.iter().map(|(due_ms, id, packed)| (*due_ms, *id, &**packed));
            stream::write_delayed(delayed, field);
            other_extras.write(field);
        });
    }

    fn write(self, out: &mut Streaming<'_>) {
        drop(self.delayed);
        let blocks = self.blocks.into_iter().map(|(first, block)| (first, block.restore()));
        stream::write_blocks(blocks, out);
        self.counters_and_groups.write(out);
    }
}
