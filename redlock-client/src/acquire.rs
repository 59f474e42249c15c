//! Acquires a lock: attempts, waits and delays, until one succeeds or patience is at an end.
//!
//! The tasks of a client line up in [`local_queue`](crate::local_queue). The first one asks as soon
//! as the lock may be free. If another client has it, the task waits for its [`turn`](crate::turn)
//! where the nodes have queues. Otherwise, or if the queues cannot help, it asks again and again.
//! Several resources have no queue in the client, and are [`gather`](crate::gather)ed in those of
//! the nodes.

use std::future::pending;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use tokio::time::{Instant, sleep, sleep_until, timeout, timeout_at};

use crate::attempt::{Terms, attempt, take_turn};
use crate::claim::Held;
use crate::error::Error;
use crate::gather::Gathering;
use crate::guard::Guard;
use crate::local_queue::{First, LocalQueue};
use crate::net::cause::Cause;
use crate::net::claim::{Claim, Mode};
use crate::net::command::Dialect;
use crate::net::wait::SLICE;
use crate::nodes::Nodes;
use crate::outage::{Outage, Warn};
use crate::owner::{Owner, random_fraction};
use crate::presence::SILENCE_MAX;
use crate::retry::Retry;
use crate::round::Tally;
use crate::stats::Event;
use crate::ticket::Ticket;
use crate::turn::{NoTurn, Waiter, wait_for_turn};
use crate::window::{NoSlot, Slot};

/// No further attempt is made if less time than this is left before the deadline.
const LAST_ATTEMPT_MIN: Duration = Duration::from_millis(5);
/// How often a client asks again soon after a release, if its attempts are split.
const SPLITS_MAX: u32 = 4;
/// Longest wait in a line before the first attempt. The holder may have died without a release.
const DEFERRAL_MAX: Duration = Duration::from_millis(200);

/// What to lock, and how.
#[derive(Clone)]
pub(crate) struct Wanted {
    pub(crate) keys: Vec<Bytes>,
    pub(crate) mode: Mode,
    pub(crate) data: Option<Bytes>,
    pub(crate) delay: Option<Duration>,
    pub(crate) terms: Terms,
    pub(crate) warn: Option<Warn>,
}

/// One call of `acquire` or one of its variants.
pub(crate) struct Acquisition<'a> {
    nodes: &'a Arc<Nodes>,
    wanted: &'a Wanted,
    retry: Retry,
    /// Set by the caller. Without it, the retry policy is the limit.
    deadline: Option<Instant>,
    /// When this task became the first of its client. The nodes serve clients in this order, so
    /// clients take turns, however many tasks they have.
    first_since: Instant,
    /// When waiting in queues ends; `None` if never.
    until: Option<Instant>,
    /// When the nodes were last asked for the lock.
    asked_at: Instant,
    retries: u32,
    /// Whether this acquisition is counted as one that waited in a queue.
    queued: bool,
    /// Whether a release has ended a delay early. Then the time is the limit, not the number of
    /// retries.
    woken: bool,
    /// Number of attempts that were split among clients since the latest release.
    splits: u32,
    /// Whether this task has let other clients go first.
    yielded: bool,
    /// Whether a majority has answered an attempt of this task that the lock is held.
    heard: bool,
    /// The place among the waiters on nodes without queues.
    ticket: Option<Ticket>,
    outage: Outage,
}

impl<'a> Acquisition<'a> {
    pub(crate) fn new(
        nodes: &'a Arc<Nodes>,
        wanted: &'a Wanted,
        retry: Retry,
        deadline: Option<Instant>,
    ) -> Self {
        let began = Instant::now();
        // A patience that the clock cannot express is unlimited.
        let until = deadline.or_else(|| began.checked_add(retry.patience()?));
        Self {
            nodes,
            wanted,
            retry,
            deadline,
            first_since: began,
            until,
            asked_at: began,
            retries: 0,
            queued: false,
            woken: false,
            splits: SPLITS_MAX,
            yielded: false,
            heard: false,
            ticket: None,
            outage: Outage::default(),
        }
    }

    /// Runs until the lock is acquired or time is up.
    ///
    /// # Cancel safety
    /// Dropping the future leaves all queues and releases what nodes have granted.
    pub(crate) async fn run(mut self) -> Result<Guard, Error> {
        let (nodes, check_at) = (self.nodes, self.check_at());
        let mut check = None;
        let checking = async {
            if let Some(check_at) = check_at {
                sleep_until(check_at).await;
                check = nodes.checks.since(check_at, || nodes.ping()).ok();
            }
            pending().await
        };
        let result = tokio::select! {
            biased;
            result = self.wait() => result,
            result = checking => result,
        };
        self.pass_on_warning();
        let Some(check) = check.filter(|_| matches!(result, Err(Error::Contended { .. }))) else {
            return result;
        };
        if self.heard && check.asked_at.elapsed() < nodes.timeout() {
            // The nodes have answered before, and still have time to do so again.
            return result;
        }
        match check.silence(&nodes.labels(), self.quorum()) {
            Some(silence) => Err(self.counted(silence)),
            None => result,
        }
    }

    /// When to ask whether the nodes answer: early enough before the wait ends, but not so early
    /// that an acquisition without a wait causes the question.
    fn check_at(&self) -> Option<Instant> {
        let (until, began) = (self.until?, self.first_since);
        let patience = until.saturating_duration_since(began);
        let spread = self.nodes.spread();
        let earliest = began + spread.min(patience / 8);
        let latest = until.checked_sub(self.nodes.timeout().saturating_mul(2));
        (!patience.is_zero()).then(|| latest.map_or(earliest, |latest| latest.max(earliest)))
    }

    async fn wait(&mut self) -> Result<Guard, Error> {
        self.nodes.connect(self.quorum(), self.deadline).await?;
        self.pass_on_warning();
        let queue = self.queue();
        let exclusive = self.wanted.mode == Mode::Exclusive;
        let mut first = None;
        if let Some(queue) = &queue
            && (exclusive || queue.is_busy())
        {
            first = Some(self.line_up(queue).await?);
        }
        let mut previous = None;
        let mut gathering = None;
        loop {
            let mut error = None;
            // A node may have connected only now.
            let served = self.is_served();
            // After a wait that failed, ask in any case.
            let ask = match &first {
                Some(first) if exclusive && self.retries == 0 => {
                    if served {
                        (previous.is_some() || !self.expects_rivals())
                            && first.may_be_free(self.until).await
                    } else {
                        self.let_others_in(first).await;
                        self.defer_to_line(first).await;
                        !first.is_held_here()
                    }
                }
                _ => true,
            };
            if ask {
                match self.ask(queue.as_ref()).await {
                    Ok(guard) => return Ok(self.hand_over(guard, first)),
                    Err(failed) => error = Some(failed),
                }
                self.heard |= matches!(error, Some(Error::Contended { .. }));
                if self.is_cut_short(error.as_ref()) {
                    // This error says nothing about the nodes. Keep the previous one.
                    let known = previous.take().or_else(|| queue.as_ref()?.why());
                    error = known.or(error);
                } else if let (Some(queue), Some(error)) = (&queue, &error) {
                    queue.explain(error.clone());
                }
            }
            let is_held = matches!(error, None | Some(Error::Contended { .. }));
            let waits = served && is_held && (!ask || self.may_go_on());
            if let Some(queue) = queue.as_ref().filter(|_| waits) {
                if first.is_none() {
                    let others = queue.is_busy();
                    first = Some(self.line_up(queue).await?);
                    if others {
                        // They may have got the lock meanwhile, and readers can join them.
                        continue;
                    }
                }
                match self.wait_in_queues(queue).await {
                    Ok(guard) => return Ok(self.hand_over(guard, first)),
                    Err(NoTurn::TimeIsUp(failed)) => return Err(self.counted(failed)),
                    Err(NoTurn::Deaf(failed)) => error = Some(failed),
                }
            }
            let gathers = waits && self.nodes.queueing && self.wanted.keys.len() > 1;
            if let Some(contended) = error.take_if(|_| gathers) {
                let gathering = gathering.get_or_insert_with(|| Gathering::new(self.waiter()));
                // Boxed, so that the futures of all other acquisitions stay small.
                match Box::pin(self.gather(gathering, contended)).await {
                    Ok(guard) => return Ok(guard),
                    // Passes take several round trips, for which a short policy has no time.
                    Err(NoTurn::TimeIsUp(_)) if self.deadline.is_none() => {
                        return self.ask(None).await;
                    }
                    Err(NoTurn::TimeIsUp(failed)) => return Err(failed),
                    Err(NoTurn::Deaf(failed)) => error = Some(failed),
                }
            }
            let known = || queue.as_ref()?.why();
            let error = error.or_else(known).unwrap_or_else(|| self.silence());
            if let Some(queue) = &queue {
                queue.explain(error.clone());
            }
            let Some(delay) = self.delay_after(&error) else { return Err(error) };
            let warning = self.outage.note(&self.nodes.warnings, &self.wanted.keys[0], &error);
            if let Some((warn, warning)) = self.wanted.warn.as_ref().zip(warning) {
                warn(warning);
            }
            tracing::debug!(%error, ?delay, retries = self.retries, "trying again");
            self.pause(delay, &error, first.as_ref()).await;
            previous = Some(error);
        }
    }

    /// Tells a binding what connecting has found to warn about.
    fn pass_on_warning(&self) {
        if let Some(warn) = &self.wanted.warn
            && let Some(warning) = self.nodes.take_warning()
        {
            warn(warning);
        }
    }

    fn quorum(&self) -> usize {
        self.wanted.mode.quorum(self.nodes.count())
    }

    /// The queue of this client's tasks, if there is time to wait.
    fn queue(&self) -> Option<LocalQueue> {
        let [key] = self.wanted.keys.as_slice() else {
            // The queues are for one key each.
            return None;
        };
        let may_wait = self.nodes.queueing && (self.deadline.is_some() || self.retry.allows(0));
        may_wait.then(|| self.nodes.queues.of(key, self.wanted.mode))
    }

    /// Whether a majority of the nodes has queues.
    fn is_served(&self) -> bool {
        let dialects = self.nodes.dialects();
        let native = dialects.iter().filter(|dialect| **dialect == Some(Dialect::Native)).count();
        native >= self.quorum()
    }

    /// Whether to join the nodes' queues without asking first.
    fn expects_rivals(&self) -> bool {
        self.nodes.rivals.want(&self.wanted.keys[0]) && self.nodes.has_lanes(self.quorum())
    }

    /// Waits until this task is the first of the client.
    async fn line_up(&mut self, queue: &LocalQueue) -> Result<First, Error> {
        if queue.is_busy() {
            self.count_queued();
        }
        let first = before(self.until, queue.first()).await;
        self.first_since = Instant::now();
        first.ok_or_else(|| self.counted(queue.why().unwrap_or_else(|| self.silence())))
    }

    /// Makes one attempt on all nodes, with its own owner token.
    async fn ask(&mut self, queue: Option<&LocalQueue>) -> Result<Guard, Error> {
        self.nodes.counters.count(Event::attempts);
        let slot = self.wait_for_slot().await.map_err(|error| self.counted(error))?;
        let held = self.held(self.claim(queue)?);
        if let Some(ticket) = &mut self.ticket {
            ticket.note_attempt();
        }
        let attempted = attempt(held, self.wanted.terms, self.deadline, Some(slot)).await;
        if let Err(error @ Error::Unreachable { .. }) = &attempted {
            self.nodes.window(self.quorum()).explain(error.clone());
        }
        attempted.map_err(|error| self.counted(error))
    }

    /// Waits until the nodes have room for another attempt of this client.
    async fn wait_for_slot(&mut self) -> Result<Slot, Error> {
        let (quorum, timeout) = (self.quorum(), self.nodes.timeout_for(self.wanted.terms.ttl));
        self.asked_at = Instant::now();
        let slot = match self.nodes.window(quorum).enter(quorum, timeout, self.deadline).await {
            Ok(slot) => Ok(slot),
            Err(NoSlot::Deadline) => Err(self.unanswered(&Cause::Overloaded)),
            Err(NoSlot::Stalled(why)) => return Err(why.unwrap_or_else(|| self.silence())),
        };
        let waited = self.asked_at.elapsed();
        self.asked_at += waited;
        if self.deadline.is_none() {
            // The retry policy limits the wait for other owners, which this was not.
            self.until = self.until.and_then(|until| until.checked_add(waited));
        }
        slot
    }

    fn waiter(&self) -> Waiter {
        Waiter::new(self.wanted.terms.ttl, self.first_since, self.nodes.spread())
    }

    /// Waits for several resources in the nodes' queues, after an attempt found them `contended`.
    /// While other tasks of this client have all the places for that, asks again and again.
    async fn gather(
        &mut self,
        gathering: &mut Gathering,
        contended: Error,
    ) -> Result<Guard, NoTurn> {
        self.count_queued();
        let nodes = self.nodes;
        let mut next_place = pin!(nodes.gathering.acquire());
        loop {
            let place = timeout(self.retry.next_delay(), &mut next_place);
            let attempted = match before(self.until, place).await {
                None => return Err(NoTurn::TimeIsUp(contended)),
                Some(Err(_)) => self.ask(None).await,
                Some(Ok(_place)) => {
                    next_place.set(nodes.gathering.acquire());
                    let Some(reserved) = before(self.until, self.reserve(gathering)).await else {
                        return Err(NoTurn::TimeIsUp(contended));
                    };
                    let Some(held) = reserved.map_err(NoTurn::Deaf)? else { continue };
                    self.asked_at = Instant::now();
                    let attempted = attempt(held, self.wanted.terms, self.deadline, None).await;
                    if matches!(attempted, Err(Error::Contended { .. })) {
                        // Each key had a quorum, but not of the same nodes.
                        before(self.until, gathering.waiter.give_way()).await;
                    }
                    attempted
                }
            };
            match attempted {
                Ok(guard) => return Ok(guard),
                Err(Error::Contended { .. }) => {}
                Err(error) if self.is_cut_short(Some(&error)) => {}
                Err(error) => return Err(NoTurn::Deaf(error)),
            }
        }
    }

    /// Makes passes until all resources are reserved, or it is the turn of the client's next task.
    async fn reserve(&self, gathering: &mut Gathering) -> Result<Option<Held>, Error> {
        let began = Instant::now();
        while began.elapsed() < SLICE {
            let mut claim = self.claim(None)?;
            claim.is_gathered = true;
            if let Some(held) = gathering.pass(self.held(claim)).await? {
                return Ok(Some(held));
            }
        }
        Ok(None)
    }

    /// Waits in the nodes' queues. After a split vote it releases and queues again.
    async fn wait_in_queues(&mut self, queue: &LocalQueue) -> Result<Guard, NoTurn> {
        self.count_queued();
        let mut waiter = self.waiter();
        loop {
            let patience = waiter.patience(0, self.until);
            let held = self.held(self.claim(Some(queue)).map_err(NoTurn::Deaf)?);
            // It takes a while to find out which nodes are silent. Until then, earlier tasks know
            // more.
            let known = queue.why();
            let knows_more = || patience.since.elapsed() < SILENCE_MAX && known.is_some();
            let explain = |why| {
                if !knows_more() {
                    queue.explain(why);
                }
            };
            let is_behind_own_task = queue.is_held_here();
            let turn = match wait_for_turn(&held, patience, waiter.spread, explain).await {
                // Silence that this task has noticed itself is newer.
                Err(NoTurn::TimeIsUp(why @ Error::Contended { .. })) if knows_more() => {
                    return Err(NoTurn::TimeIsUp(known.unwrap_or(why)));
                }
                turn => turn?,
            };
            // A free lock is granted within a round trip, which is a quarter of the allowance.
            let has_waited = self.heard || patience.since.elapsed() > self.nodes.allowance() / 4;
            if has_waited && !is_behind_own_task {
                self.nodes.rivals.note(&self.wanted.keys[0]);
            }
            self.asked_at = Instant::now();
            match take_turn(held, turn, self.wanted.terms, self.deadline).await {
                Ok(guard) => return Ok(guard),
                Err(Error::Contended { .. }) => {
                    self.heard = true;
                    self.nodes.counters.count(Event::split);
                }
                Err(error) if self.is_cut_short(Some(&error)) => {
                    return Err(NoTurn::TimeIsUp(queue.why().unwrap_or(error)));
                }
                Err(error) => return Err(NoTurn::Deaf(error)),
            }
            waiter.give_way().await;
        }
    }

    /// Creates a claim with a new owner token.
    fn claim(&self, queue: Option<&LocalQueue>) -> Result<Claim, Error> {
        let (nodes, wanted) = (self.nodes, self.wanted);
        let mut claim = Claim::new(wanted.keys.clone(), Owner::random()?, nodes.count());
        claim.mode = wanted.mode;
        claim.by_key = nodes.is_cluster() && wanted.keys.len() > 1;
        claim.set_data(wanted.data.clone());
        claim.delay = wanted.delay;
        claim.refused = queue.map(LocalQueue::refused);
        Ok(claim)
    }

    /// Dropping the result releases whatever nodes grant to `claim`.
    fn held(&self, claim: Claim) -> Held {
        Held::new(Arc::clone(self.nodes), Arc::new(claim), self.wanted.terms.ttl)
    }

    /// Passes the first place on to the next task of this client.
    fn hand_over(&mut self, mut guard: Guard, first: Option<First>) -> Guard {
        if let Some(ticket) = self.ticket.take() {
            ticket.redeem();
        }
        if let Some(first) = first.filter(|_| self.wanted.mode == Mode::Exclusive) {
            let quorum = self.quorum();
            guard.attach(first.holds(Error::Contended { granted: 0, held: quorum, quorum }));
        }
        guard
    }

    fn may_go_on(&self) -> bool {
        let in_time = |until| Instant::now() < until;
        match self.deadline {
            Some(deadline) => in_time(deadline),
            None => {
                self.retry.allows(self.retries) && (!self.woken || self.until.is_none_or(in_time))
            }
        }
    }

    /// Leaves the lock to other clients for a moment, now and then. Without queues on the nodes, a
    /// client with many tasks would else keep them out: it knows first when the lock is free.
    async fn let_others_in(&mut self, first: &First) {
        let is_due = first.is_due_to_pause() && !first.is_held_here();
        if is_due && !std::mem::replace(&mut self.yielded, true) {
            sleep(self.nodes.spread()).await;
        }
    }

    /// Lets the clients go first that are known to wait on nodes without queues.
    async fn defer_to_line(&mut self, first: &First) {
        if self.ticket.is_some() || first.is_held_here() {
            return;
        }
        let key = &self.wanted.keys[0];
        self.ticket =
            self.nodes.bells.existing(key).and_then(|bell| Ticket::new(self.nodes, key, bell));
        // Half of the caller's time is kept for attempts.
        let left = self.until.map(|until| until.saturating_duration_since(Instant::now()));
        let limit = left.map_or(DEFERRAL_MAX, |left| DEFERRAL_MAX.min(left / 2));
        if self.ticket.as_ref().is_some_and(Ticket::would_overtake)
            && let Some(ticket) = self.listen(key)
        {
            let _ = timeout(limit, ticket.turn()).await;
            (self.woken, self.splits) = (true, 0);
        }
    }

    /// Makes sure that releases of `key` are heard, if a node without queues can publish them.
    fn listen(&mut self, key: &Bytes) -> Option<&mut Ticket> {
        let node = self.nodes.plain_node().filter(|_| self.nodes.queueing)?;
        let bell = self.nodes.bells.of(key, node);
        if self.ticket.is_none() {
            self.ticket = Ticket::new(self.nodes, key, bell);
        }
        self.ticket.as_mut()
    }

    /// Waits before the next attempt. Ends early if the lock is released, by this client or on a
    /// node without queues.
    async fn pause(&mut self, delay: Duration, error: &Error, first: Option<&First>) {
        let ([key], Error::Contended { granted, .. }) = (self.wanted.keys.as_slice(), error) else {
            return sleep(delay).await;
        };
        if *granted > 0 && self.splits < SPLITS_MAX {
            // Other clients have heard the release too, and nobody may have got a majority.
            self.splits += 1;
            self.retries = self.retries.saturating_sub(1);
            let spread = self.nodes.spread() * (1 << self.splits);
            return sleep(spread.min(delay).mul_f64(random_fraction())).await;
        }
        let is_early = if let Some(first) = first.filter(|first| first.is_held_here()) {
            timeout(delay, first.released()).await.is_ok()
        } else if let Some(ticket) = self.listen(key) {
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

    /// Whether the deadline came so soon after the question that silence says nothing about the
    /// nodes.
    fn is_cut_short(&self, error: Option<&Error>) -> bool {
        self.deadline.is_some_and(|deadline| Instant::now() >= deadline)
            && self.asked_at.elapsed() < self.nodes.timeout()
            && matches!(error, Some(Error::Unreachable { .. }))
    }

    /// The delay before the next attempt; `None` if there should be none.
    fn delay_after(&mut self, error: &Error) -> Option<Duration> {
        if !self.may_go_on() || !error.is_transient() {
            return None;
        }
        self.retries = self.retries.saturating_add(1);
        let delay = self.retry.next_delay();
        let Some(deadline) = self.deadline else { return Some(delay) };
        let left = deadline.saturating_duration_since(Instant::now());
        // Shorten the delay near the deadline instead of giving up early.
        (left >= LAST_ATTEMPT_MIN).then(|| delay.min(left.mul_f64(0.5 + random_fraction() / 2.0)))
    }

    /// The error if no node had time to answer.
    fn silence(&self) -> Error {
        self.unanswered(&Cause::Timeout)
    }

    fn unanswered(&self, cause: &Cause) -> Error {
        let mut tally = Tally::new(self.nodes.count(), self.quorum());
        tally.give_up_on_open(cause);
        tally.unreachable(&self.nodes.labels())
    }

    fn count_queued(&mut self) {
        if !std::mem::replace(&mut self.queued, true) {
            self.nodes.counters.count(Event::queued);
        }
    }

    fn counted(&self, error: Error) -> Error {
        self.nodes.counters.count(match error {
            Error::Contended { .. } => Event::contended,
            Error::TooSlow { .. } => Event::too_slow,
            Error::Quarantined { .. } => Event::quarantined,
            Error::Unreachable { .. } => Event::unreachable,
            // The caller is at fault, not the nodes.
            _ => return error,
        });
        error
    }
}

/// The result of `work`; `None` if `until` comes first.
async fn before<T>(until: Option<Instant>, work: impl Future<Output = T>) -> Option<T> {
    match until {
        Some(until) => timeout_at(until, work).await.ok(),
        None => Some(work.await),
    }
}
