//! `raft-outage disconnect`: a node that cannot serve a command looks like a Redis that is down.
//!
//! Invariant: the client gets all replies before that of the failed command, and none after it.

use holdfast_cluster::Refusal;
use holdfast_config::settings::Outage;
use holdfast_engine::{CommandError, Reply};

use super::state::Connection;
use crate::route::admit::DISCARDED;

/// How the error of a node that looks for its cluster begins.
pub(super) const SEEKS_CLUSTER: &str =
    "CLUSTERDOWN This node belongs to no cluster yet: it waits for";

/// Whether the cluster has failed, and not the command. The code does not suffice, because scripts choose their own.
fn is_outage(error: &CommandError) -> bool {
    let text = error.text().trim_start_matches(DISCARDED);
    let is_refusal = text.starts_with("CLUSTERDOWN ") || text.starts_with("TRYAGAIN ");
    is_refusal && text.contains("; nothing was ")
        || text.starts_with(SEEKS_CLUSTER)
        || *error == Refusal::Unknown.into()
}

impl Connection {
    /// Ends the connection if that is to replace `reply`, which is then not written.
    #[inline]
    pub(super) fn close_at_outage(&mut self, reply: &Reply) {
        if let Reply::Error(error) = reply
            && self.node.settings.raft_outage() == Outage::Disconnect
            && !self.is_console
            && is_outage(error)
        {
            // Alerts count the errors, whether or not they are sent.
            self.node.observe.errors.record(error);
            tracing::debug!(client = self.session.client.id, "client closed: {error}");
            self.has_dropped_reply = true;
            self.session.closing = true;
        }
    }
}
