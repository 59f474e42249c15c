//! Whether anybody on a follower may be waiting for its entries. If nobody is, it declines the appends that only announce
//! a commit.

use holdfast_raft::transport::message::Commits;
use tokio::sync::watch;

use crate::replica::Replica;

/// The interest in the entries of one replica.
pub(super) struct Interest<'a> {
    replica: &'a Replica,
    clients: watch::Receiver<usize>,
    wanted_below: watch::Receiver<u64>,
}

impl<'a> Interest<'a> {
    pub(super) fn new(replica: &'a Replica) -> Self {
        let clients = replica.env().clients.clone();
        Self { replica, clients, wanted_below: replica.applied().follow_wanted() }
    }

    /// What this follower asks of its leader. With several groups it wants commits, because their heartbeats may rest.
    /// With stale reads it does too, because a client's first read would come before the withheld commit.
    pub(super) fn wish(&self) -> Commits {
        let has_one_group =
            self.replica.running().is_some_and(|of| of.confirmation.has_fast_reads());
        let is_wanted = !has_one_group
            || self.replica.env().settings.stale_reads()
            || *self.wanted_below.borrow() > self.replica.applied().next_index()
            || *self.clients.borrow() > 0;
        if is_wanted { Commits::Wanted } else { Commits::Declined }
    }

    /// Waits until it wants commits.
    pub(super) async fn arises(&mut self) {
        while self.wish() == Commits::Declined {
            tokio::select! {
                biased;
                Ok(()) = self.clients.changed() => {}
                Ok(()) = self.wanted_below.changed() => {}
            }
        }
    }
}
