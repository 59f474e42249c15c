//! Judges a voter by what its probes and the leader's reports already tell.

use std::time::Duration;

use holdfast_raft::log::pace::SLOW;
use holdfast_raft::log::room;
use holdfast_raft::peers::vitals::Vitals;
use holdfast_raft::types::NodeId;

use super::decision::Unfit;
use crate::groups::table::Groups;
use crate::membership::status::{MemberStatus, Status};
use crate::node::probe::vitals_for;

/// A leader hands over for a full or slow disk. A candidate must be this many times further from that, or it would hand
/// the leadership straight back.
const MARGIN: u64 = 2;

/// The voters that answer, with their last probes.
#[derive(Default)]
pub(super) struct Voters(Vec<(NodeId, Vitals)>);

impl Voters {
    pub(super) fn of(groups: &Groups, status: &Status) -> Self {
        let peers = groups.peers();
        let vitals = |id: NodeId| match id == status.id {
            true => Some(vitals_for(groups, id)),
            false if peers.answers_probes(id) => peers.reach().vitals(id, Vitals::clone),
            false => None,
        };
        let live = status.members.iter().filter(|member| member.voter && !member.is_lost);
        Self(live.filter_map(|member| Some((member.id, vitals(member.id)?))).collect())
    }

    /// The index after the last entry that any of them has applied.
    fn next_index(&self) -> u64 {
        self.0.iter().map(|(_, vitals)| vitals.next_index).max().unwrap_or(0)
    }

    fn vitals(&self, wanted: NodeId) -> Option<&Vitals> {
        self.0.iter().find(|(id, _)| *id == wanted).map(|(_, vitals)| vitals)
    }

    /// A member has caught up if it has applied all that any voter had applied at the look `before`.
    pub(super) fn judge(&self, member: &MemberStatus, before: &Self) -> Result<(), Unfit> {
        let own = self.vitals(member.id).ok_or(Unfit::Silent)?;
        // A restart can be so quick that no probe fails.
        let has_restarted =
            before.vitals(member.id).is_some_and(|old| old.mark.run != own.mark.run);
        let is_faster = |(_, other): &(NodeId, Vitals)| other.sync_us < own.sync_us / MARGIN;
        let is_unlinked = |(id, other): &(NodeId, Vitals)| {
            own.unreached.contains(id) || other.unreached.contains(&member.id)
        };
        if member.own.version.is_empty() {
            Err(Unfit::Silent)
        } else if room::is_full(member.own.disk_free / MARGIN) {
            Err(Unfit::ShortOfDisk)
        } else if Duration::from_micros(own.sync_us) > SLOW && self.0.iter().any(is_faster) {
            Err(Unfit::SlowDisk)
        } else if own.is_in_doubt || has_restarted || own.next_index < before.next_index() {
            Err(Unfit::Behind)
        } else if self.0.iter().any(is_unlinked) {
            Err(Unfit::PoorLinks)
        } else {
            Ok(())
        }
    }
}
