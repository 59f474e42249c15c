//! A member's side of a backup: it makes the snapshot of a frozen group, and hands it out in pieces.
//!
//! A continuous backup gets the member's ordinary snapshot. So a slow store holds no memory, and at most one old file of each group.

use std::collections::BTreeMap;
use std::io::Read;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use holdfast_alloc::buffers::Buffer;
use holdfast_engine::dump::Sink;
use holdfast_engine::dump::record::Detail;
use holdfast_engine::host::Alone;
use holdfast_raft::runtime::tasks;
use holdfast_raft::snapshot::verify;
use holdfast_raft::types::GroupId;
use holdfast_store::rdb;
use parking_lot::Mutex;
use tokio::sync::{mpsc, oneshot};
use tokio::time::{Instant, sleep, timeout};

use crate::error::{OperationError, refused};
use crate::groups::local::LocalGroup;
use crate::groups::table::Groups;
use crate::protocol::rpc::{EncodedReply, numbered_requests};
use crate::state::snapshot::Store;

/// A member answers within this time, so that the request does not count as lost.
pub(crate) const STEP_MAX: Duration = Duration::from_secs(1);
/// A snapshot is dropped if its backup has been silent for this long.
const IDLE_MAX: Duration = Duration::from_secs(10);
/// Approximate length of the pieces in which a snapshot is fetched.
pub(crate) const PIECE_LEN: usize = 1 << 20;
/// A group that no cluster has. Fetching it only shows that the backup is alive.
pub(crate) const NO_GROUP: GroupId = GroupId::MAX;
const LOOK_EVERY: Duration = Duration::from_millis(10);

numbered_requests! {
    /// For a member: begin a snapshot of a group that the backup `id` has frozen below index `next`.
    5 => Capture { id: u64, group: GroupId, next: u64 } -> (u64, u64);
    /// For the same member: the next bytes of that snapshot. Nil if none are ready, none at the end.
    6 => FetchPiece { id: u64, group: GroupId } -> Option<Bytes>;
    /// For any node: drop the snapshots of a backup.
    7 => CancelBackup { id: u64 } -> ();
    /// As `Capture`, for a snapshot that entries can follow.
    22 => CopySnapshot { id: u64, group: GroupId, next: u64 } -> (u64, u64);
}

impl EncodedReply for (u64, u64) {}

/// The pieces of a snapshot, and when its backup last showed a sign of life.
type Pieces = (mpsc::Receiver<Bytes>, Instant);

/// The snapshots that backups are fetching from this node.
pub(crate) struct Captures {
    groups: Arc<Groups>,
    captures: Mutex<BTreeMap<(u64, GroupId), Pieces>>,
}

impl Captures {
    pub(crate) fn new(groups: &Arc<Groups>) -> Self {
        Self { groups: Arc::clone(groups), captures: Mutex::default() }
    }

    /// Begins the snapshot of a frozen replica. Replies with its token counter and number of keys.
    pub(crate) async fn capture(
        &self,
        (id, group): (u64, GroupId),
        next: u64,
    ) -> Result<(u64, u64), OperationError> {
        let failed = || refused(format!("node {} cannot save group {group} now", self.groups.id()));
        let raft = self.groups.replica(group).ok_or_else(failed)?;
        timeout(STEP_MAX, raft.applied().reaches(next)).await.map_err(|_| failed())?;
        let ((tell, told), (send, pieces)) = (oneshot::channel(), mpsc::channel(1));
        tokio::task::spawn_blocking(move || send_snapshot(&raft, id, tell, &send));
        let numbers = told.await.map_err(|_| failed())?;
        self.captures.lock().insert((id, group), (pieces, Instant::now()));
        Ok(numbers)
    }

    pub(crate) fn is_saving(&self, group: GroupId) -> bool {
        self.groups.replica(group).is_some_and(|raft| {
            raft.engine().keyspace().is_being_saved()
                || raft
                    .running()
                    .is_some_and(|of| of.snapshots.is_pinned() || of.snapshots.is_building())
        })
    }

    /// Answers [`CopySnapshot`].
    pub(crate) async fn copy(
        &self,
        (id, group): (u64, GroupId),
        next: u64,
    ) -> Result<(u64, u64), OperationError> {
        let failed = || refused(format!("node {} cannot save group {group} now", self.groups.id()));
        let raft = self.groups.replica(group).ok_or_else(failed)?;
        let running = raft.running().ok_or_else(failed)?;
        timeout(STEP_MAX, raft.applied().reaches(next)).await.map_err(|_| failed())?;
        let barrier = raft.leader.executor().write_barrier().await?;
        let groups = Arc::clone(&self.groups);
        let begun = running.raft.with_state_machine(move |machine| {
            let is_consistent =
                !groups.are_several() || machine.applied.ledger().prepared.contains_key(&id);
            let at = (is_consistent && machine.prepare_snapshot())
                .then(|| (machine.applied.next_index(), machine.applied.now().0));
            drop(barrier);
            Box::pin(async move { at })
        });
        let (next, time_ms) = begun.await.ok().flatten().ok_or_else(failed)?;
        running.raft.trigger().snapshot().await.map_err(|_| failed())?;
        let (store, (send, pieces)) = (Arc::clone(&running.snapshots), mpsc::channel(1));
        // If it fails, the pieces end without the empty one.
        tasks::spawn(async move { _ = send_file(&store, next, &send).await });
        self.captures.lock().insert((id, group), (pieces, Instant::now()));
        Ok((next, time_ms as u64))
    }

    /// The next piece of a snapshot.
    pub(crate) async fn fetch(&self, of: (u64, GroupId)) -> Result<Option<Bytes>, OperationError> {
        let capture = {
            let mut captures = self.captures.lock();
            captures
                .range_mut((of.0, 0)..(of.0, NO_GROUP))
                .for_each(|(_, (_, at))| *at = Instant::now());
            captures.remove(&of)
        };
        let lost = || {
            refused(format!("node {} has lost its snapshot of group {}", self.groups.id(), of.1))
        };
        let (mut pieces, _) = capture.ok_or_else(lost)?;
        let piece = timeout(STEP_MAX, pieces.recv()).await;
        self.captures.lock().insert(of, (pieces, Instant::now()));
        piece.map_or(Ok(None), |piece| piece.ok_or_else(lost).map(Some))
    }

    pub(crate) fn drop_idle_captures(&self) {
        self.captures.lock().retain(|_, (_, at)| at.elapsed() < IDLE_MAX);
    }

    pub(crate) fn cancel(&self, id: u64) {
        self.captures.lock().retain(|(backup, _), _| *backup != id);
    }
}

/// Sends a snapshot in pieces, and an empty one at the end. `None` if it has not got that far.
fn send_snapshot(
    raft: &LocalGroup,
    id: u64,
    begun: oneshot::Sender<(u64, u64)>,
    pieces: &mpsc::Sender<Bytes>,
) -> Option<()> {
    let keyspace = raft.engine().keyspace();
    let snapshot = keyspace.begin_snapshot(Detail::Plain, Sink::plain(), &Alone, || {}).ok()?;
    // Invariant: the group is still frozen after the cut, so it was at the cut.
    raft.applied().ledger().prepared.get(&id)?;
    let keys = snapshot.sizes().iter().map(|size| size.keys as u64).sum();
    begun.send((keyspace.locks().token(), keys)).ok()?;
    let send = |bytes: &[u8]| {
        bytes.chunks(2 * PIECE_LEN).try_for_each(|piece| {
            pieces.blocking_send(Bytes::from_owner(Buffer::Backup.vec(|| piece.to_vec())))
        })
    };
    rdb::write_part(snapshot, raft.slots(), PIECE_LEN, send).ok()?;
    pieces.blocking_send(Bytes::new()).ok()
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
        let file = Arc::clone(&file);
        let mut piece = Buffer::Backup.vec(|| Vec::with_capacity(PIECE_LEN));
        let piece = tasks::blocking(move || {
            piece.edit(|piece| file.take(PIECE_LEN as u64).read_to_end(piece)).map(|_| piece)
        })
        .await
        .ok()?;
        let is_last = piece.is_empty();
        pieces.send(Bytes::from_owner(piece)).await.ok()?;
        if is_last {
            return Some(());
        }
    }
}
