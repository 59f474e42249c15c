//! Has one member of each group write a snapshot while all groups are frozen, and fetches the files.
//!
//! They are the members' ordinary snapshots. So a slow store holds no memory, and at most one old file of each group.

use std::io::{self, Read};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::BoxFuture;
use holdfast_engine::Reply;
use holdfast_engine::time::UnixMillis;
use holdfast_raft::runtime::tasks;
use holdfast_raft::snapshot::verify;
use holdfast_raft::types::GroupId;
use tokio::sync::{mpsc, oneshot};
use tokio::time::{Instant, sleep, timeout};

use super::format::Progress;
use super::history::fingerprint_at;
use crate::entry::codec::Wire;
use crate::groups::message::Message;
use crate::groups::table::{Cluster, locked};
use crate::ops::backup::{Begun, PIECE_LEN, STEP_MAX};
use crate::replica::node::refused;
use crate::state::applied::ERA_TERMS;
use crate::state::snapshot::Store;

const LOOK_EVERY: Duration = Duration::from_millis(10);

/// One snapshot of each group, in the order of their ids. The members keep them until this is dropped.
pub struct Snapshots {
    /// They have no later write.
    pub time: UnixMillis,
    /// For [`Cluster::collect`], and for a restore.
    pub position: Vec<u8>,
    /// It goes with the position.
    pub fingerprint: Vec<u8>,
    cluster: Arc<Cluster>,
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
        Box::pin(self.cluster.next_piece(self.id, &self.begun[nth]))
    }
}

impl Cluster {
    /// Begins the snapshots for a backup.
    ///
    /// # Errors
    /// If a group does not serve, or is being saved.
    pub fn snapshots(self: &Arc<Self>) -> BoxFuture<'_, io::Result<Snapshots>> {
        Box::pin(async move {
            self.check_upgraded().map_err(|_| io::Error::other("not all members are upgraded"))?;
            let (map, mut ended) =
                (self.look(), self.home.applied().ledger().layout.retired.clone());
            // Asked first, or the snapshots of each failed try would spoil the next one.
            if self.is_any_saving(&map).await? {
                return Err(io::Error::other("a member is writing another snapshot"));
            }
            let (id, mut begun) = self
                .begin_snapshots(&map, |id, group, next| Message::Copy { id, group, next })
                .await?;
            begun.sort_by_key(|of| of.group);
            ended.extend(map.all().filter(|of| of.view.slots.is_empty()).map(|of| of.view.id));
            let fetched = begun.iter().map(|of| (of.group, of.numbers.0)).collect();
            let alive = self.keep_alive(id, &begun);
            let fingerprint = fingerprint_at(self, &fetched).await?;
            let eras = map.all().map(|of| (of.view.id, of.view.term / ERA_TERMS)).collect();
            let position =
                Progress { fetched, ended, eras, ..Progress::default() }.encoded().into();
            let time = UnixMillis(begun.iter().map(|of| of.numbers.1 as i64).max().unwrap_or(0));
            Ok(Snapshots {
                time,
                position,
                fingerprint,
                cluster: Arc::clone(self),
                id,
                _alive: alive,
                begun,
            })
        })
    }

    pub(crate) fn is_saving(&self, group: GroupId) -> bool {
        self.replica(group).is_some_and(|raft| {
            raft.surroundings.engine().keyspace().is_being_saved()
                || raft
                    .running()
                    .is_some_and(|of| of.snapshots.is_pinned() || of.snapshots.is_building())
        })
    }

    /// Answers [`Message::Copy`].
    pub(crate) async fn copy(
        &self,
        (id, group): (u64, GroupId),
        next: u64,
    ) -> Result<Reply, String> {
        let failed = || refused(format!("node {} cannot save group {group} now", self.id()));
        let raft = self.replica(group).ok_or_else(failed)?;
        let running = raft.running().ok_or_else(failed)?;
        timeout(STEP_MAX, raft.applied().reaches(next)).await.map_err(|_| failed())?;
        let quiet = raft.quiet().await?;
        let begun = running.raft.with_state_machine(move |machine| {
            let is_frozen = machine.applied.ledger().prepared.contains_key(&id);
            let at = (is_frozen && machine.prepare_snapshot())
                .then(|| (machine.applied.next_index(), machine.applied.now().0));
            drop(quiet);
            Box::pin(async move { at })
        });
        let (next, time_ms) = begun.await.ok().flatten().ok_or_else(failed)?;
        running.raft.trigger().snapshot().await.map_err(|_| failed())?;
        let (store, (send, pieces)) = (Arc::clone(&running.snapshots), mpsc::channel(1));
        // If it fails, the pieces end without the empty one.
        tasks::spawn(async move { _ = send_file(&store, next, &send).await });
        locked(&self.captures).insert((id, group), (pieces, Instant::now()));
        Ok(Reply::bulk(&(next, time_ms).encoded()))
    }
}

/// Sends the snapshot of the entries below `next`, once it is written.
async fn send_file(store: &Store, next: u64, pieces: &mpsc::Sender<Bytes>) -> Option<()> {
    let snapshot = loop {
        let (is_building, current) = (store.is_building(), store.current().ok().flatten());
        match current.filter(|of| of.meta.last_log_id.is_some_and(|last| last.index + 1 == next)) {
            Some(current) => break current.snapshot,
            None if is_building && !pieces.is_closed() => sleep(LOOK_EVERY).await,
            None => return None,
        }
    };
    let mut file = snapshot.open().ok()?;
    let file = Arc::new(
        tasks::blocking(move || verify(&mut file, &snapshot.path).map(|()| file)).await.ok()?,
    );
    loop {
        let (file, mut piece) = (Arc::clone(&file), Vec::new());
        let piece = tasks::blocking(move || {
            file.take(PIECE_LEN as u64).read_to_end(&mut piece).map(|_| piece)
        })
        .await
        .ok()?;
        let is_last = piece.is_empty();
        pieces.send(piece.into()).await.ok()?;
        if is_last {
            return Some(());
        }
    }
}
