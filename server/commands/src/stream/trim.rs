//! Trims a stream for XADD and XTRIM, with regard to what its groups still need.

use holdfast_engine::keyspace::{Newer, Told, View};
use holdfast_engine::value::stream::{Keep, Stream, StreamId, Trim};

use super::references::References;
use super::{peek_stream, tell_length};

/// What a trim has removed.
pub(super) enum Trimmed {
    /// This many of the oldest entries. The groups are unchanged.
    Oldest(u64),
    /// These entries. No group has them pending any more.
    These(Vec<StreamId>),
}

impl Trimmed {
    /// Trims a stream.
    pub(super) fn from(stream: &mut Stream, trim: Trim, references: References) -> Self {
        let Stream { entries, groups, .. } = stream;
        match references {
            References::Kept => Self::Oldest(entries.trim(trim)),
            References::Deleted => Self::These(entries.trim_each(trim, StreamId::MAX, |id| {
                for group in groups.values_mut() {
                    group.acknowledge(id);
                }
                true
            })),
            References::Respected => {
                let read_by_all = groups.values().map(|group| group.last_id).min();
                Self::These(entries.trim_each(trim, read_by_all.unwrap_or(StreamId::MAX), |id| {
                    groups.values().all(|group| !group.pending().contains_key(&id))
                }))
            }
        }
    }

    /// Number of removed entries.
    pub(super) fn count(&self) -> u64 {
        match self {
            Self::Oldest(count) => *count,
            Self::These(ids) => ids.len() as u64,
        }
    }

    /// Records how far the trim has gone: nothing for not at all, the first id that it would have kept, or
    /// one byte for to the end. Frozen.
    pub(super) fn note(&self, view: &mut View<'_>, key: &[u8]) {
        view.note_choice(|view| {
            let kept = match self {
                _ if self.count() == 0 => return Vec::new(),
                Self::These(ids) => ids.last().and_then(|last| last.next()),
                Self::Oldest(_) => {
                    let entries = peek_stream(view, key).ok().flatten().map(|of| &of.entries);
                    entries.filter(|of| !of.is_empty()).map(|of| of.first_id())
                }
            };
            kept.map_or(vec![0], |id| id.to_bytes().to_vec())
        });
    }

    /// The exact trim that [`Trimmed::note`] has recorded.
    pub(super) fn chosen(choice: &[u8]) -> Option<Trim> {
        let keep = match choice.first_chunk() {
            Some(id) => Keep::From(StreamId::from_bytes(*id)),
            None => choice.first().map(|_| Keep::Newest(0))?,
        };
        Some(Trim { keep, whole_blocks: false, limit: 0 })
    }

    /// Tells replicas the trim. Unlike XDEL, a trim leaves no mark, which would make a replica
    /// refuse ids that are allowed here.
    pub(super) fn tell(&self, view: &mut View<'_>, key: &[u8]) {
        if !view.tells() || self.count() == 0 {
            return;
        }
        let mut told = Told::default();
        if let (Self::These(ids), Ok(Some(stream))) = (self, peek_stream(view, key)) {
            for id in ids.iter().map(|id| id.text()) {
                for group in stream.groups.keys() {
                    told.push(view.db(), &[b"XACK", key, group, &id]);
                }
            }
            let entries = &stream.entries;
            let oldest = ids.partition_point(|id| entries.is_empty() || *id < entries.first_id());
            let mut behind = Newer::new(key);
            behind.trim_behind(&ids[oldest..], entries);
            told.newer(view.db(), &behind);
        }
        tell_length(view, key, &mut told);
        view.tell(&told);
    }
}
