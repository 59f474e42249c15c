//! Changes of the members, which only the leader makes. New members come through `admission`.
//!
//! Invariant: a change is proposed only while a majority of the voters before it and a majority of
//! the voters after it answer. A change takes effect as soon as it is in the log. If no majority
//! can agree on it, every write stops until the silent members are back.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::BoxFuture;
use holdfast_raft::runtime::tasks;
use holdfast_raft::types::{Member, NodeId};
use openraft::ChangeMembers;
use openraft::async_runtime::watch::WatchReceiver;
use openraft::errors::{ChangeMembershipError, ClientWriteError, RaftError};
use tokio::time::Instant;

use crate::error::{OperationError, refused};
use crate::replica::Replica;

/// Members have this long to acknowledge a heartbeat before a change counts them as silent.
const PROBE_TIMEOUT: Duration = Duration::from_millis(1500);
/// A change is answered within this time, which is shorter than a follower waits for the leader.
pub(crate) const CHANGE_TIMEOUT: Duration = Duration::from_secs(3);
/// Delay before retrying a change while another one is in progress.
pub(crate) const CHANGE_RETRY: Duration = Duration::from_millis(100);

/// A change of the members.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Change {
    /// Makes a learner a voter.
    Promote(NodeId),
    /// Makes a voter a learner.
    Demote(NodeId),
    /// Removes a member.
    Remove(NodeId),
    /// Finishes what an earlier leader began.
    Finish,
}

/// What becomes of a member that loses its vote.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Former {
    Learns,
    Leaves,
}

/// The voters after a change, and the change.
type Plan = (BTreeSet<NodeId>, ChangeMembers<NodeId, Member>);

impl Change {
    fn voters_after(self, voters: &BTreeSet<NodeId>) -> BTreeSet<NodeId> {
        let mut after = voters.clone();
        match self {
            Self::Promote(id) => _ = after.insert(id),
            Self::Demote(id) | Self::Remove(id) => _ = after.remove(&id),
            Self::Finish => {}
        }
        after
    }

    fn request(self, voters: &BTreeSet<NodeId>) -> ChangeMembers<NodeId, Member> {
        match self {
            Self::Promote(id) => ChangeMembers::AddVoterIds(BTreeSet::from([id])),
            Self::Demote(id) => ChangeMembers::RemoveVoters(BTreeSet::from([id])),
            Self::Remove(id) if voters.contains(&id) => {
                ChangeMembers::RemoveVoters(BTreeSet::from([id]))
            }
            Self::Remove(id) => ChangeMembers::RemoveNodes(BTreeSet::from([id])),
            Self::Finish => ChangeMembers::AddVoterIds(BTreeSet::new()),
        }
    }
}

/// Whether `answering` contains a majority of these voters.
fn is_majority(answering: &BTreeSet<NodeId>, voters: &BTreeSet<NodeId>) -> bool {
    voters.intersection(answering).count() > voters.len() / 2
}

/// Why a change would leave no majority that answers; `None` if it leaves one.
fn objection(
    before: &BTreeSet<NodeId>,
    after: &BTreeSet<NodeId>,
    answering: &BTreeSet<NodeId>,
    addrs: &BTreeMap<NodeId, Member>,
) -> Option<String> {
    let voters = if !is_majority(answering, before) {
        before
    } else if !is_majority(answering, after) {
        after
    } else {
        return None;
    };
    let silent = voters.difference(answering).map(|id| match addrs.get(id) {
        Some(member) => format!("node {id} at {}", member.client_addr),
        None => format!("node {id}"),
    });
    let silent = silent.collect::<Vec<_>>().join(", ");
    let (count, left) = (voters.len(), voters.intersection(answering).count());
    Some(if voters == before {
        format!(
            "members can be changed only while a majority answers, and {left} of {count} voters do: \
             bring back {silent}"
        )
    } else {
        format!(
            "this would leave {count} voters of which {left} answer, and no majority to go on with: \
             first bring back {silent}, or remove what is gone for good"
        )
    })
}

/// Changes the members of one group, one change at a time.
pub struct MemberChanges {
    replica: Arc<Replica>,
    changing: Arc<tokio::sync::Mutex<()>>,
}

impl MemberChanges {
    pub(crate) fn new(replica: &Arc<Replica>) -> Self {
        Self { replica: Arc::clone(replica), changing: Arc::default() }
    }

    /// RAFT.NODE REMOVE: removes a member.
    ///
    /// # Errors
    /// A text for the operator.
    pub fn remove<'a>(&'a self, id: NodeId) -> BoxFuture<'a, Result<(), OperationError>> {
        Box::pin(async move {
            let (voters, members) = self.replica.leading()?.voters();
            if !members.contains_key(&id) {
                return Err(OperationError::NoSuchNode(id));
            }
            if voters.len() == 1 && voters.contains(&id) {
                return Err(refused("the last voter cannot be removed"));
            }
            self.change(Change::Remove(id)).await?;
            tracing::warn!("node {id} was removed from the cluster");
            if self.replica.is_home() && id == self.replica.peers().id() {
                self.replica.peers().removal().note();
            }
            Ok(())
        })
    }

    /// Whether this node is changing the members, or its log has a change that is not complete.
    pub(crate) fn is_under_way(&self) -> bool {
        let Some(running) = self.replica.running() else { return false };
        let seen = running.metrics.borrow_watched();
        self.changing.try_lock().is_err()
            || seen.membership_config.log_id() != seen.committed_membership_config.log_id()
            || seen.membership_config.membership().get_joint_config().len() > 1
    }

    /// Finishes a change of members that an earlier leader left half done. Until then each write
    /// needs a majority of the old voters and one of the new voters.
    pub(crate) async fn finish_change(&self) {
        let Some(running) = self.replica.running().filter(|_| self.replica.leads()) else { return };
        let is_half_done = {
            let metrics = running.raft.metrics();
            let seen = metrics.borrow_watched();
            let (last, agreed) = (&seen.membership_config, &seen.committed_membership_config);
            last.log_id() == agreed.log_id() && last.membership().get_joint_config().len() > 1
        };
        if !is_half_done || self.changing.try_lock().is_err() {
            return;
        }
        match self.change(Change::Finish).await {
            Ok(()) => tracing::info!("finished a change of members that the last leader had begun"),
            Err(text) => tracing::debug!("a change of members cannot be finished yet: {text}"),
        }
    }

    /// RAFT.NODE UPDATE: sets the addresses of a member.
    ///
    /// # Errors
    /// A text for the operator.
    pub fn update<'a>(
        &'a self,
        id: NodeId,
        member: Member,
    ) -> BoxFuture<'a, Result<(), OperationError>> {
        Box::pin(async move { self.set_addresses(id, member, &BTreeSet::new()).await })
    }

    /// Sets the addresses of a member that has just announced them itself. So it answers there,
    /// although the leader cannot reach it yet.
    pub(crate) async fn has_moved(&self, id: NodeId, member: Member) -> Result<(), OperationError> {
        self.set_addresses(id, member, &BTreeSet::from([id])).await
    }

    async fn set_addresses(
        &self,
        id: NodeId,
        member: Member,
        heard_of: &BTreeSet<NodeId>,
    ) -> Result<(), OperationError> {
        let (_, members) = self.replica.leading()?.voters();
        let Some(before) = members.get(&id) else {
            return Err(OperationError::NoSuchNode(id));
        };
        if *before == member {
            return Ok(());
        }
        if let Some((other, at)) = members.iter().find(|(other, at)| {
            **other != id
                && (at.raft_addr == member.raft_addr || at.client_addr == member.client_addr)
        }) {
            return Err(refused(format!("node {other} is at {} already", at.client_addr)));
        }
        let text = format!("{}, for members {}", member.client_addr, member.raft_addr);
        let request = ChangeMembers::SetNodes(BTreeMap::from([(id, member)]));
        self.propose_change(heard_of, Former::Leaves, |voters| Ok((voters.clone(), request)))
            .await?;
        tracing::warn!("node {id} is at {text} now");
        Ok(())
    }

    pub(crate) async fn change(&self, change: Change) -> Result<(), OperationError> {
        self.change_keeping(change, 1).await
    }

    /// Makes a change, unless it lowers the number of voters below `voters_min`. They are counted
    /// when it has its turn, because another change may come first.
    pub(crate) async fn change_keeping(
        &self,
        change: Change,
        voters_min: usize,
    ) -> Result<(), OperationError> {
        let plan = |voters: &BTreeSet<NodeId>| match change.voters_after(voters) {
            after if after.len() < voters.len().min(voters_min) => {
                Err(OperationError::TooFewReplicas(self.replica.group()))
            }
            after => Ok((after, change.request(voters))),
        };
        // Half a change does not tell which was meant, and a node that has left by mistake would lose its groups.
        let may_demote = change == Change::Finish
            && self.replica.is_home()
            && self.replica.env().settings.autopilot().is_some();
        let former = if may_demote || matches!(change, Change::Demote(_)) {
            Former::Learns
        } else {
            Former::Leaves
        };
        self.propose_change(&BTreeSet::new(), former, plan).await
    }

    /// Changes the members, one change at a time, if that leaves a majority that answers. `plan`
    /// gets the voters. The members in `heard_of` count as answering.
    async fn propose_change(
        &self,
        heard_of: &BTreeSet<NodeId>,
        former: Former,
        plan: impl FnOnce(&BTreeSet<NodeId>) -> Result<Plan, OperationError>,
    ) -> Result<(), OperationError> {
        let running = self.replica.leading()?;
        let until = Instant::now() + CHANGE_TIMEOUT;
        let turn = Arc::clone(&self.changing).lock_owned();
        let turn = tokio::time::timeout_at(until, turn)
            .await
            .map_err(|_| OperationError::ChangeUnderWay)?;
        let (voters, members) = running.voters();
        let (after, request) = plan(&voters)?;
        let objects = |answering: &BTreeSet<NodeId>| {
            objection(&voters, &after, &(answering | heard_of), &members)
        };
        self.replica.pulses().note_use();
        let limit = PROBE_TIMEOUT + self.replica.term_start_time();
        let answering = running.answering(limit, |answering| objects(answering).is_none()).await;
        if let Some(text) = objects(&answering) {
            return Err(refused(text));
        }
        let raft = running.raft.clone();
        // In its own task, because a change of voters has two steps. The second one must follow the
        // first even if the operator has got an answer before.
        let work = tasks::detach(async move {
            let _turn = turn;
            loop {
                match raft.change_membership(request.clone(), former == Former::Learns).await {
                    Err(RaftError::APIError(ClientWriteError::ChangeMembershipError(
                        ChangeMembershipError::InProgress(_),
                    ))) => tokio::time::sleep(CHANGE_RETRY).await,
                    changed => return changed.map(|_| ()),
                }
            }
        });
        match tokio::time::timeout(CHANGE_TIMEOUT, work).await {
            Ok(Ok(Ok(()))) => Ok(()),
            Ok(Ok(Err(error))) => Err(error.into()),
            Ok(Err(error)) => Err(refused(error.to_string())),
            Err(_) => Err(refused(format!(
                "no majority has agreed to this within {} s; it is done as soon as one does, see \
                 RAFT.STATUS",
                CHANGE_TIMEOUT.as_secs()
            ))),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_change_that_leaves_no_majority_that_answers_is_objected_to() {
        let set = |ids: &[NodeId]| ids.iter().copied().collect::<BTreeSet<_>>();
        let addr = |port: u16| Member {
            raft_addr: format!("h:1{port}"),
            client_addr: format!("h:{port}"),
        };
        let addrs = BTreeMap::from([(1, addr(1)), (2, addr(2)), (3, addr(3))]);
        let judge = |voters: &[NodeId], change: Change, answering: &[NodeId]| {
            let voters = set(voters);
            objection(&voters, &change.voters_after(&voters), &set(answering), &addrs)
        };
        // One of three voters is down.
        assert_eq!(judge(&[1, 2, 3], Change::Remove(3), &[1, 2]), None);
        let text = judge(&[1, 2, 3], Change::Remove(2), &[1, 2]).unwrap_or_default();
        assert!(text.contains("leave 2 voters of which 1 answer"), "{text}");
        assert!(text.contains("bring back node 3 at h:3,"), "{text}");
        assert_eq!(judge(&[1, 2, 3], Change::Promote(4), &[1, 2, 4]), None);
        assert!(judge(&[1, 2, 3], Change::Promote(4), &[1, 2]).is_some(), "the new one is silent");
        // One of two voters is down, so no majority can agree on anything.
        let text = judge(&[1, 2], Change::Remove(2), &[1]).unwrap_or_default();
        assert!(text.contains("1 of 2 voters do: bring back node 2 at h:2"), "{text}");
        assert!(judge(&[1, 2, 3], Change::Finish, &[1]).is_some());
        assert_eq!(judge(&[1], Change::Promote(2), &[1, 2]), None);
    }
}
