//! A transaction on its way through the cluster. It is sent again if the deletion of other keys has failed its WATCH.

use holdfast_cluster::entry::batch::{Items, Sender};
use holdfast_cluster::{Cluster, CommandResult, Completion};
use holdfast_engine::transaction::Watch;
use holdfast_engine::watched::WATCH_LOST;

use crate::member::propose;
use crate::net::connection::state::{Connection, End};
use crate::node::Node;
use crate::route::admit;
use crate::route::exec::Transaction;

/// One repetition suffices with each leader, so this many are needed only while leaders keep changing.
const REPETITIONS_MAX: u8 = 8;

/// The transaction of an EXEC that has no reply yet.
pub(super) struct SentExec {
    pub(super) transaction: Transaction,
    /// Its client, if that uses tracking.
    sender: Option<Sender>,
    may_repeat: bool,
    repetitions_left: u8,
}

impl SentExec {
    pub(super) fn new(node: &Node, mut transaction: Transaction, sender: Option<Sender>) -> Self {
        let may_repeat = transaction.watched().watches().iter().any(Watch::is_absent)
            && node.replica.engine.keyspace().group_rules().marks_absent_keys;
        Self { transaction, sender, may_repeat, repetitions_left: REPETITIONS_MAX }
    }

    /// Whether it may have to be sent again, so that no later command may be sent before its reply.
    pub(super) fn may_repeat(&self) -> bool {
        self.may_repeat
    }

    /// Whether this result needs [`Self::review`] before the client may get it.
    pub(super) fn needs_review(&self, result: &CommandResult) -> bool {
        self.may_repeat() && *result == CommandResult::Done(Completion::Transaction(None))
    }

    /// Returns what to send again, if the watched keys are untouched. If that is unknown, `result` becomes an error,
    /// because programs take a nil as proof of a conflict.
    pub(super) async fn review(
        &mut self,
        connection: &mut Connection,
        cluster: &Cluster,
        result: &mut CommandResult,
    ) -> Result<Option<Items>, End> {
        let renewal = cluster.router.renew_watches(self.transaction.watched());
        match connection.finishing(renewal).await? {
            Ok(true) if self.repetitions_left > 0 => {
                self.repetitions_left -= 1;
                let mut items = Items::default();
                items.sent_by(self.sender);
                propose::propose_transaction(
                    &connection.node,
                    &connection.session,
                    &self.transaction,
                    &mut items,
                );
                return Ok(Some(items));
            }
            Ok(true) if self.transaction.has_condition() => {}
            Ok(false) => {}
            Ok(true) | Err(_) => *result = admit::discarded(&WATCH_LOST).into(),
        }
        Ok(None)
    }
}
