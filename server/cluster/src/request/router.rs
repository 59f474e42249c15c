//! The slow path: runs one batch at a time, until each of its commands has a final result.
//!
//! With one group it sends the batch there. With several it hands the batch to `multi`.

use std::sync::Arc;
use std::sync::atomic::AtomicUsize;

use futures_util::future::BoxFuture;
use holdfast_blocking::{BlockingCommand, Progress, Served};
use holdfast_engine::slots::SlotRange;
use holdfast_raft::types::GroupId;

use super::client::LeaderClient;
use super::deliveries::Deliveries;
use super::job::Job;
use super::read::Reader;
use super::result::CommandResult;
use super::retry::{self, Attempts, Retries};
use super::session::{Access, Demand, Position};
use crate::entry::batch::Items;
use crate::entry::outcome::{Outcome, REPLIES_LEN_MAX, Refusal, RetryReason};
use crate::leader::LeaderHandle;
use crate::protocol::requests::Executed;
use crate::replica::Replica;
use crate::settings::PipelineOrder;

/// How the commands of one batch run.
pub(crate) struct Routing<'a> {
    pub(crate) order: PipelineOrder,
    pub(crate) access: Access,
    pub(crate) position: &'a mut Position,
    pub(crate) attempts: Attempts,
}

impl Routing<'_> {
    pub(crate) fn demand(&self, group: GroupId) -> Demand {
        self.position.demand(group, self.access)
    }
}

/// Leaves out the commands that the leader has not executed because the replies before them are long. The connection
/// sends them again once it has room for more output.
fn cut_after_long_replies(outcomes: &mut Vec<Outcome>) {
    let is_left = |outcome: &Outcome| matches!(outcome, Outcome::NotExecuted(_));
    if let Some(first) = outcomes.iter().position(is_left)
        && outcomes[first..].iter().all(is_left)
        && outcomes.iter().map(Outcome::weight).sum::<usize>() > REPLIES_LEN_MAX
    {
        outcomes.truncate(first);
    }
}

/// A client of this node whose command waits for turns.
pub(crate) trait WaitingClient: Send + Sync {
    fn addr(&self) -> &str;

    fn notify(&self, progress: Progress<'_>);

    /// Ends once the client has timed out, was unblocked, or has left.
    fn stopped(&mut self) -> BoxFuture<'_, ()>;

    /// Runs the command once. `turn` leads to the leader that has given the command its turn.
    fn send<'a>(
        &'a mut self,
        command: &'a BlockingCommand,
        turn: Option<&'a Arc<LeaderClient>>,
    ) -> BoxFuture<'a, Outcome>;
}

/// What the request path needs of the map of the groups. `multi` implements it.
pub(crate) trait SeveralGroups: Send + Sync {
    /// Runs the commands in `bytes` whose results say that they still need to be sent.
    fn route<'a>(
        self: Arc<Self>,
        routing: Routing<'a>,
        bytes: &'a [u8],
        results: &'a mut Vec<CommandResult>,
    ) -> BoxFuture<'a, ()>;

    /// Lets a command wait at the leaders of its keys. `None` if it was stopped, or has lost its place.
    fn wait<'a>(
        &'a self,
        wait: &'a mut dyn WaitingClient,
        command: &'a BlockingCommand,
    ) -> BoxFuture<'a, Option<Served>>;

    /// This node's replica of the group that owns all keys of a command, if there is one.
    fn local_owner(&self, command: &BlockingCommand) -> Option<Arc<LeaderHandle>>;

    /// Whether one group owns all these keys.
    fn have_one_owner(&self, keys: &[&[u8]]) -> bool;

    /// Waits before the next try of a command, or until the map changes.
    fn pause(&self, tries: u32) -> BoxFuture<'_, ()>;
}

/// The entrance to the request path. A node has one, which all its connections share.
pub struct Router {
    /// This node's replica of group 0, which is the only group unless the cluster was split.
    pub(super) replica: Arc<Replica>,
    pub(super) client: Arc<LeaderClient>,
    pub(super) reader: Arc<Reader>,
    pub(super) groups: Arc<dyn SeveralGroups>,
    /// The number of commands in all pipelines of this node.
    pub(super) unanswered: AtomicUsize,
    /// The popped jobs that are on their way to clients of this node.
    pub deliveries: Arc<Deliveries>,
}

impl Router {
    pub(crate) fn new(
        replica: &Arc<Replica>,
        client: &Arc<LeaderClient>,
        reader: &Arc<Reader>,
        groups: Arc<dyn SeveralGroups>,
    ) -> Self {
        Self {
            replica: Arc::clone(replica),
            client: Arc::clone(client),
            reader: Arc::clone(reader),
            groups,
            unanswered: AtomicUsize::new(0),
            deliveries: Deliveries::new(client),
        }
    }

    /// Runs a batch of a session at `position`, and returns a final result for each command.
    /// If the replies are long, only the first commands run, and the caller must send the others again.
    pub fn run<'a>(
        self: &'a Arc<Self>,
        position: &'a mut Position,
        access: Access,
        items: &'a Items,
    ) -> BoxFuture<'a, Vec<CommandResult>> {
        let order = self.pipeline_order();
        let routing = Routing { order, access, position, attempts: Attempts::default() };
        Box::pin(self.run_in(routing, items))
    }

    /// Runs one command that belongs to no session.
    pub async fn run_one(self: &Arc<Self>, access: Access, item: Items) -> CommandResult {
        self.run(&mut Position::default(), access, &item)
            .await
            .pop()
            .unwrap_or(CommandResult::Unknown)
    }

    pub(super) fn pipeline_order(&self) -> PipelineOrder {
        self.replica.peers().settings().pipeline_order()
    }

    /// Returns `None` while group 0 has all keys.
    pub(super) fn several(&self) -> Option<&Arc<dyn SeveralGroups>> {
        self.replica.is_partial().then_some(&self.groups)
    }

    pub(super) async fn run_in(
        &self,
        mut routing: Routing<'_>,
        items: &Items,
    ) -> Vec<CommandResult> {
        let access = routing.access;
        let mut results = self.try_batch(&mut routing, access, items).await;
        let mut retries = Retries::new();
        while results.iter().any(CommandResult::needs_retry) {
            if let Some(several) = self.several() {
                Arc::clone(several).route(routing, items.bytes(), &mut results).await;
                break;
            }
            // A leader has answered, so the wait for a leader begins anew.
            routing.attempts.since = None;
            Box::pin(self.resend(&mut routing, items, &mut results, &mut retries)).await;
        }
        #[cfg(test)]
        results.iter().for_each(crate::sim::replies::note_result);
        results
    }

    /// Sends a batch to the only group. If there are several, none of its commands is executed.
    async fn try_batch(
        &self,
        routing: &mut Routing<'_>,
        access: Access,
        items: &Items,
    ) -> Vec<CommandResult> {
        if self.several().is_some() || items.count() == 0 {
            return vec![CommandResult::RETRY; items.count()];
        }
        let demand = Demand { access, ..routing.demand(0) };
        let attempts = routing.attempts.clone();
        match self.client.run(Some(&self.reader), SlotRange::ALL, demand, items, attempts).await {
            Ok(Executed { next, mut outcomes }) => {
                routing.position.raise(0, next);
                cut_after_long_replies(&mut outcomes);
                outcomes.into_iter().map(CommandResult::from).collect()
            }
            // A read was meant for another node, but this one leads by now.
            Err(Refusal::NotLeader) => vec![CommandResult::RETRY; items.count()],
            Err(refusal) => vec![refusal.into(); items.count()],
        }
    }

    /// Sends the first command that was not executed alone, with the text of its script in case the leader lacks it.
    /// Once that command has a final result, sends the others.
    async fn resend(
        &self,
        routing: &mut Routing<'_>,
        items: &Items,
        results: &mut Vec<CommandResult>,
        retries: &mut Retries,
    ) {
        let engine = self.replica.engine();
        let jobs = Job::all(items.bytes(), engine)
            .expect("Invariant: what is encoded here can be decoded");
        let mut left: Vec<usize> =
            (0..results.len()).filter(|nth| results[*nth].needs_retry()).collect();
        let first = left.remove(0);
        results[first] = match jobs[first].with_script_text(engine) {
            Ok(item) => {
                self.try_batch(routing, retries.access_for(&jobs[first]), &item).await.remove(0)
            }
            Err(error) => error.into(),
        };
        if results[first].needs_retry() {
            match retries.count_failure(RetryReason::NotRun) {
                Some(given_up) => results[first] = given_up,
                None => return self.groups.pause(retries.count).await,
            }
        }
        *retries = Retries::new();
        let rest = match &results[first] {
            CommandResult::Unknown => vec![retry::behind_unknown(); left.len()],
            refused @ CommandResult::NotExecuted(_) => vec![refused.clone(); left.len()],
            CommandResult::Done(_) | CommandResult::Blocked(_) => {
                let bytes = left.iter().map(|nth| jobs[*nth].bytes).collect::<Vec<_>>().concat();
                self.try_batch(routing, routing.access, &Items::from_parts(bytes, left.len())).await
            }
        };
        results.truncate(left.get(rest.len()).copied().unwrap_or(results.len()));
        left.into_iter().zip(rest).for_each(|(nth, result)| results[nth] = result);
    }
}
