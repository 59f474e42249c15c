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

use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use holdfast_raft::transport::message as msg;
use holdfast_raft::types::{LogId, NodeId, Vote};
use openraft::raft::VoteResponse;
use tokio::time::timeout;

use super::Election;
use crate::entry::codec::Wire;
use crate::entry::config::TypeConfig;
use crate::replica::running::Running;

type Answer = VoteResponse<TypeConfig>;

/// The voters of a group, as the map of this node has them. That may be newer than its replica.
pub(crate) struct KnownVoters<'a> {
    pub(crate) voters: &'a BTreeSet<NodeId>,
    pub(crate) members_at: LogId,
}

impl Election {
    /// For a replica whose group is younger than this process, so that it has forgotten nothing.
    pub(crate) fn note_new(&self) {
        let _ = self.vouched.set(None);
    }

    /// The entry that candidates must have, in case this replica has forgotten it. `None` while it may
    /// have forgotten anything, and must take no part in Raft.
    pub(crate) fn assurance(&self) -> Option<Option<LogId>> {
        if self.peers.doubt().is_raised() { self.vouched.get().copied() } else { Some(None) }
    }

    /// Tells a member that is in doubt this replica's vote and last entry. They are marked as granted
    /// if this node leads, and a majority has just confirmed it.
    pub(crate) async fn vouch(&self, running: &Running) -> Answer {
        let (before, limit) = (running.voted_for(), self.peers.answer_timeout());
        let is_confirmed =
            matches!(timeout(limit, self.replica.confirm_leadership()).await, Ok(Ok(_)));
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
        let leader = self.replica.known().leadership().leader.map(|(id, _)| id);
        if let Some(id) = leader.filter(|id| !asked.contains(id) && self.peers.answers_probes(*id))
            && let Some(answer) = self.ask_to_vouch(running, id, &[]).await
            && answer.vote_granted
        {
            return answer;
        }
        self.vouch(running).await
    }

    async fn ask_to_vouch(&self, running: &Running, id: NodeId, body: &[u8]) -> Option<Answer> {
        let (mut peer, limit) = (running.network.peer(id, None), 2 * self.peers.answer_timeout());
        self.peers.spoken().with(id)?;
        let put = |out: &mut Vec<u8>| out.extend_from_slice(body);
        peer.ask(msg::VOUCH, msg::VOTED, limit, put, msg::voted::<TypeConfig>).await.ok()
    }

    /// Asks the leader and the other voters, once. `view` is the group in this node's map.
    pub(crate) async fn look_for_assurance(
        &self,
        running: &Running,
        view: Option<KnownVoters<'_>>,
    ) {
        let mut voters = view
            .as_ref()
            .map_or_else(|| running.voter_ids().into_iter().collect(), |view| view.voters.clone());
        if self.replica.leads() && voters.len() > 1 {
            running.step_down(self.replica.term()).await;
        }
        let is_known = !voters.is_empty();
        // A leader that later members lack has left the group, and would never answer.
        let known = self.replica.known().leadership();
        if view.is_none_or(|view| view.members_at.leader_id.term < known.term) {
            voters.extend(known.leader.map(|(id, _)| id));
        }
        voters.remove(&running.id);
        let reached = voters.iter().copied().filter(|id| self.peers.answers_probes(*id));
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
    pub(crate) fn inherit_assurance(&self, old: &Self, after: Option<LogId>) {
        if old.vouched.get().is_some_and(|floor| after >= *floor) {
            let _ = self.vouched.set(None);
        }
    }

    pub(crate) fn is_repaired(&self) -> bool {
        let applied = self.replica.applied().position().last;
        self.vouched.get().is_some_and(|floor| applied >= *floor)
    }
}
