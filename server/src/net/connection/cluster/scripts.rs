//! The script cache of a cluster, as a client's connection needs it.
//!
//! EVALSHA looks its script up on the client's node. Client libraries send it without a fallback, also
//! inside MULTI, once their connection has sent the script's text. Invariant: after the reply to EVAL
//! or SCRIPT LOAD, this node knows the script.

use std::sync::Arc;
use std::time::Duration;

use holdfast_cluster::protocol::requests::Executed;
use holdfast_cluster::{LocalGroup, Outcome, ReadLocation, Refusal};
use holdfast_engine::command::Args;
use holdfast_engine::{CommandError, Reply};
use tokio::time::{Instant, timeout};

use crate::member::classify;
use crate::net::connection::state::{Connection, End};
use crate::route::exec::Transaction;
use crate::route::exec::scripts::Change;
use crate::route::{self, At, CommandEntry};
use crate::settings::shared;

/// Limit on the wait until this node has applied the leader's changes of the cache.
const CATCH_UP_TIMEOUT: Duration = Duration::from_secs(5);
/// Delay before a node that is behind is looked at again.
const RETRY: Duration = Duration::from_millis(20);

impl Connection {
    /// Waits until this node has all scripts that had been loaded when this was called. Returns why
    /// it may still lack some.
    pub(super) async fn learn_scripts(
        &mut self,
        raft: &Arc<LocalGroup>,
    ) -> Result<Option<Refusal>, End> {
        let until = Instant::now() + CATCH_UP_TIMEOUT;
        loop {
            match self.finishing(raft.reader.barrier()).await? {
                Ok(ReadLocation::Here(_)) => return Ok(None),
                // Outside a transaction NOSCRIPT does no harm, because nothing else has run.
                Ok(ReadLocation::AtLeader)
                    if self.session.queue.is_some() && Instant::now() < until =>
                {
                    self.finishing(tokio::time::sleep(RETRY)).await?;
                }
                Ok(ReadLocation::AtLeader) => return Ok(Some(Refusal::NoQuorum)),
                Err(refusal) => return Ok(Some(refusal)),
            }
        }
    }

    /// Makes the change of a command that has run in another engine visible on this node.
    pub(super) async fn follow_script_change(
        &mut self,
        entry: &CommandEntry,
        args: Args<'_>,
        reply: &Reply,
    ) -> Result<(), End> {
        let once = (entry.at == At::Once).then(|| classify::tagged(args).ok()).flatten();
        let once = once.and_then(|(_, args)| Some((route::table().resolve(args).ok()?, args)));
        let (entry, args) = once.unwrap_or((entry, args));
        match Change::of(entry, args) {
            // A script that fails is cached, too.
            Some(Change::Evaluate(body)) => self.node.replica.engine.remember_script(body),
            Some(change) if !reply.is_error() => return self.wait_for_caches(&[change]).await,
            _ => {}
        }
        Ok(())
    }

    /// Proposes SCRIPT LOAD and SCRIPT FLUSH of a transaction that has run.
    pub(super) async fn share_scripts(&mut self, transaction: &mut Transaction) -> Result<(), End> {
        let items = transaction.script_proposals();
        let Some(raft) = self.node.mode().raft().filter(|_| items.count() > 0).map(Arc::clone)
        else {
            return Ok(());
        };
        let replies: Vec<Reply> = match (items.count(), raft.client.write(&items).await) {
            (_, Ok(Executed { next, outcomes })) => {
                raft.known().note_answered(next);
                self.wait_for_caches(&transaction.script_changes()).await?;
                outcomes.into_iter().map(reply_of).collect()
            }
            (count, Err(refusal)) => vec![Reply::error(CommandError::from(refusal)); count],
        };
        transaction.note_script_replies(replies.into_iter());
        Ok(())
    }

    /// Waits until this node has applied changes that the leader has acknowledged. After a flush all
    /// nodes must have, because a node asks the leader only about scripts that it does not know.
    async fn wait_for_caches(&mut self, changes: &[Change<'_>]) -> Result<(), End> {
        let Some(raft) = self.node.mode().raft().map(Arc::clone) else { return Ok(()) };
        let next = raft.known().answered();
        if changes.contains(&Change::Flush) {
            self.finishing(shared::others_reach(&raft, next)).await?;
        }
        let limit = if raft.is_stuck() { Duration::ZERO } else { CATCH_UP_TIMEOUT };
        let applied = timeout(limit, raft.applied().reaches(next));
        if self.finishing(applied).await?.is_err() {
            let engine = &self.node.replica.engine;
            for change in changes {
                match change {
                    Change::Load(body) => drop(engine.load_script(body)),
                    Change::Evaluate(body) => engine.remember_script(body),
                    Change::Flush => engine.scripts().flush(),
                }
            }
        }
        Ok(())
    }
}

fn reply_of(outcome: Outcome) -> Reply {
    match outcome {
        Outcome::Reply { reply, .. } => reply,
        _ => Reply::error(CommandError::from(Refusal::Unknown)),
    }
}
