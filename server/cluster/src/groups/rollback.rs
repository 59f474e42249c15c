//! A member that was started with an older copy of its directory.
//!
//! It has forgotten votes and entries that the others count on. It notices that because its files are
//! copies, because another node remembers that it had synced more, or because it is a voter of a group
//! that it believes to have left (`doubt`). Until it is repaired:
//!
//! 1. Each replica takes no entry and gives no vote, until it knows a term and an entry that cover all
//!    it may have forgotten. It learns them from a leader that a majority confirms without this node,
//!    or else from all other voters.
//! 2. It then follows as usual, and helps only candidates that have that entry.
//!
//! The doubt is kept on disk until every replica has that entry itself.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use holdfast_raft::peers::doubt::Doubt;
use holdfast_raft::peers::versions::PROBES_SINCE;
use holdfast_raft::runtime::notices;
use holdfast_raft::runtime::tasks;
use holdfast_raft::transport::message as msg;
use holdfast_raft::types::{LogId, NodeId, Vote};
use openraft::async_runtime::watch::WatchReceiver;
use openraft::raft::{VoteRequest, VoteResponse};
use tokio::time::{Instant, sleep, timeout};

use super::Cluster;
use super::map::GroupView;
use crate::entry::codec::Wire;
use crate::entry::config::TypeConfig;
use crate::replica::node::{RaftNode, Running};
use crate::state::directory::Place;

/// The time between two rounds of questions.
const ASK_EVERY: Duration = Duration::from_millis(50);
/// If nobody has vouched within this time, the operator is told what to do.
const ADVICE_AFTER: Duration = Duration::from_secs(5);

type Answer = VoteResponse<TypeConfig>;

impl RaftNode {
    /// The entry that candidates must have, in case this replica has forgotten it. `None` while it may
    /// have forgotten anything, and must take no part in Raft.
    pub(crate) fn assurance(&self) -> Option<Option<LogId>> {
        if self.doubt.is_raised() { self.vouched.get().copied() } else { Some(None) }
    }

    /// Tells a member that is in doubt this replica's vote and last entry. They are marked as granted
    /// if this node leads, and a majority has just confirmed it.
    pub(crate) async fn vouch(&self, running: &Running) -> Answer {
        let (before, limit) = (running.voted_for(), self.answer_timeout());
        let is_confirmed = matches!(timeout(limit, self.confirm_leadership()).await, Ok(Ok(_)));
        let (vote, last) = running.log.end();
        let vote = vote.unwrap_or(Vote::new(0, 0));
        VoteResponse::new(vote, last, is_confirmed && vote.leader_id == before)
    }

    /// As [`Self::vouch`], but passes the leader's answer on if that is not among the nodes that the member
    /// has `asked`. It may have joined after the member's copy was made.
    pub(crate) async fn vouch_by_leader(
        &self,
        running: &Running,
        asked: &BTreeSet<NodeId>,
    ) -> Answer {
        let leader = self.leadership().leader.map(|(id, _)| id);
        if let Some(id) = leader.filter(|id| !asked.contains(id) && self.answers_probes(*id))
            && let Some(answer) = self.ask_to_vouch(running, id, &[]).await
            && answer.vote_granted
        {
            return answer;
        }
        self.vouch(running).await
    }

    async fn ask_to_vouch(&self, running: &Running, id: NodeId, body: &[u8]) -> Option<Answer> {
        let (mut peer, limit) = (running.network.peer(id, None), 2 * self.answer_timeout());
        if self.spoken.with(id)? >= PROBES_SINCE {
            return peer
                .ask(
                    msg::VOUCH,
                    msg::VOTED,
                    limit,
                    |out| out.extend_from_slice(body),
                    msg::voted::<TypeConfig>,
                )
                .await
                .ok();
        }
        // Protocol 1 tells its vote and its last entry to any candidate.
        let request = VoteRequest::<TypeConfig>::new(Vote::new(0, 0), running.log.end().1);
        let put = |out: &mut Vec<u8>| msg::put_vote_request(out, &request);
        let answer =
            peer.ask(msg::PRE_VOTE, msg::VOTED, limit, put, msg::voted::<TypeConfig>).await.ok()?;
        Some(VoteResponse { vote_granted: false, ..answer })
    }

    /// Asks the leader and the other voters, once. `view` is the group in this node's map.
    async fn look_for_assurance(&self, running: &Running, view: Option<&GroupView>) {
        let mut voters = view
            .map_or_else(|| running.voter_ids().into_iter().collect(), |view| view.voters.clone());
        if self.leads() && voters.len() > 1 {
            running.step_down(self.term()).await;
        }
        let is_known = !voters.is_empty();
        // A leader that later members lack has left the group, and would never answer.
        let known = self.leadership();
        if view.is_none_or(|view| view.members_at.leader_id.term < known.term) {
            voters.extend(known.leader.map(|(id, _)| id));
        }
        voters.remove(&running.id);
        let reached = voters.iter().copied().filter(|id| self.answers_probes(*id));
        let body = BTreeSet::from_iter(reached.chain([running.id])).encoded();
        let asked = voters.iter().map(|id| self.ask_to_vouch(running, *id, &body));
        let mut asked: FuturesUnordered<_> = asked.collect();
        let (mut highest, mut floor) = (running.voted_for(), running.log.end().1);
        let mut is_complete = is_known;
        while let Some(answer) = asked.next().await {
            match answer {
                Some(leader) if leader.vote_granted => {
                    (highest, floor, is_complete) =
                        (leader.vote.leader_id, leader.last_log_id, true);
                    break;
                }
                Some(voter) => {
                    (highest, floor) =
                        (highest.max(voter.vote.leader_id), floor.max(voter.last_log_id));
                }
                None => is_complete = false,
            }
        }
        drop(asked);
        if is_complete {
            running.raise_vote(highest).await;
            let _ = self.vouched.set(floor);
        }
    }

    /// For a replica that was split from `old` by the entry that follows `after`. If that is beyond
    /// all that `old` may have forgotten, no earlier run of this node has known the new group.
    pub(super) fn inherit_assurance(&self, old: &Self, after: Option<LogId>) {
        if old.vouched.get().is_some_and(|floor| after >= *floor) {
            let _ = self.vouched.set(None);
        }
    }

    fn is_repaired(&self) -> bool {
        let applied = self.applied.position().last;
        self.vouched.get().is_some_and(|floor| applied >= *floor)
    }
}

async fn save(
    doubt: &Arc<Doubt>,
    write: impl FnOnce(&Doubt) -> std::io::Result<()> + Send + 'static,
) {
    let saved = Arc::clone(doubt);
    if let Err(error) = tasks::blocking(move || write(&saved)).await {
        tracing::warn!("{} cannot be written: {error}", doubt.path().display());
    }
}

impl Cluster {
    /// Whether this node cannot have forgotten anything of a replica, because its group is younger than this run.
    pub(super) fn is_new_to_this_run(&self, place: &Place) -> bool {
        place.generation == 0
            && self.last_earlier_group.get().is_some_and(|last| place.group > *last)
    }

    /// Repairs this node whenever it is in doubt.
    pub(crate) async fn repair(self: Arc<Self>) {
        loop {
            self.repair_once().await;
        }
    }

    async fn repair_once(&self) {
        let (home, doubt) = (self.home(), &self.home().doubt);
        let why = doubt.raised().await;
        tracing::warn!(
            "this node may have been started with an older copy of its directory: {why}. It votes \
             again once the other members have told it what it may have forgotten"
        );
        save(doubt, Doubt::save_doubt).await;
        let began = Instant::now();
        // No replica begins between the last look and the end of the doubt.
        let _placing = loop {
            let placing = self.placing.try_lock();
            let (map, replicas) = (self.look(), self.replicas());
            let is_whole =
                replicas.iter().all(|raft| raft.is_repaired()) && self.holds_all_replicas();
            if home.is_repaired() {
                // Group 0 commits the id of each group before its split.
                let _ = self.last_earlier_group.set(home.applied.ledger().last_group);
            }
            if let Some(placing) = placing.ok().filter(|_| is_whole) {
                break placing;
            }
            let unassured = replicas.iter().filter(|raft| raft.assurance().is_none());
            let asked = unassured.filter_map(|raft| {
                let view = map.group(raft.group).map(|route| &route.view);
                Some(raft.look_for_assurance(raft.running()?, view))
            });
            let is_waiting = !futures_util::future::join_all(asked).await.is_empty();
            if is_waiting && began.elapsed() > ADVICE_AFTER {
                notices::warn(format!(
                    "this node may have an older copy of its directory, and waits for a leader or for \
                     all other voters. If they cannot be started, and this directory is known to be \
                     the latest: stop this node, delete {} and start it again",
                    doubt.path().display()
                ));
            }
            sleep(ASK_EVERY).await;
        };
        // What was applied may not be on this node's disk yet. It fails only if Raft has stopped.
        if let Some(running) = home.running()
            && running.log.sync_commit().await.is_ok()
        {
            // A node that has introduced itself may be no member any more.
            home.addresses.learn(running.metrics.borrow_watched().membership_config.membership());
            let wall_us =
                u64::try_from(home.surroundings.wall_ms().saturating_mul(1000)).unwrap_or(0);
            save(doubt, move |doubt| doubt.settle(wall_us)).await;
            tracing::warn!(
                "this node has all that it may have forgotten, and is a full member again"
            );
        }
    }
}
