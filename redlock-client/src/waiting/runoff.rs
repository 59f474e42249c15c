//! Repeats a split vote, so that one of the machines that start a job together does run it.
//!
//! A refusal does not say whether the other owner has won. So a client gives up only once it has seen
//! one owner on as many nodes as a winner needs. If that owner's attempt fails after all, its client
//! is bound by the same rule, and so the last one to give up has seen a winner.

use std::collections::HashMap;
use std::time::Duration;

use bytes::Bytes;
use tokio::time::{Instant, sleep_until};

use crate::base::{Error, random_fraction};
use crate::net::protocol::{Answer, Subject, Verb};
use crate::redlock::Grant;
use crate::waiting::contender::{Call, Contender};

/// Longest pause between two votes. It leaves dozens of rivals room to ask one at a time.
const PAUSE_MAX: Duration = Duration::from_secs(1);

/// Goes on asking after a wait that has ended with `error`, while nobody has the lock, and at most
/// for `limit` from the call.
///
/// # Cancel safety
/// Dropping the future releases what nodes have granted.
pub(crate) async fn run_off(
    contender: &mut Contender<'_>,
    limit: Duration,
    mut error: Error,
) -> Result<Grant, Error> {
    let call = contender.call;
    let is_votable =
        call.nodes.count() > 1 && call.wanted.is_exclusive() && call.deadline.is_none();
    let until = call.began + limit;
    let mut pause_max = call.nodes.spread();
    while is_votable && error.is_transient() && Instant::now() < until && is_open(call).await {
        pause_max = PAUSE_MAX.min(pause_max * 2);
        sleep_until(until.min(Instant::now() + pause_max.mul_f64(random_fraction()))).await;
        match contender.ask(None, None).await {
            Ok(grant) => return Ok(grant),
            Err(next) => error = next,
        }
    }
    Err(error)
}

/// Whether enough nodes answer to elect a holder, and none is elected.
async fn is_open(call: &Call<'_>) -> bool {
    let (nodes, needed) = (call.nodes, call.needed());
    for key in &call.wanted.keys {
        let mut round =
            nodes.ask(Verb::Look, &Subject::Key(key.clone()), nodes.timeout_for(call.terms.ttl));
        round.complete().await;
        let mut votes: HashMap<&Bytes, usize> = HashMap::new();
        let mut answered = 0;
        for outcome in round.tally.outcomes() {
            let Some(Ok(Answer::Seen(holders))) = outcome else { continue };
            answered += 1;
            for holder in holders {
                *votes.entry(&holder.owner).or_default() += 1;
            }
        }
        if answered < needed || votes.values().any(|count| *count >= needed) {
            return false;
        }
    }
    true
}
