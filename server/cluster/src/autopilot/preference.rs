//! `raft-preferred-zone`: a leader elsewhere hands over to a voter in that zone. It needs no `raft-peers`.
//!
//! Every node gathers the facts and decides, so each can say why the preference is not met. Only the leader acts.
//!
//! Invariant: elections know nothing of the preference, so any voter can win one at once.

mod decision;
mod fitness;
mod history;

use std::sync::Arc;
use std::time::Duration;

use futures_util::future::BoxFuture;
use holdfast_raft::runtime::notices;
use holdfast_raft::types::NodeId;
use parking_lot::Mutex;
use tokio::time::sleep;

use self::decision::{Decision, Facts, decide};
use self::fitness::Voters;
use self::history::History;
use crate::entry::batch::Items;
use crate::error::OperationError;
use crate::groups::table::Groups;
use crate::membership::status::{MemberStatus, Status};
use crate::protocol::requests::GetReplicaHealth;

/// How often the voters are judged, and so also how far they may lag.
const LOOK_EVERY: Duration = Duration::from_secs(1);
/// An operator's transfer out of the zone holds for this long.
const TRANSFER_HOLDS_MS: i64 = 600_000;
/// The shared setting with the end of that time, on the cluster's clock. The log carries it to later leaders.
const PAUSED_UNTIL: &[u8] = b"raft-preferred-zone-paused-until";

/// One node's part in keeping the leader in the preferred zone.
pub struct Preference {
    groups: Arc<Groups>,
    /// The last decision, and the zone that it is about.
    decided: Mutex<Option<(String, Decision)>>,
}

impl Preference {
    pub(crate) fn new(groups: &Arc<Groups>) -> Self {
        Self { groups: Arc::clone(groups), decided: Mutex::default() }
    }

    /// The preferred zone; empty for none.
    fn zone(&self) -> String {
        self.groups.settings().preferred_zone()
    }

    /// `off`, `met`, or why the leader is elsewhere, as this node has seen it within the last second.
    #[must_use]
    pub fn state(&self) -> String {
        let zone = self.zone();
        match &*self.decided.lock() {
            _ if zone.is_empty() => "off".to_owned(),
            Some((about, decision)) if *about == zone => decision.to_string(),
            _ => "the members have not been checked yet".to_owned(),
        }
    }

    /// Appends the change that ends the pause after an operator's transfer.
    pub fn end_pause(items: &mut Items) {
        items.settings(&[PAUSED_UNTIL, b"0"]);
    }

    /// Keeps the preference from undoing an operator's transfer to `leader`. That node's own wait leaves time for this.
    pub fn note_transfer(&self, leader: NodeId) -> BoxFuture<'_, ()> {
        Box::pin(async move {
            let home = self.groups.home();
            let zone = self.zone();
            if zone.is_empty() || self.groups.are_several() {
                return;
            }
            let mut items = Items::default();
            if self.groups.peers().zone_of(leader) == zone {
                Self::end_pause(&mut items);
            } else {
                let until_ms = home.clock().0 + TRANSFER_HOLDS_MS;
                items.settings(&[PAUSED_UNTIL, until_ms.to_string().as_bytes()]);
            }
            if let Err(refusal) = home.client.write(&items).await {
                let error = OperationError::from(refusal);
                tracing::warn!("raft-preferred-zone may undo this transfer: {error}");
            }
        })
    }

    /// Runs until the process ends.
    pub(crate) async fn run(self: Arc<Self>) {
        loop {
            sleep(LOOK_EVERY).await;
            let zone = self.zone();
            if !zone.is_empty() {
                self.follow(&zone).await;
            }
        }
    }

    /// Returns once this zone is preferred no more.
    async fn follow(&self, zone: &str) {
        let mut history = History::default();
        let mut before = Voters::default();
        while self.zone() == zone {
            let status = self.groups.home().monitor.status();
            let voters = Voters::of(&self.groups, &status);
            let is_candidate = |member: &&MemberStatus| {
                member.voter && self.groups.peers().zone_of(member.id) == zone
            };
            let candidates = status.members.iter().filter(is_candidate);
            let judged = candidates.map(|member| (member.id, voters.judge(member, &before)));
            let decision = decide(&Facts {
                candidates: history.note_fitness(status.term, judged),
                required: history.required(),
                ..self.facts_of_cluster(&status)
            });
            before = voters;
            history.note_decision(decision);
            *self.decided.lock() = Some((zone.to_owned(), decision));
            match decision {
                Decision::HandOver(id) if self.groups.home().leads() => {
                    history.note_attempt();
                    self.hand_over(id).await;
                }
                Decision::SeveralGroups | Decision::NoVoter => {
                    notices::warn(format!(
                        "WARNING raft-preferred-zone is {zone:?}, but {decision}"
                    ));
                }
                _ => {}
            }
            sleep(LOOK_EVERY).await;
        }
    }

    /// The facts that need no history.
    fn facts_of_cluster(&self, status: &Status) -> Facts {
        let home = self.groups.home();
        let is_unheard = |member: &&MemberStatus| {
            let is_known = self.groups.peers().reach().vitals(member.id, |_| ()).is_some();
            member.voter && member.id != status.id && !is_known
        };
        // A new leader would begin the snapshot of a joining member again.
        let is_joining = |member: &MemberStatus| !member.is_lost && member.own.receives.1 > 0;
        let paused_ms = self.groups.settings().preference_paused_until_ms() - home.clock().0;
        Facts {
            has_several_groups: self.groups.are_several(),
            leader: status.leader.as_ref().filter(|_| status.quorum).map(|(id, _)| *id),
            unheard: status.members.iter().find(is_unheard).map(|member| member.id),
            is_changing_members: home.changes.is_under_way()
                || status.members.iter().any(is_joining),
            is_upgrading: status.member_of_other_release().is_some(),
            paused_for: Duration::from_millis(paused_ms.try_into().unwrap_or(0)),
            ..Facts::default()
        }
    }

    async fn hand_over(&self, id: NodeId) {
        let home = self.groups.home();
        // A node that is being stopped still answers probes, but refuses this.
        let health = home.call(id, &GetReplicaHealth(), self.groups.peers().answer_timeout()).await;
        if !health.is_ok_and(|health| health.held_at == 0 && !health.is_repairing) {
            tracing::info!("node {id} in the preferred zone is being stopped or repaired");
            return;
        }
        match home.succession.hand_over(Some(id)).await {
            Ok(_) => tracing::warn!("node {id} leads now, because it is in the preferred zone"),
            Err(error) => tracing::warn!("the preferred zone has not taken over: {error}"),
        }
    }
}
