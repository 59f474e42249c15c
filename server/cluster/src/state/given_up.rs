//! The tickets whose clients were told that the outcome is unknown, until the leader has revoked them.
//!
//! Their requests may still be in the network. Invariant: while a leader could run one, this node sends it no other
//! write, and no read of a client that has had an unknown outcome.

use std::collections::BTreeSet;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use holdfast_blocking::BlockingCommand;
use holdfast_raft::types::GroupId;
use parking_lot::Mutex;

use crate::entry::outcome::Outcome;
use crate::entry::tickets::Ticket;

/// How long a node tries to find out what was taken for a client that is gone, and then to give that back.
pub(crate) const GIVE_BACK_TIMEOUT: Duration = Duration::from_secs(600);

/// Group, term and number.
type TicketId = (GroupId, u64, u64);

/// One for all groups of a node.
#[derive(Default)]
pub(crate) struct GivenUp {
    unrevoked: Mutex<BTreeSet<TicketId>>,
    give_back: OnceLock<Box<dyn Fn(BlockingCommand) + Send + Sync>>,
}

/// A ticket that may still run, until this is dropped.
pub(crate) struct Unrevoked(Arc<GivenUp>, TicketId);

impl GivenUp {
    pub(crate) fn enter(self: &Arc<Self>, group: GroupId, ticket: Ticket) -> Unrevoked {
        let id = (group, ticket.term, ticket.number);
        self.unrevoked.lock().insert(id);
        Unrevoked(Arc::clone(self), id)
    }

    /// Whether the leader of this term could still run one. A later leader cannot.
    pub(crate) fn may_run_in(&self, group: GroupId, term: u64) -> bool {
        self.unrevoked.lock().range((group, term, 0)..=(group, term, u64::MAX)).next().is_some()
    }

    /// Sets who runs the commands that give something back. Their keys may have moved to another group.
    pub(crate) fn give_back_by(&self, run: impl Fn(BlockingCommand) + Send + Sync + 'static) {
        assert!(self.give_back.set(Box::new(run)).is_ok(), "Invariant: a node has one router");
    }

    /// Gives back what a command has taken, because its client will never get this committed outcome. The leader's own
    /// clients and those of a follower both pass here.
    pub(crate) fn give_back(&self, command: &BlockingCommand, outcome: &Outcome) {
        if let Outcome::Reply { reply, .. } = outcome
            && let Some(undo) = command.undoing(reply)
        {
            self.give_back.get().expect("Invariant: clients come through the router")(undo);
        }
    }
}

impl Drop for Unrevoked {
    fn drop(&mut self) {
        self.0.unrevoked.lock().remove(&self.1);
    }
}
