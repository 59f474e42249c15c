//! Acquires a lock: attempts and waits, until one succeeds or patience is at an end.
//!
//! The tasks of a client line up, and the first one asks as soon as the lock may be free. If it is
//! taken, [`choose`] picks one of three ways to wait: [`Queueing`], [`Gathering`] or [`Retrying`].

use std::future::pending;

use tokio::time::{Instant, sleep_until};

use crate::base::Error;
use crate::redlock::Grant;
use crate::waiting::choice::{Finding, Queues, Way, choose};
use crate::waiting::contender::{Call, Contender};
use crate::waiting::gather::Gathering;
use crate::waiting::local_queue::Holding;
use crate::waiting::queueing::Queueing;
use crate::waiting::retry::Retry;
use crate::waiting::retrying::Retrying;
use crate::waiting::runoff::run_off;
use crate::waiting::turn::NoTurn;

/// The lock, and what shows the other tasks of this client that it is held.
type Acquired = (Grant, Option<Holding>);

/// Runs until the lock is acquired or time is up.
///
/// # Cancel safety
/// Dropping the future leaves all queues and releases what nodes have granted.
pub(crate) async fn acquire(call: &Call<'_>, retry: Retry) -> Result<Acquired, Error> {
    let mut contender = Contender::new(call, retry.patience());
    match contend_and_check(&mut contender, retry).await {
        Err(error) if !retry.runoff().is_zero() => {
            // Boxed, so that the futures of all other acquisitions stay small.
            Ok((Box::pin(run_off(&mut contender, retry.runoff(), error)).await?, None))
        }
        result => result,
    }
}

/// Contends for the lock. If that ends in vain, tells silent nodes from another owner.
async fn contend_and_check(contender: &mut Contender<'_>, retry: Retry) -> Result<Acquired, Error> {
    let call = contender.call;
    let nodes = call.nodes;
    let check_at = check_at(contender);
    let mut check = None;
    let checking = async {
        if let Some(check_at) = check_at {
            sleep_until(check_at).await;
            check = Some(call.waiters.checks.since(check_at, || nodes.ping()));
        }
        pending().await
    };
    let result = tokio::select! {
        biased;
        result = contend(contender, retry) => result,
        result = checking => result,
    };
    let Some(check) = check.filter(|_| matches!(result, Err(Error::Contended { .. }))) else {
        return result;
    };
    if contender.has_heard() && check.asked_at.elapsed() < nodes.timeout() {
        // The nodes have answered before, and still have time to do so again.
        return result;
    }
    match check.silence(&nodes.labels(), call.quorum()) {
        Some(silence) => Err(call.counted(silence)),
        None => result,
    }
}

/// When to ask whether the nodes answer: early enough before the wait ends, but not so early that
/// an acquisition without a wait causes the question.
fn check_at(contender: &Contender<'_>) -> Option<Instant> {
    let (until, call) = (contender.until()?, contender.call);
    let patience = until.saturating_duration_since(call.began);
    let earliest = call.began + call.nodes.spread().min(patience / 8);
    let latest = until.checked_sub(call.nodes.timeout().saturating_mul(2));
    (!patience.is_zero()).then(|| latest.map_or(earliest, |latest| latest.max(earliest)))
}

async fn contend(contender: &mut Contender<'_>, retry: Retry) -> Result<Acquired, Error> {
    let call = contender.call;
    call.nodes.connect(call.quorum(), call.deadline).await?;
    // Only nodes that have answered can show that they are young.
    if call.needed() > call.quorum() {
        call.nodes.connect(call.needed(), call.deadline).await?;
    }
    let mut retrying = Retrying::new(retry);
    let mut queueing = Queueing::enter(contender, retry).await?;
    let mut gathering = None;
    let grant = loop {
        // A node may have connected only now.
        let has_queues = call.waiters.queueing && call.nodes.has_queues(call.quorum());
        let queues = if has_queues { Queues::Usable } else { Queues::Missing };
        let mut failure = None;
        if is_worth_asking(contender, &queueing, &mut retrying, queues).await {
            match contender.ask(queueing.queue(), retrying.ticket()).await {
                Ok(grant) => break grant,
                // This error says nothing about the nodes. Keep the previous one.
                Err(error) if contender.is_cut_short(&error) => {
                    failure = retrying.take_error().or_else(|| queueing.why()).or(Some(error));
                }
                Err(error) => queueing.explain(failure.insert(error)),
            }
        }
        let finding = match failure {
            None => Finding::NotAsked,
            Some(Error::Contended { .. }) if retrying.may_go_on(contender) => Finding::Taken,
            Some(Error::Contended { .. }) => Finding::TakenTooLong,
            Some(_) => Finding::Failed,
        };
        let why = || failure.unwrap_or_else(|| queueing.why_or_silence(call));
        let waited = match choose(finding, queues, call.wanted.keys.len()) {
            Way::Retry => Err(NoTurn::Deaf(why())),
            Way::Queue => queueing.wait(contender).await,
            Way::Gather => {
                let gathering = gathering.get_or_insert_with(|| Gathering::new(call));
                // Boxed, so that the futures of all other acquisitions stay small.
                Box::pin(gathering.wait(contender, retry, why())).await.map(Some)
            }
        };
        match waited {
            Ok(Some(grant)) => break grant,
            Ok(None) => {}
            Err(NoTurn::TimeIsUp(error)) => return Err(error),
            Err(NoTurn::Deaf(error)) => {
                queueing.explain(&error);
                retrying.wait(contender, queueing.first(), error).await?;
            }
        }
    };
    retrying.redeem_ticket();
    Ok((grant, queueing.hand_over(call)))
}

/// Whether the lock may be free. Only the client's first task for an exclusive lock can know
/// better, and after a wait that has failed it asks in any case.
async fn is_worth_asking(
    contender: &Contender<'_>,
    queueing: &Queueing,
    retrying: &mut Retrying,
    queues: Queues,
) -> bool {
    let call = contender.call;
    let first = queueing.first().filter(|_| call.wanted.is_exclusive() && retrying.is_fresh());
    let Some(first) = first else { return true };
    match queues {
        Queues::Usable => {
            let expects_rivals = !retrying.has_failed()
                && call.waiters.rivals.want(&call.wanted.keys[0])
                && call.nodes.has_lanes(call.quorum());
            !expects_rivals && first.may_be_free(contender.until()).await
        }
        Queues::Missing => {
            retrying.let_others_go_first(contender, first).await;
            !first.is_held_here()
        }
    }
}
