//! `raft-outage disconnect`: a node that cannot serve a command looks like a Redis that is down.
//!
//! Invariant: the client gets all replies before that of the failed command, and none after it.
//! Invariant: a close never replaces the reply of a command that is known to have run. Libraries would send it again.

use holdfast_cluster::{CommandResult, Refusal};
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

/// How many of these commands are answered even in an outage: all up to the last one that has run.
pub(super) fn owed_replies(results: &[CommandResult]) -> usize {
    let has_run = |result: &CommandResult| match result.reply() {
        // An error that stands for a reply which was lost with the leader counts as a reply.
        Some(Reply::Error(error)) => !error.text().ends_with("; nothing was done"),
        _ => matches!(result, CommandResult::Done(_)),
    };
    results.iter().rposition(has_run).map_or(0, |last| last + 1)
}

impl Connection {
    /// Whether this client is disconnected when the node cannot serve it.
    pub(super) fn closes_at_outage(&self) -> bool {
        self.node.settings.raft_outage() == Outage::Disconnect && !self.is_console
    }

    /// Ends the connection if that is to replace `reply`, which is then not written.
    #[inline]
    pub(super) fn close_at_outage(&mut self, reply: &Reply) {
        if let Reply::Error(error) = reply
            && self.closes_at_outage()
            && !self.owes_reply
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
