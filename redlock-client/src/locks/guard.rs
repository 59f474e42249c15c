//! An acquired lock: how long it is still held, extending it, releasing it.
//!
//! Invariant: only a local deadline decides whether the lock is held. An answer from the nodes can
//! postpone a deadline that has not passed, or end the lease early. It never revives a lease that
//! has ended.

use std::fmt;
use std::future::Future;
use std::ops::Deref;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use tokio::runtime::Handle;
use tokio::sync::watch;
use tokio::time::Instant;
use tracing::Instrument;

use crate::base::{BootInstant, Error, Event, Guarantee, Owner, Reporter, Term, Ttl, ending};
use crate::client::simulator::{SimulatedGuard, Simulator};
use crate::net::protocol::{Across, Claim, Verb, check_description};
use crate::redlock::{Grant, Held, Nodes, Round, Verdict};
use crate::waiting::contender::Wanted;
use crate::waiting::local_queue::Holding;
use crate::waiting::outage::Warn;

/// A lock that is held for this many TTLs may have been forgotten, and is logged.
const LONG_HOLD_TTLS: u32 = 100;

/// A read-only view of an acquired lock. It can be cloned and sent to other tasks. The lock is
/// released with its guard, whether or not views are left.
#[derive(Clone)]
pub struct Lease {
    owner: Owner,
    token: Option<u64>,
    guarantee: Guarantee,
    term: watch::Receiver<Term>,
    /// Names the keys for [`Lease::check`].
    claim: Arc<Claim>,
}

impl Lease {
    /// Returns how long the lock is still held; zero if it is not.
    ///
    /// Clock drift is already subtracted. Extend the lock before work that could take longer than
    /// this.
    pub fn remaining(&self) -> Duration {
        self.term.borrow().left()
    }

    /// Whether [`remaining`](Self::remaining) is more than zero.
    pub fn is_held(&self) -> bool {
        !self.remaining().is_zero()
    }

    /// Completes when the lock is no longer held, by loss or by release; at once if it is not held
    /// now.
    ///
    /// Uses a local timer and needs no answer from any node. Borrows nothing, so it can be awaited
    /// while the guard is extended.
    ///
    /// # Cancel safety
    /// Safe to drop and to call again.
    pub fn lost(&self) -> impl Future<Output = ()> + Send + 'static + use<> {
        self.ending(Duration::ZERO)
    }

    /// Completes when at most `margin` is left of the lease, so that work that needs this long to
    /// stop can do so under the lock. Also completes when the lock is released, or the nodes deny
    /// it: then no time is left.
    ///
    /// A lock that is renewed in the background has about two thirds of its TTL left at each
    /// renewal. So choose a TTL of at least three times the margin: this then completes only after
    /// renewals have failed for a third of the TTL. They go on, and may still succeed.
    ///
    /// # Cancel safety
    /// Safe to drop and to call again.
    pub fn ending(&self, margin: Duration) -> impl Future<Output = ()> + Send + 'static + use<> {
        ending(self.term.clone(), margin)
    }

    /// The owner token, which identifies this acquisition on the nodes.
    pub fn owner(&self) -> &Owner {
        &self.owner
    }

    /// What this lock guarantees.
    pub fn guarantee(&self) -> Guarantee {
        self.guarantee
    }

    /// The fencing token; `None` if the lock is only a lease.
    ///
    /// Send it with every read and write, to a resource that remembers the greatest token it has
    /// seen and refuses smaller ones; see [`fence`](crate::fence). **Reads count:** if the resource
    /// sees only the tokens of writes, an update can be lost.
    ///
    /// Of two exclusive holders the later one has the greater token. Holders of a shared lock or a
    /// semaphore at the same time have equal or different tokens, all greater than that of every
    /// exclusive holder before them. Several resources locked together have one token.
    pub fn token(&self) -> Option<u64> {
        self.token
    }

    /// The arguments of `LOCK.CHECK` for each locked resource: its key and the token.
    ///
    /// Inside MULTI on a Holdfast server the command is a condition: if the lock is no longer held
    /// there under this token, EXEC answers nil and nothing runs. So a transaction with it is safe
    /// from former holders, in one round trip.
    ///
    /// Meant for data on the one server or cluster that also has the lock. Of several independent
    /// servers, a minority may know another token and refuse this one. Without a token the
    /// arguments have token 0, which every server refuses.
    pub fn check(&self) -> impl Iterator<Item = (&[u8], u64)> {
        let token = self.token.unwrap_or(0);
        self.claim.keys.iter().map(move |key| (&key[..], token))
    }
}

impl fmt::Debug for Lease {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Lease")
            .field("owner", &self.owner)
            .field("token", &self.token)
            .field("remaining", &self.remaining())
            .finish()
    }
}

/// An acquired lock. Dropping it releases in the background, on every node.
///
/// The release is repeated over new connections until the node answers or the keys must have
/// expired. It needs the tokio runtime: if the guard outlives the runtime, a thread makes one last
/// attempt, and if that fails the lock expires by its TTL. The exit of the process waits up to 250 ms
/// for that attempt.
#[must_use = "a guard that is dropped releases its lock at once"]
pub struct Guard {
    held: Held,
    /// Shows the other tasks of this client that the lock is held.
    holding: Option<Holding>,
    /// The end of the shortest hold, if the lock has one.
    kept_until: Option<BootInstant>,
    /// `None` once a long hold has been logged.
    acquired_at: Option<BootInstant>,
    warn: Option<Warn>,
    lease: Lease,
    term: watch::Sender<Term>,
    reporter: Option<Arc<Reporter>>,
    /// What a test acts on, if the lock is in memory.
    simulated: Option<Arc<SimulatedGuard>>,
}

impl Guard {
    pub(crate) fn new(grant: Grant, holding: Option<Holding>, wanted: &Wanted) -> Self {
        let Grant { held, ends_at, token, guarantee } = grant;
        held.nodes().counters.count(Event::acquired);
        let (term, receiver) = watch::channel(Term::until(ends_at));
        let claim = Arc::clone(held.claim());
        let lease = Lease { owner: claim.owner.clone(), token, guarantee, term: receiver, claim };
        let now = BootInstant::now();
        let kept_until = (!wanted.at_least.is_zero()).then(|| now.after(wanted.at_least));
        if let Some(holding) = &holding {
            holding.until(term.subscribe());
        }
        Self {
            held,
            holding,
            kept_until,
            acquired_at: Some(now),
            warn: wanted.warn.clone(),
            lease,
            term,
            reporter: None,
            simulated: None,
        }
    }

    /// Reports the acquisition, and later how the lock ends.
    pub(crate) fn report_to(&mut self, reporter: Reporter) {
        self.reporter.insert(Arc::new(reporter)).acquired();
    }

    /// Lets a test end the lock.
    pub(crate) fn hand_to_simulator(&mut self, simulator: &Simulator) {
        let simulated = Arc::new(SimulatedGuard {
            claim: Arc::clone(self.claim()),
            term: self.term.clone(),
            reporter: self.reporter.clone(),
            ttl: self.held.ttl(),
            is_renewed: AtomicBool::new(false),
            is_due: AtomicBool::new(false),
        });
        simulator.track(self.simulated.insert(simulated));
    }

    pub(crate) fn mark_renewed(&self) {
        if let Some(simulated) = &self.simulated {
            simulated.is_renewed.store(true, Ordering::SeqCst);
        }
    }

    fn count_loss(&self) {
        self.held.nodes().counters.count(Event::lost);
        if let Some(reporter) = &self.reporter {
            reporter.lost();
        }
    }

    /// Completes when the deadline next moves.
    pub(crate) fn deadline_moved(&self) -> impl Future<Output: Send> + Send + use<> {
        let mut term = self.term.subscribe();
        async move { term.changed().await }
    }

    /// Returns a view that can be handed to other tasks.
    pub fn lease(&self) -> Lease {
        self.lease.clone()
    }

    pub(crate) fn claim(&self) -> &Arc<Claim> {
        self.held.claim()
    }

    pub(crate) fn has_shortest_hold(&self) -> bool {
        self.kept_until.is_some()
    }

    pub(crate) fn nodes(&self) -> &Arc<Nodes> {
        self.held.nodes()
    }

    /// Lets a session decide when the lock ends, which it does at `deadline` for now.
    pub(crate) fn hand_to_session(&self, deadline: BootInstant) -> watch::Sender<Term> {
        Term::shorten(&self.term, deadline);
        self.term.clone()
    }

    /// The longest TTL that the nodes were asked for.
    pub(crate) fn ttl(&self) -> Duration {
        self.held.ttl().as_duration()
    }

    /// Makes the lock last at least `ttl` from now. Never shortens it.
    ///
    /// Succeeds if a majority of the nodes still has the lock and extends it in time. Only then
    /// does the client restore the lock on nodes that have lost it. If the client must reconnect,
    /// this waits for that attempt as long as the lease allows.
    ///
    /// # Errors
    /// [`Error::Lost`] if the deadline has passed, or passes meanwhile, or if too many nodes deny
    /// the lock. The lock is then lost for good. [`Error::Unreachable`] if too few nodes answered,
    /// and [`Error::TooSlow`] if they took too long: **the lock is still held until its old
    /// deadline**, nothing is released, and the caller may try again.
    /// [`Error::InvalidTtl`] before anything is sent.
    ///
    /// # Cancel safety
    /// Dropping the future leaves the guard's deadline as it was. Nodes that have already extended
    /// the lock keep it longer than the guard knows, until it is released.
    pub async fn extend(&mut self, ttl: Duration) -> Result<(), Error> {
        // LOCK.RENEW sets the TTL even if that shortens it, so never ask for less than what is
        // left.
        let checked = Ttl::new(ttl)?.at_least(self.lease.remaining());
        let counters = Arc::clone(&self.held.nodes().counters);
        let span = tracing::debug_span!("redlock.extend", owner = %self.lease.owner, ?ttl);
        let result = self.extend_checked(checked, ttl).instrument(span).await;
        counters.count(if result.is_ok() { Event::extended } else { Event::extend_failed });
        if let Err(error) = &result {
            tracing::debug!(%error, "not extended");
        }
        result
    }

    async fn extend_checked(&mut self, ttl: Ttl, asked: Duration) -> Result<(), Error> {
        if !self.lease.is_held() {
            return Err(self.end_lost());
        }
        self.held.lasts(ttl);
        let (start, round) = self.ask_to_extend(ttl).await?;
        let elapsed = BootInstant::now().since(start);
        if ttl.validity(elapsed).is_none() {
            return Err(Error::TooSlow { elapsed, ttl: asked });
        }
        if !Term::prolong(&self.term, start.after(ttl.usable())) {
            return Err(self.end_lost());
        }
        self.top_up(ttl, round);
        self.log_long_hold();
        Ok(())
    }

    fn log_long_hold(&mut self) {
        let long_ago = BootInstant::now().before(self.ttl() * LONG_HOLD_TTLS);
        if self.acquired_at.take_if(|acquired_at| *acquired_at < long_ago).is_none() {
            return;
        }
        let warning = format!(
            "the lock {:?} has been held for {LONG_HOLD_TTLS} times its TTL: check that its work still goes on",
            String::from_utf8_lossy(&self.claim().keys[0])
        );
        tracing::warn!("{warning}");
        if let Some(warn) = &self.warn {
            warn(warning);
        }
    }

    /// Returns a round that has reached its quorum, and when it began.
    ///
    /// Connecting can take longer than a round, so rounds are repeated meanwhile. One long round
    /// would miss a node that refuses the connection now, and is back a moment later.
    async fn ask_to_extend(&mut self, ttl: Ttl) -> Result<(BootInstant, Round), Error> {
        let nodes = Arc::clone(self.held.nodes());
        let mut connect_by = None;
        loop {
            // Do not wait past the deadline, because a later answer would change nothing.
            let timeout = nodes.round_timeout(ttl).min(self.lease.remaining());
            let connects = nodes.connects();
            let start = BootInstant::now();
            let mut round = nodes.ask(Verb::Extend(ttl), self.held.claim(), timeout);
            let is_reached = round.decide().await == Verdict::Reached;
            // Other tasks may already have seen the lock end. A late success must not undo that.
            if !is_reached && round.prove_loss().await || !self.lease.is_held() {
                return Err(self.end_lost());
            }
            if is_reached {
                return Ok((start, round));
            }
            let now = Instant::now();
            let has_time = now < *connect_by.get_or_insert(now + nodes.connect_time())
                && self.lease.remaining() > timeout;
            if !has_time || !nodes.has_waited_to_connect(&round, connects) {
                return Err(round.tally.unreachable(&nodes.labels()));
            }
        }
    }

    /// Changes what [`RedLock::holder`](crate::RedLock::holder) and the observers of an election
    /// see of this holder. At most 4096 bytes. Redis and Valkey do not store it.
    ///
    /// Also extends the lock by the TTL that it was acquired with.
    ///
    /// # Errors
    /// As [`extend`](Self::extend). [`Error::Config`] if the text is too long.
    ///
    /// # Cancel safety
    /// Dropping the future leaves the lock as it was. Some nodes may have the new text.
    pub async fn describe(&mut self, text: impl Into<Vec<u8>>) -> Result<(), Error> {
        let text = text.into();
        check_description(&text)?;
        self.held.claim().set_data(Some(text.into()));
        let ttl = self.ttl();
        // Invariant: a node gets the lock back only while a majority holds it without interruption.
        // The extension proves that.
        self.extend(ttl).await?;
        let ttl = Ttl::new(ttl)?.at_least(self.lease.remaining());
        let nodes = self.held.nodes();
        let timeout = nodes.round_timeout(ttl).min(self.lease.remaining());
        let claim = self.held.claim();
        let verb =
            if claim.by_key { Verb::Across(Across::Retake(ttl)) } else { Verb::Acquire(ttl) };
        let mut round = nodes.ask(verb, claim, timeout);
        // Without a token, the lock may depend on nodes that refuse this.
        let is_stored = self.lease.token.is_some();
        if is_stored && round.decide().await != Verdict::Reached {
            return Err(round.tally.unreachable(&nodes.labels()));
        }
        Ok(())
    }

    /// Restores the lock, in the background, on nodes that answer that they do not have it.
    fn top_up(&self, ttl: Ttl, mut round: Round) {
        let nodes = Arc::clone(self.held.nodes());
        let claim = Arc::clone(self.held.claim());
        let lease = self.lease();
        let Ok(runtime) = Handle::try_current() else {
            // Outside a runtime the lock can be extended over connections that others keep alive.
            return;
        };
        runtime.spawn(async move {
            round.complete().await;
            for node in round.tally.missing() {
                // Invariant: a node gets the lock back only while a majority holds it without
                // interruption.
                if lease.is_held() && !claim.tracker.is_abandoned() {
                    nodes.counters.count(Event::topped_up);
                    let deadline = Instant::now() + nodes.round_timeout(ttl);
                    nodes.tell(node, Verb::Acquire(ttl), &claim, deadline, None);
                }
            }
        });
    }

    /// Ends the lease as lost. Keys that remain on nodes are released when the guard is dropped.
    pub(crate) fn end_lost(&mut self) -> Error {
        if Term::end(&self.term) {
            self.count_loss();
        }
        Error::Lost
    }

    /// Releases the lock, and reports whether the nodes confirm that.
    ///
    /// The first poll queues a release for every node; the future then waits for the answers of a
    /// majority.
    ///
    /// # Errors
    /// [`Error::Lost`] if the lock had been lost before. [`Error::Unreachable`] if too few nodes
    /// answered in time. The release is then repeated in the background. A node that it does not
    /// reach refuses the lock to others until the TTL has passed.
    ///
    /// # Cancel safety
    /// Whenever the future is dropped, polled or not, the release goes on in the background.
    pub async fn release(mut self) -> Result<(), Error> {
        let left = self.lease.remaining();
        let mut round = self.give_up();
        let span = tracing::debug_span!("redlock.release", owner = %self.lease.owner);
        let verdict = self.held.confirm_release(&mut round, left).instrument(span).await;
        if left.is_zero() {
            return Err(Error::Lost);
        }
        let nodes = self.held.nodes();
        if verdict == Verdict::Reached {
            Ok(())
        } else if round.prove_loss().await {
            self.count_loss();
            Err(Error::Lost)
        } else {
            Err(round.tally.unreachable(&nodes.labels()))
        }
    }

    /// Ends the lease and queues the releases.
    fn give_up(&mut self) -> Round {
        let counters = &self.held.nodes().counters;
        let expired = !self.lease.is_held();
        if Term::end(&self.term) && expired {
            self.count_loss();
        }
        counters.count(Event::released);
        // What is left of a lost lock on a minority would only hinder the next holder.
        if !expired && let Some(end) = self.kept_until {
            self.held.claim().keep_until(end);
        }
        let round = self.held.release();
        // The next task of this client asks now. On each node its request follows the release.
        self.holding = None;
        round
    }
}

impl Deref for Guard {
    type Target = Lease;

    fn deref(&self) -> &Lease {
        &self.lease
    }
}

impl Drop for Guard {
    fn drop(&mut self) {
        if !self.held.is_released() {
            drop(self.give_up());
        }
    }
}

impl fmt::Debug for Guard {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Guard").field("lease", &self.lease).finish_non_exhaustive()
    }
}
