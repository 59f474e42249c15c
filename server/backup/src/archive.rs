//! The objects of one backup, checked and decoded.

use bytes::Bytes;
use holdfast_alloc::buffers::ChargedVec;
use object_store::PutMode;
use serde::Serialize;
use serde::de::DeserializeOwned;

use crate::error::{Error, if_readable};
use crate::format::{
    BRANCHES, FLUSHES, Flush, LATEST, Manifest, SNAPSHOTS, Segment, SegmentId, SnapshotId,
};
use crate::seal::{self, Head, Key, Version};
use crate::store::Store;
use crate::time::Time;

/// The branch of a backup that has not forked.
pub(crate) const FIRST: u32 = 1;

/// One branch in a store, and the key of its objects.
#[derive(Clone)]
pub struct Archive {
    pub(crate) store: Store,
    pub(crate) branch: u32,
    key: Option<Key>,
}

pub(crate) fn encode(value: &impl Serialize) -> Vec<u8> {
    postcard::to_vec(value).expect("Invariant: the types of `format` can be encoded")
}

/// The value with which an object's content begins, and the rest.
fn decode<T: DeserializeOwned>(name: &str, content: &Bytes) -> Result<(T, Bytes), Error> {
    let (value, rest) =
        postcard::take_from_bytes(content).map_err(|_| Error::Damaged(name.to_owned()))?;
    Ok((value, content.slice_ref(rest)))
}

pub(crate) fn decode_segment(name: &str, head: Head, content: &Bytes) -> Result<Segment, Error> {
    let (segment, rest) = decode(name, content)?;
    let (lineage, records) = match head.version {
        Version::First => (None, rest),
        Version::Lineage => decode(name, &rest).map(|(lineage, rest)| (Some(lineage), rest))?,
    };
    Ok(Segment { lineage, records, ..segment })
}

/// A crash of a file system can leave a name without its bytes.
fn check_len(name: &str, len: Option<u64>) -> Result<(), Error> {
    match len {
        None => Err(Error::Missing(name.to_owned())),
        Some(len) if len <= seal::HEAD_LEN as u64 => Err(Error::Damaged(name.to_owned())),
        Some(_) => Ok(()),
    }
}

impl Archive {
    /// Objects are encrypted if there is a key.
    #[must_use]
    pub fn new(store: Store, key: Option<Key>) -> Self {
        Self { store, branch: FIRST, key }
    }

    pub(crate) fn at_branch(&self, branch: u32) -> Self {
        let folder = if branch == FIRST { String::new() } else { format!("{BRANCHES}/{branch}/") };
        Self { store: self.store.at_folder(folder), branch, key: self.key.clone() }
    }

    /// Writes an object. It may be called again after any failure.
    pub(crate) fn write(
        &self,
        name: &str,
        owner: u64,
        content: &[&[u8]],
        mode: PutMode,
    ) -> Result<(), Error> {
        self.put(name, Head { version: Version::First, owner }, content, mode)
    }

    pub(crate) fn create_segment(
        &self,
        id: SegmentId,
        owner: u64,
        segment: &Segment,
    ) -> Result<(), Error> {
        let (version, lineage) = match &segment.lineage {
            Some(lineage) => (Version::Lineage, encode(lineage)),
            None => (Version::First, Vec::new()),
        };
        self.put(
            &id.name(),
            Head { version, owner },
            &[&encode(segment), &lineage, &segment.records],
            PutMode::Create,
        )
    }

    fn put(&self, name: &str, head: Head, content: &[&[u8]], mode: PutMode) -> Result<(), Error> {
        match self.store.put(name, seal::seal(name, head, self.key.as_ref(), content)?, mode) {
            Err(exists @ Error::Exists(_)) => match self.fetch(name.to_owned())() {
                // An earlier try has arrived, and its answer has not.
                Ok((found, bytes))
                    if found == head && bytes.iter().eq(content.iter().copied().flatten()) =>
                {
                    Ok(())
                }
                Ok(_) => Err(exists),
                Err(Error::Missing(_)) => {
                    Err(Error::Unavailable(format!("another upload of {name} is under way")))
                }
                Err(error) => Err(error),
            },
            written => written,
        }
    }

    /// Fails unless the object is there.
    pub(crate) fn find(&self, name: &str) -> Result<(), Error> {
        check_len(name, Some(self.store.len_of(name)?))
    }

    /// Begins to fetch an object. The result waits for its head and its content.
    pub(crate) fn fetch(&self, name: String) -> impl FnOnce() -> Result<(Head, Bytes), Error> {
        let fetched = self.store.fetch(name.clone());
        move || seal::open(&name, self.key.as_ref(), fetched()?)
    }

    /// The owner of an object, and the value with which it begins.
    pub(crate) fn read<T: DeserializeOwned>(&self, name: &str) -> Result<(u64, T), Error> {
        let (Head { owner, .. }, content) = self.fetch(name.to_owned())()?;
        Ok((owner, decode(name, &content)?.0))
    }

    /// A segment without its records.
    pub(crate) fn segment(&self, id: SegmentId) -> Result<Segment, Error> {
        let (head, content) = self.fetch(id.name())()?;
        Ok(Segment { records: Bytes::new(), ..decode_segment(&id.name(), head, &content)? })
    }

    /// The owner, and a segment up to which the backup could be restored. Without this object, the loss of the
    /// last segments would go unnoticed.
    pub(crate) fn latest(&self) -> Result<(u64, SegmentId), Error> {
        self.read(LATEST)
    }

    /// The complete snapshots, oldest first.
    pub(crate) fn snapshots(&self) -> Result<Vec<SnapshotId>, Error> {
        Ok(self.store.names(SNAPSHOTS)?.iter().filter_map(|name| SnapshotId::of(name)).collect())
    }

    /// The flushes that were noted, oldest first.
    ///
    /// # Errors
    /// If the store fails.
    pub fn flushes(&self) -> Result<Vec<Flush>, Error> {
        Ok(self.store.names(FLUSHES)?.iter().filter_map(|name| Flush::of(name)).collect())
    }

    /// The segments of a chain from this one on, with their lengths.
    pub(crate) fn segments_from(
        &self,
        first: SegmentId,
    ) -> Result<ChargedVec<(SegmentId, u64)>, Error> {
        let before = first.number.checked_sub(1).map(|number| SegmentId { number, ..first }.name());
        self.store.list(&first.folder(), before.as_deref(), |name, len| {
            Some((SegmentId::of(&name).filter(|id| *id >= first)?, len))
        })
    }

    /// The last segment that follows a snapshot without a gap. Fails if the snapshot itself is not whole.
    pub(crate) fn reach(&self, snapshot: SnapshotId) -> Result<SegmentId, Error> {
        let (_, manifest) = self.read::<Manifest>(&snapshot.name())?;
        let found = self.store.list(&snapshot.folder(), None, |name, len| Some((name, len)))?;
        for (file, parts) in manifest.parts.into_iter().enumerate() {
            for name in (0..parts).map(|part| snapshot.part(file, part)) {
                let place = found.binary_search_by(|(found, _)| found.cmp(&name)).ok();
                check_len(&name, place.map(|place| found[place].1))?;
            }
        }
        let mut last = snapshot.after;
        for &(id, len) in self.segments_from(last)?.iter() {
            if id.number - last.number == 1 && len > seal::HEAD_LEN as u64 {
                last = id;
            }
        }
        Ok(last)
    }

    /// The time up to which a snapshot and the segments up to `last` restore.
    pub(crate) fn time_at(&self, snapshot: SnapshotId, last: SegmentId) -> Result<Time, Error> {
        for number in (snapshot.after.number..=last.number).rev() {
            if let Some(segment) = if_readable(self.segment(SegmentId { number, ..last }))? {
                return Ok(snapshot.time.max(segment.time));
            }
        }
        Ok(snapshot.time)
    }

    /// The latest moment that can be restored.
    pub(crate) fn restorable_until(&self) -> Result<Option<Time>, Error> {
        for snapshot in self.snapshots()?.into_iter().rev() {
            if let Some(last) = if_readable(self.reach(snapshot))? {
                return self.time_at(snapshot, last).map(Some);
            }
        }
        Ok(None)
    }

    /// The latest moment of this owner's data that a branch can restore. Writes nothing.
    ///
    /// # Errors
    /// If the store fails, or the key does not fit.
    pub fn restorable_for(&self, owner: u64, branch: u32) -> Result<Option<Time>, Error> {
        let archive = self.at_branch(branch);
        match archive.latest() {
            Ok((found, _)) if found == owner => archive.restorable_until(),
            Ok(_) | Err(Error::Missing(_)) => Ok(None),
            Err(error) => Err(error),
        }
    }

    /// Fails unless a restore would use the chain of this snapshot, and find all objects up to `end`.
    pub(crate) fn check(&self, snapshot: SnapshotId, end: SegmentId) -> Result<(), Error> {
        if let Some(newer) = self.snapshots()?.pop().filter(|newest| newest.after.chain > end.chain)
        {
            return Err(Error::Exists(newer.name()));
        }
        match self.reach(snapshot)? {
            last if last < end => {
                Err(Error::Missing(SegmentId { number: last.number + 1, ..last }.name()))
            }
            _ => Ok(()),
        }
    }

    /// The last segment that was written after a snapshot, even if it is missing now.
    pub(crate) fn end_after(
        &self,
        snapshot: SnapshotId,
        latest: SegmentId,
    ) -> Result<SegmentId, Error> {
        let known = if latest.chain == snapshot.after.chain {
            latest.max(snapshot.after)
        } else {
            snapshot.after
        };
        Ok(self.segments_from(known)?.last().map_or(known, |(id, _)| *id))
    }
}
