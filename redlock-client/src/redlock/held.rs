//! A value that releases the lock on every node when it is dropped.

use std::sync::Arc;
use std::time::Duration;

use tokio::time::Instant;

use crate::base::{BootInstant, Guarantee, Ttl};
use crate::net::protocol::{Claim, Subject, Verb};
use crate::redlock::nodes::Nodes;
use crate::redlock::round::{Round, Verdict};

/// A claim that a quorum has granted in time.
pub(crate) struct Grant {
    pub(crate) held: Held,
    /// Until when the holder may rely on it.
    pub(crate) ends_at: BootInstant,
    pub(crate) token: Option<u64>,
    pub(crate) guarantee: Guarantee,
}

/// An acquisition or a session that some nodes may have granted. Dropping it releases on all nodes, whether or
/// not the lock was acquired.
///
/// Invariant: this value exists before the first request of its claim is sent. So a future can be
/// dropped at any await, and its keys are still released.
pub(crate) struct Held<S: Clone + Into<Subject> = Arc<Claim>> {
    nodes: Arc<Nodes>,
    claim: S,
    /// The longest TTL that any node was asked for.
    ttl: Ttl,
    released: bool,
}

impl<S: Clone + Into<Subject>> Held<S> {
    pub(crate) fn new(nodes: Arc<Nodes>, claim: S, ttl: Ttl) -> Self {
        Self { nodes, claim, ttl, released: false }
    }

    pub(crate) fn claim(&self) -> &S {
        &self.claim
    }

    /// The longest TTL that any node was asked for.
    pub(crate) fn ttl(&self) -> Ttl {
        self.ttl
    }

    pub(crate) fn nodes(&self) -> &Arc<Nodes> {
        &self.nodes
    }

    pub(crate) fn is_released(&self) -> bool {
        self.released
    }

    /// Records that nodes may now hold the keys for up to `ttl`.
    pub(crate) fn lasts(&mut self, ttl: Ttl) {
        if ttl.as_duration() > self.ttl.as_duration() {
            self.ttl = ttl;
        }
    }

    /// Sends one release to every node, silent ones included. The returned round reports the
    /// outcome; dropping it does not stop the releases.
    pub(crate) fn release(&mut self) -> Round {
        self.released = true;
        // Mark the claim first: a request written later would reach the node after its release.
        // This also ends the waits in the queues of nodes that have not granted yet.
        if let Some(tracker) = self.claim.clone().into().tracker() {
            tracker.abandon();
        }
        // Twice the TTL, because a node may start the TTL of a delayed request late.
        let not_after = BootInstant::now().after(self.ttl.as_duration() * 2);
        let timeout = self.nodes.release_timeout(self.ttl);
        self.nodes.ask(Verb::Release { not_after }, &self.claim, timeout)
    }

    /// Decides the round of a release. It gets more time while the client reconnects, but only what
    /// was `left` of the lease.
    pub(crate) async fn confirm_release(&self, round: &mut Round, left: Duration) -> Verdict {
        let began = Instant::now();
        let connects = self.nodes.connects();
        if round.decide().await != Verdict::Reached
            && self.nodes.has_waited_to_connect(round, connects)
        {
            // Unlike other requests, a release stays queued after its deadline.
            round.resume_for(self.nodes.connect_time().min(left.saturating_sub(began.elapsed())));
        }
        round.decide().await
    }
}

impl<S: Clone + Into<Subject>> Drop for Held<S> {
    fn drop(&mut self) {
        if !self.released {
            drop(self.release());
        }
    }
}
