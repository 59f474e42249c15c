//! What full disks mean for a group. It takes all writes while a majority has room, and else only deletions.

use holdfast_raft::types::NodeId;

use super::running::Running;
use crate::entry::outcome::Refusal;
use crate::peers::Peers;

/// The disks of a group's voters, as one replica sees them.
pub struct Disks<'a> {
    pub(super) running: Option<&'a Running>,
    pub(super) peers: &'a Peers,
}

impl Disks<'_> {
    /// Whether the log of this node is down to its reserve.
    pub(crate) fn is_own_full(&self) -> bool {
        self.running.is_some_and(|running| running.log.room().is_full())
    }

    /// Whether it has used up that, too.
    #[must_use]
    pub fn waits_for_room(&self) -> bool {
        self.running.is_some_and(|running| running.log.waits_for_room().is_some())
    }

    /// Whether every majority that is in reach has a full disk.
    #[must_use]
    pub fn majority_lacks_room(&self) -> bool {
        let full = &self.peers.reach().full_disks;
        let Some(running) = self.running.filter(|_| full.any() || self.is_own_full()) else {
            return false;
        };
        let has_room = |id: &&NodeId| match **id == running.id {
            true => !self.is_own_full(),
            false => !full.has(**id) && !self.peers.is_out_of_reach(**id),
        };
        let voters = running.voter_ids();
        voters.iter().filter(has_room).count() <= voters.len() / 2
    }

    /// Whether this node's disk is full, and a majority can go on without it.
    pub(crate) fn should_leave_writes_to_others(&self) -> bool {
        self.is_own_full() && !self.majority_lacks_room()
    }

    /// The error for clients once the reserve is used up, unless others can go on.
    pub(crate) fn refusal(&self) -> Option<Refusal> {
        let error = self.running?.log.waits_for_room()?;
        let text = format!(
            "the Raft log cannot be written: {error}. This node goes on by itself once its disk has \
             room"
        );
        (!self.should_leave_writes_to_others()).then_some(Refusal::Failed(text))
    }
}
