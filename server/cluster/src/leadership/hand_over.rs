//! Handing leadership to another voter: on request, when the leader's disk stalls, and when it
//! reaches its majority only through relays.

use std::sync::Arc;
use std::time::Duration;

use futures_util::future::BoxFuture;
use holdfast_raft::runtime::tasks;
use holdfast_raft::types::NodeId;
use openraft::async_runtime::watch::WatchReceiver;

use crate::replica::node::{RaftNode, Running, refused};
use crate::state::role::Role;

/// Maximum time until a new leader has taken over, besides what the network and the disks need.
const HAND_OVER_TIMEOUT: Duration = Duration::from_secs(3);
/// A disk stalls if a write to it has taken this long.
pub(super) const STALLED_AFTER: Duration = Duration::from_millis(500);
/// The syncs of the members that take over from a stalled disk are this many times as fast.
const FASTER_BY: u32 = 4;

/// The error of a hand-over that has cost an election in vain.
pub(crate) fn not_taken_over(target: NodeId) -> String {
    refused(format!("node {target} has not taken over in time"))
}

impl RaftNode {
    /// Whether a write to the log takes much longer than a sync should.
    pub(crate) fn has_stalled_disk(&self) -> bool {
        self.running().is_some_and(|of| of.log.activity().stalled_for() > STALLED_AFTER)
    }

    /// The other voters, from the best successor to the worst: those that answer and have their data,
    /// by their logs.
    fn successors(&self, running: &Running) -> Vec<NodeId> {
        let mut voters = running.voter_ids();
        voters.retain(|id| *id != running.id);
        let matched = running.metrics.borrow_watched().replication.clone().unwrap_or_default();
        voters.sort_by_cached_key(|id| {
            let is_sure = self.reach.vitals(*id, |vitals| vitals.is_in_doubt) != Some(true);
            let is_fit = is_sure && self.answers_probes(*id);
            let has_data = self.reach.vitals(*id, |vitals| vitals.next_index) != Some(0);
            std::cmp::Reverse((is_fit, has_data, matched.get(id).copied(), *id))
        });
        voters
    }

    /// Takes no more proposals, and waits for those under way. Afterwards this node might have to wait
    /// for its disk before it could answer them.
    async fn drain(&self, running: &Running) {
        /// Notes the hand-over even if the wait is cancelled, so that it ends in an election.
        struct GivesUp<'n>(&'n RaftNode, u64);

        impl Drop for GivesUp<'_> {
            fn drop(&mut self) {
                self.0.pulses.note_hand_over(self.1);
            }
        }

        let _gives_up = GivesUp(self, self.term());
        self.applied.role.advance(self.term(), Role::Draining);
        // In turn with the entries that Raft has been given, and has not appended yet.
        let last = running.raft.with_raft_state(|_| ());
        let applied = async {
            self.drain_records().await;
            let _ = last.await;
            self.applied.reaches(running.log.last_index() + 1).await;
        };
        if !running.is_held() {
            let _ = tokio::time::timeout(self.answer_timeout(), applied).await;
        }
    }

    /// Whether a node answers probes. One that has just started gets a moment for its first answer.
    async fn answers_soon(&self, id: NodeId) -> bool {
        let answers = async {
            while !self.answers_probes(id) {
                tokio::time::sleep(self.heartbeat_interval()).await;
            }
        };
        tokio::time::timeout(self.answer_timeout(), answers).await.is_ok()
    }

    /// RAFT.TRANSFER_LEADER: hands leadership to `to`, or to the voter with most of the log.
    ///
    /// # Errors
    /// A text for the operator.
    pub fn hand_over<'a>(&'a self, to: Option<NodeId>) -> BoxFuture<'a, Result<NodeId, String>> {
        Box::pin(async move {
            let running = self.leading()?;
            let others = self.successors(running);
            let target = match to {
                Some(id) if id == running.id => return Err(refused("this node leads already")),
                Some(id) if !others.contains(&id) => {
                    return Err(refused(format!("node {id} is no voter of this cluster")));
                }
                Some(id) if self.reach.vitals(id, |vitals| vitals.is_in_doubt) == Some(true) => {
                    return Err(refused(format!(
                        "node {id} is being repaired: wait for its raft_caught_up:yes"
                    )));
                }
                // The attempt would cost a term.
                Some(id) if !self.answers_soon(id).await => {
                    return Err(refused(format!("node {id} does not answer")));
                }
                Some(id) => id,
                None => *others.first().ok_or_else(|| refused("there is no other voter"))?,
            };
            let mut leader = self.follow_leader();
            self.drain(running).await;
            let triggered = running.raft.trigger().transfer_leader(target).await;
            triggered.map_err(|error| refused(error.to_string()))?;
            // Another voter may be faster than the target. Only an operator who has named one minds.
            let is_wanted = |id: NodeId| id == target || (to.is_none() && id != running.id);
            let moved = async { *leader.wait_for(|id| id.is_some_and(is_wanted)).await.ok()? };
            let moved = tokio::time::timeout(HAND_OVER_TIMEOUT + self.term_start_time(), moved);
            moved.await.ok().flatten().ok_or_else(|| not_taken_over(target))
        })
    }

    /// Hands leadership over if another voter is in a better position.
    pub(crate) fn give_way(self: &Arc<Self>, running: &Running) {
        let found = self.successor_with_disk(running).map(|id| (id, "its disk stalls"));
        let found = found.or_else(|| {
            Some((self.successor_with_links(running)?, "it reaches no majority directly"))
        });
        let Some((id, why)) = found.filter(|_| self.applied.role.get() == Role::Leading) else {
            return;
        };
        tracing::warn!(
            "this node hands leadership in group {} to node {id}, because {why}",
            self.group
        );
        let node = Arc::clone(self);
        // If it fails, there is an election.
        tasks::spawn(async move { drop(node.hand_over(Some(id)).await) });
    }

    /// A successor if this leader's disk stalls, and a majority can go on without it.
    fn successor_with_disk(&self, running: &Running) -> Option<NodeId> {
        let stalled =
            Some(running.log.activity().stalled_for()).filter(|of| *of > STALLED_AFTER)?;
        let is_fit = |id: &NodeId| {
            let sync_us = self.reach.vitals(*id, |of| (!of.is_in_doubt).then_some(of.sync_us));
            let sync = sync_us.flatten().map(Duration::from_micros);
            sync.is_some_and(|sync| sync * FASTER_BY < stalled.min(2 * STALLED_AFTER))
                && self.answers_probes(*id)
        };
        let fit: Vec<NodeId> = self.successors(running).into_iter().filter(is_fit).collect();
        let mut hidden = running.voter_ids();
        let half = hidden.len() / 2;
        // Nothing is known of their disks, but a successor may reach them.
        hidden.retain(|id| {
            *id != running.id && (self.is_out_of_reach(*id) || self.reach.answered(*id).is_none())
        });
        fit.iter().copied().find(|id| {
            let reached = self
                .reach
                .vitals(*id, |of| hidden.iter().filter(|id| !of.unreached.contains(id)).count());
            fit.len() + reached.unwrap_or(0) > half
        })
    }

    /// A successor with direct links to a majority, if this leader has none. Any two such nodes have a
    /// relay in common, so the clients of all of them are served.
    fn successor_with_links(&self, running: &Running) -> Option<NodeId> {
        if !self.reach.uses_relays() {
            return None;
        }
        let voters = running.voter_ids();
        let is_majority = |count: usize| count > voters.len() / 2;
        let is_direct = |id: &&NodeId| {
            **id == running.id || self.answers_probes(**id) && self.reach.relay_to(**id).is_none()
        };
        if is_majority(voters.iter().filter(is_direct).count()) {
            return None;
        }
        let mut successors = self.successors(running);
        // If its relays are no members of the group, it may have a direct link to none of them.
        successors.sort_by_key(|id| !is_direct(&id));
        successors.into_iter().find(|id| {
            let is_fit = self.reach.vitals(*id, |of| {
                !of.is_in_doubt
                    && Duration::from_micros(of.sync_us) < STALLED_AFTER
                    && is_majority(voters.iter().filter(|id| !of.unreached.contains(id)).count())
            });
            is_fit == Some(true) && self.answers_probes(*id)
        })
    }
}
