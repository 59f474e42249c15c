//! Tracks which members answer, how far they are, and which versions of the protocol they speak.
//! The leader knows it from its connections, the others ask the leader.

use std::sync::atomic::Ordering::Release;
use std::sync::{Arc, PoisonError};
use std::time::Duration;

use holdfast_raft::peers::contacts::{Own, Report};
use holdfast_raft::peers::pulses::RESTING_HEARTBEAT;
use holdfast_raft::peers::versions::{OURS, Versions};
use holdfast_raft::types::NodeId;
use openraft::ServerState;
use openraft::async_runtime::watch::WatchReceiver;

use crate::VERSION;
use crate::entry::batch::Items;
use crate::replica::node::RaftNode;

impl RaftNode {
    /// Whether there is a leader that reaches a majority now. A node that does not lead relies on
    /// the leader's last report, but only briefly, because it may have been cut off since.
    #[must_use]
    pub fn sees_quorum(&self) -> bool {
        if self.leads() {
            return self.has_quorum();
        }
        if self.group != 0 {
            return self.last_pulse().is_some_and(|at| at.elapsed() < self.lost_after());
        }
        let Some(running) = self.running().filter(|_| self.leadership().leader.is_some()) else {
            return false;
        };
        let metrics = running.raft.metrics();
        let seen = metrics.borrow_watched();
        let voters: Vec<NodeId> = seen.membership_config.membership().voter_ids().collect();
        let answers = |id: &&NodeId| {
            self.contacts().silent_for(**id).is_some_and(|silent| silent < self.lost_after())
        };
        // A learner that was removed calls no election, so only this tells it.
        self.contacts().report(running.id).is_some()
            && voters.iter().filter(answers).count() > voters.len() / 2
    }

    /// What this node knows of each member as the leader. `None` on other nodes.
    pub(crate) fn reports(&self) -> Option<Vec<Report>> {
        let running = self.running()?;
        let metrics = running.raft.metrics();
        let seen = metrics.borrow_watched();
        if seen.state != ServerState::Leader {
            return None;
        }
        let heartbeats = seen.heartbeat.as_ref()?;
        let led_for = self.led_for();
        let members = seen.membership_config.membership().nodes();
        Some(
            members
                .map(|(id, _)| {
                    let heard = heartbeats.get(id).and_then(Option::as_ref);
                    let silent = match heard {
                        _ if *id == running.id => Duration::ZERO,
                        Some(at) => openraft::Instant::elapsed(&**at)
                            .min(led_for.max(self.lost_after()) * 1000),
                        // No answer since this node became the leader. A member that the last leader
                        // had lost stays lost.
                        None => {
                            let before = self.contacts().silent_for(*id);
                            before.filter(|silent| *silent >= self.lost_after()).unwrap_or(led_for)
                        }
                    };
                    Report {
                        id: *id,
                        silent_ms: u64::try_from(silent.as_millis()).unwrap_or(u64::MAX),
                        lag: self.lag_of(running, *id, &seen).unwrap_or_default(),
                        own: match *id == running.id && self.group == 0 {
                            true => self.own(),
                            false => self.own_of(*id),
                        },
                    }
                })
                .collect(),
        )
    }

    /// What a member has told about itself. One that is joining tells only the progress of its snapshot.
    fn own_of(&self, id: NodeId) -> Own {
        let own = self.contacts().own_of(id);
        let receives = self.reach.vitals(id, |vitals| vitals.receives).filter(|_| self.group == 0);
        Own { receives: receives.unwrap_or(own.receives), ..own }
    }

    /// What this node tells the others about itself.
    #[must_use]
    pub fn own(&self) -> Own {
        let mut own = Own { version: VERSION.to_owned(), ..Own::default() };
        if let Some(running) = self.running() {
            let syncs = running.log.syncs().counts();
            let sync_us = |percent| (syncs.percentile_s(percent).unwrap_or(0.0) * 1e6) as u64;
            own.sync_us = (sync_us(50.0), sync_us(99.0));
            own.receives = running.receiving.progress();
        }
        if let Ok(disk) = rustix::fs::statvfs(&self.options().dir) {
            own.disk_free = disk.f_bavail * disk.f_frsize;
        }
        own
    }

    /// The versions that this node speaks, now that the log has entries of some version.
    #[must_use]
    pub fn versions(&self) -> Versions {
        OURS.since(self.applied().protocol())
    }

    /// As the leader, begins a newer version of entries once every member speaks it.
    pub(crate) fn look_at_versions(&self) {
        let Some(running) = self.running().filter(|_| self.leads()) else { return };
        let (by_all, has_followers) = {
            let metrics = running.raft.metrics();
            let seen = metrics.borrow_watched();
            let members = seen.membership_config.membership().nodes().map(|(id, _)| *id);
            let mut followers = members.filter(|id| *id != running.id).peekable();
            let has_followers = followers.peek().is_some();
            (self.spoken.by_all(followers), has_followers)
        };
        // Any node may forward to a group, and only group 0 has them all.
        let of_all_nodes = self.home.as_ref().map_or(u8::MAX, |home| home.applied().protocol());
        let by_all = by_all.map(|version| version.min(of_all_nodes));
        if let Some(version) = by_all.filter(|version| *version > self.applied().protocol()) {
            tracing::info!(
                "all members speak version {version} of their protocol: entries have it now"
            );
            self.applied().raise_protocol(version);
            if has_followers {
                // They learn it from an entry, and the group may be idle.
                drop(running.propose(Items::default(), None));
            }
        }
    }

    async fn look_for_members(&self) {
        if let Some(reports) = self.reports() {
            self.contacts().note(reports);
        } else if self.group != 0 && self.has_caught_up() {
            // Group 0 tells how the nodes are. Asking in every group would cost more than all else
            // that an idle node does.
            self.contacts().note(Vec::new());
        } else if let Some(reports) = self.ask_for_reports().await {
            self.contacts().note(reports);
        }
        let own = self.running().and_then(|running| self.contacts().report(running.id));
        if own.is_some_and(|report| report.lag.entries <= CAUGHT_UP_ENTRIES) {
            self.caught_up.store(true, Release);
        }
        if self.group == 0 {
            self.log_lost_members();
        }
    }

    /// Logs members that are lost and those that are back.
    fn log_lost_members(&self) {
        let status = self.status();
        let mut lost = self.contacts().lost.lock().unwrap_or_else(PoisonError::into_inner);
        for other in &status.members {
            let Some(silent) = self.contacts().silent_for(other.id) else { continue };
            let addr = &other.member.client_addr;
            if silent >= self.lost_after() && lost.insert(other.id) {
                let why = match self.answers_probes(other.id) {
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
            } else if silent < self.lost_after() && lost.remove(&other.id) {
                tracing::warn!("node {} at {addr} answers again", other.id);
            }
        }
        lost.retain(|id| status.members.iter().any(|other| other.id == *id));
    }
}

/// Checks which members answer, until the process ends.
pub(crate) async fn run(node: Arc<RaftNode>) {
    let mut ticks = node.ticks(if node.group == 0 { LOOK_EVERY } else { RESTING_HEARTBEAT });
    let mut leader = node.follow_leader();
    loop {
        // Checks at once after a change of leader, because the new leader has other information.
        tokio::select! {
            biased;
            _ = ticks.tick() => {}
            changed = leader.changed() => if changed.is_err() { return },
        }
        tokio::join!(node.look_for_members(), node.ask_for_time());
    }
}

/// A member that lacks no more of the leader's log than this has caught up: while clients write,
/// some entries are always on their way.
const CAUGHT_UP_ENTRIES: u64 = 1000;

/// How often `run` checks the members.
const LOOK_EVERY: Duration = Duration::from_millis(400);
