//! Lets a test do to locks in memory what rivals, operators, pauses and outages do to real ones.

use std::fmt;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, Weak};
use std::time::Duration;

use bytes::Bytes;
use tokio::sync::watch;

use crate::base::{BootInstant, Reporter, Term, Ttl, locked};
use crate::net::protocol::{Claim, Memory};
use crate::redlock::Nodes;

/// Makes a lock busy, takes it away, lets its time run out, or cuts the servers off. Made by
/// [`RedLock::simulator`](crate::RedLock::simulator).
#[derive(Clone)]
pub struct Simulator {
    nodes: Arc<Nodes>,
    guards: Arc<Mutex<Vec<Weak<SimulatedGuard>>>>,
}

/// The part of a guard that a simulator acts on.
pub(crate) struct SimulatedGuard {
    pub(crate) claim: Arc<Claim>,
    pub(crate) term: watch::Sender<Term>,
    pub(crate) reporter: Option<Arc<Reporter>>,
    pub(crate) ttl: Ttl,
    pub(crate) is_renewed: AtomicBool,
    /// Whether a pause has taken time from it that a renewal would give back.
    pub(crate) is_due: AtomicBool,
}

impl SimulatedGuard {
    fn remaining(&self) -> Duration {
        self.term.borrow().left()
    }

    fn lose(&self) {
        if self.remaining().is_zero() {
            return;
        }
        Term::shorten(&self.term, BootInstant::now());
        if let Some(reporter) = &self.reporter {
            reporter.lost();
        }
    }
}

impl Simulator {
    pub(crate) fn new(nodes: Arc<Nodes>) -> Self {
        Self { nodes, guards: Arc::default() }
    }

    /// Gives the lock on `key` to another owner, until it is [taken away](Self::take_away). Its
    /// present holders lose it.
    ///
    /// A wait for it that has a limit then fails at once, so that the test need not sit it out.
    pub fn occupy(&self, key: impl Into<Vec<u8>>) {
        let key = self.nodes.key(key);
        self.end_holders(&key);
        self.memory().occupy(key);
    }

    /// Frees the lock on `key`. Its holders have lost it, and notice that at once.
    pub fn take_away(&self, key: impl Into<Vec<u8>>) {
        let key = self.nodes.key(key);
        self.end_holders(&key);
        self.memory().remove(&key);
    }

    /// Lets `time` pass, as in a pause of the process: every lock with less time left is lost.
    ///
    /// The others have that much less left, so [`ending`](crate::Lease::ending) can complete. A
    /// renewed lock is renewed before the next pause or outage, or once half of the rest has passed
    /// on the real clock. Waits and [`max_hold`](crate::Lock::max_hold) follow that clock too.
    pub fn advance(&self, time: Duration) {
        self.renew_due();
        self.memory().advance(time);
        for guard in self.guards() {
            let remaining = guard.remaining();
            if remaining <= time {
                guard.lose();
            } else {
                Term::shorten(&guard.term, BootInstant::now().after(remaining - time));
                guard.is_due.store(guard.is_renewed.load(Ordering::SeqCst), Ordering::SeqCst);
            }
        }
    }

    /// Begins an outage of the servers. Until [`reconnect`](Self::reconnect) every request fails, so
    /// no lock is renewed. A wait that has a limit fails at once.
    pub fn disconnect(&self) {
        self.renew_due();
        self.memory().is_unreachable.store(true, Ordering::SeqCst);
    }

    /// Ends the outage. The servers have kept the locks that have not expired.
    pub fn reconnect(&self) {
        self.memory().is_unreachable.store(false, Ordering::SeqCst);
    }

    /// Makes the renewals that would have followed the last pause.
    fn renew_due(&self) {
        for guard in self.guards() {
            if !self.memory().is_unreachable.load(Ordering::SeqCst)
                && guard.is_due.swap(false, Ordering::SeqCst)
                && Term::prolong(&guard.term, BootInstant::now().after(guard.ttl.usable()))
            {
                self.memory().renew(&guard.claim, guard.ttl.as_duration());
            }
        }
    }

    pub(crate) fn track(&self, guard: &Arc<SimulatedGuard>) {
        let mut guards = locked(&self.guards);
        guards.retain(|known| known.strong_count() > 0);
        guards.push(Arc::downgrade(guard));
    }

    /// Whether only the test can make these keys available.
    pub(crate) fn withholds(&self, keys: &[Bytes]) -> bool {
        self.memory().is_unreachable.load(Ordering::SeqCst)
            || keys.iter().any(|key| self.memory().is_occupied(key))
    }

    fn end_holders(&self, key: &Bytes) {
        for guard in self.guards().iter().filter(|guard| guard.claim.keys.contains(key)) {
            guard.lose();
        }
    }

    fn guards(&self) -> Vec<Arc<SimulatedGuard>> {
        locked(&self.guards).iter().filter_map(Weak::upgrade).collect()
    }

    fn memory(&self) -> &Memory {
        let memory = self.nodes.node(0).config().memory.as_ref();
        memory.expect("only a client in memory has a simulator")
    }
}

impl fmt::Debug for Simulator {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Simulator").finish_non_exhaustive()
    }
}
