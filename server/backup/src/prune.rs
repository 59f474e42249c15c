//! Deletes what no restore within the retention needs.
//!
//! Invariant: manifests go first. So a snapshot that is listed has its parts and its segments, wherever this stops.

use crate::archive::{Archive, FIRST};
use crate::error::Error;
use crate::format::{FLUSHES, LATEST, PARTS, RECORDS, RETIRED, SNAPSHOTS, SegmentId, SnapshotId};
use crate::store::Store;
use crate::time::Time;

/// Keeps every moment from `oldest` on. Parts without a manifest go if they are older than the snapshot `current`.
pub(crate) fn prune(archive: &Archive, oldest: Time, current: SnapshotId) -> Result<(), Error> {
    let (store, all) = (&archive.store, archive.snapshots()?);
    let is_before = |id: &&SnapshotId| id.time <= oldest && **id <= current;
    // A snapshot from a clock that was far ahead goes once a later one is too old.
    let candidates = all.iter().take_while(|id| is_before(id) || id.time > current.time);
    let last_before = candidates.enumerate().filter(|(_, id)| is_before(id)).last();
    let (old, kept) = all.split_at(last_before.map_or(0, |(nth, _)| nth));
    store.delete(old.iter().map(|id| id.name()).collect())?;
    for folder in store.folders(PARTS)?.iter().map(|name| format!("{PARTS}/{name}")) {
        if SnapshotId::of(&folder).is_some_and(|id| id < current && !kept.contains(&id)) {
            store.delete(store.names(&folder)?)?;
        }
    }
    let is_needed = |id: SegmentId| {
        id >= current.after || kept.iter().any(|of| of.after.chain == id.chain && of.after <= id)
    };
    delete_segments(store, |id| !is_needed(id))?;
    let begins = kept.first().unwrap_or(&current).time.min(oldest);
    store.delete(
        archive
            .flushes()?
            .iter()
            .filter(|flush| flush.time < begins)
            .map(|flush| flush.name())
            .collect(),
    )?;
    for other in archive.forks()?.iter().filter(|other| other.archive.branch != archive.branch) {
        if other.is_retired && other.last.as_ref().is_some_and(|last| last.time < oldest) {
            let store = &other.archive.store;
            for folder in [SNAPSHOTS, PARTS, FLUSHES] {
                store.delete(store.names(folder)?)?;
            }
            delete_segments(store, |_| true)?;
            // The first branch's `latest` says whose the URL is.
            let latest = (other.archive.branch != FIRST).then_some(LATEST);
            store.delete(latest.into_iter().chain([RETIRED]).map(str::to_owned).collect())?;
        }
    }
    Ok(())
}

fn delete_segments(store: &Store, is_old: impl Fn(SegmentId) -> bool) -> Result<(), Error> {
    /// As many as S3 deletes in one request.
    const STEP: usize = 1000;
    let old = store.list(RECORDS, None, |name, _| SegmentId::of(&name).filter(|id| is_old(*id)))?;
    old.chunks(STEP).try_for_each(|ids| store.delete(ids.iter().map(|id| id.name()).collect()))
}
