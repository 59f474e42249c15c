//! A batch that has run at the leader, and holds its outcomes back.
//!
//! Invariant: an outcome is released only once all that its command has changed or seen is committed, and the leader is
//! known to have led after it ran. At a deposal the outcomes are cut after the last record that survives.

use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};

use futures_util::FutureExt;
use futures_util::future::BoxFuture;
use holdfast_blocking::Key;
use holdfast_engine::effects::Wait;

use super::execute::SpeculativeResult;
use super::log::Confirmation;
use super::taken::Taken;
use crate::REQUEST_TARGET;
use crate::entry::outcome::{NOT_RUN, Outcome, Refusal};
use crate::state::commits::{CommitWait, Progress, Rest};
use crate::state::tenure::Tenure;

/// Ends once the waiters that a batch has woken are served, if its reply must wait for them.
pub(crate) type Woken = Option<BoxFuture<'static, ()>>;

/// What the outcomes of a batch wait for.
pub(super) struct CommitGate {
    pub(super) tenure: Arc<Tenure>,
    pub(super) commit: CommitWait,
    /// Only for a batch without a record, for which no commit proves that this node still leads.
    pub(super) confirmation: Option<Confirmation>,
    pub(super) ticket: Option<u64>,
    /// The job or lock that is given back if the outcomes are never released.
    pub(super) taken: Option<Box<Taken>>,
}

/// Ends with one outcome for each proposal. After [`Refusal::Unknown`] any of them may have run; after the other errors
/// none has. After an error it may be polled again, because the commit may only have been late.
pub(crate) struct Uncommitted(Box<PendingReplies>);

/// The state of an [`Uncommitted`]. It is boxed, because it is moved many times on its way.
struct PendingReplies {
    ran: SpeculativeResult,
    /// The number of its proposals.
    count: usize,
    /// The gate is `None` once the outcomes may be released.
    gate: Option<CommitGate>,
    woken: Woken,
}

impl PendingReplies {
    /// Decides what the leader answers once the fate of the batch's records is known, or the wait for it has timed out.
    ///
    /// A deposed leader releases the replies up to its last committed record. The later commands are not executed, so
    /// their node sends them to the next leader. If it cannot tell which records survived, the outcome is unknown.
    fn cut(&mut self, tenure: &Tenure, progress: Option<Progress>) -> Result<(), Refusal> {
        let SpeculativeResult { outcomes, records, seen, fatal, .. } = &mut self.ran;
        let late = if records.is_empty() { Refusal::NoQuorum } else { Refusal::Unknown };
        let progress = progress.ok_or(late)?;
        if progress.committed < *seen || tenure.has_diverged() {
            let kept = records.partition_point(|(number, _)| *number <= progress.committed);
            if kept < records.len() && progress.rest == Some(Rest::Unknown) {
                return Err(Refusal::Unknown);
            }
            outcomes.truncate(kept.checked_sub(1).map_or(0, |last| records[last].1));
            if outcomes.is_empty() && fatal.is_none() {
                return Err(Refusal::NotLeader);
            }
        }
        outcomes.extend((outcomes.len()..self.count).map(|_| NOT_RUN));
        if let Some((nth, error)) = fatal.take().map(|fatal| *fatal) {
            // It must not be sent to the next leader.
            outcomes[nth] = error.into();
        }
        Ok(())
    }
}

impl Drop for PendingReplies {
    fn drop(&mut self) {
        if let Some(CommitGate { taken: Some(taken), tenure, .. }) = self.gate.take() {
            taken.give_back(tenure, std::mem::take(&mut self.ran.outcomes));
        }
    }
}

impl Uncommitted {
    #[inline]
    pub(super) fn new(ran: SpeculativeResult, count: usize, gate: Option<CommitGate>) -> Self {
        assert!(ran.outcomes.len() <= count, "Invariant: a proposal has one outcome");
        Self(Box::new(PendingReplies { ran, count, gate, woken: None }))
    }

    /// Takes the keys that it has made ready for waiters.
    pub(crate) fn take_ready_keys(&mut self) -> Vec<Key> {
        std::mem::take(&mut self.0.ran.ready)
    }

    /// Also holds it back until these waiters are served.
    pub(super) fn follow(&mut self, woken: Woken) {
        self.0.woken = woken;
    }

    /// What has run, whether or not it will be committed.
    pub(super) fn outcomes(&self) -> &[Outcome] {
        &self.0.ran.outcomes
    }

    /// The wait of a lone blocking command that has found nothing.
    pub(crate) fn wait(&self) -> Option<Wait> {
        if let [Outcome::Wait(wait)] = self.0.ran.outcomes[..] { Some(wait) } else { None }
    }

    /// Whether it waits for nothing but a commit.
    pub(crate) fn needs_only_commit(&self) -> bool {
        self.0.woken.is_none()
            && self.0.gate.as_ref().is_none_or(|gate| gate.confirmation.is_none())
    }

    /// The record for whose commit it waits.
    pub(crate) fn awaited_record(&self) -> u64 {
        self.0.ran.seen
    }

    /// About how many bytes its replies hold.
    pub(crate) fn weight(&self) -> usize {
        self.0.ran.outcomes.iter().map(Outcome::weight).sum()
    }
}

impl From<Vec<Outcome>> for Uncommitted {
    fn from(outcomes: Vec<Outcome>) -> Self {
        let count = outcomes.len();
        Self::new(SpeculativeResult { outcomes, ..SpeculativeResult::default() }, count, None)
    }
}

impl Future for Uncommitted {
    type Output = Result<Vec<Outcome>, Refusal>;

    fn poll(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Self::Output> {
        let this = &mut *self.get_mut().0;
        assert!(this.ran.ready.is_empty(), "Invariant: waiters are woken before the commit");
        if let Some(gate) = &mut this.gate {
            // The commit of a later record is a confirmation, too.
            if let Some(confirmation) = &mut gate.confirmation
                && gate.tenure.progress().committed <= this.ran.last
                && let Err(refusal) = ready!(confirmation.poll_unpin(context))
            {
                *confirmation = Box::pin(std::future::ready(Err(refusal.clone())));
                return Poll::Ready(Err(refusal));
            }
            gate.confirmation = None;
            let progress = ready!(gate.commit.poll_unpin(context));
            let gate = this.gate.take().expect("Invariant: it was just polled");
            if let Err(refusal) = this.cut(&gate.tenure, progress) {
                this.gate = Some(gate);
                return Poll::Ready(Err(refusal));
            }
            tracing::debug!(target: REQUEST_TARGET, ticket = gate.ticket, "committed");
        }
        if let Some(woken) = &mut this.woken {
            ready!(woken.poll_unpin(context));
        }
        Poll::Ready(Ok(std::mem::take(&mut this.ran.outcomes)))
    }
}
