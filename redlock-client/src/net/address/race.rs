//! Runs attempts on several addresses so that a silent one does not hold up the others.

use std::time::Duration;

use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use tokio::time::{Instant, timeout, timeout_at};

/// How long the remaining attempts get at least, once most have succeeded.
const STRAGGLER_TIMEOUT: Duration = Duration::from_millis(200);

/// Returns the first success, or all failures. Each attempt starts when one has failed or the
/// previous one has had its `head_start`. Slow ones go on, because all servers may be far away.
pub(crate) async fn first_success<T, E>(
    attempts: Vec<impl Future<Output = Result<T, E>>>,
    head_start: Duration,
) -> Result<T, Vec<E>> {
    let mut unstarted = attempts.into_iter();
    let mut running = FuturesUnordered::new();
    let mut failures = Vec::new();
    loop {
        running.extend(unstarted.next());
        match timeout(head_start, running.next()).await {
            Ok(Some(Ok(success))) => return Ok(success),
            Ok(Some(Err(failure))) => failures.push(failure),
            Ok(None) => return Err(failures),
            Err(_) => {}
        }
    }
}

/// Starts all attempts at once, and returns their successes and failures. Once there is a success,
/// the others have until the time that `cutoff` then returns, or only a moment if they are a minority.
pub(crate) async fn all_but_stragglers<T, E>(
    attempts: Vec<impl Future<Output = Result<T, E>>>,
    cutoff: impl Fn() -> Instant,
) -> (Vec<T>, Vec<E>) {
    let began = Instant::now();
    let mut running: FuturesUnordered<_> = attempts.into_iter().collect();
    let mut successes = Vec::new();
    let mut failures = Vec::new();
    let mut until = None;
    loop {
        let next = match until {
            None => running.next().await,
            Some(until) => timeout_at(until, running.next()).await.unwrap_or_default(),
        };
        match next {
            Some(Ok(success)) => successes.push(success),
            Some(Err(failure)) => failures.push(failure),
            None => return (successes, failures),
        }
        if !successes.is_empty() {
            let until = until.get_or_insert_with(&cutoff);
            if successes.len() > running.len() {
                *until = (*until).min(Instant::now() + STRAGGLER_TIMEOUT.max(began.elapsed()));
            }
        }
    }
}

/// Limits a step of connecting to `deadline`.
pub(crate) async fn before<T, E: From<String>>(
    deadline: Instant,
    work: impl Future<Output = Result<T, E>>,
) -> Result<T, E> {
    timeout_at(deadline, work)
        .await
        .unwrap_or_else(|_| Err("no answer in time (connect_timeout)".to_owned().into()))
}
