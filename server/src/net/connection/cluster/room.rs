//! Lets a full follower catch up before it refuses a write, because an acknowledged command may have made room.

use holdfast_cluster::{LocalGroup, Refusal};

use crate::net::connection::state::{Connection, End};

/// The last attempt to catch up. It counts for all commands that had arrived by then, so that a pipeline does not wait
/// once for each of them.
#[derive(Debug, Default)]
pub(super) struct RoomCheck {
    commands_left: usize,
    outage: Option<Refusal>,
}

impl RoomCheck {
    /// Catches up for the next command, unless the last attempt counts for it. Returns why that was not possible,
    /// in which case the caller must refuse the command.
    pub(super) async fn catch_up(
        &mut self,
        connection: &mut Connection,
        raft: &LocalGroup,
    ) -> Result<Option<Refusal>, End> {
        if self.commands_left == 0 {
            self.commands_left = 1 + connection.aside.len();
            self.outage = connection.finishing(raft.reader.barrier()).await?.err();
        }
        if self.outage.is_some() {
            self.note_taken();
        }
        Ok(self.outage.clone())
    }

    /// Must be called at least once for each command, so that the attempt never counts for one that arrived later.
    #[inline]
    pub(super) fn note_taken(&mut self) {
        self.commands_left = self.commands_left.saturating_sub(1);
    }

    /// Must be called for each command that may run, because the node has not applied the room that this one makes.
    #[inline]
    pub(super) fn note_admitted(&mut self) {
        if self.outage.is_none() {
            self.commands_left = 0;
        }
    }
}
