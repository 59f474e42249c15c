//! Waits in the queue of one server until it grants a claim.
//!
//! The wait consists of slices, so that a dead connection is noticed and the few lanes of the node
//! take turns. AGE says how long the client has waited already, which keeps its place in the queue.

use std::sync::Arc;
use std::time::Duration;

use tokio::time::{Instant, sleep_until, timeout};

use crate::base::Ttl;
use crate::net::connection::lane::Wait;
use crate::net::node::Node;
use crate::net::protocol::{Answer, Cause, Claim, Outcome, Outcomes, Request, vote};

/// Longest time that one request waits.
pub(crate) const SLICE: Duration = Duration::from_secs(1);

/// Delay before trying again to connect a lane. The node may only be busy, and the client should
/// have its place in every queue.
const CONNECT_DELAY: Duration = Duration::from_millis(250);

/// How to wait.
#[derive(Clone, Copy)]
pub(crate) struct Patience {
    /// Index of the claim's key to wait for.
    pub(crate) key: usize,
    pub(crate) ttl: Ttl,
    /// How long the caller had waited at `since`, in whole milliseconds. The nodes order their
    /// queues by this age. It is measured once for all of them: rounded on each, it could differ by
    /// a millisecond, and with it the order.
    pub(crate) age: Duration,
    pub(crate) since: Instant,
    pub(crate) until: Option<Instant>,
}

/// Waits until the node grants or refuses the claim or is lost, and reports the outcome. Ends by
/// itself when the claim is abandoned, and then leaves no lock behind.
///
/// A grant is reported without its token if it must be confirmed over the main connection: that of
/// a cluster, and that of a server which might also count as another node.
pub(crate) async fn wait(
    node: Arc<Node>,
    place: usize,
    claim: Arc<Claim>,
    patience: Patience,
    outcomes: Outcomes,
) {
    let outcome = wait_for_grant(&node, place, &claim, patience, &outcomes).await;
    claim.record_vote(place, || vote(&outcome));
    // The receiver is gone if a majority is complete. The grant still belongs to the claim.
    let _ = outcomes.send((place, outcome));
}

async fn wait_for_grant(
    node: &Node,
    place: usize,
    claim: &Arc<Claim>,
    patience: Patience,
    outcomes: &Outcomes,
) -> Outcome {
    let config = node.config();
    let unblock = |verb| {
        let deadline = Instant::now() + config.silence_timeout;
        let subject = Arc::clone(claim).into();
        node.send(Request { verb, subject, node: place, deadline, outcomes: None, permit: None });
    };
    loop {
        let until = patience.until;
        let mut lane = tokio::select! {
            biased;
            () = claim.tracker.abandoned() => return Ok(Answer::Missing),
            () = sleep_until(until.unwrap_or_else(Instant::now)), if until.is_some() => {
                return Ok(Answer::Foreign);
            }
            lane = node.lanes().take(config) => match lane {
                Ok(lane) => lane,
                // The acquisition was decided without this node.
                Err(error) if outcomes.is_closed() => return Err(Cause::Connect(error)),
                Err(_) => {
                    let _ = timeout(CONNECT_DELAY, claim.tracker.abandoned()).await;
                    continue;
                }
            },
        };
        if !lane.has_queues() {
            return Err(Cause::Unsupported("has no queue to wait in".to_owned()));
        }
        if outcomes.is_closed() {
            // The lock may be held and extended by now. This request would set its TTL back, or
            // untie it from its session.
            node.lanes().give_back(lane);
            return Ok(Answer::Missing);
        }
        let now = Instant::now();
        let left = until.map_or(SLICE, |until| until.saturating_duration_since(now));
        let wait = Wait {
            claim,
            node: place,
            key: patience.key,
            ttl: patience.ttl,
            block: left.min(SLICE),
            age: patience.age + now.saturating_duration_since(patience.since),
        };
        match lane.wait(&wait, config.silence_timeout, unblock).await {
            Ok(outcome) => {
                let is_admitted = config.peers.is_admitted_server(place, lane.identity());
                node.lanes().give_back(lane);
                match outcome {
                    Some(Ok(Answer::Granted(_))) if !is_admitted => return Ok(Answer::Done),
                    Some(outcome) => return outcome,
                    // The acquisition was decided without this node.
                    None if claim.tracker.is_abandoned() || outcomes.is_closed() => {
                        return Ok(Answer::Missing);
                    }
                    None => {}
                }
            }
            Err(error) => {
                // The request may still arrive, and set the TTL back.
                claim.tracker[place].mark_stray_extend(patience.ttl);
                return Err(lane.give_up(config, claim, patience.ttl, error));
            }
        }
    }
}
