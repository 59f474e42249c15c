//! Asks the nodes who has kept a caller out, and for how much longer.
//!
//! This only improves an error. So it never fails, and takes little time.

use std::time::Duration;

use bytes::Bytes;
use futures_util::future::join_all;
use tokio::time::timeout;

use crate::base::{Occupant, quorum};
use crate::client::RedLock;
use crate::net::protocol::{Answer, Subject, Verb};

/// The caller's time to wait is over already, so a slow node must not add much to it.
const LOOKUP_TIMEOUT: Duration = Duration::from_millis(250);
/// Most resources of one lock to ask about. A lock can have a thousand.
const KEYS_MAX: usize = 16;

impl RedLock {
    /// The holder of the first of `keys` that has one.
    pub(crate) async fn occupant(&self, keys: &[Bytes]) -> Occupant {
        let lookups = join_all(keys.iter().take(KEYS_MAX).map(|key| self.occupant_of(key)));
        let found = timeout(LOOKUP_TIMEOUT, lookups).await.unwrap_or_default();
        found.into_iter().flatten().next().unwrap_or_default()
    }

    async fn occupant_of(&self, key: &Bytes) -> Option<Occupant> {
        // Only Holdfast stores descriptions, and a classic key has none there either.
        if self.nodes.has_queues(quorum(self.nodes.count())) {
            let holder = self.holder_of(key.clone()).await.ok()??;
            if holder.token.is_some() {
                let description = String::from_utf8_lossy(&holder.description).into_owned();
                let description = Some(description).filter(|text| !text.is_empty());
                return Some(Occupant { description, remaining: holder.remaining });
            }
        }
        Some(Occupant { description: None, remaining: Some(self.time_left(key).await?) })
    }

    /// The longest TTL of `key` on the first majority that answers.
    async fn time_left(&self, key: &Bytes) -> Option<Duration> {
        let nodes = &self.nodes;
        let mut round = nodes.ask(Verb::TimeLeft, &Subject::Key(key.clone()), nodes.timeout());
        loop {
            let outcomes = round.tally.outcomes().iter().flatten();
            let answers = outcomes.filter_map(|outcome| match outcome {
                Ok(Answer::TimeLeft(left)) => Some(*left),
                _ => None,
            });
            let answers: Vec<Option<Duration>> = answers.collect();
            if answers.len() >= round.tally.quorum() || round.tally.open() == 0 {
                return answers.into_iter().flatten().max();
            }
            round.next().await;
        }
    }
}
