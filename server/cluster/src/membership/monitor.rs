//! Tracks which members answer, and how far they are.
//! The leader knows it from its connections, the others ask the leader.

use std::collections::BTreeSet;
use std::net::IpAddr;
use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::{Acquire, Release};
use std::time::Duration;

use holdfast_raft::log::room;
use holdfast_raft::peers::contacts::{Lag, Own, Report};
use holdfast_raft::peers::pulses::RESTING_HEARTBEAT;
use holdfast_raft::runtime::notices::warn;
use holdfast_raft::types::NodeId;
use openraft::async_runtime::watch::WatchReceiver;
use openraft::{RaftMetrics, ServerState};
use tokio::time::Instant;

use super::addresses::ip_of;
use super::status::{MemberStatus, Status};
use crate::VERSION;
use crate::clock::Timekeeper;
use crate::entry::config::TypeConfig;
use crate::peers::Peers;
use crate::protocol::requests::GetMembers;
use crate::replica::Replica;
use crate::replica::running::Running;
use crate::request::client::LeaderClient;
use crate::settings::Autopilot;
use crate::state::role::Role;

/// A member that lacks no more of the leader's log than this has caught up: while clients write,
/// some entries are always on their way.
const CAUGHT_UP_ENTRIES: u64 = 1000;
/// How often `run` checks the members.
const LOOK_EVERY: Duration = Duration::from_millis(400);

/// What one replica knows of the members of its group.
pub struct Monitor {
    replica: Arc<Replica>,
    peers: Arc<Peers>,
    client: Arc<LeaderClient>,
    timekeeper: Arc<Timekeeper>,
    /// Whether this replica has been as far as its leader since it was started.
    caught_up: AtomicBool,
}

impl Monitor {
    pub(crate) fn new(
        replica: &Arc<Replica>,
        peers: &Arc<Peers>,
        client: &Arc<LeaderClient>,
        timekeeper: &Arc<Timekeeper>,
    ) -> Self {
        Self {
            replica: Arc::clone(replica),
            peers: Arc::clone(peers),
            client: Arc::clone(client),
            timekeeper: Arc::clone(timekeeper),
            caught_up: AtomicBool::default(),
        }
    }

    /// Whether there is a leader that reaches a majority now. A node that does not lead relies on
    /// the leader's last report, but only briefly, because it may have been cut off since.
    #[must_use]
    pub fn sees_quorum(&self) -> bool {
        if self.replica.leads() {
            return self.replica.has_quorum();
        }
        if !self.replica.is_home() {
            return self
                .replica
                .last_pulse()
                .is_some_and(|at| at.elapsed() < self.peers.lost_after());
        }
        let Some(running) =
            self.replica.running().filter(|_| self.replica.known().leadership().leader.is_some())
        else {
            return false;
        };
        let metrics = running.raft.metrics();
        let seen = metrics.borrow_watched();
        let voters: Vec<NodeId> = seen.membership_config.membership().voter_ids().collect();
        let answers = |id: &&NodeId| {
            self.replica
                .contacts()
                .silent_for(**id)
                .is_some_and(|silent| silent < self.peers.lost_after())
        };
        // A node that can only call out gets the reports, but no entry, job or message.
        let is_called = self.leader_silent_for() < self.peers.lost_after();
        // A learner that was removed calls no election, so only this tells it.
        self.replica.contacts().report(running.id).is_some()
            && is_called
            && voters.iter().filter(answers).count() > voters.len() / 2
    }

    /// The time since a leader last sent something to this node, or since the node's start.
    #[must_use]
    pub fn leader_silent_for(&self) -> Duration {
        self.replica.contacts().leader_silent_for(self.peers.started())
    }

    /// When this node has last heard both a majority and its leader. `None` while it gets or applies no entries.
    #[must_use]
    pub fn last_contact(&self) -> Option<Instant> {
        if self.replica.is_stuck() || !self.has_caught_up() {
            return None;
        }
        let silence = if self.replica.leads() { Duration::ZERO } else { self.leader_silent_for() };
        self.replica.majority_reached().min(Instant::now().checked_sub(silence))
    }

    /// What this node knows of each member as the leader. `None` on other nodes.
    pub(crate) fn reports(&self) -> Option<Vec<Report>> {
        let running = self.replica.running()?;
        let metrics = running.raft.metrics();
        let seen = metrics.borrow_watched();
        if seen.state != ServerState::Leader {
            return None;
        }
        let heartbeats = seen.heartbeat.as_ref()?;
        let led_for = self.replica.led_for();
        let members = seen.membership_config.membership().nodes();
        Some(
            members
                .map(|(id, _)| {
                    let heard = heartbeats.get(id).and_then(Option::as_ref);
                    let silent = match heard {
                        _ if *id == running.id => Duration::ZERO,
                        Some(at) => openraft::Instant::elapsed(&**at)
                            .min(led_for.max(self.peers.lost_after()) * 1000),
                        // No answer since this node became the leader. A member that the last leader
                        // had lost stays lost.
                        None => {
                            let before = self.replica.contacts().silent_for(*id);
                            before
                                .filter(|silent| *silent >= self.peers.lost_after())
                                .unwrap_or(led_for)
                        }
                    };
                    Report {
                        id: *id,
                        silent_ms: u64::try_from(silent.as_millis()).unwrap_or(u64::MAX),
                        lag: self.lag_of(running, *id, &seen).unwrap_or_default(),
                        own: match *id == running.id && self.replica.is_home() {
                            true => self.own(),
                            false => self.own_of(*id),
                        },
                    }
                })
                .collect(),
        )
    }

    /// Notes what a member tells about itself, and returns the reports if this node leads.
    pub(crate) fn answer_member(&self, id: NodeId, own: Own) -> Option<Vec<Report>> {
        let is_full = room::is_full(own.disk_free);
        self.replica.contacts().note_own(id, own);
        let reports = self.reports()?;
        // Fast writes would use up the member's reserve before the next look.
        if self.replica.is_home() && is_full != self.peers.reach().full_disks.has(id) {
            self.replica.contacts().note(reports.clone());
            self.note_full_disks();
        }
        Some(reports)
    }

    /// What a member has told about itself. One that is joining tells only the progress of its snapshot.
    fn own_of(&self, id: NodeId) -> Own {
        let own = self.replica.contacts().own_of(id);
        let receives = self
            .peers
            .reach()
            .vitals(id, |vitals| vitals.receives)
            .filter(|_| self.replica.is_home());
        Own { receives: receives.unwrap_or(own.receives), ..own }
    }

    /// What this node tells the others about itself.
    #[must_use]
    pub fn own(&self) -> Own {
        let mut own = Own { version: VERSION.to_owned(), ..Own::default() };
        if let Some(running) = self.replica.running() {
            let syncs = running.log.syncs().counts();
            let sync_us = |percent| (syncs.percentile_s(percent).unwrap_or(0.0) * 1e6) as u64;
            own.sync_us = (sync_us(50.0), sync_us(99.0));
            own.receives = running.receiving.progress();
            own.disk_free = running.log.room().free_bytes();
        }
        own
    }

    async fn look_for_members(&self) {
        if let Some(reports) = self.reports() {
            self.replica.contacts().note(reports);
        } else if !self.replica.is_home() && self.has_caught_up() {
            // Group 0 tells how the nodes are. Asking in every group would cost more than all else
            // that an idle node does.
            self.replica.contacts().note(Vec::new());
        } else if let Some(reports) = self.ask_for_reports().await {
            if self.replica.is_home() && reports.iter().all(|report| report.id != self.peers.id()) {
                self.peers.removal().note();
            }
            self.replica.contacts().note(reports);
        }
        let own =
            self.replica.running().and_then(|running| self.replica.contacts().report(running.id));
        if own.is_some_and(|report| report.lag.entries <= CAUGHT_UP_ENTRIES) {
            self.caught_up.store(true, Release);
        }
        if self.replica.is_home() {
            self.note_full_disks();
            self.log_lost_members();
            // A leader that has removed itself is still answered for a moment.
            if self.peers.removal().is_known() && !self.replica.leads() && self.sees_quorum() {
                self.peers.removal().note_membership();
            }
        }
    }

    fn note_full_disks(&self) {
        let full_disks = &self.peers.reach().full_disks;
        let mut nodes = self.peers.addresses().ids();
        nodes.retain(|id| match self.replica.contacts().report(*id) {
            Some(report) if !report.own.version.is_empty() => room::is_full(report.own.disk_free),
            // It has told a new leader nothing yet, which does not empty its disk.
            _ => full_disks.has(*id),
        });
        full_disks.set(nodes.into_iter().collect());
    }

    /// Logs members that are lost and those that are back.
    fn log_lost_members(&self) {
        let status = self.status();
        let mut lost = self.replica.contacts().lost.lock();
        for other in &status.members {
            let Some(silent) = self.replica.contacts().silent_for(other.id) else { continue };
            let addr = &other.member.client_addr;
            if silent >= self.peers.lost_after() && lost.insert(other.id) {
                let why = match self.peers.answers_probes(other.id) {
                    true => {
                        "it is up, but its disk stalls, it is being repaired, or it is cut off \
                             from the leader"
                    }
                    false => "it is down, hangs or is cut off",
                };
                tracing::warn!(
                    "node {} at {addr} has not answered the leader for {} ms: {why}",
                    other.id,
                    silent.as_millis()
                );
            } else if silent < self.peers.lost_after() && lost.remove(&other.id) {
                tracing::warn!("node {} at {addr} answers again", other.id);
            }
        }
        lost.retain(|id| status.members.iter().any(|other| other.id == *id));
    }

    /// Whether this node has been about as far as its leader since it was started. Only then may
    /// the next member be restarted: its loss would leave no majority that has everything.
    #[must_use]
    pub fn has_caught_up(&self) -> bool {
        self.caught_up.load(Acquire)
            && self.replica.has_recovered()
            && self.replica.role() != Role::Reloading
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
        let matched = seen.replication.as_ref()?.get(&id)?.filter(|_| !self.peers.is_in_doubt(id));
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
        let Some(running) = self.replica.running() else {
            return Status { role: "none", ..Status::default() };
        };
        // Must come before `borrow_watched`, because the metrics must not be borrowed twice.
        let quorum = self.sees_quorum();
        let term = self.replica.term();
        let metrics = running.raft.metrics();
        let seen = metrics.borrow_watched();
        let membership = seen.membership_config.membership();
        let voters: BTreeSet<NodeId> = membership.voter_ids().collect();
        let members = membership.nodes().map(|(id, member)| {
            let report = self.replica.contacts().report(*id);
            let lag = self.lag_of(running, *id, &seen).or(report.as_ref().map(|report| report.lag));
            let own = match *id == running.id {
                true => self.own(),
                false => report.map(|report| report.own).unwrap_or_default(),
            };
            let silent = self.replica.contacts().silent_for(*id).filter(|_| *id != running.id);
            let silent_ms = match *id == running.id {
                true => Some(0),
                false => silent.map(|silent| u64::try_from(silent.as_millis()).unwrap_or(u64::MAX)),
            };
            let voter = voters.contains(id);
            let is_silent = match silent {
                Some(silent) => silent >= self.peers.lost_after(),
                // No leader has told of it since this node started, so only this node's own probes can.
                None => *id != running.id && self.peers.is_down(*id),
            };
            let is_lost =
                is_silent && !self.replica.contacts().has_news_within(*id, self.peers.lost_after());
            let (member, relay) = (member.clone(), self.peers.reach().relay_to(*id));
            MemberStatus { id: *id, member, voter, lag, own, silent_ms, relay, is_lost }
        });
        Status {
            role: match seen.state {
                // openraft waits for the disk before it tells of a successor.
                ServerState::Leader if term > seen.current_term => "follower",
                ServerState::Leader => "leader",
                ServerState::Follower => "follower",
                ServerState::Candidate => "candidate",
                ServerState::Learner => "learner",
                ServerState::Shutdown => "stopped",
            },
            id: running.id,
            cluster: running.cluster,
            term: seen.current_term.max(term),
            leader: self.replica.known().leadership().leader,
            last_leader: self.replica.known().last_leader().map(|(id, _)| id),
            last_index: seen.last_log_index.unwrap_or(0),
            commit_index: seen.local_committed.map_or(0, |id| id.index),
            applied_index: self.replica.applied().next_index().saturating_sub(1),
            snapshot_index: seen.snapshot.map_or(0, |id| id.index),
            log: running.log.sizes(),
            protocol: self.replica.applied().protocol(),
            clock_offset_ms: self.timekeeper.clock_offset_ms(),
            members: members.collect(),
            quorum,
            held: running.hold.get(),
            failed: seen.running_state.as_ref().err().map(ToString::to_string).or_else(|| {
                let on_reserve = || {
                    self.replica
                        .disks()
                        .is_own_full()
                        .then(|| "No space left but its reserve".to_owned())
                };
                let error = running.log.waits_for_room().or_else(on_reserve)?;
                Some(format!("the disk has no room for the log: {error}"))
            }),
        }
    }

    /// Whether a node is not a member of this cluster. Only a leader with a majority returns
    /// `true`, because a member that lags may not know a new member yet.
    pub(crate) fn has_removed(&self, id: NodeId) -> bool {
        let Some(running) =
            self.replica.running().filter(|_| self.replica.leads() && self.replica.has_quorum())
        else {
            return false;
        };
        let metrics = running.raft.metrics();
        let seen = metrics.borrow_watched();
        seen.membership_config.membership().get_node(&id).is_none()
    }

    /// Warns if a member does not answer at its known address, but connects from another one.
    pub(crate) fn look_at_address(&self, id: NodeId, ip: IpAddr) {
        let status = self.status();
        let Some(other) = status.members.iter().find(|other| other.id == id && other.is_lost)
        else {
            return;
        };
        let known = &other.member.raft_addr;
        // A relay connects in the name of another node.
        let is_relay = status.members.iter().any(|of| ip_of(&of.member.raft_addr) == Some(ip));
        if ip_of(known).is_some() && !is_relay {
            warn(format!(
                "node {id} connects from {ip}, but the members look for it at {known} and do not \
                 reach it: {}",
                advice(id)
            ));
        }
    }

    /// Why the autopilot of this leader must change nothing now.
    pub(crate) fn autopilot_obstacle(&self, pilot: Autopilot) -> Option<&'static str> {
        let is_other_release =
            |member: &MemberStatus| !member.is_lost && member.has_other_release();
        if pilot.is_paused {
            Some("RAFT.AUTOPILOT RESUME")
        } else if !self.replica.has_quorum() {
            Some("a majority in group 0")
        } else if self.status().members.iter().any(is_other_release) {
            Some("all members to run one release")
        } else {
            None
        }
    }

    /// Asks the leader, once, what it knows of the members, and tells it how this node is.
    async fn ask_for_reports(&self) -> Option<Vec<Report>> {
        let ((leader, _), running) =
            (self.replica.known().leadership().leader?, self.replica.running()?);
        let (request, began) = (GetMembers(running.id, self.own()), Instant::now());
        let reports = self.client.call_once(leader, &request).await.ok()?;
        running.round_trips.note(leader, began.elapsed());
        Some(reports)
    }

    /// Ends when the leader should hear of this node's disk at once. Only group 0 tells it.
    async fn room_changes(&self) {
        match self.replica.running().filter(|_| self.replica.is_home()) {
            Some(running) => running.log.room().changed().await,
            None => std::future::pending().await,
        }
    }

    /// Checks which members answer, until the process ends.
    pub(crate) async fn run(self: Arc<Self>) {
        let period = if self.replica.may_rest() { RESTING_HEARTBEAT } else { LOOK_EVERY };
        let mut ticks = self.peers.ticks(period);
        let mut leader = self.replica.known().follow_leader();
        loop {
            // Checks at once after a change of leader, because the new leader has other information.
            tokio::select! {
                biased;
                _ = ticks.tick() => {}
                changed = leader.changed() => if changed.is_err() { return },
                () = self.room_changes() => {}
            }
            self.look_for_members().await;
        }
    }
}

fn advice(id: NodeId) -> String {
    format!(
        "if it has moved, restart it with its new address (raft-announce, raft-port), or run \
         RAFT.NODE UPDATE {id}"
    )
}
