//! Operators' commands that move keys between groups: merge and colocate.
//!
//! A merge shifts the boundary between two groups, some slots at a time, each time by one program. If its node
//! dies, both groups serve with the slots that they have then, and the command can be given again.

use bytes::Bytes;
use holdfast_engine::{CommandError, Reply};
use holdfast_raft::types::GroupId;
use tokio::time::{Instant, sleep};

use std::sync::Arc;

use super::operate::{Done, text_of};
use crate::entry::action::Action;
use crate::entry::layout::{Goal, NO_NEIGHBOURS, SPREAD_SINCE, TOO_MUCH};
use crate::entry::outcome::{Outcome, Refusal};
use crate::groups::map::{GroupView, Map};
use crate::groups::table::Cluster;
use crate::replica::node::{RaftNode, refused};
use crate::router::program::IfStalled;
use crate::router::retry::PATIENCE;

/// Each shift visits all keys of the upper group, so a merge has no more shifts than this, if they fit.
const SHIFTS_AIM: u16 = 16;
/// The next shift takes twice the slots if one has moved fewer bytes than this.
const SMALL_LEN: i64 = 1 << 20;
const PREFIX_LEN_MAX: usize = 256;

/// Gives a new cluster the colocated prefixes of a backup. RAFT.CLUSTER COLOCATE could not: a founder runs no
/// program until it has a second voter, and by then it has split.
///
/// # Errors
/// A text for the operator.
pub fn colocate_at_founding(cluster: &Cluster, prefixes: Vec<Bytes>) -> Done<'_, ()> {
    Box::pin(async move {
        cluster.home.read().await.map_err(text_of)?;
        if cluster.home.applied().protocol() < SPREAD_SINCE {
            return Err(refused("not all nodes can take colocated prefixes: upgrade them first"));
        }
        let answer = cluster.act(0, &Action::Colocated { prefixes }).await;
        answer.map(drop).ok_or_else(|| text_of(Refusal::NoQuorum))
    })
}

impl Cluster {
    /// RAFT.GROUP MERGE: gives all slots of the upper of two neighbours to the lower one.
    ///
    /// # Errors
    /// A text for the operator.
    pub fn merge(self: &Arc<Self>, one: GroupId, other: GroupId) -> Done<'_, ()> {
        Box::pin(async move {
            let mut views = [self.view(one).await?, self.view(other).await?];
            views.sort_by_key(|view| view.slots.first);
            if one == other || views[0].slots.end != views[1].slots.first {
                return Err(text_of(NO_NEIGHBOURS));
            }
            if views.iter().any(|view| view.id != 0 && !view.learners.is_empty()) {
                return Err(refused(
                    "a replica of one of the groups is moving: merge them afterwards",
                ));
            }
            let (lower, upper, all) = (views[0].id, views[1].id, views[1].slots);
            let slots_of =
                |map: &Map| map.group(upper).map(|of| of.view.slots).filter(|of| !of.is_empty());
            let mut count = (all.end - all.first).div_ceil(SHIFTS_AIM);
            while let Some(slots) = slots_of(&self.map()) {
                let began = Instant::now();
                match self.relocate(Goal::Shift { lower, upper, count }, &[lower, upper]).await {
                    Ok(len) if len < SMALL_LEN => count = count.saturating_mul(2),
                    Ok(_) => {}
                    Err(error) if error == TOO_MUCH && count > 1 => {
                        count /= 2;
                        continue;
                    }
                    Err(error) if slots == all => return Err(text_of(error)),
                    Err(error) => {
                        return Err(format!(
                            "UNKNOWN group {lower} has the slots below {} now: give the command again for the rest. It has stopped at: {error}",
                            slots.first
                        ));
                    }
                }
                // Clients have the groups for at least half of the time.
                sleep(began.elapsed().min(PATIENCE / 10)).await;
                self.wait_for_map(PATIENCE, |map| {
                    slots_of(map) != Some(slots) && map.is_complete()
                })
                .await;
                let left = slots_of(&self.map()).map_or(0, |slots| slots.end - slots.first);
                tracing::info!(
                    "group {upper} is being merged into group {lower}: {left} slots are left"
                );
            }
            Ok(())
        })
    }

    /// RAFT.CLUSTER COLOCATE: gives all keys with a prefix one slot, and moves those that exist.
    ///
    /// # Errors
    /// A text for the operator.
    pub fn colocate(self: &Arc<Self>, prefix: Bytes) -> Done<'_, ()> {
        Box::pin(async move {
            if !(1..=PREFIX_LEN_MAX).contains(&prefix.len()) {
                return Err(refused(format!("a prefix has 1 to {PREFIX_LEN_MAX} bytes")));
            }
            let all: Vec<_> = self.map().routes().iter().map(|route| route.view.id).collect();
            self.relocate(Goal::Colocate { prefix }, &all).await.map(drop).map_err(text_of)
        })
    }

    /// RAFT.CLUSTER COLOCATE LIST: the prefixes.
    ///
    /// # Errors
    /// A text for the operator.
    pub fn colocated(&self) -> Done<'_, Vec<Bytes>> {
        Box::pin(async move {
            self.home.read().await.map_err(text_of)?;
            Ok(self.home.applied().ledger().layout.prefixes.clone())
        })
    }

    /// Returns the number of bytes that have moved.
    async fn relocate(
        self: &Arc<Self>,
        goal: Goal,
        groups: &[GroupId],
    ) -> Result<i64, CommandError> {
        self.check_upgraded()?;
        let map = self.map();
        self.check_up(groups.iter().filter_map(|id| map.group(*id)).collect()).await?;
        match self.run_program(Action::Relocate { goal }.items().bytes(), IfStalled::Stay).await? {
            Outcome::Reply { reply: Reply::Integer(len), .. } => Ok(len),
            Outcome::Reply { reply: Reply::Error(error), .. } => Err(*error),
            _ => Err(Refusal::NoQuorum.into()),
        }
    }

    /// For a command that members of protocol 1 lack.
    ///
    /// # Errors
    /// While there is such a member.
    pub fn check_upgraded(&self) -> Result<(), CommandError> {
        self.home
            .logs_records()
            .then_some(())
            .ok_or(CommandError::known("ERR not all nodes know this command: upgrade them first"))
    }

    /// As the leader of a group without slots: ends it, once no other group needs a decision or a result of it.
    pub(super) async fn retire_if_empty(&self, raft: &RaftNode, since: &mut Option<Instant>) {
        let is_emptied = GroupView::of(raft).is_some_and(|view| view.slots.is_empty());
        // The backup needs its last entries.
        if is_emptied
            && since.get_or_insert_with(Instant::now).elapsed() >= raft.surroundings.backup_hold()
            && raft.open_transactions() == (0, 0)
            && !self.is_retired(raft.group)
        {
            self.act(0, &Action::Retire { group: raft.group }).await;
        }
    }
}
