//! What a held node does as a member: it hands leadership to a member that applies the log. If
//! there is none, it can have the cluster agree to skip the entry.

use std::sync::atomic::Ordering::SeqCst;
use std::time::Duration;

use futures_util::future::BoxFuture;
use holdfast_raft::log::pace::is_much_faster;
use holdfast_raft::peers::versions::EXPIRY_RECORDS_SINCE;
use holdfast_raft::types::NodeId;
use tokio::time::Instant;

use crate::entry::batch::Items;
use crate::entry::outcome::Refusal;
use crate::machine::held::Why;
use crate::remote::{Request, Response};
use crate::replica::node::RaftNode;
use crate::replica::node::refused;
use crate::replica::proposer::Submission;

/// How long to wait until all members have said whether they have applied an entry.
const STANDING_PATIENCE: Duration = Duration::from_secs(3);
/// Delay before they are asked again.
const STANDING_RETRY: Duration = Duration::from_millis(200);

/// A leader with a slow disk has led for at least this long before it hands over, so that leadership
/// does not go back and forth.
const LED_MIN: Duration = Duration::from_secs(15);

/// What another member reports about itself.
pub(crate) struct Standing {
    pub(crate) id: NodeId,
    held_at: u64,
    pub(crate) applied: u64,
    /// The average duration of its syncs, in µs; 0 if unknown.
    sync_us: u64,
    /// See [`Comparisons`](crate::state::applied::Comparisons).
    pub(crate) fingerprint: u64,
    pub(crate) is_repairing: bool,
}

impl RaftNode {
    /// Answers [`Request::Standing`]: this node's id, the index at which it is held (or 0), the last
    /// index that it has applied, and the average duration of its syncs in µs (or 0). Since protocol 3 also
    /// the fingerprint of its last difference, and whether it is being repaired.
    pub(crate) fn standing(&self) -> Vec<u64> {
        let Some(running) = self.running() else { return Vec::new() };
        let held_at = running.hold.get().map_or(0, |held| held.index);
        let sync_us = self.pace.average().map_or(0, |average| average.as_micros() as u64);
        let mut counts =
            vec![running.id, held_at, self.applied().next_index().saturating_sub(1), sync_us];
        if self.applied.protocol() >= EXPIRY_RECORDS_SINCE {
            let comparisons = &self.applied.comparisons;
            counts.extend([
                comparisons.fingerprint.load(SeqCst),
                comparisons.is_repairing.load(SeqCst).into(),
            ]);
        }
        counts
    }

    pub(crate) async fn standings(&self) -> Vec<Standing> {
        let answers = self.ask_others(&Request::Standing).await.into_iter();
        let standings = answers.filter_map(|answer| match answer {
            Response::Counts(counts) => match counts[..] {
                [id, held_at, applied, sync_us, ref rest @ ..] => Some(Standing {
                    id,
                    held_at,
                    applied,
                    sync_us,
                    fingerprint: rest.first().copied().unwrap_or(0),
                    is_repairing: rest.get(1) == Some(&1),
                }),
                _ => None,
            },
            _ => None,
        });
        standings.collect()
    }

    /// A voter that applies the log and meets a condition.
    async fn successor(&self, is_fit: impl Fn(&Standing) -> bool) -> Option<NodeId> {
        let (voters, _) = self.running()?.voters();
        let standings = self.standings().await;
        let mut fit =
            standings.iter().filter(|other| other.held_at == 0 && voters.contains(&other.id));
        fit.find(|other| is_fit(other)).map(|other| other.id)
    }

    /// Hands leadership over if this node cannot use it: it is held, its disk has no room, or its
    /// disk is much slower than that of another member.
    pub(crate) async fn leave_leadership_if_unfit(&self) {
        let Some(running) = self.running().filter(|_| self.leads()) else { return };
        let slow = self.pace.slow().filter(|_| self.led_for() > LED_MIN);
        let to = if running.hold.get().is_some() {
            self.successor(|_| true).await
        } else if running.log.waits_for_room().is_some() {
            return self.leave_leadership(None).await;
        } else if let Some(slow) = slow {
            self.successor(|other| is_much_faster(other.sync_us, slow)).await
        } else {
            None
        };
        if to.is_some() {
            self.leave_leadership(to).await;
        }
    }

    async fn leave_leadership(&self, to: Option<NodeId>) {
        match self.hand_over(to).await {
            Ok(id) => tracing::warn!("this node cannot lead now: node {id} does"),
            Err(text) => tracing::debug!("leadership was not handed over: {text}"),
        }
    }

    /// RAFT.ENTRY SKIP: has all members skip the entry at which this leader is held.
    ///
    /// # Errors
    /// A text for the operator.
    pub fn skip_entry<'a>(&'a self, index: u64) -> BoxFuture<'a, Result<(), String>> {
        Box::pin(async move {
            let running = self.leading()?;
            let Some(held) = running.hold.get() else {
                return Err(refused(format!(
                    "this node, which leads, applies the log, so no entry is left out. A member that is \
                 held at entry {index} must take over its data: RAFT.NODE REMOVE it, delete its Raft \
                 directory and let it join anew"
                )));
            };
            if held.why != Why::Crashes || held.index != index {
                return Err(refused(held.to_string()));
            }
            let (_, members) = running.voters();
            let until = Instant::now() + STANDING_PATIENCE;
            let mut standings = self.standings().await;
            // A member that has just been restarted gets no requests for a moment, so ask repeatedly.
            while standings.len() + 1 < members.len() && Instant::now() < until {
                tokio::time::sleep(STANDING_RETRY).await;
                standings = self.standings().await;
            }
            if let Some(other) = standings.iter().find(|o| o.held_at == 0 && o.applied >= index) {
                return Err(refused(format!(
                    "node {id} has applied entry {index}: have it lead (RAFT.TRANSFER_LEADER {id}), and \
                 the members that are held take over its data: RAFT.NODE REMOVE each, delete its Raft \
                 directory and let it join anew",
                    id = other.id
                )));
            }
            // A silent member may have applied the entry and answered clients before it went down.
            let answers = |id: NodeId| id == running.id || standings.iter().any(|o| o.id == id);
            if let Some((id, member)) = members.iter().find(|(id, _)| !answers(**id)) {
                return Err(refused(format!(
                    "node {id} at {} does not answer, and may have applied entry {index}: bring it back, \
                 or, if it is gone for good, remove it (RAFT.NODE REMOVE {id})",
                    member.client_addr
                )));
            }
            let mut items = Items::default();
            items.skip(index);
            let (submission, told) = Submission::of(items);
            let sent = running.proposals.send(submission);
            sent.map_err(|_| refused("Raft has stopped on this node"))?;
            match told.await.unwrap_or(Err(Refusal::Unknown)) {
                Ok(_) => Ok(()),
                Err(refusal) => Err(holdfast_engine::CommandError::from(refusal).to_string()),
            }
        })
    }

    /// RAFT.ENTRY RETRY: has this node apply the entry at which it is held once more.
    ///
    /// # Errors
    /// A text for the operator.
    pub fn retry_entry<'a>(&'a self, index: u64) -> BoxFuture<'a, Result<(), String>> {
        Box::pin(async move {
            let running =
                self.running().ok_or_else(|| refused("this node belongs to no cluster"))?;
            let tried = running.raft.with_state_machine(move |machine| {
                let tried = machine.try_again(index);
                Box::pin(async move { tried })
            });
            tried.await.map_err(|fatal| refused(fatal.to_string()))?.map_err(refused)
        })
    }
}
