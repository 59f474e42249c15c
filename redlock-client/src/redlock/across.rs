//! Acquires several resources that belong to different Raft groups of a cluster.
//!
//! The server refuses our script across groups, where a transaction is much faster. That takes the keys on condition that they
//! have not changed since all were seen to be free. Each group grants tokens from its own counter.
//! The greatest is then fenced on every key, so the lock has one token, which grows for each key.

use tokio::time::{Instant, timeout_at};

use crate::base::Ttl;
use crate::net::protocol::{Across, Answer, Cause, Outcome, Verb};
use crate::redlock::held::Held;

/// Most resources, so that one transaction does not hold up the groups for long.
const KEYS_MAX: usize = 1000;

/// Whether the cluster has refused the script because its keys are in several groups, or because
/// the user may run only lock commands.
pub(crate) fn is_needed(held: &Held, outcome: &Outcome) -> bool {
    held.claim().by_key && (is_cross_slot(outcome) || is_forbidden(outcome))
}

/// Takes the keys, and answers as the script would have.
///
/// # Cancel safety
/// Safe to drop: `held` releases what was granted.
pub(crate) async fn take(held: &Held, ttl: Ttl, deadline: Instant) -> Outcome {
    let unsupported = |why: &str| Err(Cause::Unsupported(format!("{why}: use a hash tag")));
    if held.claim().keys.len() > KEYS_MAX {
        return unsupported(&format!("a lock across Raft groups has at most {KEYS_MAX} resources"));
    }
    let taken = timeout_at(deadline, take_if_free(held, ttl, deadline)).await;
    match taken.unwrap_or(Err(Cause::Timeout)) {
        Ok(Answer::Granted(token)) => match ask(held, Verb::Fence { ttl, token }, deadline).await {
            Ok(Answer::Done) => Ok(Answer::Granted(token)),
            failed => failed,
        },
        refused if is_cross_slot(&refused) => unsupported("the cluster has `cross-slot no`"),
        failed => failed,
    }
}

async fn take_if_free(held: &Held, ttl: Ttl, deadline: Instant) -> Outcome {
    if held.claim().is_gathered {
        return ask(held, Verb::Across(Across::Retake(ttl)), deadline).await;
    }
    loop {
        let _alone = held.nodes().watching.lock().await;
        let watched = ask(held, Verb::Across(Across::Watch), deadline).await;
        if is_forbidden(&watched) {
            // Without a transaction, a failed attempt holds some keys until its release arrives.
            return ask(held, Verb::Across(Across::Retake(ttl)), deadline).await;
        }
        match watched? {
            Answer::Done => {}
            refused => return Ok(refused),
        }
        match ask(held, Verb::Across(Across::Take(ttl)), deadline).await? {
            // A key has changed, but may be free again.
            Answer::Missing => {}
            answer => return Ok(answer),
        }
    }
}

/// Asks the cluster, which is the only node.
async fn ask(held: &Held, verb: Verb, deadline: Instant) -> Outcome {
    let timeout = deadline.saturating_duration_since(Instant::now());
    let mut round = held.nodes().ask(verb, held.claim(), timeout);
    round.complete().await;
    round.tally.outcomes()[0].clone().unwrap_or(Err(Cause::Timeout))
}

fn is_forbidden(outcome: &Outcome) -> bool {
    matches!(outcome, Err(Cause::Refused(text)) if text.starts_with("NOPERM"))
}

fn is_cross_slot(outcome: &Outcome) -> bool {
    matches!(outcome, Err(Cause::Refused(text)) if text.starts_with("CROSSSLOT"))
}
