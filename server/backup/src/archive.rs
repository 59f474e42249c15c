//! The objects of one backup, checked and decoded.

use bytes::Bytes;
use object_store::PutMode;
use serde::Serialize;
use serde::de::DeserializeOwned;

use crate::error::Error;
use crate::format::{LATEST, SNAPSHOTS, Segment, SegmentId, SnapshotId};
use crate::seal::{self, Key};
use crate::store::Store;

/// A store, and the key of its objects.
pub struct Archive {
    pub(crate) store: Store,
    key: Option<Key>,
}

pub(crate) fn encode(value: &impl Serialize) -> Vec<u8> {
    postcard::to_stdvec(value).expect("Invariant: the types of `format` can be encoded")
}

/// The value with which an object's content begins, and the rest.
pub(crate) fn decode<T: DeserializeOwned>(
    name: &str,
    content: &Bytes,
) -> Result<(T, Bytes), Error> {
    let (value, rest) =
        postcard::take_from_bytes(content).map_err(|_| Error::Damaged(name.to_owned()))?;
    Ok((value, content.slice_ref(rest)))
}

impl Archive {
    /// Objects are encrypted if there is a key.
    #[must_use]
    pub fn new(store: Store, key: Option<Key>) -> Self {
        Self { store, key }
    }

    /// Writes an object. It may be called again after any failure.
    pub(crate) fn write(
        &self,
        name: &str,
        owner: u64,
        content: &[&[u8]],
        mode: PutMode,
    ) -> Result<(), Error> {
        match self.store.put(name, seal::seal(name, owner, self.key.as_ref(), content)?, mode) {
            // An earlier try has arrived, and its answer has not.
            Err(Error::Exists(_))
                if self.fetch(name.to_owned())()? == (owner, content.concat().into()) =>
            {
                Ok(())
            }
            written => written,
        }
    }

    /// Begins to fetch an object. The result waits for its owner and its content.
    pub(crate) fn fetch(&self, name: String) -> impl FnOnce() -> Result<(u64, Bytes), Error> {
        let fetched = self.store.fetch(name.clone());
        move || seal::open(&name, self.key.as_ref(), fetched()?)
    }

    /// The owner of an object, and the value with which it begins.
    pub(crate) fn read<T: DeserializeOwned>(&self, name: &str) -> Result<(u64, T), Error> {
        let (owner, content) = self.fetch(name.to_owned())()?;
        Ok((owner, decode(name, &content)?.0))
    }

    /// A segment without its records.
    pub(crate) fn segment(&self, id: SegmentId) -> Result<Segment, Error> {
        Ok(self.read(&id.name())?.1)
    }

    /// The owner, and a segment up to which the backup could be restored. Without this object, the loss of the
    /// last segments would go unnoticed.
    pub(crate) fn latest(&self) -> Result<(u64, SegmentId), Error> {
        self.read(LATEST)
    }

    /// The complete snapshots, oldest first.
    pub(crate) fn snapshots(&self) -> Result<Vec<SnapshotId>, Error> {
        Ok(self.store.list(SNAPSHOTS, "")?.iter().filter_map(|name| SnapshotId::of(name)).collect())
    }

    /// The segments of a chain that follow this one.
    pub(crate) fn segments_after(&self, known: SegmentId) -> Result<Vec<SegmentId>, Error> {
        let names = self.store.list(&known.folder(), &known.name())?;
        Ok(names.iter().filter_map(|name| SegmentId::of(name)).filter(|id| *id > known).collect())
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
        Ok(self.segments_after(known)?.pop().unwrap_or(known))
    }
}
