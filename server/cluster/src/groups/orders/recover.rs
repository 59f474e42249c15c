//! Revives a group whose majority is lost for good. Its survivors become its only voters.
//!
//! All that the longest of their logs has counts as committed. The entries that follow it come from a leader
//! that never was, in a new era of terms.

use std::collections::BTreeSet;
use std::fmt::Display;

use futures_util::future::{BoxFuture, join_all};
use holdfast_raft::types::{GroupId, HOME_GROUP, LeaderId, LogId, NodeId, Vote};
use openraft::raft::AppendEntriesRequest;

use super::Orders;
use crate::entry::action::Action;
use crate::error::{OperationError, refused};
use crate::groups::map::Map;
use crate::membership::disaster;
use crate::protocol::rpc::{EncodedReply, numbered_requests};
use crate::request::retry::ROUTING_TIMEOUT;
use crate::state::applied::ERA_TERMS;

numbered_requests! {
    /// For any node: the last entry of its log of a group.
    15 => GetLogEnd { group: GroupId } -> Option<LogId>;
    /// For the survivor with the longest log: go on with these voters alone.
    16 => Revive { group: GroupId, voters: BTreeSet<NodeId> } -> ();
}

impl EncodedReply for Option<LogId> {}

impl Orders {
    /// RAFT.GROUP RECOVER. Returns once the group serves.
    ///
    /// # Errors
    /// A text for the operator.
    pub fn recover(&self, group: GroupId) -> BoxFuture<'_, Result<(), OperationError>> {
        Box::pin(async move {
            let view = self.view(group).await?;
            let end_at = |node: NodeId| async move {
                Some((
                    self.groups
                        .peers()
                        .call_or(node, GetLogEnd { group }, async { Ok(self.log_end(group)) })
                        .await
                        .ok()??,
                    node,
                ))
            };
            let ends: Vec<_> = join_all(view.voters.iter().copied().map(end_at))
                .await
                .into_iter()
                .flatten()
                .collect();
            let voters: BTreeSet<NodeId> = ends.iter().map(|(_, node)| *node).collect();
            let is_up = |map: &Map| map.group(group).is_some_and(|route| self.gossip.is_up(route));
            let alive = view
                .voters
                .iter()
                .filter(|id| voters.contains(id) || self.groups.peers().answers_probes(**id));
            if is_up(&self.groups.map()) || alive.count() > view.voters.len() / 2 {
                return Err(refused(format!(
                    "a majority of group {group} answers, so it needs no recovery"
                )));
            }
            let Some((_, survivor)) = ends.into_iter().max() else {
                return Err(refused(format!(
                    "no replica of group {group} answers: start one, or restore a backup"
                )));
            };
            let (request, local) =
                (Revive { group, voters: voters.clone() }, self.revive(group, voters.clone()));
            match self.groups.peers().call_or(survivor, request, local).await {
                Ok(()) | Err(OperationError::NoReply(_)) => {}
                Err(error) => return Err(error),
            }
            let is_revived = |map: &Map| {
                is_up(map) && map.group(group).is_some_and(|of| of.view.voters == voters)
            };
            match self.wait_for_map(ROUTING_TIMEOUT, is_revived).await {
                true => Ok(()),
                false => Err(OperationError::Incomplete(format!(
                    "group {group} does not serve yet: see the log of node {survivor}"
                ))),
            }
        })
    }

    pub(crate) fn log_end(&self, group: GroupId) -> Option<LogId> {
        self.groups.replica(group)?.running()?.log.end().1
    }

    /// As a survivor, appends the entries that make these nodes the voters of a group.
    pub(crate) async fn revive(
        &self,
        group: GroupId,
        voters: BTreeSet<NodeId>,
    ) -> Result<(), OperationError> {
        let failed = |why: &dyn Display| {
            refused(format!("node {} cannot revive group {group}: {why}", self.groups.id()))
        };
        let raft = self.groups.replica(group).ok_or_else(|| failed(&"it has no replica"))?;
        let running = raft.running().ok_or_else(|| failed(&"it has no replica"))?;
        if self.groups.look().group(group).is_none_or(|route| route.view.slots != raft.slots()) {
            return Err(failed(&"it has missed a split or a merge. Restore a backup"));
        }
        let term = running.voted_for().term;
        running.step_down(term).await;
        let leader_id = LeaderId { term: (term / ERA_TERMS + 1) * ERA_TERMS, node_id: 0 };
        let last = running.log.end().1.ok_or_else(|| failed(&"its log is empty"))?;
        let mut members = self.groups.nodes();
        members.retain(|id, _| {
            voters.contains(id) || group == HOME_GROUP && !running.voter_ids().contains(id)
        });
        let entries = disaster::entries(
            leader_id,
            last.index,
            (voters.clone(), members),
            Action::Recover.items(),
        );
        let request = AppendEntriesRequest {
            vote: Vote { leader_id, committed: true },
            prev_log_id: Some(last),
            entries: entries.map_err(|error| failed(&error))?,
            leader_commit: None,
        };
        if running.raft.append_entries(request).await.map_err(|error| failed(&error))?.is_err() {
            return Err(failed(&"its log has changed meanwhile. Try again"));
        }
        tracing::warn!(
            "group {group} goes on from entry {} of this node with the voters {voters:?}: later writes are lost",
            last.index
        );
        Ok(())
    }
}
