//! Waits for a turn in the queues of the nodes.
//!
//! Every node orders its queue by the same ages, so usually a majority grants at once. If the
//! orders differ, each of several clients may be granted by too few nodes. Each then asks all the
//! other nodes too, and gives way if that does not help.
//!
//! Invariant: a client waits only where every majority of the nodes includes one whose queue it is
//! in. So it hears of it when a majority would grant, whichever nodes are silent.

use std::sync::Arc;
use std::time::Duration;

use tokio::sync::mpsc;
use tokio::time::{Instant, sleep, sleep_until};

use crate::base::{BootInstant, Error, Guarantee, Ttl, random_fraction};
use crate::net::connection::settings::Reached;
use crate::net::protocol::{Answer, Dialect};
use crate::redlock::{Grant, Held, is_exclusive};
use crate::waiting::presence::Presence;
use crate::waiting::wait::{self, Patience};

/// How long to wait for a free lane to each node, beside the time to connect it. After that, asking
/// again is better.
const LANE_PATIENCE: Duration = Duration::from_millis(100);
/// Upper bound of the random addition to a waiter's age, so that clients that arrive within 15 ms
/// of one another are ordered alike on all nodes.
const ORDER_SPREAD: Duration = Duration::from_millis(15);
/// Longest time for which a client keeps grants that are too few, after several splits.
const SPREAD_MAX: Duration = Duration::from_millis(250);

/// What a waiter keeps from one wait to the next.
pub(crate) struct Waiter {
    ttl: Ttl,
    /// The nodes serve clients in the order of this time.
    arrived_at: Instant,
    /// Added to the age after a split vote.
    bonus: Duration,
    /// How long to keep grants that are too few.
    pub(crate) spread: Duration,
}

impl Waiter {
    pub(crate) fn new(ttl: Ttl, arrived_at: Instant, spread: Duration) -> Self {
        Self { ttl, arrived_at, bonus: Duration::ZERO, spread }
    }

    /// Describes a wait for the key with this index, from now on.
    pub(crate) fn patience(&self, key: usize, until: Option<Instant>) -> Patience {
        let since = Instant::now();
        let age = since.saturating_duration_since(self.arrived_at) + self.bonus;
        let age = Duration::from_millis(u64::try_from(age.as_millis()).unwrap_or(u64::MAX));
        Patience { key, ttl: self.ttl, age, since, until }
    }

    /// Pauses after a split vote, and makes the next one less likely.
    pub(crate) async fn give_way(&mut self) {
        if self.bonus.is_zero() {
            self.bonus = ORDER_SPREAD.mul_f64(random_fraction()) + Duration::from_millis(1);
        }
        sleep(self.spread.mul_f64(random_fraction())).await;
        self.spread = (self.spread * 2).min(SPREAD_MAX);
    }
}

/// A turn in the queues.
pub(crate) struct Turn {
    /// The token, if a quorum has granted the same one and no connected node is left to ask.
    token: Option<u64>,
    /// No node has started the TTL before this.
    asked_at: BootInstant,
}

impl Turn {
    /// Makes a lock of the turn, or returns `held` if an attempt must confirm it.
    ///
    /// Equal tokens from a quorum need no fence. Asking again would then only restart the TTL, which
    /// is not worth a round trip if the wait was no longer than the allowance for drift.
    pub(crate) fn into_grant(self, held: Held) -> Result<Grant, Held> {
        let is_fresh = BootInstant::now().since(self.asked_at) <= held.ttl().drift();
        if self.token.is_none() || !is_fresh || held.nodes().is_cluster() {
            return Err(held);
        }
        tracing::debug!(token = self.token, "acquired");
        let ends_at = self.asked_at.after(held.ttl().usable());
        Ok(Grant { held, ends_at, token: self.token, guarantee: Guarantee::FencedQuorum })
    }
}

/// Why a wait ended without a turn.
pub(crate) enum NoTurn {
    /// The time to wait is over.
    TimeIsUp(Error),
    /// The queues may not notice when the lock is free.
    Deaf(Error),
}

/// Waits until enough nodes have granted the claim, or `spread` after the first grant.
///
/// Unless the turn has a token, the caller must then ask all nodes with the same claim. `explain`
/// is called now and then with the reason for the wait.
///
/// # Cancel safety
/// Safe to drop. Dropping `held` leaves the queues and releases what was granted.
pub(crate) async fn wait_for_turn(
    held: &Held,
    patience: Patience,
    spread: Duration,
    explain: impl Fn(Error),
) -> Result<Turn, NoTurn> {
    let asked_at = BootInstant::now();
    let (nodes, claim) = (Arc::clone(held.nodes()), Arc::clone(held.claim()));
    let (count, quorum) = (nodes.count(), claim.quorum());
    let (outcomes, mut answers) = mpsc::unbounded_channel();
    let earlier_waits: Vec<u32> = (0..count).map(|node| claim.tracker[node].waits()).collect();
    // The nodes in whose queues the client is, as far as it knows.
    let mut queues = vec![false; count];
    for (node, dialect) in nodes.dialects().into_iter().enumerate() {
        if dialect != Some(Dialect::Plain) {
            queues[node] = true;
            let (node_handle, claim) = (Arc::clone(nodes.node(node)), Arc::clone(&claim));
            // The task ends when the claim is abandoned. A winner stays in the queues that have not
            // granted yet: later grants there make its majority larger.
            tokio::spawn(wait::wait(node_handle, node, claim, patience, outcomes.clone()));
        }
    }
    drop(outcomes);
    let mut granted = vec![false; count];
    let mut tokens = vec![None; count];
    let mut presence = Presence::new(&claim, &nodes, patience.until);
    let mut lanes_by = Some(Instant::now() + LANE_PATIENCE + nodes.allowance() * 2);
    let mut settled_by: Option<Instant> = None;
    loop {
        let now = Instant::now();
        let standings = nodes.standings(claim.span);
        let is_enough = is_exclusive(&standings, |node| granted[node], quorum);
        if is_enough || settled_by.is_some_and(|by| by <= now) {
            let is_covered = |node: usize| {
                (queues[node] && claim.tracker[node].waits() > earlier_waits[node])
                    || nodes.node(node).config().reach.get() != Reached::Open
            };
            // A grant without a token may come from another server than the one whose age is known.
            let is_confirmed = |node: usize| tokens[node].is_some();
            let token = tokens.iter().flatten().next().copied();
            let is_agreed = is_exclusive(&standings, is_confirmed, quorum)
                && tokens.iter().flatten().all(|own| Some(*own) == token);
            let token = if is_agreed && (0..count).all(is_covered) { token } else { None };
            return Ok(Turn { token, asked_at });
        }
        if patience.until.is_some_and(|until| until <= now) {
            return Err(NoTurn::TimeIsUp(presence.why(&nodes, &granted)));
        }
        if lanes_by.is_some_and(|by| by <= now) {
            lanes_by = None;
            for (node, is_in) in queues.iter_mut().enumerate() {
                *is_in &= claim.tracker[node].waits() > earlier_waits[node];
            }
        }
        if queues.iter().filter(|is_in| !**is_in).count() >= quorum {
            return Err(NoTurn::Deaf(presence.why(&nodes, &granted)));
        }
        if presence.ask_at <= now {
            explain(presence.why(&nodes, &granted));
            presence.ask(&nodes);
        }
        let wake_at = [settled_by, patience.until, lanes_by].into_iter().flatten();
        let wake_at = wake_at.fold(presence.ask_at, Instant::min);
        tokio::select! {
            answer = answers.recv() => match answer {
                Some((node, Ok(grant @ (Answer::Granted(_) | Answer::Done)))) => {
                    if let Answer::Granted(token) = grant {
                        tokens[node] = Some(token);
                    }
                    granted[node] = true;
                    settled_by.get_or_insert_with(|| Instant::now() + spread);
                }
                // The wait is over there, and `until` has passed.
                Some((_, Ok(Answer::Foreign))) => {}
                Some((node, _)) => queues[node] = false,
                None => sleep_until(wake_at).await,
            },
            () = presence.answer() => {}
            () = sleep_until(wake_at) => {}
        }
    }
}
