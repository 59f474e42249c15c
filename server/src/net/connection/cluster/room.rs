//! Lets a full follower catch up before it refuses a write, because an acknowledged command may have made room.

use holdfast_cluster::{LocalGroup, Refusal};

use crate::net::connection::state::{Connection, End};

/// The last attempt to catch up. It also counts for the commands that had arrived by then, so that a pipeline does not
/// wait once for each of them.
#[derive(Debug, Default)]
pub(super) struct RoomCheck {
    later_commands: usize,
    outage: Option<Refusal>,
}

impl RoomCheck {
    /// Catches up for the next command, unless the last attempt counts for it. Returns why that was not possible.
    pub(super) async fn catch_up(
        &mut self,
        connection: &mut Connection,
        raft: &LocalGroup,
    ) -> Result<Option<Refusal>, End> {
        if self.later_commands > 0 {
            self.later_commands -= 1;
        } else {
            self.later_commands = connection.aside.len();
            self.outage = connection.finishing(raft.reader.barrier()).await?.err();
        }
        Ok(self.outage.clone())
    }

    /// Must be called for each command that is not refused for room, because that one may make some.
    #[inline]
    pub(super) fn forget(&mut self) {
        self.later_commands = 0;
    }
}
