//! Deletes what no restore within the retention needs.
//!
//! Invariant: manifests go first. So a snapshot that is listed has its parts and its segments, wherever this stops.

use crate::archive::Archive;
use crate::error::Error;
use crate::format::{PARTS, RECORDS, SegmentId, SnapshotId};
use crate::time::Time;

/// Keeps every moment from `oldest` on. Parts without a manifest go if they are older than the snapshot `current`.
pub(crate) fn prune(archive: &Archive, oldest: Time, current: SnapshotId) -> Result<(), Error> {
    let (store, all) = (&archive.store, archive.snapshots()?);
    let is_before = |id: &&SnapshotId| id.time <= oldest && **id <= current;
    let (old, kept) = all.split_at(all.iter().take_while(is_before).count().saturating_sub(1));
    store.delete(old.iter().map(|id| id.name()).collect())?;
    for folder in store.folders(PARTS)?.iter().map(|name| format!("{PARTS}/{name}")) {
        if SnapshotId::of(&folder).is_some_and(|id| id < current && !kept.contains(&id)) {
            store.delete(store.list(&folder, "")?)?;
        }
    }
    let is_needed = |id: SegmentId| {
        id >= current.after || kept.iter().any(|of| of.after.chain == id.chain && of.after <= id)
    };
    let mut names = store.list(RECORDS, "")?;
    names.retain(|name| !SegmentId::of(name).is_none_or(is_needed));
    store.delete(names)
}
