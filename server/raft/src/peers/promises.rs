//! The promises of voters not to vote, and the lease that they give a leader.
//!
//! Invariant: a replica's vote counts for a candidate only after [`Promises::clear_for`], whether it grants it or
//! stands itself. From then on it promises no earlier leader anything, and as such a leader it has no lease.

use std::collections::BTreeMap;
use std::time::Duration;

use parking_lot::{Mutex, MutexGuard};
use tokio::sync::Notify;
use tokio::time::timeout;

use super::voters::Voters;
use crate::types::{LeaderId, NodeId};

/// A voter helps no candidate for this long after a promise. Part of the protocol, so no setting changes it.
/// Elections begin no sooner after a pulse anyway.
const PROMISE_US: u64 = 150_000;
/// A promise counts for this long after the leader has asked for it. The rest allows for clocks whose rates differ
/// by a tenth.
const LEASE_US: u64 = 135_000;

/// Microseconds of the clock of leases, which goes on while the machine is suspended.
#[must_use]
pub fn boot_time_us() -> u64 {
    #[cfg(any(test, feature = "simulation"))]
    if crate::runtime::tasks::is_simulated() {
        return crate::sim::executor::boot_time_us();
    }
    holdfast_os::boot_time_ns().unsigned_abs() / 1000
}

/// A promise to a leader, and when it ends by this node's clock.
#[derive(Debug, Clone, Copy)]
struct Promise {
    leader: LeaderId,
    until_us: u64,
}

#[derive(Debug, Default)]
struct State {
    /// Leaders before this one get no promise from this replica, and have no lease on it.
    floor: Option<LeaderId>,
    /// When a promise of the process before this one would end.
    forgotten_until_us: u64,
    given: Option<Promise>,
    received: BTreeMap<NodeId, Promise>,
}

/// The promises of one replica. Promise, vote and lease share its lock.
#[derive(Debug, Default)]
pub struct Promises {
    state: Mutex<State>,
    released: Notify,
}

impl Promises {
    /// For a replica that may have made a promise before its process started.
    #[must_use]
    pub fn after_start() -> Self {
        let state = State { forgotten_until_us: boot_time_us() + PROMISE_US, ..State::default() };
        Self { state: Mutex::new(state), released: Notify::new() }
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock()
    }

    /// Promises a leader, for which this replica has last voted, to help no other for a while. Returns `false` if
    /// it is about to help one.
    pub fn give(&self, leader: LeaderId) -> bool {
        let mut state = self.state();
        if Some(leader) < state.floor {
            return false;
        }
        state.floor = Some(leader);
        state.given = Some(Promise { leader, until_us: boot_time_us() + PROMISE_US });
        true
    }

    /// How long this replica must not help a candidate.
    pub fn binds_for(&self, candidate: LeaderId) -> Duration {
        let state = self.state();
        let given = state.given.filter(|given| given.leader < candidate);
        let until_us = given.map_or(0, |given| given.until_us).max(state.forgotten_until_us);
        Duration::from_micros(until_us.saturating_sub(boot_time_us()))
    }

    /// Ends this replica's lease, and waits until it may help a candidate. It renews no promise meanwhile.
    pub async fn clear_for(&self, candidate: LeaderId) {
        self.raise_floor(candidate);
        loop {
            let (released, left) = (self.released.notified(), self.binds_for(candidate));
            if left.is_zero() {
                return;
            }
            let _ = timeout(left, released).await;
        }
    }

    fn raise_floor(&self, floor: LeaderId) {
        let mut state = self.state();
        state.floor = state.floor.max(Some(floor));
    }

    /// Notes that a leader gives its lease up for the rest of its term. It does so itself before it tells anybody.
    pub fn give_up(&self, leader: LeaderId) {
        self.raise_floor(LeaderId { node_id: leader.node_id.saturating_add(1), ..leader });
        self.state().given.take_if(|given| given.leader == leader);
        self.released.notify_waiters();
    }

    /// Notes that a node has made the promise for which this leader asked at `asked_us`.
    pub fn receive(&self, from: NodeId, leader: LeaderId, asked_us: u64) {
        let (mut state, now_us) = (self.state(), boot_time_us());
        state.received.retain(|_, promise| promise.until_us > now_us);
        if asked_us <= now_us {
            state.received.insert(from, Promise { leader, until_us: asked_us + LEASE_US });
        }
    }

    /// Whether no later leader than this one, which is this replica, can have been elected by now.
    pub fn is_leased(&self, leader: LeaderId, voters: &Voters) -> bool {
        let (state, now_us) = (self.state(), boot_time_us());
        let holds = |promise: &Promise| promise.leader == leader && now_us < promise.until_us;
        let is_bound = |id| id == leader.node_id || state.received.get(&id).is_some_and(holds);
        Some(leader) >= state.floor && voters.are_majority(is_bound)
    }
}

#[cfg(test)]
mod tests {
    use tokio::time::Instant;

    use super::*;
    use crate::sim::executor;

    const LEADER: LeaderId = LeaderId { term: 3, node_id: 1 };
    const CANDIDATE: LeaderId = LeaderId { term: 3, node_id: 2 };

    #[test]
    fn a_vote_that_waits_for_a_promise_lets_nobody_renew_it() {
        executor::run(0, async {
            let (promises, began) = (Promises::default(), Instant::now());
            assert!(promises.give(LEADER) && promises.binds_for(LEADER).is_zero());
            let renew = async { assert!(!promises.give(LEADER)) };
            tokio::join!(biased; promises.clear_for(CANDIDATE), renew);
            assert_eq!(began.elapsed().as_millis(), 150);
            assert!(!promises.give(LEADER) && promises.give(CANDIDATE));
        });
    }

    #[test]
    fn only_the_leader_that_has_a_promise_ends_it_and_none_ends_the_delay_after_a_start() {
        executor::run(0, async {
            let (promises, started) = (Promises::default(), Promises::after_start());
            assert!(promises.give(LEADER));
            promises.give_up(LeaderId { term: 2, ..LEADER });
            assert!(!promises.binds_for(CANDIDATE).is_zero());
            [&promises, &started].into_iter().for_each(|of| of.give_up(LEADER));
            assert!(promises.binds_for(CANDIDATE).is_zero() && !promises.give(LEADER));
            assert_eq!(started.binds_for(CANDIDATE).as_millis(), 150);
        });
    }
}
