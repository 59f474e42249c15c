//! Where the changes of a source go: to this server's data, or to the log of its cluster.

use std::sync::Arc;

use holdfast_cluster::Refusal;
use holdfast_engine::command::Args;
use holdfast_engine::source_time::SourceTime;
use holdfast_engine::time::DbIndex;

use super::handshake::Position;
use super::kept::{Kept, Progress, SETTING};
use super::repropose::{NotCommitted, Repropose};
use super::wire::Failure;
use crate::node::Node;
use crate::node::source::Address;
use crate::route::replay::{NotReplayed, Replay};

/// Applies the changes of a source, in order.
pub(super) enum Applier {
    /// To this server.
    Here(Replay),
    /// To the cluster that this node leads, which keeps the position too.
    Log(Address, Repropose),
}

impl From<NotReplayed> for Failure {
    fn from(error: NotReplayed) -> Self {
        match error {
            NotReplayed::Unsupported(reason) => Self::Unsupported(reason),
            NotReplayed::Failed(reason) => Self::Differs(reason),
        }
    }
}

impl From<NotCommitted> for Failure {
    fn from(error: NotCommitted) -> Self {
        match error {
            // Another node leads and goes on.
            NotCommitted::Refused(Refusal::NotLeader) => Self::Replaced,
            NotCommitted::Refused(refusal) => {
                Self::Lost(format!("the cluster did not take its changes: {refusal:?}"))
            }
            NotCommitted::Failed(error) => Self::Differs(format!("a change failed here: {error}")),
        }
    }
}

impl Applier {
    /// Begins in database `db`.
    pub(super) fn new(node: &Node, address: &Address, db: DbIndex) -> Self {
        match node.mode().log_time() {
            Some(_) => Self::Log(address.clone(), Repropose::new(node, db)),
            None => {
                let mut replay = Replay::new(node);
                replay.select(db);
                Self::Here(replay)
            }
        }
    }

    /// Begins a batch.
    pub(super) fn begin(&mut self, node: &Node, time: SourceTime) {
        match self {
            Self::Here(replay) => {
                replay.set_time(time);
                replay.begin(node);
            }
            Self::Log(_, proposals) => proposals.begin(time),
        }
    }

    /// Applies a command, or adds it to the batch.
    pub(super) fn run(&mut self, node: &Arc<Node>, args: Args<'_>) -> Result<(), Failure> {
        match self {
            Self::Here(replay) => replay.run(node, args)?,
            Self::Log(_, proposals) => proposals.add(node, args)?,
        }
        Ok(())
    }

    /// Whether the batch must end.
    pub(super) fn is_full(&self) -> bool {
        matches!(self, Self::Log(_, proposals) if proposals.is_full())
    }

    /// Ends a batch, after which everything before `position` is applied.
    pub(super) fn end(
        &mut self,
        node: &Node,
        position: Option<&Position>,
        time: SourceTime,
    ) -> Result<(), Failure> {
        match self {
            Self::Here(replay) => replay.end(node),
            Self::Log(_, proposals) if proposals.is_empty() => {}
            Self::Log(address, proposals) => {
                let progress = match position {
                    Some(position) => Progress::At(position.clone(), proposals.db(), time),
                    None => Progress::Nothing,
                };
                let kept = Kept { address: address.clone(), progress };
                proposals.commit(node, &[SETTING, kept.text().as_bytes()])?;
            }
        }
        Ok(())
    }

    /// Whether a transaction has begun and is not complete.
    pub(super) fn is_in_transaction(&self) -> bool {
        match self {
            Self::Here(replay) => replay.is_in_transaction(),
            Self::Log(_, proposals) => proposals.is_in_transaction(),
        }
    }

    /// Continues on a new connection: a transaction that was not complete comes again.
    pub(super) fn resume(&mut self, node: &Node) {
        match self {
            Self::Here(replay) => replay.discard(),
            Self::Log(_, proposals) => *proposals = Repropose::new(node, proposals.db()),
        }
    }
}
