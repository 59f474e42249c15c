//! Stops all groups at one moment, so that their snapshots halve no work across groups.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::{BoxFuture, join_all};
use holdfast_engine::CommandError;
use tokio::time::Instant;

use super::program::queue::ProgramQueue;
use super::transactions::Transactions;
use crate::archive::backup::{Begin, Begun, Freezer};
use crate::archive::captures::STEP_MAX;
use crate::entry::action::{Action, Answer, Attempt};
use crate::entry::outcome::{Outcome, RetryReason};
use crate::groups::map::{Map, Route};
use crate::multi::dispatch::Dispatcher;
use crate::multi::retry::pause;
use crate::protocol::requests::Executed;

/// If the node that makes the backup dies, the groups go on after this time.
const FROZEN_MAX: Duration = Duration::from_secs(3);

/// Freezes groups by a transaction that locks all their slots.
pub(crate) struct GroupFreezer {
    pub(super) dispatcher: Arc<Dispatcher>,
    pub(super) transactions: Arc<Transactions>,
    pub(super) programs: Arc<ProgramQueue>,
}

impl Freezer for GroupFreezer {
    fn while_frozen<'a>(
        &'a self,
        map: &'a Map,
        begin: Begin<'a>,
    ) -> BoxFuture<'a, (u64, io::Result<Vec<Begun>>)> {
        Box::pin(async move {
            // A program would hold one group while it waits for another that is frozen.
            let turn = self.programs.hold_programs().await;
            let attempt = self.transactions.attempt(0, FROZEN_MAX);
            let begun = async {
                let mut frozen = Vec::new();
                // Transactions give their locks up while there is a program, so then the order does not matter.
                for routes in map.routes().chunks(if turn.is_some() { usize::MAX } else { 1 }) {
                    for next in join_all(routes.iter().map(|route| freeze(route, attempt))).await {
                        frozen.push(next?);
                    }
                }
                begin(attempt.id, frozen).await
            };
            let begun = begun.await;
            let thaw = Action::Finish { id: attempt.id, commit: None };
            join_all(map.routes().iter().map(|route| self.dispatcher.act(route.view.id, &thaw)))
                .await;
            if let Some(turn) = turn {
                turn.end().await;
            }
            (attempt.id, begun)
        })
    }
}

/// Locks all slots of a group. Returns an index below which that entry is.
async fn freeze(route: &Route, attempt: Attempt) -> io::Result<u64> {
    let (action, began) = (Action::Freeze { attempt, slots: route.view.slots }, Instant::now());
    loop {
        let end = route.group.client().write(&action.items()).await;
        let Executed { next, outcomes } =
            end.map_err(|refusal| io::Error::other(CommandError::from(refusal).to_string()))?;
        match &outcomes[..] {
            [Outcome::NotExecuted(RetryReason::Locked)] if began.elapsed() < STEP_MAX => {
                pause(1).await
            }
            [outcome] if Answer::of(outcome).is_some() => return Ok(next),
            _ => return Err(io::Error::other(format!("group {} is busy", route.view.id))),
        }
    }
}
