//! Notices that a client has left while an outage delayed its commands.
//!
//! Such a client may have gone on at another node, so its old writes must not run. At a healthy node they do, as in Redis:
//! a client may send and close.

use std::time::Duration;

use holdfast_cluster::Presence;
use holdfast_cluster::outages::{Moment, Outages};

use crate::net::connection::state::Connection;
use crate::net::stream::Peer;

/// Commands that have arrived this recently show that the way from their client works, so that a close would arrive too.
const RECENT: Duration = Duration::from_secs(1);

/// Watches a client for as long as it has commands without replies.
pub(super) struct ClientWatch {
    began: Moment,
    checked: Moment,
}

impl ClientWatch {
    pub(super) fn begin(outages: &Outages) -> Self {
        let now = outages.now();
        Self { began: now, checked: now }
    }

    /// Withholds the client's writes if it may have left. It must be called before any of them is sent.
    #[inline]
    pub(super) fn check(
        &mut self,
        outages: &Outages,
        connection: &Connection,
        presence: &Presence,
    ) {
        let now = outages.now();
        if !outages.was_interrupted(self.checked, now) {
            return;
        }
        // The kernel knows of a close even if input that has not been read comes before it.
        if connection.stream.peer() != Peer::Present {
            presence.end_input();
        }
        // A partition hides the close of a load balancer that has dropped this node.
        let may_be_dropped = connection.closes_at_outage()
            && outages.was_isolated(self.checked, now)
            && now.since(self.began) > RECENT;
        if presence.has_input_ended() || may_be_dropped {
            presence.withhold();
        }
        self.checked = now;
    }
}
