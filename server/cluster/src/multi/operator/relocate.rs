//! Operators' commands that move keys between groups: merge and colocate.
//!
//! A merge shifts the boundary between two groups, some slots at a time, each time by one program. If its node
//! dies, both groups serve with the slots that they have then, and the command can be given again.

use bytes::Bytes;
use holdfast_engine::{CommandError, Reply};
use holdfast_raft::types::{GroupId, HOME_GROUP};
use tokio::time::{Instant, sleep};

use super::{Done, Operator};
use crate::entry::action::Action;
use crate::entry::multi::layout::{Goal, NO_NEIGHBOURS, TOO_MUCH};
use crate::entry::outcome::{Outcome, Refusal};
use crate::error::{OperationError, refused};
use crate::groups::map::Map;
use crate::multi::program::queue::IfStalled;
use crate::request::retry::ROUTING_TIMEOUT;

/// Each shift visits all keys of the upper group, so a merge has no more shifts than this, if they fit.
const SHIFTS_AIM: u16 = 16;
/// The next shift takes twice the slots if one has moved fewer bytes than this.
const SMALL_LEN: i64 = 1 << 20;
const PREFIX_LEN_MAX: usize = 256;

impl Operator {
    /// RAFT.GROUP MERGE: gives all slots of the upper of two neighbours to the lower one.
    ///
    /// # Errors
    /// A text for the operator.
    pub fn merge(&self, one: GroupId, other: GroupId) -> Done<'_, ()> {
        Box::pin(async move {
            let mut views = [self.orders.view(one).await?, self.orders.view(other).await?];
            views.sort_by_key(|view| view.slots.first);
            if one == other || views[0].slots.end != views[1].slots.first {
                return Err(NO_NEIGHBOURS.into());
            }
            if views.iter().any(|view| !view.is_home() && !view.learners.is_empty()) {
                return Err(refused(
                    "a replica of one of the groups is moving: merge them afterwards",
                ));
            }
            let (lower, upper, all) = (views[0].id, views[1].id, views[1].slots);
            let slots_of =
                |map: &Map| map.group(upper).map(|of| of.view.slots).filter(|of| !of.is_empty());
            let mut count = (all.end - all.first).div_ceil(SHIFTS_AIM);
            while let Some(slots) = slots_of(&self.groups.map()) {
                let began = Instant::now();
                match self.relocate(Goal::Shift { lower, upper, count }, &[lower, upper]).await {
                    Ok(len) if len < SMALL_LEN => count = count.saturating_mul(2),
                    Ok(_) => {}
                    Err(error) if error == TOO_MUCH && count > 1 => {
                        count /= 2;
                        continue;
                    }
                    Err(error) if slots == all => return Err(error.into()),
                    Err(error) => {
                        return Err(OperationError::Incomplete(format!(
                            "group {lower} has the slots below {} now: give the command again for the rest. It has stopped at: {error}",
                            slots.first
                        )));
                    }
                }
                // Clients have the groups for at least half of the time.
                sleep(began.elapsed().min(ROUTING_TIMEOUT / 10)).await;
                self.orders
                    .wait_for_map(ROUTING_TIMEOUT, |map| {
                        slots_of(map) != Some(slots) && map.is_complete()
                    })
                    .await;
                let left = slots_of(&self.groups.map()).map_or(0, |slots| slots.end - slots.first);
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
    pub fn colocate(&self, prefix: Bytes) -> Done<'_, ()> {
        Box::pin(async move {
            if !(1..=PREFIX_LEN_MAX).contains(&prefix.len()) {
                return Err(refused(format!("a prefix has 1 to {PREFIX_LEN_MAX} bytes")));
            }
            let all: Vec<_> =
                self.groups.map().routes().iter().map(|route| route.view.id).collect();
            self.relocate(Goal::Colocate { prefix }, &all).await.map(drop).map_err(Into::into)
        })
    }

    /// RAFT.CLUSTER COLOCATE LIST: the prefixes.
    ///
    /// # Errors
    /// A text for the operator.
    pub fn colocated(&self) -> Done<'_, Vec<Bytes>> {
        Box::pin(async move {
            self.groups.home().reader.barrier().await?;
            Ok(self.groups.home().applied().ledger().layout.prefixes.clone())
        })
    }

    /// Returns the number of bytes that have moved.
    async fn relocate(&self, goal: Goal, groups: &[GroupId]) -> Result<i64, CommandError> {
        let map = self.groups.map();
        self.dispatcher.check_up(groups.iter().filter_map(|id| map.group(*id)).collect()).await?;
        match self
            .programs
            .run_program(Action::Relocate { goal }.items().bytes(), IfStalled::Stay)
            .await?
        {
            Outcome::Reply { reply: Reply::Integer(len), .. } => Ok(len),
            Outcome::Reply { reply: Reply::Error(error), .. } => Err(*error),
            _ => Err(Refusal::NoQuorum.into()),
        }
    }

    /// Gives a new cluster the colocated prefixes of a backup. RAFT.CLUSTER COLOCATE could not: a founder runs no
    /// program until it has a second voter, and by then it has split.
    ///
    /// # Errors
    /// A text for the operator.
    pub fn colocate_at_founding(&self, prefixes: Vec<Bytes>) -> Done<'_, ()> {
        Box::pin(async move {
            self.groups.home().reader.barrier().await?;
            let answer = self.dispatcher.act(HOME_GROUP, &Action::Colocated { prefixes }).await;
            answer.map(drop).ok_or_else(|| Refusal::NoQuorum.into())
        })
    }
}
