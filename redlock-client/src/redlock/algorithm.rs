//! RedLock, in the five steps of Redis's description, with fencing as one further step.

use tokio::time::Instant;

use crate::base::{BootInstant, Error};
use crate::redlock::attempt::{Attempt, Terms};
use crate::redlock::ballot::Step;
use crate::redlock::held::{Grant, Held};
use crate::redlock::window::Slot;

/// Makes one attempt on all nodes at once. It ends at `deadline`, if there is one.
///
/// Nodes that have granted `held` already, in their queues, renew its lease and confirm its token.
/// Such an attempt needs no `slot`: others wait for that lock, and there are few of them.
///
/// # Cancel safety
/// Dropping the future releases the claim on every node.
pub(crate) async fn redlock(
    held: Held,
    terms: Terms,
    deadline: Option<Instant>,
    slot: Option<Slot>,
) -> Result<Grant, Error> {
    let mut attempt = Attempt::new(held, terms, deadline, slot)?;

    // 1. Read the clock. No node can start the TTL earlier than this.
    let start = BootInstant::now();

    // 2. Ask all nodes for the same keys, with the same random owner, and a timeout far below the TTL.
    attempt.ask_all_nodes();

    // 3. The lock needs a majority. Wait until it has granted, or no longer can.
    //    A node that may have lost its locks within the last TTL counts only if all nodes grant.
    let mut step = attempt.count_answers().await;

    // Fencing: a majority must accept the greatest of its tokens. Later holders then get a greater one.
    while let Step::Fence(token, nodes_behind) = step {
        attempt.fence(token, &nodes_behind, BootInstant::now().since(start));
        step = attempt.count_answers().await;
    }
    let elapsed = BootInstant::now().since(start);
    attempt.note_round_trip(elapsed);

    // 4. The lock is valid for its TTL, less the time that has elapsed, and less the clocks' drift.
    let error = match (step, terms.ttl.validity(elapsed)) {
        (Step::Won(token), Some(validity)) => {
            tracing::debug!(?elapsed, ?validity, token, "acquired");
            return Ok(attempt.grant(token, start.after(elapsed + validity)));
        }
        (Step::Won(_), None) => Error::TooSlow { elapsed, ttl: terms.ttl_asked },
        _ => attempt.explain_failure().await,
    };

    // 5. Without a majority or without time left, release on all nodes, the silent ones included.
    attempt.release_everywhere();
    Err(error)
}
