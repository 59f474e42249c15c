//! Operators' commands: found or join a cluster, hand over leadership, show its status. For changes
//! of the members see `members`.

use std::collections::{BTreeMap, BTreeSet};
use std::io::{self, Write as _};
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use futures_util::future::BoxFuture;
use holdfast_engine::time::UnixMillis;
use holdfast_store::files;
use openraft::async_runtime::watch::WatchReceiver;
use openraft::{RaftMetrics, ServerState};
use tokio::time::Instant;

use super::contacts::{Lag, Own};
use super::disaster::new_cluster_id;
use super::held::Held;
use super::identity::Identity;
use super::node::{RaftNode, Running};
use super::transport::frame::{Connection, open_socket};
use super::transport::handshake::{Hello, Purpose};
use super::transport::message as msg;
use super::types::{Member, NodeId, TypeConfig};
use super::wire::{self, Malformed, Reader};

/// Maximum time that a joining node waits until it has caught up. The leader continues after that.
const CATCH_UP_TIMEOUT: Duration = Duration::from_secs(3600);
/// A joining node that hears nothing from the leader for this long gives up.
const LEADER_SILENCE_MAX: Duration = Duration::from_secs(15);
/// How often a joining node checks these limits.
const JOINING_LOOK: Duration = Duration::from_millis(500);
/// Maximum time until a new leader has taken over.
const HAND_OVER_TIMEOUT: Duration = Duration::from_secs(3);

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
    /// Whether it has been silent for too long and counts as lost.
    pub is_lost: bool,
}

/// First sequence number of a cluster founded on existing data, whose versions are all smaller.
const SEQUENCE_START_WITH_DATA: u64 = 1 << 62;
/// Maximum time for writing the first snapshot.
const SNAPSHOT_TIMEOUT: Duration = Duration::from_secs(600);

impl Running {
    /// Of a snapshot that this node is receiving: the bytes it has, and all. 0 without one.
    pub(super) fn receives(&self) -> (u64, u64) {
        (self.received.0.load(Relaxed), self.received.1.load(Relaxed))
    }

    /// What a member lacks of this leader's log. `None` on other nodes.
    pub(super) fn lag_of(&self, id: NodeId, seen: &RaftMetrics<TypeConfig>) -> Option<Lag> {
        if seen.state != ServerState::Leader {
            return None;
        }
        if id == self.id {
            return Some(Lag::default());
        }
        let matched = seen.replication.as_ref()?.get(&id)?.as_ref().map(|at| at.index);
        // The first entry has the index 0.
        let entries = match (seen.last_log_index, matched) {
            (None, _) => 0,
            (Some(last), None) => last + 1,
            (Some(last), Some(matched)) => last.saturating_sub(matched),
        };
        let bytes = if entries == 0 { 0 } else { self.log.len_after(matched.unwrap_or(0)) };
        Some(Lag { entries, bytes })
    }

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
    /// The members.
    pub members: Vec<MemberStatus>,
    /// Whether there is a leader that reaches a majority now.
    pub quorum: bool,
    /// Where this node has stopped applying the log, if it has.
    pub held: Option<Held>,
    /// Why Raft has stopped or waits, if it does.
    pub failed: Option<String>,
}

pub(super) fn refused(text: impl Into<String>) -> String {
    format!("ERR {}", text.into())
}

impl RaftNode {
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
            let lag = running.lag_of(*id, &seen).or(report.as_ref().map(|report| report.lag));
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
            let member = member.clone();
            MemberStatus { id: *id, member, voter, lag, own, silent_ms, is_lost }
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
        let others = seen.replication.iter().flatten().filter(|(id, _)| **id != running.id);
        others.filter(|(_, at)| at.as_ref().is_some_and(|at| at.index >= index)).count()
    }

    fn host(&self, local: &str) -> String {
        if !self.options.announce.is_empty() {
            return self.options.announce.clone();
        }
        local.rsplit_once(':').map_or("127.0.0.1", |(host, _)| host).to_owned()
    }

    pub(super) fn member_at(&self, local: &str) -> Member {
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
            running.raft.initialize(members).await.map_err(|error| refused(error.to_string()))?;
            self.wait_for_leader(HAND_OVER_TIMEOUT).await;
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

    /// RAFT.CLUSTER JOIN: becomes a voter of the cluster whose leader listens at `leader_raft`.
    ///
    /// # Errors
    /// A text for the operator.
    pub fn join<'a>(
        self: &'a Arc<Self>,
        leader_raft: &'a str,
    ) -> BoxFuture<'a, Result<NodeId, String>> {
        Box::pin(async move {
            let _founding = self.founding.lock().await;
            let dir = &self.options.dir;
            let known = Identity::load(dir).map_err(|error| refused(error.to_string()))?;
            if known.as_ref().is_some_and(|known| known.member) {
                return Err(refused("this node belongs to a cluster already"));
            }
            let failed =
                |error: io::Error| refused(format!("joining by {leader_raft} failed: {error}"));
            let known_id = known.as_ref().map_or(0, |known| known.id);
            let cluster = known.as_ref().map_or(0, |known| known.cluster);
            let (purpose, versions) = (Purpose::Join, self.versions());
            let hello = Hello { purpose, cluster, group: 0, from: known_id, to: 0, versions };
            let encryption = &self.options.encryption;
            let opened = open_socket(leader_raft, &hello, self.secret(), encryption).await;
            let (socket, version) = opened.map_err(failed)?;
            let local = socket.local_addr().map(|addr| addr.to_string()).unwrap_or_default();
            let member = self.member_at(&local);
            let mut connection = Connection::new(socket, version);
            let asked = connection.ask(msg::JOIN, |out| {
                wire::put_u64(out, known_id);
                wire::put_bytes(out, member.raft_addr.as_bytes());
                wire::put_bytes(out, member.client_addr.as_bytes());
                wire::put_u64(out, self.surroundings.wall_ms() as u64);
            });
            let welcome = expect(asked.await, msg::WELCOME).map_err(failed)?;
            let mut from = Reader::new(&welcome);
            let read = |from: &mut Reader<'_>| -> Result<_, Malformed> {
                let numbers = (from.u64("cluster")?, from.u64("id")?, from.u64("seed")?);
                Ok((numbers, from.u32("databases")?))
            };
            let ((cluster, id, seed), databases) =
                read(&mut from).map_err(|error| failed(error.into()))?;
            if databases != self.options.databases {
                return Err(refused(format!(
                    "the cluster has {databases} databases and this node {}: set 'databases'",
                    self.options.databases
                )));
            }
            if seed != self.options.seed {
                let identity = self.options.dir.join("seed");
                files::create_dir(dir).map_err(failed)?;
                files::create(&identity)
                    .and_then(|mut file| writeln!(file, "{seed}"))
                    .map_err(failed)?;
                return Err(refused(
                    "this node has taken over the cluster's hash seed: restart it and let it join again",
                ));
            }
            let mut identity = Identity {
                cluster,
                id,
                seed,
                databases,
                member: false,
                raft_addr: member.raft_addr,
                client_addr: member.client_addr,
            };
            identity.save(dir).map_err(failed)?;
            if self.running().is_none() {
                self.run(&identity).await.map_err(|error| refused(error.to_string()))?;
            }
            connection.writer.send(msg::READY, |_| {}).await.map_err(failed)?;
            let began = Instant::now();
            let answer = loop {
                if let Ok(answer) =
                    tokio::time::timeout(JOINING_LOOK, connection.reader.next()).await
                {
                    break answer;
                }
                if self.contacts().leader_silent_for(began) > LEADER_SILENCE_MAX {
                    return Err(refused(format!(
                        "the leader at {leader_raft} does not answer any more: join again when there is \
                     one"
                    )));
                }
                if began.elapsed() > CATCH_UP_TIMEOUT {
                    return Err(refused("still catching up; the leader goes on with it"));
                }
            };
            let answer =
                answer.and_then(|frame| frame.ok_or_else(|| io::ErrorKind::UnexpectedEof.into()));
            expect(answer, msg::PROMOTED).map_err(failed)?;
            identity.member = true;
            identity.save(dir).map_err(failed)?;
            tracing::info!("joined the cluster {cluster:016x} as node {id}");
            Ok(id)
        })
    }

    pub(super) fn leading(&self) -> Result<&Running, String> {
        let running = self.running().ok_or_else(|| refused("this node belongs to no cluster"))?;
        if !self.leads() {
            return Err(refused("this node does not lead the cluster"));
        }
        Ok(running)
    }

    /// RAFT.TRANSFER_LEADER: hands leadership to `to`, or to the voter with most of the log.
    ///
    /// # Errors
    /// A text for the operator.
    pub fn hand_over<'a>(&'a self, to: Option<NodeId>) -> BoxFuture<'a, Result<NodeId, String>> {
        Box::pin(async move {
            let running = self.leading()?;
            let target = {
                let metrics = running.raft.metrics();
                let seen = metrics.borrow_watched();
                let voters: BTreeSet<NodeId> =
                    seen.membership_config.membership().voter_ids().collect();
                let others = seen.replication.iter().flatten();
                let best = others
                    .filter(|(id, _)| **id != running.id && voters.contains(id))
                    .max_by_key(|(_, at)| at.as_ref().map_or(0, |at| at.index + 1))
                    .map(|(id, _)| *id);
                match to {
                    Some(id) if id == running.id => {
                        return Err(refused("this node leads already"));
                    }
                    Some(id) if !voters.contains(&id) => {
                        return Err(refused(format!("node {id} is no voter of this cluster")));
                    }
                    Some(id) => id,
                    None => best.ok_or_else(|| refused("there is no other voter"))?,
                }
            };
            self.rest.note_hand_over(self.term());
            let triggered = running.raft.trigger().transfer_leader(target).await;
            triggered.map_err(|error| refused(error.to_string()))?;
            let mut metrics = running.raft.metrics();
            // Another voter may be faster than the target. Only an operator who has named one minds.
            let is_wanted = |id: NodeId| id == target || (to.is_none() && id != running.id);
            let moved = async {
                loop {
                    let leader = metrics.borrow_watched().current_leader;
                    if let Some(id) = leader.filter(|id| is_wanted(*id)) {
                        return Some(id);
                    }
                    metrics.changed().await.ok()?;
                }
            };
            match tokio::time::timeout(HAND_OVER_TIMEOUT, moved).await {
                Ok(Some(id)) => Ok(id),
                _ => Err(refused(format!("node {target} has not taken over in time"))),
            }
        })
    }
}

pub(super) fn expect(
    answer: io::Result<(u8, bytes::BytesMut)>,
    kind: u8,
) -> io::Result<bytes::BytesMut> {
    match answer? {
        (got, bytes) if got == kind => Ok(bytes),
        (msg::FAILED, bytes) => Err(io::Error::other(String::from_utf8_lossy(&bytes).into_owned())),
        (got, _) => {
            Err(io::Error::new(io::ErrorKind::InvalidData, format!("an answer of kind {got}")))
        }
    }
}
