//! `raft-outage disconnect`: a node that cannot serve a command looks like a Redis that is down.
//!
//! Invariant: the client gets all replies before that of the failed command, and none after it.
//! Invariant: a close never replaces the reply of a command that is known to have run. Libraries would send it again.

use holdfast_cluster::{CommandResult, DeliveryEnd};
use holdfast_config::settings::Outage;
use holdfast_engine::command::Flags;
use holdfast_engine::{Reply, error};

use super::state::{Connection, OwnedCommand};
use crate::route::table;
use crate::session::Origin;

/// How many of these commands are answered even in an outage: all up to the last one that has run.
pub(super) fn owed_replies(results: &[CommandResult]) -> usize {
    let has_run = |result: &CommandResult| match result.reply() {
        // An error that stands for a reply which was lost with the leader counts as a reply.
        Some(Reply::Error(error)) => error.outage() != Some(error::Outage::NotRun),
        _ => matches!(result, CommandResult::Done(_)),
    };
    results.iter().rposition(has_run).map_or(0, |last| last + 1)
}

impl Connection {
    /// Whether this client is disconnected when the node cannot serve it.
    pub(super) fn closes_at_outage(&self) -> bool {
        self.node.settings.raft_outage() == Outage::Disconnect
            && self.session.origin == Origin::ClientPort
    }

    /// As [`Self::close_at_outage`], for a command of the server. An operator needs the reason, whatever `raft-outage` says.
    pub(super) fn close_at_outage_unless_operator(
        &mut self,
        command: &OwnedCommand,
        reply: &Reply,
    ) {
        if !reply.is_error() {
            return;
        }
        let args: Vec<&[u8]> = command.iter().map(Vec::as_slice).collect();
        let is_of_operator = |flags: Flags| flags.has(Flags::ADMIN) || flags.has(Flags::ALLOW_BUSY);
        if table().resolve(&args).is_ok_and(|entry| !is_of_operator(entry.row.flags)) {
            self.close_at_outage(reply);
        }
    }

    /// Ends the connection if that is to replace `reply`, which is then not written.
    #[inline]
    pub(super) fn close_at_outage(&mut self, reply: &Reply) {
        let Reply::Error(error) = reply else { return };
        if error.outage().is_none() {
            return;
        }
        // This may be the command with which the client wanted to record its job.
        self.jobs.end_followed(DeliveryEnd::Failed);
        if self.closes_at_outage() && !self.owes_reply {
            // Alerts count the errors, whether or not they are sent.
            self.node.observe.errors.record(error);
            tracing::debug!(client = self.session.client.id, "client closed: {error}");
            self.has_dropped_reply = true;
            self.session.closing = true;
        }
    }
}
