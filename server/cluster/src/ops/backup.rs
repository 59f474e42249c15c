//! A backup of all groups at one moment, as one RDB file.
//!
//! It locks all slots of all groups, like a transaction, so that no other transaction is half done.
//! While they are locked, one member of each group begins a snapshot. Then clients go on, and the
//! snapshots are fetched one after the other.

use std::collections::BTreeSet;
use std::io::{self, Write};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::{BoxFuture, join_all, try_join_all};
use holdfast_engine::dump::Sink;
use holdfast_engine::dump::record::Detail;
use holdfast_engine::host::Alone;
use holdfast_engine::keyspace::Locks;
use holdfast_engine::{CommandError, Reply};
use holdfast_raft::runtime::tasks;
use holdfast_raft::types::{GroupId, NodeId};
use holdfast_store::rdb;
use holdfast_store::rdb::{Joined, Written};
use tokio::sync::{mpsc, oneshot};
use tokio::time::Instant;
use tokio::time::{sleep, timeout};

use crate::entry::action::{Action, Answer, Attempt};
use crate::entry::codec::Wire;
use crate::entry::outcome::{Bounce, Outcome};
use crate::groups::map::{Map, Route};
use crate::groups::message::Message;
use crate::groups::table::{Cluster, locked};
use crate::replica::node::RaftNode;
use crate::replica::node::refused;
use crate::router::retry::pause;

/// If the node that makes the backup dies, the groups go on after this time.
const FROZEN_MAX: Duration = Duration::from_secs(3);

/// A member answers within this time, so that the request does not count as lost.
pub(crate) const STEP_MAX: Duration = Duration::from_secs(1);

/// How often the groups are frozen before the backup fails, and the delay between two tries. A split,
/// an election or a member's own snapshot can spoil a try.
const TRIES_MAX: u32 = 10;
const RETRY: Duration = Duration::from_secs(1);

/// How long a backup waits for the members' own snapshots between its tries, in all.
const SNAPSHOTS_PATIENCE: Duration = Duration::from_secs(600);

/// A snapshot is dropped if its backup has been silent for this long.
const IDLE_MAX: Duration = Duration::from_secs(10);

/// Approximate length of the pieces in which a snapshot is fetched.
pub(crate) const PIECE_LEN: usize = 1 << 20;

/// A group that no cluster has. Fetching it only shows that the backup is alive.
const NO_GROUP: GroupId = GroupId::MAX;

/// A snapshot that has begun.
pub(crate) struct Begun {
    pub(crate) group: GroupId,
    pub(crate) node: NodeId,
    /// After `Capture` the token counter and the number of keys, after `Copy` the next index and the time.
    pub(crate) numbers: (u64, u64),
}

/// Makes the request for a snapshot from the backup's id, the group, and the index after its freezing.
type Begin = fn(u64, GroupId, u64) -> Message;

impl Cluster {
    /// Writes a backup with these further AUX fields to `out`, which may block.
    ///
    /// # Errors
    /// Errors of `out`, and when a group does not serve.
    pub fn back_up<'a>(
        self: &'a Arc<Self>,
        aux: &'a [(&'static str, String)],
        out: &'a mut (dyn Write + Send),
    ) -> BoxFuture<'a, io::Result<Written>> {
        Box::pin(async move {
            let (mut tries, began) = (0, Instant::now());
            let (id, snapshots) = loop {
                tries += 1;
                match self
                    .begin_snapshots(&self.map(), |id, group, next| Message::Capture {
                        id,
                        group,
                        next,
                    })
                    .await
                {
                    Ok(begun) => break begun,
                    Err(error) if tries == TRIES_MAX => return Err(error),
                    Err(_) => sleep(RETRY).await,
                }
                while began.elapsed() < SNAPSHOTS_PATIENCE
                    && self.is_any_saving(&self.map()).await.unwrap_or(false)
                {
                    sleep(RETRY).await;
                }
            };
            let _alive = self.keep_alive(id, &snapshots);
            self.write_file(id, &snapshots, aux, out).await
        })
    }

    /// Whether a member that a backup would ask for a snapshot is writing another one.
    pub(crate) async fn is_any_saving(self: &Arc<Self>, map: &Map) -> io::Result<bool> {
        self.check_served(map)?;
        let asked = map.routes().iter().map(|of| async {
            self.send_to(of.nearest(), &Message::Saves { group: of.view.id }).await
        });
        Ok(try_join_all(asked).await?.contains(&Reply::Bool(true)))
    }

    fn check_served(&self, map: &Map) -> io::Result<()> {
        match map.is_complete() && map.routes().iter().all(|route| self.is_up(route)) {
            true => Ok(()),
            false => Err(io::Error::other("a Raft group does not serve: see RAFT.GROUP LIST")),
        }
    }

    /// Makes the members keep the snapshots of a backup until the result is dropped.
    pub(crate) fn keep_alive(
        self: &Arc<Self>,
        id: u64,
        snapshots: &[Begun],
    ) -> oneshot::Sender<()> {
        let (cluster, (alive, mut dropped)) = (Arc::clone(self), oneshot::channel());
        let (nodes, sign) = (
            BTreeSet::from_iter(snapshots.iter().map(|begun| begun.node)),
            Message::Fetch { id, group: NO_GROUP },
        );
        tasks::spawn(async move {
            while timeout(STEP_MAX, &mut dropped).await.is_err() {
                join_all(nodes.iter().map(|node| cluster.send_to(*node, &sign))).await;
            }
        });
        alive
    }

    /// The next piece of a snapshot; an empty one at its end.
    pub(crate) async fn next_piece(self: &Arc<Self>, id: u64, of: &Begun) -> io::Result<Bytes> {
        loop {
            if let Reply::Bulk(piece) =
                self.send_to(of.node, &Message::Fetch { id, group: of.group }).await?
            {
                return Ok(Bytes::copy_from_slice(&piece));
            }
        }
    }

    async fn write_file(
        self: &Arc<Self>,
        id: u64,
        snapshots: &[Begun],
        aux: &[(&'static str, String)],
        out: &mut (dyn Write + Send),
    ) -> io::Result<Written> {
        let locks = Locks::default();
        snapshots.iter().for_each(|begun| locks.raise_token(begun.numbers.0));
        let cluster = format!("{:016x}", self.home.running().map_or(0, |running| running.cluster));
        let (count, now) = (snapshots.len().to_string(), self.home.applied().now().0.to_string());
        let about =
            [("raft-cluster-id", &cluster), ("raft-groups", &count), ("raft-time-ms", &now)];
        let about = about.into_iter().chain(aux.iter().map(|(name, value)| (*name, value)));
        let about: Vec<_> =
            about.map(|(name, value)| (name.as_bytes(), value.as_bytes())).collect();
        let mut file = Joined::begin(out, &about, &locks.save())?;
        for begun in snapshots {
            while let piece = self.next_piece(id, begun).await?
                && !piece.is_empty()
            {
                file.put(&piece)?;
            }
        }
        Ok(Written { len: file.end()?, keys: snapshots.iter().map(|begun| begun.numbers.1).sum() })
    }

    /// Freezes all groups, begins their snapshots, and lets them go on. Returns the backup's id.
    pub(crate) async fn begin_snapshots(
        self: &Arc<Self>,
        map: &Map,
        begin: Begin,
    ) -> io::Result<(u64, Vec<Begun>)> {
        self.check_served(map)?;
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
            let begun = map.routes().iter().zip(frozen).map(|(route, next)| async move {
                let (group, node) = (route.view.id, route.nearest());
                Ok(Begun {
                    group,
                    node,
                    numbers: self.ask_for(node, &begin(attempt.id, group, next)).await?,
                })
            });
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
    let snapshot = keyspace.begin_snapshot(Detail::Plain, Sink::plain(), &Alone, || {}).ok()?;
    // Invariant: the group is still frozen after the cut, so it was at the cut.
    raft.applied().ledger().prepared.get(&id)?;
    let keys = snapshot.sizes().iter().map(|size| size.keys as u64).sum();
    begun.send((keyspace.locks().token(), keys)).ok()?;
    let send = |bytes: &[u8]| {
        bytes
            .chunks(2 * PIECE_LEN)
            .try_for_each(|piece| pieces.blocking_send(Bytes::copy_from_slice(piece)))
    };
    rdb::write_part(snapshot, raft.slots(), PIECE_LEN, send).ok()?;
    pieces.blocking_send(Bytes::new()).ok()
}
