//! A backup of all groups at one moment, as one RDB file.
//!
//! It locks all slots of all groups, like a transaction, so that no other transaction is half done.
//! While they are locked, one member of each group begins a snapshot. Then clients go on, and the
//! snapshots are fetched one after the other.

use std::collections::BTreeSet;
use std::io::{self, Write};
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::{BoxFuture, join_all, try_join_all};
use holdfast_raft::runtime::tasks;
use holdfast_raft::types::{GroupId, NodeId};
use holdfast_store::rdb::{Joined, Written};
use tokio::sync::oneshot;
use tokio::time::{Instant, sleep, timeout};

use super::captures::{
    CancelBackup, Capture, Captures, CopySnapshot, FetchPiece, NO_GROUP, STEP_MAX,
};
use crate::entry::batch::Items;
use crate::error::OperationError;
use crate::groups::gossip::Gossip;
use crate::groups::map::{Map, Route};
use crate::groups::table::Groups;
use crate::protocol::requests::IsSaving;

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

/// Begins the snapshots of frozen groups. It gets the backup's id, and for each group an index above its freezing.
pub(crate) type Begin<'a> =
    Box<dyn FnOnce(u64, Vec<u64>) -> BoxFuture<'a, io::Result<Vec<Begun>>> + Send + 'a>;

/// What stops several groups at one moment.
pub(crate) trait Freezer: Send + Sync {
    /// Freezes all groups, runs `begin`, and lets them go on. Also returns the backup's id.
    fn while_frozen<'a>(
        &'a self,
        map: &'a Map,
        begin: Begin<'a>,
    ) -> BoxFuture<'a, (u64, io::Result<Vec<Begun>>)>;
}

/// Makes backups of all groups at one moment.
pub struct Backups {
    groups: Arc<Groups>,
    gossip: Arc<Gossip>,
    freezer: Arc<dyn Freezer>,
    captures: Arc<Captures>,
}

impl Backups {
    pub(crate) fn new(
        groups: &Arc<Groups>,
        gossip: &Arc<Gossip>,
        freezer: Arc<dyn Freezer>,
        captures: &Arc<Captures>,
    ) -> Self {
        Self {
            groups: Arc::clone(groups),
            gossip: Arc::clone(gossip),
            freezer,
            captures: Arc::clone(captures),
        }
    }

    /// Writes a backup with these further AUX fields to `out`, which may block. Calls `after_cut` once the
    /// moment that it holds has passed.
    ///
    /// # Errors
    /// Errors of `out`, and when a group does not serve.
    pub fn back_up<'a>(
        self: &'a Arc<Self>,
        aux: &'a [(&'static str, String)],
        out: &'a mut (dyn Write + Send),
        after_cut: Box<dyn FnOnce() + Send + 'a>,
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
            after_cut();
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
        let token = snapshots.iter().map(|begun| begun.numbers.0).max().unwrap_or(0);
        let cluster =
            format!("{:016x}", self.groups.home().running().map_or(0, |running| running.cluster));
        let (count, now) = (snapshots.len().to_string(), self.groups.home().date().0.to_string());
        let about =
            [("raft-cluster-id", &cluster), ("raft-groups", &count), ("raft-time-ms", &now)];
        let about = about.into_iter().chain(aux.iter().map(|(name, value)| (*name, value)));
        let about: Vec<_> =
            about.map(|(name, value)| (name.as_bytes(), value.as_bytes())).collect();
        let mut file = Joined::begin(out, &about, token)?;
        for begun in snapshots {
            while let piece = self.next_piece(id, begun).await?
                && !piece.is_empty()
            {
                file.put(&piece)?;
            }
        }
        Ok(Written { len: file.end()?, keys: snapshots.iter().map(|begun| begun.numbers.1).sum() })
    }

    /// Begins snapshots of all groups at one moment. Returns the backup's id.
    pub(super) async fn begin_snapshots(
        &self,
        map: &Map,
        kind: SnapshotKind,
    ) -> io::Result<(u64, Vec<Begun>)> {
        self.check_served(map)?;
        if matches!(kind, SnapshotKind::Raft) && !self.groups.are_several() {
            return Ok(self.begin_only_snapshot().await?);
        }
        let begin: Begin<'_> = Box::new(move |id, frozen| {
            let begun = map.routes().iter().zip(frozen);
            let begun =
                join_all(begun.map(|(route, next)| self.begin_snapshot(id, route, next, kind)));
            Box::pin(async { begun.await.into_iter().collect() })
        });
        let (id, begun) = self.freezer.while_frozen(map, begin).await;
        if begun.is_err() {
            self.captures.cancel(id);
            let others = self.groups.nodes().into_keys().filter(|id| *id != self.groups.id());
            let cancel = CancelBackup { id };
            join_all(others.map(|node| self.groups.peers().call(node, &cancel))).await;
        }
        Ok((id, begun?))
    }

    /// At the leader of the only group, whose data is consistent after any entry.
    async fn begin_only_snapshot(&self) -> Result<(u64, Vec<Begun>), OperationError> {
        let (home, id) = (self.groups.home(), tasks::random());
        // The snapshot has the time of its last entry.
        home.leader.submit(&Items::default()).await?;
        let numbers = self.captures.copy((id, 0), home.applied().next_index()).await?;
        // A restore checks the snapshot by the digests that follow it.
        home.applied().comparisons.is_due.store(true, Relaxed);
        Ok((id, vec![Begun { group: 0, node: self.groups.id(), numbers }]))
    }

    async fn begin_snapshot(
        &self,
        id: u64,
        route: &Route,
        next: u64,
        kind: SnapshotKind,
    ) -> io::Result<Begun> {
        let (group, node) = (route.view.id, route.nearest());
        let peers = self.groups.peers();
        let numbers = match kind {
            SnapshotKind::Rdb => {
                let local = self.captures.capture((id, group), next);
                peers.call_or(node, Capture { id, group, next }, local).await?
            }
            SnapshotKind::Raft => {
                let local = self.captures.copy((id, group), next);
                peers.call_or(node, CopySnapshot { id, group, next }, local).await?
            }
        };
        Ok(Begun { group, node, numbers })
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
