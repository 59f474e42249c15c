//! Handing leadership to another voter: on request, when the leader's disk stalls or is full, when it reaches its
//! majority only through relays, when nobody can connect to it, and when its entries reach no majority.

use std::sync::Arc;
use std::sync::atomic::Ordering::SeqCst;
use std::time::Duration;

use futures_util::future::BoxFuture;
use holdfast_raft::log::pace::{Pace, is_much_faster};
use holdfast_raft::peers::stalls::Flow;
use holdfast_raft::peers::vitals::Vitals;
use holdfast_raft::runtime::{notices, tasks};
use holdfast_raft::types::NodeId;
use openraft::async_runtime::watch::WatchReceiver;
use parking_lot::Mutex;
use tokio::time::{Instant, sleep};

use super::stalled::{Decision, Voter, decide};
use crate::error::{OperationError, refused};
use crate::peers::Peers;
use crate::peers::stuck::LIKELY_CAUSE;
use crate::protocol::requests::{GetReplicaHealth, ReplicaHealth};
use crate::replica::Replica;
use crate::replica::running::Running;
use crate::replica::timers::STALLED_AFTER;
use crate::state::role::Role;

/// Maximum time until a new leader has taken over, besides what the network and the disks need.
const HAND_OVER_TIMEOUT: Duration = Duration::from_secs(3);
/// The syncs of the members that take over from a stalled disk are this many times as fast.
const FASTER_BY: u32 = 4;
/// A leader with a slow disk has led for at least this long before it hands over, so that leadership
/// does not go back and forth.
const LED_MIN: Duration = Duration::from_secs(15);

/// Within this time a new leader learns which other disks are full.
const REPORTED_WITHIN: Duration = Duration::from_secs(1);

/// Gives up the leadership of one replica.
pub struct Succession {
    replica: Arc<Replica>,
    peers: Arc<Peers>,
    /// How fast the disk of this node has been lately.
    disk_pace: Pace,
    /// The term in which no other node reaches this leader, and since when.
    unreached_since: Mutex<Option<(u64, Instant)>>,
}

impl Succession {
    pub(crate) fn new(replica: &Arc<Replica>, peers: &Arc<Peers>) -> Self {
        Self {
            replica: Arc::clone(replica),
            peers: Arc::clone(peers),
            disk_pace: Pace::default(),
            unreached_since: Mutex::default(),
        }
    }

    /// The other voters, from the best successor to the worst: those that answer and have room and their data,
    /// by their logs.
    fn successors(&self, running: &Running) -> Vec<NodeId> {
        let mut voters = running.voter_ids();
        voters.retain(|id| *id != running.id);
        let matched = running.metrics.borrow_watched().replication.clone().unwrap_or_default();
        voters.sort_by_cached_key(|id| {
            let is_sure = self.peers.reach().vitals(*id, |vitals| vitals.is_in_doubt) != Some(true);
            let is_fit = is_sure
                && self.peers.answers_probes(*id)
                && !self.peers.reach().stalls.is_stuck(*id);
            let has_data = self.peers.reach().vitals(*id, |vitals| vitals.next_index) != Some(0);
            let has_room = !self.peers.reach().full_disks.has(*id);
            std::cmp::Reverse((is_fit, has_room, has_data, matched.get(id).copied(), *id))
        });
        voters
    }

    /// Takes no more proposals, and waits for those under way. Afterwards this node might have to wait
    /// for its disk before it could answer them.
    async fn drain(&self, running: &Running) {
        /// Notes the hand-over even if the wait is cancelled, so that it ends in an election.
        struct GivesUp<'n>(&'n Replica, u64);

        impl Drop for GivesUp<'_> {
            fn drop(&mut self) {
                self.0.pulses().note_hand_over(self.1);
            }
        }

        let _gives_up = GivesUp(&self.replica, self.replica.term());
        self.replica.applied().role.advance(self.replica.term(), Role::Draining);
        self.wait_for_scripts().await;
        // In turn with the entries that Raft has been given, and has not appended yet.
        let last = running.raft.with_raft_state(|_| ());
        let applied = async {
            self.drain_records().await;
            let _ = last.await;
            self.replica.applied().reaches(running.log.last_index() + 1).await;
        };
        if !running.is_held() {
            let _ = tokio::time::timeout(self.peers.answer_timeout(), applied).await;
        }
    }

    /// Waits for the commands that are running now. A hand-over would discard their work, and the next leader would begin
    /// it again. They get most of `raft-wait-timeout`, unless this node's disk could not commit them anyway.
    async fn wait_for_scripts(&self) {
        let Some(tenure) = self.replica.applied().access.tenure() else { return };
        let asked = self.replica.clock();
        let limit_ms = (self.peers.wait_timeout() * 4 / 5).as_millis() as i64;
        let is_awaited = |began| began <= asked && self.replica.clock().ms_since(began) < limit_ms;
        while tenure.running_since().is_some_and(is_awaited) && !self.replica.has_stalled_disk() {
            sleep(Duration::from_millis(1)).await;
        }
    }

    /// Whether a node answers probes. One that has just started gets a moment for its first answer.
    async fn answers_soon(&self, id: NodeId) -> bool {
        let answers = async {
            while !self.peers.answers_probes(id) {
                tokio::time::sleep(self.peers.heartbeat_interval()).await;
            }
        };
        tokio::time::timeout(self.peers.answer_timeout(), answers).await.is_ok()
    }

    /// RAFT.TRANSFER_LEADER: hands leadership to `to`, or to the voter with most of the log.
    ///
    /// # Errors
    /// A text for the operator.
    pub fn hand_over<'a>(
        &'a self,
        to: Option<NodeId>,
    ) -> BoxFuture<'a, Result<NodeId, OperationError>> {
        Box::pin(async move {
            let running = self.replica.leading()?;
            let others = self.successors(running);
            let target = match to {
                Some(id) if id == running.id => return Err(refused("this node leads already")),
                Some(id) if !others.contains(&id) => {
                    return Err(refused(format!("node {id} is no voter of this cluster")));
                }
                Some(id)
                    if self.peers.reach().vitals(id, |vitals| vitals.is_in_doubt) == Some(true) =>
                {
                    return Err(refused(format!(
                        "node {id} is being repaired: wait for its raft_caught_up:yes"
                    )));
                }
                // The attempt would cost a term.
                Some(id) if !self.answers_soon(id).await => {
                    return Err(OperationError::NoReply(id));
                }
                Some(id) => id,
                None => *others.first().ok_or_else(|| refused("there is no other voter"))?,
            };
            let mut leader = self.replica.known().follow_leader();
            // Other clients are still served meanwhile, which they are not once this node drains.
            self.wait_for_scripts().await;
            self.drain(running).await;
            let triggered = running.raft.trigger().transfer_leader(target).await;
            triggered.map_err(refused)?;
            // Another voter may be faster than the target. Only an operator who has named one minds.
            let is_wanted = |id: NodeId| id == target || (to.is_none() && id != running.id);
            let moved = async { *leader.wait_for(|id| id.is_some_and(is_wanted)).await.ok()? };
            let moved =
                tokio::time::timeout(HAND_OVER_TIMEOUT + self.replica.term_start_time(), moved);
            moved.await.ok().flatten().ok_or(OperationError::NotTakenOver(target))
        })
    }

    /// Waits until all records so far are committed, and the commands that run have ended.
    async fn drain_records(&self) {
        let Some(tenure) = self.replica.applied().access.tenure() else { return };
        while tenure.running_since().is_some() {
            sleep(Duration::from_millis(1)).await;
        }
        tenure.settled(tenure.appended()).await;
    }

    /// Hands leadership over if another voter is in a better position.
    pub(crate) fn give_way(self: &Arc<Self>, running: &Running) {
        if self.judge_stalls(running, self.peers.resign_after()) == Decision::Resign {
            return self.resign(running);
        }
        if self.is_stuck() {
            notices::warn(format!(
                "no write succeeds: this node leads, but its entries reach no majority, and no other node could do \
                 better. If all members are up, several machines have the same fault. {LIKELY_CAUSE}"
            ));
        }
        let found = self.successor_with_disk(running).map(|id| (id, "its disk stalls"));
        let found =
            found.or_else(|| Some((self.successor_with_room(running)?, "its disk is full")));
        let found = found.or_else(|| {
            Some((self.successor_with_links(running)?, "it reaches no majority directly"))
        });
        let found = found.or_else(|| {
            let why = "no other node can connect to it: check its firewall, its raft-announce and its MTU";
            Some((self.successor_within_reach(running)?, why))
        });
        let Some((id, why)) = found.filter(|_| self.replica.applied().role.get() == Role::Leading)
        else {
            return;
        };
        tracing::warn!(
            "this node hands leadership in group {} to node {id}, because {why}",
            self.replica.group()
        );
        let node = Arc::clone(self);
        // If it fails, there is an election.
        tasks::spawn(async move { drop(node.hand_over(Some(id)).await) });
    }

    fn stalled_for(&self, to: NodeId) -> Duration {
        self.peers.reach().stalls.of(Flow { to, group: self.replica.group() }).duration
    }

    /// What follows if a voter takes no entries once they have stalled for `limit`.
    fn judge_stalls(&self, running: &Running, limit: Duration) -> Decision {
        if self.peers.reach().stalls.is_empty() {
            return Decision::Lead;
        }
        let blocked = self.peers.reach().stalls.blocked();
        let can_vote =
            |of: &Vitals| !of.is_in_doubt && Duration::from_micros(of.sync_us) < STALLED_AFTER;
        let voter = |id| Voter {
            id,
            answers: running.is_answered_by(id, self.peers.lost_after()),
            stalled_for: self.stalled_for(id),
            is_blocked: blocked.contains(&id),
            can_vote: self.peers.reach().vitals(id, can_vote) == Some(true),
            unreached: self.peers.reach().vitals(id, |of| of.unreached.clone()).unwrap_or_default(),
        };
        let others = running.voter_ids().into_iter().filter(|id| *id != running.id);
        decide(&others.map(voter).collect::<Vec<_>>(), limit)
    }

    /// Whether this node goes on leading, although its entries have long reached no majority.
    pub(crate) fn is_stuck(&self) -> bool {
        let Ok(running) = self.replica.leading() else { return false };
        self.judge_stalls(running, self.peers.stuck_after()) == Decision::Stay
    }

    /// Leaves the leadership to an election, in which this node stands late because of its blocked links.
    fn resign(&self, running: &Running) {
        let term = self.replica.term();
        if self.replica.pulses().handed_over(term).is_some() {
            return;
        }
        let stalls = &self.peers.reach().stalls;
        let voters = running.voter_ids().into_iter();
        let stalled = voters.filter(|id| self.stalled_for(*id) >= self.peers.resign_after());
        stalled.for_each(|id| stalls.block(id));
        let blocked = Vec::from_iter(stalls.blocked());
        tracing::warn!(
            "this node gives up leadership in group {}, because the nodes {blocked:?} answer its heartbeats, but \
             its entries do not reach them. {LIKELY_CAUSE}",
            self.replica.group()
        );
        self.replica.pulses().note_hand_over(term);
        self.replica.applied().role.advance(term, Role::Resigning);
    }

    /// A successor if this leader's disk is full, and a majority has room.
    fn successor_with_room(&self, running: &Running) -> Option<NodeId> {
        let is_due =
            self.replica.disks().should_leave_writes_to_others() && self.knows_other_disks(running);
        is_due.then(|| self.successors(running).first().copied()).flatten()
    }

    /// Whether the other voters have had their say since the election. Members tell of their disks only in group 0.
    fn knows_other_disks(&self, running: &Running) -> bool {
        let led_for = self.replica.led_for();
        let has_told =
            |id: NodeId| id == running.id || self.replica.contacts().has_told_within(id, led_for);
        led_for > REPORTED_WITHIN
            || self.replica.is_home() && running.voter_ids().into_iter().all(has_told)
    }

    /// A successor if this leader's disk stalls, and a majority can go on without it.
    fn successor_with_disk(&self, running: &Running) -> Option<NodeId> {
        let stalled =
            Some(running.log.activity().stalled_for()).filter(|of| *of > STALLED_AFTER)?;
        let is_fit = |id: &NodeId| {
            let sync_us =
                self.peers.reach().vitals(*id, |of| (!of.is_in_doubt).then_some(of.sync_us));
            let sync = sync_us.flatten().map(Duration::from_micros);
            sync.is_some_and(|sync| sync * FASTER_BY < stalled.min(2 * STALLED_AFTER))
                && self.peers.answers_probes(*id)
        };
        let fit: Vec<NodeId> = self.successors(running).into_iter().filter(is_fit).collect();
        let mut hidden = running.voter_ids();
        let half = hidden.len() / 2;
        // Nothing is known of their disks, but a successor may reach them.
        hidden.retain(|id| {
            *id != running.id
                && (self.peers.is_out_of_reach(*id) || self.peers.reach().answered(*id).is_none())
        });
        fit.iter().copied().find(|id| {
            let reached = self
                .peers
                .reach()
                .vitals(*id, |of| hidden.iter().filter(|id| !of.unreached.contains(id)).count());
            fit.len() + reached.unwrap_or(0) > half
        })
    }

    /// A successor with direct links to a majority, if this leader has none. Any two such nodes have a
    /// relay in common, so the clients of all of them are served.
    fn successor_with_links(&self, running: &Running) -> Option<NodeId> {
        if !self.peers.reach().uses_relays() {
            return None;
        }
        let voters = running.voter_ids();
        let is_majority = |count: usize| count > voters.len() / 2;
        let is_direct = |id: &&NodeId| {
            **id == running.id
                || self.peers.answers_probes(**id) && self.peers.reach().relay_to(**id).is_none()
        };
        if is_majority(voters.iter().filter(is_direct).count()) {
            return None;
        }
        let mut successors = self.successors(running);
        // If its relays are no members of the group, it may have a direct link to none of them.
        successors.sort_by_key(|id| !is_direct(&id));
        successors.into_iter().find(|id| self.reaches_majority(*id, &voters))
    }

    /// A successor if this leader can call the others, but none of them can call it. Its heartbeats prevent an election,
    /// although no follower can forward a command to it.
    fn successor_within_reach(&self, running: &Running) -> Option<NodeId> {
        // One node that reaches this one is a relay for the others.
        let is_reached = self.peers.addresses().ids().into_iter().any(|id| {
            let reaches =
                self.peers.reach().vitals(id, |vitals| !vitals.unreached.contains(&running.id));
            reaches == Some(true) && self.peers.answers_probes(id)
        });
        let mut unreached = self.unreached_since.lock();
        if is_reached {
            *unreached = None;
            return None;
        }
        let voters = running.voter_ids();
        // Otherwise it would hand over in its turn, and so would all, if every machine has the same fault.
        let is_called = |id: NodeId| {
            let calls = |other: &NodeId| {
                self.peers.reach().vitals(*other, |of| !of.unreached.contains(&id)) == Some(true)
            };
            self.peers.addresses().ids().iter().filter(|other| **other != id).any(calls)
        };
        let successor = self
            .successors(running)
            .into_iter()
            .find(|id| self.reaches_majority(*id, &voters) && is_called(*id));
        let term = self.replica.term();
        unreached.take_if(|(known_term, _)| *known_term != term || successor.is_none());
        let (_, since) = unreached.get_or_insert((term, Instant::now()));
        // After a partition or a restart, the others need a moment to connect.
        successor.filter(|_| since.elapsed() > self.peers.answer_timeout())
    }

    /// Whether a node is fit to lead, and has direct links to a majority of these voters.
    fn reaches_majority(&self, id: NodeId, voters: &[NodeId]) -> bool {
        let is_fit = self.peers.reach().vitals(id, |vitals| {
            let reached = voters.iter().filter(|id| !vitals.unreached.contains(id)).count();
            !vitals.is_in_doubt
                && Duration::from_micros(vitals.sync_us) < STALLED_AFTER
                && reached > voters.len() / 2
        });
        is_fit == Some(true) && self.peers.answers_probes(id)
    }

    /// To be called once in a second.
    pub(crate) fn measure_disk(&self, running: &Running) {
        self.disk_pace.note(&running.log.syncs().counts(), Instant::now());
    }

    /// What the other members judge this replica by.
    pub(crate) fn health(&self, running: &Running) -> ReplicaHealth {
        let applied = self.replica.applied();
        ReplicaHealth {
            id: running.id,
            held_at: running.hold.get().map_or(0, |held| held.index),
            // The leader must not slow down for a replay.
            applied: if applied.is_restarting() {
                0
            } else {
                applied.next_index().saturating_sub(1)
            },
            sync_us: self.disk_pace.average().map_or(0, |average| average.as_micros() as u64),
            fingerprint: applied.comparisons.fingerprint.load(SeqCst),
            is_repairing: applied.comparisons.is_repairing.load(SeqCst),
        }
    }

    /// A voter that applies the log and meets a condition.
    async fn successor(&self, is_fit: impl Fn(&ReplicaHealth) -> bool) -> Option<NodeId> {
        let (voters, _) = self.replica.running()?.voters();
        let healths = self.replica.call_others(&GetReplicaHealth()).await;
        let mut fit =
            healths.iter().filter(|other| other.held_at == 0 && voters.contains(&other.id));
        fit.find(|other| is_fit(other)).map(|other| other.id)
    }

    /// Hands leadership over if this node cannot use it: it is held, or its
    /// disk is much slower than that of another member.
    pub(crate) async fn leave_leadership_if_unfit(&self) {
        if !self.replica.leads() {
            return;
        }
        let slow = self.disk_pace.slow().filter(|_| self.replica.led_for() > LED_MIN);
        let to = if self.replica.role() == Role::Held {
            self.successor(|_| true).await
        } else if let Some(slow) = slow {
            self.successor(|other| is_much_faster(other.sync_us, slow)).await
        } else {
            None
        };
        if to.is_none() {
            return;
        }
        match self.hand_over(to).await {
            Ok(id) => tracing::warn!("this node cannot lead now: node {id} does"),
            Err(text) => tracing::debug!("leadership was not handed over: {text}"),
        }
    }
}
