//! Operators' commands: found a cluster, and show its status. For changes of the members see `changes`
//! and `admission`.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use futures_util::future::BoxFuture;
use holdfast_engine::time::UnixMillis;
use holdfast_raft::peers::contacts::{Lag, Own};
use holdfast_raft::peers::identity::Identity;
use holdfast_raft::types::{Member, NodeId};
use openraft::async_runtime::watch::WatchReceiver;
use openraft::{RaftMetrics, ServerState};

use super::disaster::new_cluster_id;
use crate::entry::config::TypeConfig;
use crate::machine::held::Held;
use crate::replica::node::refused;
use crate::replica::node::{RaftNode, Running};

/// Maximum time until the founder of a cluster leads it.
const FOUNDING_TIMEOUT: Duration = Duration::from_secs(10);

/// A member, as this node sees it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct MemberStatus {
    /// Its id.
    pub id: NodeId,
    /// Its addresses.
    pub member: Member,
    /// Whether it votes.
    pub voter: bool,
    /// What it lacks of the log, if known.
    pub lag: Option<Lag>,
    /// What it has told about itself.
    pub own: Own,
    /// Milliseconds since the leader last heard from it; `None` if this node does not know.
    pub silent_ms: Option<u64>,
    /// The node through which this one reaches it, if their direct link has failed.
    pub relay: Option<NodeId>,
    /// Whether it has been silent for too long and counts as lost.
    pub is_lost: bool,
}

/// First sequence number of a cluster founded on existing data, whose versions are all smaller.
const SEQUENCE_START_WITH_DATA: u64 = 1 << 62;
/// Maximum time for writing the first snapshot.
const SNAPSHOT_TIMEOUT: Duration = Duration::from_secs(600);

impl Running {
    /// Writes a snapshot of all that is applied, and purges the log up to it.
    async fn snapshot_now(&self) -> Result<(), String> {
        let told = |error: &dyn std::fmt::Display| error.to_string();
        // Entry 0 names the members, entry 1 is the leader's first.
        let applied = self.raft.wait(Some(SNAPSHOT_TIMEOUT));
        let applied = applied.applied_index_at_least(Some(1), "the first entries").await;
        let index = applied.map_err(|error| told(&error))?.last_applied.map_or(1, |id| id.index);
        self.raft.trigger().snapshot().await.map_err(|error| told(&error))?;
        let wait = self.raft.wait(Some(SNAPSHOT_TIMEOUT));
        let written = wait.metrics(
            |seen| seen.snapshot.as_ref().is_some_and(|id| id.index >= index),
            "the first snapshot",
        );
        written.await.map_err(|error| told(&error))?;
        self.raft.trigger().purge_log(index).await.map_err(|error| told(&error))
    }
}

/// What RAFT.STATUS and INFO show.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Status {
    /// `leader`, `follower`, `candidate`, `learner`, or `none` outside a cluster.
    pub role: &'static str,
    /// The id of this node.
    pub id: NodeId,
    /// The id of the cluster.
    pub cluster: u64,
    /// The term.
    pub term: u64,
    /// The leader, if known.
    pub leader: Option<(NodeId, Member)>,
    /// The leader, or the last known one.
    pub last_leader: Option<NodeId>,
    /// The last entry of the log.
    pub last_index: u64,
    /// The last entry known to be committed.
    pub commit_index: u64,
    /// The last entry applied.
    pub applied_index: u64,
    /// The last entry in the snapshot.
    pub snapshot_index: u64,
    /// Entries in the log, and bytes of those in memory.
    pub log: (usize, usize),
    /// The version of the protocol between members that new entries have.
    pub protocol: u8,
    /// The cluster's clock less this node's wall clock.
    pub clock_offset_ms: i64,
    /// The members.
    pub members: Vec<MemberStatus>,
    /// Whether there is a leader that reaches a majority now.
    pub quorum: bool,
    /// Where this node has stopped applying the log, if it has.
    pub held: Option<Held>,
    /// Why Raft has stopped or waits, if it does.
    pub failed: Option<String>,
}

/// What has happened to the data of a node's replicas since it started.
#[derive(Debug, Clone, Copy, Default)]
pub struct DataCounts {
    /// How often a deposed leader has loaded its data again.
    pub reloads: u64,
    /// How many shards were compared with a leader's.
    pub compared_shards: u64,
    /// How often they have differed.
    pub differences: u64,
    /// The greatest part of the time in which a leader now holds writes back for a slow follower.
    pub slowed_percent: u8,
}

impl DataCounts {
    /// The counts of these replicas together.
    #[must_use]
    pub fn of(replicas: &[std::sync::Arc<RaftNode>]) -> Self {
        let mut counts = Self::default();
        for replica in replicas {
            let applied = &replica.applied;
            counts.reloads += applied.reloads.load(Relaxed);
            counts.compared_shards += applied.comparisons.count.load(Relaxed);
            counts.differences += applied.comparisons.differences.load(Relaxed);
            counts.slowed_percent = counts.slowed_percent.max(applied.gate.brake.closed_percent());
        }
        counts
    }
}

impl RaftNode {
    /// Whether a member may have forgotten what it has acknowledged, see [`crate::groups::rollback`].
    fn is_in_doubt(&self, id: NodeId) -> bool {
        self.reach.vitals(id, |vitals| vitals.is_in_doubt) == Some(true)
    }

    /// What a member lacks of this leader's log. `None` on other nodes.
    pub(crate) fn lag_of(
        &self,
        running: &Running,
        id: NodeId,
        seen: &RaftMetrics<TypeConfig>,
    ) -> Option<Lag> {
        if seen.state != ServerState::Leader {
            return None;
        }
        if id == running.id {
            return Some(Lag::default());
        }
        let matched = seen.replication.as_ref()?.get(&id)?.filter(|_| !self.is_in_doubt(id));
        let matched = matched.map(|at| at.index);
        // The first entry has the index 0.
        let entries = match (seen.last_log_index, matched) {
            (None, _) => 0,
            (Some(last), None) => last + 1,
            (Some(last), Some(matched)) => last.saturating_sub(matched),
        };
        let bytes = if entries == 0 { 0 } else { running.log.len_after(matched.unwrap_or(0)) };
        Some(Lag { entries, bytes })
    }

    /// What this node knows of the cluster.
    #[must_use]
    pub fn status(&self) -> Status {
        let Some(running) = self.running() else {
            return Status { role: "none", ..Status::default() };
        };
        // Must come before `borrow_watched`, because the metrics must not be borrowed twice.
        let quorum = self.sees_quorum();
        let metrics = running.raft.metrics();
        let seen = metrics.borrow_watched();
        let membership = seen.membership_config.membership();
        let voters: BTreeSet<NodeId> = membership.voter_ids().collect();
        let members = membership.nodes().map(|(id, member)| {
            let report = self.contacts().report(*id);
            let lag = self.lag_of(running, *id, &seen).or(report.as_ref().map(|report| report.lag));
            let own = match *id == running.id {
                true => self.own(),
                false => report.map(|report| report.own).unwrap_or_default(),
            };
            let silent = self.contacts().silent_for(*id).filter(|_| *id != running.id);
            let silent_ms = match *id == running.id {
                true => Some(0),
                false => silent.map(|silent| u64::try_from(silent.as_millis()).unwrap_or(u64::MAX)),
            };
            let voter = voters.contains(id);
            let is_lost = silent >= Some(self.lost_after())
                && !self.contacts().has_news_within(*id, self.lost_after());
            let (member, relay) = (member.clone(), self.reach.relay_to(*id));
            MemberStatus { id: *id, member, voter, lag, own, silent_ms, relay, is_lost }
        });
        Status {
            role: match seen.state {
                ServerState::Leader => "leader",
                ServerState::Follower => "follower",
                ServerState::Candidate => "candidate",
                ServerState::Learner => "learner",
                ServerState::Shutdown => "stopped",
            },
            id: running.id,
            cluster: running.cluster,
            term: seen.current_term,
            leader: self.leadership().leader,
            last_leader: self.last_leader().map(|(id, _)| id),
            last_index: seen.last_log_index.unwrap_or(0),
            commit_index: seen.local_committed.map_or(0, |id| id.index),
            applied_index: self.applied().next_index().saturating_sub(1),
            snapshot_index: seen.snapshot.map_or(0, |id| id.index),
            log: running.log.sizes(),
            protocol: self.applied().protocol(),
            clock_offset_ms: self.clock_offset_ms(),
            members: members.collect(),
            quorum,
            held: running.hold.get(),
            failed: seen.running_state.as_ref().err().map(ToString::to_string).or_else(|| {
                let error = running.log.waits_for_room()?;
                Some(format!("the disk has no room for the log: {error}"))
            }),
        }
    }

    /// Bytes of the log's files and of the snapshot. Reads a directory.
    #[must_use]
    pub fn disk_use(&self) -> Option<(u64, u64)> {
        let running = self.running()?;
        let (files, len) = running.log.segments();
        Some((files * len, running.snapshots.current_len()))
    }

    /// The time since the snapshot was written; `None` if there is none.
    #[must_use]
    pub fn snapshot_age(&self) -> Option<Duration> {
        self.running()?.snapshots.current_age()
    }

    /// The number of followers whose log reaches `index`.
    #[must_use]
    pub fn followers_at(&self, index: u64) -> usize {
        let Some(running) = self.running() else { return 0 };
        let metrics = running.raft.metrics();
        let seen = metrics.borrow_watched();
        let others = seen.replication.iter().flatten();
        let others = others.filter(|(id, _)| **id != running.id && !self.is_in_doubt(**id));
        others.filter(|(_, at)| at.as_ref().is_some_and(|at| at.index >= index)).count()
    }

    fn host(&self, local: &str) -> String {
        if !self.options.announce.is_empty() {
            return self.options.announce.clone();
        }
        // The address of a Unix socket is a path.
        let host = local.rsplit_once(':').map(|(host, _)| host).filter(|host| !host.contains('/'));
        host.filter(|host| !host.is_empty()).unwrap_or("127.0.0.1").to_owned()
    }

    pub(crate) fn member_at(&self, local: &str) -> Member {
        let host = self.host(local);
        Member {
            raft_addr: format!("{host}:{}", self.options.raft_port),
            client_addr: format!("{host}:{}", self.options.client_port),
        }
    }

    /// RAFT.CLUSTER INIT: founds a cluster of this node alone. `local` is the address by which
    /// the operator reached it.
    ///
    /// # Errors
    /// A text for the operator.
    pub fn init<'a>(self: &'a Arc<Self>, local: &'a str) -> BoxFuture<'a, Result<u64, String>> {
        Box::pin(async move {
            let _founding = self.founding.lock().await;
            if self.running().is_some() {
                return Err(refused("this node belongs to a cluster already"));
            }
            let member = self.member_at(local);
            let mut identity = Identity {
                cluster: new_cluster_id().map_err(|error| refused(error.to_string()))?,
                id: 1,
                seed: self.options.seed,
                databases: self.options.databases,
                member: false,
                raft_addr: member.raft_addr.clone(),
                client_addr: member.client_addr.clone(),
            };
            let dir = &self.options.dir;
            let keyspace = self.surroundings.engine().keyspace();
            let wall = UnixMillis(self.surroundings.wall_ms());
            let holds_data = !keyspace.is_pristine(wall);
            if holds_data {
                let now_us = self.surroundings.monotonic_us();
                self.applied().move_on(now_us, |place| place.sequence = SEQUENCE_START_WITH_DATA);
            }
            identity.save(dir).map_err(|error| refused(format!("{}: {error}", dir.display())))?;
            self.run(&identity).await.map_err(|error| refused(error.to_string()))?;
            let Some(running) = self.running() else { return Err(refused("Raft did not start")) };
            let members = BTreeMap::from([(identity.id, member)]);
            self.pulses.note_ballot();
            running.raft.initialize(members).await.map_err(|error| refused(error.to_string()))?;
            self.wait_for_leader(FOUNDING_TIMEOUT).await;
            if holds_data {
                // No entry contains the earlier data, so other members must get it by a snapshot.
                running.snapshot_now().await.map_err(refused)?;
            }
            identity.member = true;
            identity.save(dir).map_err(|error| refused(format!("{}: {error}", dir.display())))?;
            tracing::info!("founded the cluster {:016x} as node 1", identity.cluster);
            Ok(identity.cluster)
        })
    }

    pub(crate) fn leading(&self) -> Result<&Running, String> {
        let running = self.running().ok_or_else(|| refused("this node belongs to no cluster"))?;
        if !self.leads() {
            return Err(refused("this node does not lead the cluster"));
        }
        Ok(running)
    }
}
