//! Revives a group whose majority is lost for good. Its survivors become its only voters.
//!
//! All that the longest of their logs has counts as committed. The entries that follow it come from a leader
//! that never was, in a new era of terms.

use std::collections::BTreeSet;
use std::fmt::Display;
use std::sync::Arc;

use futures_util::future::join_all;
use holdfast_raft::types::{GroupId, LeaderId, LogId, NodeId, Vote};
use openraft::raft::AppendEntriesRequest;

use super::operate::{Done, text_of};
use crate::entry::action::Action;
use crate::groups::map::Map;
use crate::groups::message::Message;
use crate::groups::table::Cluster;
use crate::membership::disaster;
use crate::replica::node::refused;
use crate::router::retry::PATIENCE;
use crate::state::applied::ERA_TERMS;

impl Cluster {
    /// RAFT.GROUP RECOVER. Returns once the group serves.
    ///
    /// # Errors
    /// A text for the operator.
    pub fn recover(self: &Arc<Self>, group: GroupId) -> Done<'_, ()> {
        Box::pin(async move {
            let view = self.view(group).await?;
            self.check_upgraded().map_err(text_of)?;
            let end_at = |node: NodeId| async move {
                Some((
                    self.ask_for::<Option<LogId>>(node, &Message::LogEnd { group })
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
            let is_up = |map: &Map| map.group(group).is_some_and(|route| self.is_up(route));
            let alive = view
                .voters
                .iter()
                .filter(|id| voters.contains(id) || self.home.answers_probes(**id));
            if is_up(&self.map()) || alive.count() > view.voters.len() / 2 {
                return Err(refused(format!(
                    "a majority of group {group} answers, so it needs no recovery"
                )));
            }
            let Some((_, survivor)) = ends.into_iter().max() else {
                return Err(refused(format!(
                    "no replica of group {group} answers: start one, or restore a backup"
                )));
            };
            let revived =
                self.send_to(survivor, &Message::Revive { group, voters: voters.clone() }).await;
            if let Some(text) =
                revived.err().map(|error| error.to_string()).filter(|text| text.starts_with("ERR"))
            {
                return Err(text);
            }
            let is_revived = |map: &Map| {
                is_up(map) && map.group(group).is_some_and(|of| of.view.voters == voters)
            };
            match self.wait_for_map(PATIENCE, is_revived).await {
                true => Ok(()),
                false => Err(format!(
                    "UNKNOWN group {group} does not serve yet: see the log of node {survivor}"
                )),
            }
        })
    }

    pub(crate) fn log_end(&self, group: GroupId) -> Option<LogId> {
        self.replica(group)?.running()?.log.end().1
    }

    /// As a survivor, appends the entries that make these nodes the voters of a group.
    pub(crate) async fn revive(
        &self,
        group: GroupId,
        voters: BTreeSet<NodeId>,
    ) -> Result<(), String> {
        let failed = |why: &dyn Display| {
            refused(format!("node {} cannot revive group {group}: {why}", self.id()))
        };
        let raft = self.replica(group).ok_or_else(|| failed(&"it has no replica"))?;
        let running = raft.running().ok_or_else(|| failed(&"it has no replica"))?;
        if self.look().group(group).is_none_or(|route| route.view.slots != raft.slots()) {
            return Err(failed(&"it has missed a split or a merge. Restore a backup"));
        }
        let term = running.voted_for().term;
        running.step_down(term).await;
        let leader_id = LeaderId { term: (term / ERA_TERMS + 1) * ERA_TERMS, node_id: 0 };
        let last = running.log.end().1.ok_or_else(|| failed(&"its log is empty"))?;
        let mut members = self.nodes();
        members
            .retain(|id, _| voters.contains(id) || group == 0 && !running.voter_ids().contains(id));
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
