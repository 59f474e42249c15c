//! Has one member of each group write a snapshot while all groups are frozen, and fetches the files.

use std::io;
use std::sync::Arc;

use bytes::Bytes;
use futures_util::future::BoxFuture;
use holdfast_engine::time::{ClockMillis, Date};
use tokio::sync::oneshot;

use super::backup::{Backups, Begun, SnapshotKind};
use super::collect::Collector;
use super::format::Progress;
use super::history::fingerprint_at;
use crate::entry::codec::Wire;
use crate::state::applied::ERA_TERMS;

/// One snapshot of each group, in the order of their ids. The members keep them until this is dropped.
pub struct Snapshots {
    /// They have no later write.
    pub time: Date,
    /// For `Collector::collect`, and for a restore.
    pub position: Vec<u8>,
    /// It goes with the position.
    pub fingerprint: Vec<u8>,
    backups: Arc<Backups>,
    id: u64,
    begun: Vec<Begun>,
    _alive: oneshot::Sender<()>,
}

impl Snapshots {
    /// The number of groups.
    #[must_use]
    pub fn count(&self) -> usize {
        self.begun.len()
    }

    /// The next bytes of one of them; none at its end.
    ///
    /// # Errors
    /// If its member is lost, or could not write it.
    pub fn next_piece(&self, nth: usize) -> BoxFuture<'_, io::Result<Bytes>> {
        Box::pin(self.backups.next_piece(self.id, &self.begun[nth]))
    }

    /// Begins the snapshots for a backup.
    ///
    /// # Errors
    /// If a group does not serve, or is being saved.
    pub fn begin<'a>(
        backups: &'a Arc<Backups>,
        collector: &'a Collector,
    ) -> BoxFuture<'a, io::Result<Snapshots>> {
        Box::pin(async move {
            let (map, mut ended) = (
                backups.groups().look(),
                backups.groups().home().applied().ledger().layout.retired.clone(),
            );
            // Asked first, or the snapshots of each failed try would spoil the next one.
            if backups.is_any_saving(&map).await? {
                return Err(io::Error::other("a member is writing another snapshot"));
            }
            let (id, mut begun) = backups.begin_snapshots(&map, SnapshotKind::Raft).await?;
            begun.sort_by_key(|of| of.group);
            ended.extend(map.all().filter(|of| of.view.slots.is_empty()).map(|of| of.view.id));
            let fetched = begun.iter().map(|of| (of.group, of.numbers.0)).collect();
            let alive = backups.keep_alive(id, &begun);
            let fingerprint = fingerprint_at(collector, &fetched).await?;
            let eras = map.all().map(|of| (of.view.id, of.view.term / ERA_TERMS)).collect();
            let position =
                Progress { fetched, ended, eras, ..Progress::default() }.encoded().into();
            let time = ClockMillis(begun.iter().map(|of| of.numbers.1 as i64).max().unwrap_or(0));
            Ok(Snapshots {
                time: backups.groups().home().date_offset().date(time),
                position,
                fingerprint,
                backups: Arc::clone(backups),
                id,
                _alive: alive,
                begun,
            })
        })
    }
}
