//! Finds out, before a wait ends, whether enough nodes answer.
//!
//! A task that waits behind others of its client asks no node itself. What is known about the lock
//! may then be older than the failure of a node. So each client asks its nodes shortly before a
//! wait ends. Waits that end at about the same time share the answers.

use std::sync::{Arc, Mutex};

use tokio::time::Instant;

use crate::base::{Error, locked};
use crate::net::protocol::{Cause, Outcome};
use crate::redlock::{Round, Tally};

/// One question to all nodes, and the answers so far.
pub(crate) struct Check {
    pub(crate) asked_at: Instant,
    outcomes: Mutex<Vec<Option<Outcome>>>,
}

/// The latest check of a client.
#[derive(Default)]
pub(crate) struct Checks(Mutex<Option<Arc<Check>>>);

impl Checks {
    /// Asks all nodes with `ping`, unless this client has done so since `since`. Must be called in
    /// a runtime.
    pub(crate) fn since(&self, since: Instant, ping: impl FnOnce() -> Round) -> Arc<Check> {
        let mut latest = locked(&self.0);
        if let Some(check) = latest.as_ref().filter(|check| check.asked_at >= since) {
            return Arc::clone(check);
        }
        let asked_at = Instant::now();
        let Round { tally, mut answers, .. } = ping();
        let outcomes = Mutex::new(tally.outcomes().to_vec());
        let check = Arc::new(Check { asked_at, outcomes });
        *latest = Some(Arc::clone(&check));
        let asked = Arc::clone(&check);
        // Every request reports an outcome in the end, so this task ends too.
        tokio::spawn(async move {
            while let Some((node, outcome)) = answers.recv().await {
                locked(&asked.outcomes)[node] = Some(outcome);
            }
        });
        check
    }
}

impl Check {
    /// The error to report if fewer than `quorum` nodes have answered.
    pub(crate) fn silence(&self, labels: &[&str], quorum: usize) -> Option<Error> {
        let mut tally = Tally::new(labels.len(), quorum);
        for (node, outcome) in locked(&self.outcomes).iter().enumerate() {
            tally.record(node, outcome.clone().unwrap_or(Err(Cause::Timeout)));
        }
        (tally.done() < quorum).then(|| tally.unreachable(labels))
    }
}
