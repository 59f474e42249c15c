//! Asks again after a delay: where the nodes have no queues, and if the queues cannot help.

use std::time::Duration;

use tokio::time::{Instant, sleep, timeout};

use crate::base::{Error, random_fraction};
use crate::waiting::contender::{Call, Contender};
use crate::waiting::local_queue::First;
use crate::waiting::outage::Outage;
use crate::waiting::retry::Retry;
use crate::waiting::ticket::Ticket;

/// No further attempt is made if less time than this is left before the deadline.
const LAST_ATTEMPT_MIN: Duration = Duration::from_millis(5);
/// How often a client asks again soon after a release, if its attempts are split.
const SPLITS_MAX: u32 = 4;
/// Longest wait in a line before the first attempt. The holder may have died without a release.
const DEFERRAL_MAX: Duration = Duration::from_millis(200);

/// The retries of one call.
#[derive(Default)]
pub(crate) struct Retrying {
    policy: Retry,
    retries: u32,
    /// Whether a release has ended a delay early. Then the time is the limit, not the number of
    /// retries.
    woken: bool,
    /// Number of attempts that were split among clients since the latest release.
    splits: u32,
    /// Whether this task has let other clients go first.
    yielded: bool,
    /// The place among the waiters on nodes without queues.
    ticket: Option<Ticket>,
    /// The cause of the latest delay.
    error: Option<Error>,
    outage: Outage,
}

impl Retrying {
    pub(crate) fn new(policy: Retry) -> Self {
        Self { policy, splits: SPLITS_MAX, ..Self::default() }
    }

    /// Whether no retry is used up. A delay that a release has ended does not count.
    pub(crate) fn is_fresh(&self) -> bool {
        self.retries == 0
    }

    pub(crate) fn has_failed(&self) -> bool {
        self.error.is_some()
    }

    pub(crate) fn take_error(&mut self) -> Option<Error> {
        self.error.take()
    }

    pub(crate) fn ticket(&mut self) -> Option<&mut Ticket> {
        self.ticket.as_mut()
    }

    pub(crate) fn redeem_ticket(self) {
        if let Some(ticket) = self.ticket {
            ticket.redeem();
        }
    }

    pub(crate) fn may_go_on(&self, contender: &Contender<'_>) -> bool {
        let in_time = contender.until().is_none_or(|until| Instant::now() < until);
        match contender.call.deadline {
            Some(_) => in_time,
            None => self.policy.allows(self.retries) && (!self.woken || in_time),
        }
    }

    /// Waits before an attempt on nodes without queues, if other clients come first.
    pub(crate) async fn let_others_go_first(&mut self, contender: &Contender<'_>, first: &First) {
        let call = contender.call;
        // A client with many tasks would else keep them out: it knows first when the lock is free.
        let is_due = first.is_due_to_pause() && !first.is_held_here();
        if is_due && !std::mem::replace(&mut self.yielded, true) {
            sleep(call.nodes.spread()).await;
        }
        if self.ticket.is_some() || first.is_held_here() {
            return;
        }
        let key = &call.wanted.keys[0];
        let bell = call.waiters.bells.existing(key);
        self.ticket = bell.and_then(|bell| Ticket::new(call.nodes, key, bell));
        // Half of the caller's time is kept for attempts.
        let left = contender.until().map(|until| until.saturating_duration_since(Instant::now()));
        let limit = left.map_or(DEFERRAL_MAX, |left| DEFERRAL_MAX.min(left / 2));
        if self.ticket.as_ref().is_some_and(Ticket::would_overtake)
            && let Some(ticket) = self.listen(call)
        {
            let _ = timeout(limit, ticket.turn()).await;
            (self.woken, self.splits) = (true, 0);
        }
    }

    /// Makes sure that releases are heard, if a node without queues can publish them.
    fn listen(&mut self, call: &Call<'_>) -> Option<&mut Ticket> {
        let node = call.nodes.plain_node().filter(|_| call.waiters.queueing)?;
        let key = &call.wanted.keys[0];
        let bell = call.waiters.bells.of(key, node);
        if self.ticket.is_none() {
            self.ticket = Ticket::new(call.nodes, key, bell);
        }
        self.ticket.as_mut()
    }

    /// Waits until the next attempt is due. Returns `error` if there should be none.
    pub(crate) async fn wait(
        &mut self,
        contender: &Contender<'_>,
        first: Option<&First>,
        error: Error,
    ) -> Result<(), Error> {
        let call = contender.call;
        if !self.may_go_on(contender) || !error.is_transient() {
            return Err(error);
        }
        self.retries = self.retries.saturating_add(1);
        let mut delay = self.policy.next_delay();
        if let Some(deadline) = call.deadline {
            let left = deadline.saturating_duration_since(Instant::now());
            if left < LAST_ATTEMPT_MIN {
                return Err(error);
            }
            // Shorten the delay near the deadline instead of giving up early.
            delay = delay.min(left.mul_f64(0.5 + random_fraction() / 2.0));
        }
        let warning = self.outage.note(&call.waiters.warnings, &call.wanted.keys[0], &error);
        if let Some((warn, warning)) = call.wanted.warn.as_ref().zip(warning) {
            warn(warning);
        }
        tracing::debug!(%error, ?delay, retries = self.retries, "trying again");
        match error {
            Error::Contended { granted, .. } if call.wanted.keys.len() == 1 => {
                self.wait_for_release(call, first, delay, granted).await;
            }
            _ => sleep(delay).await,
        }
        self.error = Some(error);
        Ok(())
    }

    /// Waits for `delay`, or until the lock is released by this client or on a node without queues.
    async fn wait_for_release(
        &mut self,
        call: &Call<'_>,
        first: Option<&First>,
        delay: Duration,
        granted: usize,
    ) {
        if granted > 0 && self.splits < SPLITS_MAX {
            // Other clients have heard the release too, and nobody may have got a majority.
            self.splits += 1;
            self.retries = self.retries.saturating_sub(1);
            let spread = call.nodes.spread() * (1 << self.splits);
            return sleep(spread.min(delay).mul_f64(random_fraction())).await;
        }
        let is_early = if let Some(first) = first.filter(|first| first.is_held_here()) {
            timeout(delay, first.released()).await.is_ok()
        } else if let Some(ticket) = self.listen(call) {
            timeout(delay, ticket.turn()).await.is_ok()
        } else {
            sleep(delay).await;
            false
        };
        if is_early {
            (self.woken, self.splits) = (true, 0);
            self.retries = self.retries.saturating_sub(1);
        } else {
            self.splits = SPLITS_MAX;
        }
    }
}
