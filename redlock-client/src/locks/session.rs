//! Sessions: many locks that are renewed together and end together.
//!
//! A session has one lease on each node (LEASE.GRANT). A lock is acquired as always, and then tied
//! to these leases. So a renewal is one request per node, whatever the number of locks.
//!
//! Invariant: a lock is held until the end that the leases of a quorum reach, counting only nodes
//! on which it is tied to the present lease. A node that has lost its lease gets a new one, but has
//! lost the earlier locks too. It gets back those that a quorum of the others still holds.
//!
//! Invariant: where a late acquisition could untie a lock, the node counts for no longer than that
//! acquisition's TTL from the latest tie. Each renewal repeats the tie until the danger is over.

use std::collections::HashMap;
use std::fmt;
use std::ops::Deref;
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use tokio::sync::{oneshot, watch};
use tokio::task::JoinHandle;
use tokio::time::{Instant, sleep_until};

use crate::base::{BootInstant, Error, Event, RENEW_DIVISOR, Term, Ttl, ending, locked, quorum};
use crate::client::RedLock;
use crate::locks::guard::{Guard, Lease};
use crate::locks::run::retry_delay;
use crate::net::protocol::{Answer, Claim, Subject, Tracker, Verb};
use crate::redlock::{Held, Nodes, Round, Verdict};

/// Most locks to tie again on one node at each renewal. More would leave no room for other
/// requests.
const TIES_MAX: usize = 256;

impl RedLock {
    /// Begins a session. Locks that it [keeps](Session::keep) are renewed together, with one
    /// request per node, and end together `ttl` after this process has died.
    ///
    /// Meant for a process that holds many locks. Needs Holdfast servers.
    ///
    /// # Errors
    /// [`Error::Unreachable`] or [`Error::Quarantined`] if too few nodes gave a lease.
    /// [`Error::Unsupported`] if they are not Holdfast servers. [`Error::InvalidTtl`] or
    /// [`Error::Config`] if the call or the settings are wrong.
    ///
    /// # Cancel safety
    /// Dropping the future ends the leases that were given.
    pub async fn session(&self, ttl: Duration) -> Result<Session, Error> {
        let ttl = Ttl::new(ttl)?;
        let nodes = &self.nodes;
        nodes.connect(quorum(nodes.count()), None).await?;
        let tracker = Arc::new(Tracker::new(nodes.count()));
        let held = Held::new(Arc::clone(nodes), Subject::Session(Arc::clone(&tracker)), ttl);
        let leases =
            Arc::new(Leases { nodes: Arc::clone(nodes), tracker, ttl, state: Mutex::default() });
        let start = BootInstant::now();
        let mut round = leases.renew();
        if round.decide().await != Verdict::Reached {
            round.complete().await;
            return Err(round.tally.acquire_error(&nodes.labels()));
        }
        leases.record(start, &round);
        let deadline = leases.lasts_until(quorum(nodes.count())).ok_or(Error::Lost)?;
        let (term, receiver) = watch::channel(Term::until(deadline));
        let (stop, stopped) = oneshot::channel();
        let renewal =
            tokio::spawn(keep_alive(Arc::clone(&leases), held, term, (start, round), stopped));
        Ok(Session { leases, term: receiver, stop: Some(stop), renewal })
    }
}

/// Locks that are renewed together and end together. Made by [`RedLock::session`].
#[must_use = "a session that is dropped releases its locks at once"]
pub struct Session {
    leases: Arc<Leases>,
    term: watch::Receiver<Term>,
    /// Dropping this ends the renewal and the leases.
    stop: Option<oneshot::Sender<()>>,
    renewal: JoinHandle<Held<Subject>>,
}

/// The session's lease on each node, and the locks that are tied to them.
struct Leases {
    nodes: Arc<Nodes>,
    /// Knows the number of each lease.
    tracker: Arc<Tracker>,
    ttl: Ttl,
    state: Mutex<State>,
}

#[derive(Default)]
struct State {
    /// By node: until when the client can rely on the lease.
    ends: HashMap<usize, BootInstant>,
    locks: HashMap<u64, (Arc<Claim>, watch::Sender<Term>)>,
    last_number: u64,
}

impl Session {
    /// Keeps an acquired lock in this session. From now on it is renewed with the session, and
    /// cannot be extended by itself.
    ///
    /// The lock can have any mode, but only one resource. It is lost with the session, and also if
    /// a majority of the nodes restarts without it.
    ///
    /// # Errors
    /// If there is an error, the lock is released. [`Error::Lost`] if the lock or the session had
    /// been lost. [`Error::Unreachable`] if too few nodes answered. [`Error::Config`] if the lock
    /// has several resources or a shortest hold, or is from another client.
    ///
    /// # Cancel safety
    /// Dropping the future releases the lock.
    pub async fn keep(&self, mut guard: Guard) -> Result<SessionLock, Error> {
        let leases = &self.leases;
        let claim = Arc::clone(guard.claim());
        if !Arc::ptr_eq(guard.nodes(), &leases.nodes) || claim.keys.len() != 1 {
            return Err(Error::Config(
                "a session keeps locks on one resource each, from its own client".to_owned(),
            ));
        }
        if guard.has_shortest_hold() {
            return Err(Error::Config(
                "a session's locks end with it: acquire this one without at_least()".to_owned(),
            ));
        }
        // Invariant: a node gets the lock back only while a majority holds it without interruption.
        // The extension proves that.
        guard.extend(leases.ttl.as_duration()).await?;
        // From now on, each node may end the lock with its lease.
        let deadline = leases.lasts_until(claim.quorum()).ok_or(Error::Lost)?;
        let term = guard.hand_to_session(deadline);
        for node in 0..leases.nodes.count() {
            claim.tracker[node].set_lease(leases.tracker[node].lease());
        }
        let timeout = leases.nodes.round_timeout(leases.ttl);
        let tie = Verb::Tie { asked_at: BootInstant::now() };
        let mut round = leases.nodes.ask(tie, &claim, timeout);
        if round.decide().await != Verdict::Reached {
            return Err(round.tally.unreachable(&leases.nodes.labels()));
        }
        let place = leases.add(claim, term);
        if guard.is_held() { Ok(SessionLock { guard, _place: place }) } else { Err(Error::Lost) }
    }

    /// Returns how long the session lasts without another renewal; zero if it is lost.
    pub fn remaining(&self) -> Duration {
        self.term.borrow().left()
    }

    /// Completes when the session is lost, because too few nodes have renewed its leases. All its
    /// locks are lost then.
    ///
    /// # Cancel safety
    /// Safe to drop and to call again.
    pub fn lost(&self) -> impl Future<Output = ()> + Send + 'static + use<> {
        self.ending(Duration::ZERO)
    }

    /// Completes when at most `margin` is left of the session; see [`Lease::ending`].
    ///
    /// # Cancel safety
    /// Safe to drop and to call again.
    pub fn ending(&self, margin: Duration) -> impl Future<Output = ()> + Send + 'static + use<> {
        ending(self.term.clone(), margin)
    }

    /// Ends the session and with it all its locks, and reports whether the nodes confirm that.
    /// Dropping the session does the same in the background.
    ///
    /// # Errors
    /// As [`Guard::release`].
    ///
    /// # Cancel safety
    /// Whenever the future is dropped, the locks are released in the background.
    pub async fn close(mut self) -> Result<(), Error> {
        let left = self.remaining();
        self.stop = None;
        // If the runtime is shutting down, the task has ended the leases.
        let Ok(mut held) = self.renewal.await else { return Ok(()) };
        let mut round = held.release();
        let verdict = held.confirm_release(&mut round, left).await;
        if left.is_zero() {
            return Err(Error::Lost);
        }
        match verdict {
            Verdict::Reached => Ok(()),
            _ => Err(round.tally.unreachable(&self.leases.nodes.labels())),
        }
    }
}

impl fmt::Debug for Session {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Session")
            .field("remaining", &self.remaining())
            .field("locks", &self.leases.lock().locks.len())
            .finish_non_exhaustive()
    }
}

/// A lock that is renewed with its session. Made by [`Session::keep`].
#[derive(Debug)]
#[must_use = "a lock that is dropped is released at once"]
pub struct SessionLock {
    guard: Guard,
    _place: Place,
}

impl SessionLock {
    /// Returns a view that can be handed to other tasks.
    pub fn lease(&self) -> Lease {
        self.guard.lease()
    }

    /// Releases this lock. The session goes on.
    ///
    /// # Errors
    /// As [`Guard::release`].
    ///
    /// # Cancel safety
    /// Whenever the future is dropped, the release goes on in the background.
    pub async fn release(self) -> Result<(), Error> {
        self.guard.release().await
    }
}

impl Deref for SessionLock {
    type Target = Lease;

    fn deref(&self) -> &Lease {
        &self.guard
    }
}

/// A lock's place in the session. Dropping it forgets the lock.
struct Place {
    leases: Arc<Leases>,
    number: u64,
}

impl Drop for Place {
    fn drop(&mut self) {
        self.leases.lock().locks.remove(&self.number);
    }
}

impl fmt::Debug for Place {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Place({})", self.number)
    }
}

impl Leases {
    fn lock(&self) -> MutexGuard<'_, State> {
        locked(&self.state)
    }

    /// Renews the lease of each node, or asks for a new one if a node has lost it.
    fn renew(&self) -> Round {
        let timeout = self.nodes.round_timeout(self.ttl);
        let verb = |node| match self.tracker[node].lease() {
            None => Verb::Acquire(self.ttl),
            Some(_) => Verb::Extend(self.ttl),
        };
        self.nodes.ask_each(verb, &Subject::Session(Arc::clone(&self.tracker)), timeout)
    }

    /// Records which leases were renewed by a round that began at `start`.
    fn record(&self, start: BootInstant, round: &Round) {
        let mut state = self.lock();
        for (node, outcome) in round.tally.outcomes().iter().enumerate() {
            match outcome {
                Some(Ok(Answer::Done | Answer::Granted(_))) => {
                    state.ends.insert(node, start.after(self.ttl.usable()));
                }
                Some(Ok(Answer::Missing)) => {
                    state.ends.remove(&node);
                }
                _ => {}
            }
        }
    }

    /// Until when `quorum` nodes keep their leases without a renewal; `None` if fewer nodes have one.
    fn lasts_until(&self, quorum: usize) -> Option<BootInstant> {
        self.lock().end_of(&self.tracker, &self.tracker, quorum)
    }

    fn add(self: &Arc<Self>, claim: Arc<Claim>, term: watch::Sender<Term>) -> Place {
        let mut state = self.lock();
        state.last_number += 1;
        let number = state.last_number;
        state.locks.insert(number, (claim, term));
        Place { leases: Arc::clone(self), number }
    }

    /// Moves the ends of the session and of its locks on, as far as the leases allow.
    fn prolong(&self, session: &watch::Sender<Term>) {
        let state = self.lock();
        let own = (&*self.tracker, quorum(self.nodes.count()), session);
        let locks =
            state.locks.values().map(|(claim, term)| (&claim.tracker, claim.quorum(), term));
        for (tracker, quorum, term) in locks.chain([own]) {
            match state.end_of(tracker, &self.tracker, quorum) {
                Some(deadline) => drop(Term::prolong(term, deadline)),
                None if Term::end(term) => self.nodes.counters.count(Event::lost),
                None => {}
            }
        }
    }

    /// Ties locks to the leases of nodes that do not have them: the lease came late, or the node
    /// has lost the lock. Also repeats the ties that a late request may have undone.
    fn tie_missing(&self) {
        let tie = Verb::Tie { asked_at: BootInstant::now() };
        let deadline = Instant::now() + self.nodes.round_timeout(self.ttl);
        let state = self.lock();
        for node in 0..self.nodes.count() {
            let lease = self.tracker[node].lease();
            // Invariant: a node gets the lock back only while a majority holds it without
            // interruption.
            let is_missing = |(claim, term): &&(Arc<Claim>, watch::Sender<Term>)| {
                let lock = &claim.tracker[node];
                let is_tied =
                    lock.is_kept_by(&self.tracker[node]) && lock.end_if_untied().is_none();
                !is_tied && !term.borrow().left().is_zero()
            };
            let missing = state.locks.values().filter(|_| lease.is_some()).filter(is_missing);
            for (claim, _) in missing.take(TIES_MAX) {
                claim.tracker[node].set_lease(lease);
                self.nodes.tell(node, tie, claim, deadline, None);
            }
        }
    }

    /// Ends the session and all its locks.
    fn end(&self, session: &watch::Sender<Term>) {
        let state = self.lock();
        for term in state.locks.values().map(|(_, term)| term).chain([session]) {
            Term::end(term);
        }
    }
}

impl State {
    /// Until when `quorum` nodes keep a lock, or the `leases` themselves.
    fn end_of(&self, tracker: &Tracker, leases: &Tracker, quorum: usize) -> Option<BootInstant> {
        let kept = self.ends.iter().filter(|(node, _)| tracker[**node].is_kept_by(&leases[**node]));
        let mut ends: Vec<BootInstant> = kept
            .map(|(&node, &end)| end.min(tracker[node].end_if_untied().unwrap_or(end)))
            .collect();
        ends.sort_unstable_by(|one, other| other.cmp(one));
        ends.get(quorum - 1).copied()
    }
}

/// Renews the leases until `stopped` or the session is lost.
async fn keep_alive(
    leases: Arc<Leases>,
    held: Held<Subject>,
    term: watch::Sender<Term>,
    (mut start, mut round): (BootInstant, Round),
    mut stopped: oneshot::Receiver<()>,
) -> Held<Subject> {
    let ttl = leases.ttl.as_duration();
    let mut renew_at = Instant::now() + ttl / RENEW_DIVISOR;
    loop {
        tokio::select! {
            biased;
            _ = &mut stopped => break,
            () = sleep_until(renew_at) => {
                start = BootInstant::now();
                // The ties go first, so that they count when the renewal is answered.
                leases.tie_missing();
                round = leases.renew();
                renew_at = Instant::now() + ttl / RENEW_DIVISOR;
            }
            // Use each answer at once: a silent node must not delay the others'.
            () = round.next(), if round.tally.open() > 0 => {
                leases.record(start, &round);
                leases.prolong(&term);
                if round.tally.verdict() == Verdict::Impossible {
                    let sooner = Instant::now() + retry_delay(term.borrow().left(), ttl);
                    renew_at = renew_at.min(sooner);
                }
            }
        }
        if term.borrow().left().is_zero() {
            tracing::warn!(reason = %round.tally.unreachable(&leases.nodes.labels()), "session lost");
            break;
        }
    }
    leases.end(&term);
    held
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_tie_that_a_late_request_could_undo_counts_only_for_the_ttl_of_that_request() {
        let tracker = || {
            let tracker = Tracker::new(1);
            tracker[0].set_lease(Some(7));
            tracker
        };
        let leases = tracker();
        let lock = tracker();
        let now = BootInstant::now();
        let lease_end = now.after(Duration::from_secs(600));
        let state = State { ends: HashMap::from([(0, lease_end)]), ..State::default() };
        lock[0].mark_tied(now);
        // A late copy of the tie has no TTL, and does no harm.
        lock[0].mark_stray(None);
        assert_eq!(state.end_of(&lock, &leases, 1), Some(lease_end));

        let ttl = Ttl::new(Duration::from_secs(1)).unwrap();
        lock[0].mark_stray(Some(ttl));
        assert_eq!(state.end_of(&lock, &leases, 1), Some(now.after(ttl.usable())));

        lock[0].mark_tied(now.after(Duration::from_secs(300)));
        assert_eq!(state.end_of(&lock, &leases, 1), Some(lease_end));
    }
}
