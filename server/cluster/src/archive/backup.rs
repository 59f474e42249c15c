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
use holdfast_engine::CommandError;
use holdfast_engine::keyspace::Locks;
use holdfast_raft::runtime::tasks;
use holdfast_raft::types::{GroupId, NodeId};
use holdfast_store::rdb::{Joined, Written};
use tokio::sync::oneshot;
use tokio::time::{Instant, sleep, timeout};

use super::captures::{
    CancelBackup, Capture, Captures, CopySnapshot, FetchPiece, IsSaving, NO_GROUP, STEP_MAX,
};
use crate::entry::action::{Action, Answer, Attempt};
use crate::entry::outcome::{Bounce, Outcome};
use crate::error::OperationError;
use crate::groups::dispatch::Dispatcher;
use crate::groups::gossip::Gossip;
use crate::groups::map::{Map, Route};
use crate::groups::retry::pause;
use crate::groups::table::Groups;
use crate::multi::program::queue::ProgramQueue;
use crate::multi::transactions::Transactions;
use crate::protocol::requests::Executed;

/// If the node that makes the backup dies, the groups go on after this time.
const FROZEN_MAX: Duration = Duration::from_secs(3);

/// How often the groups are frozen before the backup fails, and the delay between two tries. A split,
/// an election or a member's own snapshot can spoil a try.
const TRIES_MAX: u32 = 10;
const RETRY: Duration = Duration::from_secs(1);

/// How long a backup waits for the members' own snapshots between its tries, in all.
const SNAPSHOTS_TIMEOUT: Duration = Duration::from_secs(600);

/// A snapshot that has begun.
pub(crate) struct Begun {
    pub(crate) group: GroupId,
    pub(crate) node: NodeId,
    /// After `Capture` the token counter and the number of keys, after `CopySnapshot` the next index and the time.
    pub(crate) numbers: (u64, u64),
}

/// What the members make of a frozen group.
#[derive(Debug, Clone, Copy)]
pub(super) enum SnapshotKind {
    /// A part of an RDB file.
    Rdb,
    /// A snapshot that entries can follow.
    Raft,
}

/// Makes backups of all groups at one moment.
pub struct Backups {
    groups: Arc<Groups>,
    gossip: Arc<Gossip>,
    dispatcher: Arc<Dispatcher>,
    transactions: Arc<Transactions>,
    programs: Arc<ProgramQueue>,
    captures: Arc<Captures>,
}

impl Backups {
    pub(crate) fn new(
        groups: &Arc<Groups>,
        gossip: &Arc<Gossip>,
        dispatcher: &Arc<Dispatcher>,
        transactions: &Arc<Transactions>,
        programs: &Arc<ProgramQueue>,
        captures: &Arc<Captures>,
    ) -> Self {
        Self {
            groups: Arc::clone(groups),
            gossip: Arc::clone(gossip),
            dispatcher: Arc::clone(dispatcher),
            transactions: Arc::clone(transactions),
            programs: Arc::clone(programs),
            captures: Arc::clone(captures),
        }
    }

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
                match self.begin_snapshots(&self.groups.map(), SnapshotKind::Rdb).await {
                    Ok(begun) => break begun,
                    Err(error) if tries == TRIES_MAX => return Err(error),
                    Err(_) => sleep(RETRY).await,
                }
                while began.elapsed() < SNAPSHOTS_TIMEOUT
                    && self.is_any_saving(&self.groups.map()).await.unwrap_or(false)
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
            let group = of.view.id;
            self.groups
                .peers()
                .call_or(of.nearest(), IsSaving { group }, async {
                    Ok(self.captures.is_saving(group))
                })
                .await
        });
        Ok(try_join_all(asked).await?.contains(&true))
    }

    fn check_served(&self, map: &Map) -> io::Result<()> {
        match map.is_complete() && map.routes().iter().all(|route| self.gossip.is_up(route)) {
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
        let (backups, (alive, mut dropped)) = (Arc::clone(self), oneshot::channel());
        let nodes = BTreeSet::from_iter(snapshots.iter().map(|begun| begun.node));
        tasks::spawn(async move {
            while timeout(STEP_MAX, &mut dropped).await.is_err() {
                join_all(nodes.iter().map(|node| backups.fetch_from(*node, id, NO_GROUP))).await;
            }
        });
        alive
    }

    /// The next piece of a snapshot; an empty one at its end.
    pub(crate) async fn next_piece(self: &Arc<Self>, id: u64, of: &Begun) -> io::Result<Bytes> {
        loop {
            if let Some(piece) = self.fetch_from(of.node, id, of.group).await? {
                return Ok(piece);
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
        let cluster =
            format!("{:016x}", self.groups.home().running().map_or(0, |running| running.cluster));
        let (count, now) =
            (snapshots.len().to_string(), self.groups.home().applied().now().0.to_string());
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
    pub(super) async fn begin_snapshots(
        self: &Arc<Self>,
        map: &Map,
        kind: SnapshotKind,
    ) -> io::Result<(u64, Vec<Begun>)> {
        self.check_served(map)?;
        // A program would hold one group while it waits for another that is frozen.
        let turn = if self.groups.home().logs_records() {
            self.programs.hold_programs().await
        } else {
            None
        };
        let attempt = self.transactions.attempt(0, FROZEN_MAX);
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
                let (peers, captures, id) = (self.groups.peers(), &self.captures, attempt.id);
                let numbers = match kind {
                    SnapshotKind::Rdb => {
                        peers
                            .call_or(
                                node,
                                Capture { id, group, next },
                                captures.capture((id, group), next),
                            )
                            .await
                    }
                    SnapshotKind::Raft => {
                        peers
                            .call_or(
                                node,
                                CopySnapshot { id, group, next },
                                captures.copy((id, group), next),
                            )
                            .await
                    }
                };
                Ok(Begun { group, node, numbers: numbers? })
            });
            join_all(begun).await.into_iter().collect::<io::Result<Vec<Begun>>>()
        };
        let (begun, thaw) = (begun.await, Action::Finish { id: attempt.id, commit: None });
        join_all(map.routes().iter().map(|route| self.dispatcher.act(route.view.id, &thaw))).await;
        if let Some(turn) = turn {
            turn.end().await;
        }
        if begun.is_err() {
            self.captures.cancel(attempt.id);
            let (others, cancel) = (
                self.groups.nodes().into_keys().filter(|id| *id != self.groups.id()),
                CancelBackup { id: attempt.id },
            );
            join_all(others.map(|node| self.groups.peers().call(node, &cancel))).await;
        }
        Ok((attempt.id, begun?))
    }

    pub(crate) fn groups(&self) -> &Groups {
        &self.groups
    }

    async fn fetch_from(
        &self,
        node: NodeId,
        id: u64,
        group: GroupId,
    ) -> Result<Option<Bytes>, OperationError> {
        self.groups
            .peers()
            .call_or(node, FetchPiece { id, group }, self.captures.fetch((id, group)))
            .await
    }
}

/// Locks all slots of a group. Returns an index below which that entry is.
async fn freeze(route: &Route, attempt: Attempt) -> io::Result<u64> {
    let (action, began) = (Action::Freeze { attempt, slots: route.view.slots }, Instant::now());
    loop {
        let end = route.group.client().write(&action.items()).await;
        let Executed { next, outcomes } =
            end.map_err(|refusal| io::Error::other(CommandError::from(refusal).to_string()))?;
        match &outcomes[..] {
            [Outcome::Bounced(Bounce::Locked)] if began.elapsed() < STEP_MAX => pause(1).await,
            [outcome] if Answer::of(outcome).is_some() => return Ok(next),
            _ => return Err(io::Error::other(format!("group {} is busy", route.view.id))),
        }
    }
}
