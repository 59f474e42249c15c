//! The jobs and locks that blocking commands of the leader's own clients have taken ahead of the log.
//!
//! If such a client is told that the outcome is unknown, the record may still be committed. A follower finds that out by
//! its ticket (`request::recover`). The leader has the replies, and only waits for the fate of their records.

use std::sync::Arc;

use holdfast_blocking::BlockingCommand;
use holdfast_engine::Reply;
use holdfast_raft::runtime::tasks;

use super::execute::SpeculativeResult;
use super::log::Log;
use super::waiter::if_blocking;
use crate::entry::batch::DecodedBatch;
use crate::entry::outcome::Outcome;
use crate::state::commits::Rest;
use crate::state::given_up::GivenUp;
use crate::state::tenure::Tenure;

/// What the last command of a batch has taken. No other command of a batch may block.
pub(super) struct Taken {
    command: BlockingCommand,
    place: usize,
    record: u64,
    log: Arc<dyn Log>,
    given_up: Arc<GivenUp>,
}

impl Taken {
    /// Returns `None` for a batch that has taken nothing.
    #[inline]
    pub(super) fn of(
        ran: &SpeculativeResult,
        batch: &DecodedBatch<'_>,
        log: &Arc<dyn Log>,
        given_up: &Arc<GivenUp>,
    ) -> Option<Box<Self>> {
        let &(record, outcomes) = ran.records.last()?;
        let place = outcomes.checked_sub(1)?;
        // Most writes end here, before their command is looked up.
        let Outcome::Reply { reply: Reply::Array(_) | Reply::Record(_), .. } =
            ran.outcomes.get(place)?
        else {
            return None;
        };
        let command = if_blocking(&batch.items[place])?;
        let log = Arc::clone(log);
        Some(Box::new(Self { command, place, record, log, given_up: Arc::clone(given_up) }))
    }

    /// Gives it back if its record is ever committed. `outcomes` are those of its batch, which no client will get.
    pub(super) fn give_back(self, tenure: Arc<Tenure>, outcomes: Vec<Outcome>) {
        let Some(outcome) = outcomes.into_iter().nth(self.place) else { return };
        tasks::spawn(async move {
            let progress = tenure.settled(self.record).await;
            let is_committed = progress.committed >= self.record
                || progress.rest == Some(Rest::Unknown)
                    && self.log.has_survived(tenure.leader.term, self.record).await;
            if is_committed {
                self.given_up.give_back(&self.command, &outcome);
            }
        });
    }
}
