//! What a backup holds of a cluster besides its snapshots. Frozen.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use holdfast_alloc::buffers::{Buffer, ChargedVec};
use holdfast_engine::time::Date;
use holdfast_raft::types::{Entry, GroupId};
use holdfast_raft::wire::{self, Malformed, Reader};
use openraft::EntryPayload;

use crate::entry::codec::{Wire, wire_struct};

/// For each group, the index after some entry.
pub(super) type Indexes = BTreeMap<GroupId, u64>;

/// How far a backup has come.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(super) struct Progress {
    pub(super) fetched: Indexes,
    /// The groups that a merge has emptied, and whose later entries do not matter.
    pub(super) ended: BTreeSet<GroupId>,
    /// The era of terms of each group.
    pub(super) eras: BTreeMap<GroupId, u64>,
    /// Of the last complete round.
    pub(super) settled: Indexes,
    /// Set if a round did not fit into one segment.
    pub(super) round: Option<Round>,
}

/// The groups are asked twice how far they are. Invariant: the second question comes after all answers to the first.
/// So whatever has led to an entry below `settled` is below `until`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Round {
    /// From before the first question.
    pub(super) time: Date,
    pub(super) settled: Indexes,
    pub(super) until: Indexes,
    pub(super) emptied: BTreeSet<GroupId>,
    pub(super) token: u64,
}

/// The records of one segment.
#[derive(Debug, Default)]
pub(super) struct Entries {
    pub(super) groups: BTreeMap<GroupId, Vec<Entry>>,
    /// Set if they complete a round.
    pub(super) settled: Option<Indexes>,
}

/// Encodes [`Entries`] as they arrive. Kept as values, they would count as data.
#[derive(Default)]
pub(super) struct EntriesEncoder {
    /// The number of each group's entries, and their bytes.
    groups: BTreeMap<GroupId, (u32, ChargedVec<u8>)>,
}

impl EntriesEncoder {
    pub(super) fn len(&self) -> usize {
        self.groups.values().map(|(_, bytes)| bytes.len()).sum()
    }

    pub(super) fn extend(&mut self, group: GroupId, entries: &[Entry]) {
        let (count, bytes) =
            self.groups.entry(group).or_insert_with(|| (0, Buffer::Backup.vec(Vec::new)));
        *count += entries.len() as u32;
        bytes.edit(|bytes| entries.iter().for_each(|entry| entry.put(bytes)));
    }

    pub(super) fn finish(self, settled: Option<Indexes>) -> Bytes {
        let settled = settled.encoded();
        Bytes::from_owner(Buffer::Backup.vec(|| {
            let mut out =
                Vec::with_capacity(4 + 8 * self.groups.len() + self.len() + settled.len());
            wire::put_u32(&mut out, self.groups.len() as u32);
            for (group, (count, bytes)) in &self.groups {
                (*group, *count).put(&mut out);
                out.extend_from_slice(bytes);
            }
            out.extend_from_slice(&settled);
            out
        }))
    }
}

/// The checksum of an entry's term and batch.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Anchor {
    pub(super) index: u64,
    sum: u32,
}

impl Anchor {
    pub(super) fn of(entry: &Entry) -> Self {
        let mut sum = crc32fast::Hasher::new();
        sum.update(&entry.log_id.leader_id.term.to_le_bytes());
        if let EntryPayload::Normal(batch) = &entry.payload {
            sum.update(&batch.0);
        }
        Self { index: entry.log_id.index, sum: sum.finalize() }
    }
}

/// For each group its last batch, which has a time, and its last entry if that is another one.
#[derive(Debug, Default)]
pub(super) struct Fingerprint {
    pub(super) groups: BTreeMap<GroupId, Vec<Anchor>>,
}

impl Fingerprint {
    /// A segment of version 1 has no bytes for it.
    pub(super) fn of(bytes: &[u8]) -> Result<Self, Malformed> {
        if bytes.is_empty() { Ok(Self::default()) } else { Self::decoded(bytes) }
    }

    pub(super) fn extend(&mut self, group: GroupId, entries: &[Entry]) {
        let is_batch = |entry: &&Entry| matches!(entry.payload, EntryPayload::Normal(_));
        let anchors = self.groups.entry(group).or_default();
        let batch = entries.iter().rfind(is_batch).map(Anchor::of).or(anchors.first().copied());
        *anchors = batch
            .into_iter()
            .chain(entries.last().filter(|last| !is_batch(last)).map(Anchor::of))
            .collect();
    }
}

wire_struct!(Anchor: index, sum);
wire_struct!(Fingerprint: groups);
wire_struct!(Progress: fetched, ended, eras, settled, round);
wire_struct!(Round: time, settled, until, emptied, token);
wire_struct!(Entries: groups, settled);

impl Wire for Entry {
    fn put(&self, out: &mut Vec<u8>) {
        wire::put_entry(out, self);
    }

    fn read(from: &mut Reader<'_>) -> Result<Self, Malformed> {
        wire::entry(from)
    }
}

#[cfg(test)]
mod tests {
    use holdfast_raft::types::Batch;

    use super::*;
    use crate::state::multi::directory::FIRST_ENTRY;

    #[test]
    fn entries_are_encoded_alike_in_steps_and_at_once() {
        let entry = Entry { log_id: FIRST_ENTRY, payload: EntryPayload::Normal(Batch("a".into())) };
        let mut entries = Entries { settled: Some([(3, 9)].into()), ..Entries::default() };
        let mut encoder = EntriesEncoder::default();
        for group in [3, 0, 3] {
            encoder.extend(group, std::slice::from_ref(&entry));
            entries.groups.entry(group).or_default().push(entry.clone());
        }
        assert_eq!(encoder.finish(entries.settled.clone()), entries.encoded());
    }

    /// With other sums, an upgraded cluster would take its own backup for that of a copy.
    #[test]
    fn a_fingerprint_is_frozen_and_keeps_the_last_batch() {
        let mut fingerprint = Fingerprint::default();
        let payloads =
            [EntryPayload::Normal(Batch("batch".into())), EntryPayload::Blank, EntryPayload::Blank];
        for (index, payload) in (5..).zip(payloads) {
            let mut log_id = FIRST_ENTRY;
            (log_id.index, log_id.leader_id.term) = (index, 2);
            fingerprint.extend(3, &[Entry { log_id, payload }]);
        }
        let expected = [
            &[1, 0, 0, 0, 3, 0, 0, 0, 2, 0, 0, 0][..],
            &5u64.to_le_bytes(),
            &crc32fast::hash(b"\x02\0\0\0\0\0\0\0batch").to_le_bytes(),
            &7u64.to_le_bytes(),
            &crc32fast::hash(&2u64.to_le_bytes()).to_le_bytes(),
        ];
        assert_eq!(fingerprint.encoded()[..], expected.concat());
    }
}
