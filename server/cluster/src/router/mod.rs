//! Runs the commands of clients in the only group, or hands them to `multi`.

mod backlog;
pub mod blocking;
pub mod pipeline;
mod questions;

use std::sync::Arc;
use std::sync::atomic::AtomicUsize;

use futures_util::future::BoxFuture;
use holdfast_blocking::{BlockingCommand, Progress, Served};
use holdfast_engine::CommandError;
use holdfast_engine::slots::SlotRange;
use holdfast_raft::types::GroupId;

pub use self::backlog::Overlap;
use crate::client::job::Job;
use crate::client::session::{Access, Attempts, Demand, Position};
use crate::entry::batch::Items;
use crate::entry::outcome::{End, NOT_RUN, Outcome, REPLIES_LEN_MAX, Refusal, is_bounced};
use crate::groups::local::Group;
use crate::groups::retry::Retries;
use crate::groups::table::Groups;
use crate::protocol::requests::Executed;
use crate::settings::PipelineOrder;

pub(crate) const FOLLOWS_UNKNOWN: CommandError = CommandError::known(
    "TRYAGAIN An earlier command of the pipeline may still be executed; nothing was done",
);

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

pub(crate) fn is_unknown(end: &End) -> bool {
    matches!(end, Err(Refusal::Unknown))
}

/// Leaves out the commands that the leader has bounced because the replies before them are long.
fn cut_after_long_replies(ends: &mut Vec<End>) {
    if let Some(first) = ends.iter().position(is_bounced)
        && ends[first..].iter().all(is_bounced)
        && ends.iter().flatten().map(Outcome::weight).sum::<usize>() > REPLIES_LEN_MAX
    {
        ends.truncate(first);
    }
}

/// A client of this node whose command waits for turns.
pub(crate) trait WaitingClient: Send + Sync {
    fn addr(&self) -> &str;

    fn notify(&self, progress: Progress<'_>);

    /// Ends once the wait is to end.
    fn stopped(&mut self) -> BoxFuture<'_, ()>;

    /// Runs the command once. `turn` is the group whose leader has given it its turn.
    fn send<'a>(
        &'a mut self,
        command: &'a BlockingCommand,
        turn: Option<&'a Group>,
    ) -> BoxFuture<'a, Outcome>;
}

/// What runs commands while no group has all keys.
pub(crate) trait SeveralGroups: Send + Sync {
    /// Runs the commands in `bytes` whose end is a bounce so far.
    fn route<'a>(
        self: Arc<Self>,
        routing: Routing<'a>,
        bytes: &'a [u8],
        ends: &'a mut Vec<End>,
    ) -> BoxFuture<'a, ()>;

    /// Lets a command wait at the leaders of its keys. `None` if it was stopped, or has lost its place.
    fn wait<'a>(
        &'a self,
        wait: &'a mut dyn WaitingClient,
        command: &'a BlockingCommand,
    ) -> BoxFuture<'a, Option<Served>>;
}

/// Runs the batches of clients. Every one passes here, with one group or several.
pub struct Router {
    groups: Arc<Groups>,
    several: Arc<dyn SeveralGroups>,
    home: Group,
    /// The commands in all pipelines of this node.
    unanswered: AtomicUsize,
}

impl Router {
    pub(crate) fn new(groups: &Arc<Groups>, several: Arc<dyn SeveralGroups>) -> Self {
        Self {
            groups: Arc::clone(groups),
            several,
            unanswered: AtomicUsize::new(0),
            home: Group::Local(Arc::clone(groups.home())),
        }
    }

    /// Runs a batch of a session at `position`. Returns one result for each command; none is a bounce.
    /// Of commands with long replies only the first ones are answered, and the others must be sent again.
    pub fn run<'a>(
        self: &'a Arc<Self>,
        position: &'a mut Position,
        access: Access,
        items: &'a Items,
    ) -> BoxFuture<'a, Vec<Result<Outcome, Refusal>>> {
        Box::pin(self.run_in(
            Routing {
                order: self.groups.settings().pipeline_order(),
                access,
                position,
                attempts: Attempts::default(),
            },
            items,
        ))
    }

    /// Runs one command that belongs to no session.
    ///
    /// # Errors
    /// After [`Refusal::Unknown`] it may have run; after the others it has not.
    pub async fn run_one(
        self: &Arc<Self>,
        access: Access,
        item: Items,
    ) -> Result<Outcome, Refusal> {
        self.run(&mut Position::default(), access, &item).await.pop().ok_or(Refusal::Unknown)?
    }

    fn several(&self) -> Option<&Arc<dyn SeveralGroups>> {
        self.groups.home().is_partial().then_some(&self.several)
    }

    async fn run_in(&self, mut routing: Routing<'_>, items: &Items) -> Vec<End> {
        let access = routing.access;
        let mut ends = self.try_batch(&mut routing, access, items).await;
        let mut retries = Retries::new();
        while ends.iter().any(is_bounced) {
            if let Some(several) = self.several() {
                Arc::clone(several).route(routing, items.bytes(), &mut ends).await;
                break;
            }
            routing.attempts.since = None;
            Box::pin(self.retry(&mut routing, items, &mut ends, &mut retries)).await;
        }
        #[cfg(test)]
        ends.iter().for_each(crate::sim::replies::note_result);
        ends
    }

    /// Sends a batch to the only group. With several, all its commands are bounced.
    async fn try_batch(
        &self,
        routing: &mut Routing<'_>,
        access: Access,
        items: &Items,
    ) -> Vec<End> {
        if self.several().is_some() || items.count() == 0 {
            return vec![Ok(NOT_RUN); items.count()];
        }
        let demand = Demand { access, ..routing.demand(0) };
        match self.home.run(SlotRange::ALL, demand, items, routing.attempts.clone()).await {
            Ok(Executed { next, outcomes }) => {
                routing.position.raise(0, next);
                let mut ends = outcomes.into_iter().map(Ok).collect();
                cut_after_long_replies(&mut ends);
                ends
            }
            Err(Refusal::NotLeader) => vec![Ok(NOT_RUN); items.count()],
            Err(refusal) => vec![Err(refusal); items.count()],
        }
    }

    /// Sends the first bounced command alone, with the text of its script. Once that has ended, sends the others.
    async fn retry(
        &self,
        routing: &mut Routing<'_>,
        items: &Items,
        ends: &mut Vec<End>,
        retries: &mut Retries,
    ) {
        let engine = self.groups.home().engine();
        let jobs = Job::all(items.bytes(), engine)
            .expect("Invariant: what is encoded here can be decoded");
        let mut left: Vec<usize> = (0..ends.len()).filter(|nth| is_bounced(&ends[*nth])).collect();
        let first = left.remove(0);
        ends[first] = match jobs[first].with_script_text(engine) {
            Ok(item) => {
                self.try_batch(routing, retries.access_for(&jobs[first]), &item).await.remove(0)
            }
            Err(error) => Ok(error.into()),
        };
        if is_bounced(&ends[first]) {
            let Some(end) = retries.judge(NOT_RUN, &self.groups, &self.groups.map()).await else {
                return;
            };
            ends[first] = end;
        }
        *retries = Retries::new();
        let rest = match &ends[first] {
            Err(Refusal::Unknown) => vec![Ok(FOLLOWS_UNKNOWN.into()); left.len()],
            Err(refusal) => vec![Err(refusal.clone()); left.len()],
            Ok(_) => {
                let bytes = left.iter().map(|nth| jobs[*nth].bytes).collect::<Vec<_>>().concat();
                self.try_batch(routing, routing.access, &Items::from_parts(bytes, left.len())).await
            }
        };
        ends.truncate(left.get(rest.len()).copied().unwrap_or(ends.len()));
        left.into_iter().zip(rest).for_each(|(nth, end)| ends[nth] = end);
    }
}
