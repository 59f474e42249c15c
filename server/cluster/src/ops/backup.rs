//! A backup of all groups at one moment, as one RDB file.
//!
//! It locks all slots of all groups, like a transaction, so that no other transaction is half done.
//! While they are locked, one member of each group begins a snapshot. Then clients go on, and the
//! snapshots are fetched one after the other.
//!
//! Leases are left out, because each group has its own expiry for a lease. Their keys keep theirs.

use std::io::{self, Write};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::{BoxFuture, join_all};
use holdfast_engine::dump::Sink;
use holdfast_engine::dump::payload::write_libraries;
use holdfast_engine::dump::record::{Detail, opcode};
use holdfast_engine::host::Alone;
use holdfast_engine::keyspace::Locks;
use holdfast_engine::{CommandError, Reply};
use holdfast_raft::types::{GroupId, NodeId};
use holdfast_store::rdb::{Joined, Written};
use tokio::sync::{mpsc, oneshot};
use tokio::time::Instant;
use tokio::time::{sleep, timeout};

use crate::entry::action::{Action, Answer, Attempt};
use crate::entry::codec::Wire;
use crate::entry::outcome::{Bounce, Outcome};
use crate::groups::map::Route;
use crate::groups::message::Message;
use crate::groups::table::{Cluster, locked};
use crate::remote::Response;
use crate::replica::node::RaftNode;
use crate::replica::node::refused;
use crate::router::retry::pause;

/// If the node that makes the backup dies, the groups go on after this time.
const FROZEN_MAX: Duration = Duration::from_secs(3);

/// A member answers within this time, so that the request does not count as lost.
const STEP_MAX: Duration = Duration::from_secs(1);

/// How often the groups are frozen before the backup fails, and the delay between two tries. A split,
/// an election or a member's own snapshot can spoil a try.
const TRIES_MAX: u32 = 10;
const RETRY: Duration = Duration::from_secs(1);

/// A snapshot is dropped if its backup has been silent for this long.
const IDLE_MAX: Duration = Duration::from_secs(10);

/// Approximate length of the pieces in which a snapshot is fetched.
const PIECE_LEN: usize = 1 << 20;

/// A group that no cluster has. Fetching it only shows that the backup is alive.
const NO_GROUP: GroupId = GroupId::MAX;

/// A snapshot that has begun.
struct Begun {
    group: GroupId,
    node: NodeId,
    token: u64,
    keys: u64,
}

impl Cluster {
    /// Writes a backup to `out`, which may block.
    ///
    /// # Errors
    /// Errors of `out`, and when a group does not serve.
    pub fn back_up<'a>(
        self: &'a Arc<Self>,
        out: &'a mut (dyn Write + Send),
    ) -> BoxFuture<'a, io::Result<Written>> {
        Box::pin(async move {
            let mut tries = 0;
            let (id, snapshots) = loop {
                tries += 1;
                match self.begin_snapshots().await {
                    Ok(begun) => break begun,
                    Err(error) if tries == TRIES_MAX => return Err(error),
                    Err(_) => sleep(RETRY).await,
                }
            };
            let alive = &Message::Fetch { id, group: NO_GROUP };
            let mut writing = std::pin::pin!(self.write_file(id, &snapshots, out));
            loop {
                if let Ok(written) = timeout(STEP_MAX, &mut writing).await {
                    return written;
                }
                join_all(snapshots.iter().map(|begun| self.send_to(begun.node, alive))).await;
            }
        })
    }

    async fn write_file(
        self: &Arc<Self>,
        id: u64,
        snapshots: &[Begun],
        out: &mut (dyn Write + Send),
    ) -> io::Result<Written> {
        let locks = Locks::default();
        snapshots.iter().for_each(|begun| locks.raise_token(begun.token));
        let cluster = format!("{:016x}", self.home.running().map_or(0, |running| running.cluster));
        let (count, now) = (snapshots.len().to_string(), self.home.applied().now().0.to_string());
        let about =
            [("raft-cluster-id", &cluster), ("raft-groups", &count), ("raft-time-ms", &now)];
        let about = about.map(|(name, value)| (name.as_bytes(), value.as_bytes()));
        let mut file = Joined::begin(out, &about, &locks.save())?;
        for Begun { group, node, .. } in snapshots {
            loop {
                match self.send_to(*node, &Message::Fetch { id, group: *group }).await? {
                    Reply::Bulk(piece) if piece.is_empty() => break,
                    Reply::Bulk(piece) => file.put(&piece)?,
                    _ => {}
                }
            }
        }
        Ok(Written { len: file.end()?, keys: snapshots.iter().map(|begun| begun.keys).sum() })
    }

    pub(super) async fn send_to(
        self: &Arc<Self>,
        node: NodeId,
        message: &Message,
    ) -> io::Result<Reply> {
        let answer = match node == self.id() {
            true => Some(self.serve(&self.home, &message.encoded()).await),
            false => self.ask_node(node, &message.request()).await,
        };
        match answer {
            Some(Response::Reply(Reply::Error(error))) => Err(io::Error::other(error.to_string())),
            Some(Response::Reply(reply)) => Ok(reply),
            _ => Err(io::Error::other(format!("node {node} does not answer"))),
        }
    }

    /// Freezes all groups, begins their snapshots, and lets them go on. Returns the backup's id.
    async fn begin_snapshots(self: &Arc<Self>) -> io::Result<(u64, Vec<Begun>)> {
        let map = self.map();
        if !map.is_complete() || !map.routes().iter().all(|route| self.is_up(route)) {
            return Err(io::Error::other("a Raft group does not serve: see RAFT.GROUP LIST"));
        }
        // A program would hold one group while it waits for another that is frozen.
        let turn = if self.home.logs_records() { self.hold_programs().await } else { None };
        let attempt = self.attempt(0, FROZEN_MAX);
        let begun = async {
            let mut frozen = Vec::new();
            // Transactions give their locks up while there is a program, so then the order does not matter.
            for routes in map.routes().chunks(if turn.is_some() { usize::MAX } else { 1 }) {
                for next in join_all(routes.iter().map(|route| freeze(route, attempt))).await {
                    frozen.push(next?);
                }
            }
            let begun = map
                .routes()
                .iter()
                .zip(frozen)
                .map(|(route, next)| self.begin_one(attempt, route, next));
            join_all(begun).await.into_iter().collect::<io::Result<Vec<Begun>>>()
        };
        let (begun, thaw) = (begun.await, Action::Finish { id: attempt.id, commit: None });
        join_all(map.routes().iter().map(|route| self.act(route.view.id, &thaw))).await;
        if let Some(turn) = turn {
            turn.end().await;
        }
        if begun.is_err() {
            let (nodes, cancel) = (self.nodes(), Message::Cancel { id: attempt.id });
            join_all(nodes.keys().map(|node| self.send_to(*node, &cancel))).await;
        }
        Ok((attempt.id, begun?))
    }

    async fn begin_one(
        self: &Arc<Self>,
        attempt: Attempt,
        route: &Route,
        next: u64,
    ) -> io::Result<Begun> {
        let group = route.view.id;
        let node = route.raft.running().map_or(route.view.leader, |own| own.id);
        let reply = self.send_to(node, &Message::Capture { id: attempt.id, group, next }).await?;
        let Reply::Bulk(numbers) = reply else { return Err(io::ErrorKind::InvalidData.into()) };
        let (token, keys) = Wire::decoded(&numbers)?;
        Ok(Begun { group, node, token, keys })
    }

    /// Begins the snapshot of a frozen replica. Replies with its token counter and number of keys.
    pub(crate) async fn capture(
        &self,
        (id, group): (u64, GroupId),
        next: u64,
    ) -> Result<Reply, String> {
        let failed = || refused(format!("node {} cannot save group {group} now", self.id()));
        let raft = self.replica(group).ok_or_else(failed)?;
        timeout(STEP_MAX, raft.applied().reaches(next)).await.map_err(|_| failed())?;
        let ((tell, told), (send, pieces)) = (oneshot::channel(), mpsc::channel(1));
        tokio::task::spawn_blocking(move || send_snapshot(&raft, id, tell, &send));
        let numbers = told.await.map_err(|_| failed())?;
        locked(&self.captures).insert((id, group), (pieces, Instant::now()));
        Ok(Reply::bulk(&numbers.encoded()))
    }

    /// The next piece of a snapshot.
    pub(crate) async fn fetch(&self, of: (u64, GroupId)) -> Result<Reply, String> {
        let capture = {
            let mut captures = locked(&self.captures);
            captures
                .range_mut((of.0, 0)..(of.0, NO_GROUP))
                .for_each(|(_, (_, at))| *at = Instant::now());
            captures.remove(&of)
        };
        let lost =
            || refused(format!("node {} has lost its snapshot of group {}", self.id(), of.1));
        let (mut pieces, _) = capture.ok_or_else(lost)?;
        let piece = timeout(STEP_MAX, pieces.recv()).await;
        locked(&self.captures).insert(of, (pieces, Instant::now()));
        piece.map_or(Ok(Reply::Nil), |piece| Ok(Reply::Bulk(piece.ok_or_else(lost)?.into())))
    }

    pub(crate) fn drop_idle_captures(&self) {
        locked(&self.captures).retain(|_, (_, at)| at.elapsed() < IDLE_MAX);
    }
}

/// Locks all slots of a group. Returns an index below which that entry is.
async fn freeze(route: &Route, attempt: Attempt) -> io::Result<u64> {
    let (action, began) = (Action::Freeze { attempt, slots: route.view.slots }, Instant::now());
    loop {
        let end = route.raft.propose(action.items()).await;
        let (next, outcomes) =
            end.map_err(|refusal| io::Error::other(CommandError::from(refusal).to_string()))?;
        match &outcomes[..] {
            [Outcome::Bounced(Bounce::Locked)] if began.elapsed() < STEP_MAX => pause(1).await,
            [outcome] if Answer::of(outcome).is_some() => return Ok(next),
            _ => return Err(io::Error::other(format!("group {} is busy", route.view.id))),
        }
    }
}

/// Sends a snapshot in pieces, and an empty one at the end. `None` if it has not got that far.
fn send_snapshot(
    raft: &RaftNode,
    id: u64,
    begun: oneshot::Sender<(u64, u64)>,
    pieces: &mpsc::Sender<Bytes>,
) -> Option<()> {
    let keyspace = raft.surroundings.engine().keyspace();
    let mut snapshot = keyspace.begin_snapshot(Detail::Plain, Sink::plain(), &Alone, || {}).ok()?;
    // Invariant: the group is still frozen after the cut, so it was at the cut.
    raft.applied().ledger().prepared.get(&id)?;
    let keys = snapshot.sizes().iter().map(|size| size.keys as u64).sum();
    begun.send((keyspace.locks().token(), keys)).ok()?;
    let mut sink = Sink::plain();
    if raft.group == 0 {
        write_libraries(snapshot.libraries().codes(), &mut sink);
    }
    while let Some(chunk) = snapshot.next_chunk() {
        sink.byte(opcode::SELECT_DB);
        sink.len(chunk.db.0.into());
        chunk.write(&mut sink);
        if sink.bytes.len() >= PIECE_LEN {
            send_pieces(&mut sink, pieces)?;
        }
    }
    drop(snapshot);
    send_pieces(&mut sink, pieces)?;
    pieces.blocking_send(Bytes::new()).ok()
}

fn send_pieces(sink: &mut Sink, pieces: &mpsc::Sender<Bytes>) -> Option<()> {
    let bytes = Bytes::from(std::mem::take(&mut sink.bytes));
    bytes
        .chunks(2 * PIECE_LEN)
        .try_for_each(|piece| pieces.blocking_send(bytes.slice_ref(piece)).ok())
}
