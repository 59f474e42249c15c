//! Finds out which nodes answer while a client waits in their queues, where silence is normal.

use std::sync::Arc;
use std::time::Duration;

use tokio::sync::mpsc;
use tokio::time::Instant;

use crate::base::Error;
use crate::net::protocol::{Answer, Cause, Claim, Outcome, Outcomes, Verb};
use crate::redlock::{Nodes, Tally};

/// Interval between the first two questions to a node. It doubles each time.
const INTERVAL_MIN: Duration = Duration::from_millis(50);
/// Longest interval. A program can wait for thousands of locks at once, each with its questions.
const INTERVAL_MAX: Duration = Duration::from_millis(500);
/// A near node is silent after this time, or after the node timeout if that is shorter.
pub(crate) const SILENCE_MAX: Duration = Duration::from_millis(250);

/// What is known about each node.
#[derive(Clone, Default)]
struct Known {
    /// Since when it owes an answer.
    asked_at: Option<Instant>,
    failure: Option<Cause>,
}

/// The nodes' answers to one waiting client.
pub(crate) struct Presence {
    claim: Arc<Claim>,
    nodes: Vec<Known>,
    outcomes: Outcomes,
    answers: mpsc::UnboundedReceiver<(usize, Outcome)>,
    /// When to ask again.
    pub(crate) ask_at: Instant,
    interval: Duration,
    /// The last time to ask, so that the answers come before the wait ends.
    last_at: Option<Instant>,
    /// A node is silent if it does not answer for this long.
    silence: Duration,
}

impl Presence {
    /// Prepares the questions for a wait that ends at `until`. Asks nothing yet.
    pub(crate) fn new(claim: &Arc<Claim>, nodes: &Nodes, until: Option<Instant>) -> Self {
        let (outcomes, answers) = mpsc::unbounded_channel();
        let silence = SILENCE_MAX.max(nodes.allowance()).min(nodes.timeout());
        let last_at = until.and_then(|until| until.checked_sub(silence * 2));
        let now = Instant::now();
        let soon = now + INTERVAL_MIN;
        Self {
            claim: Arc::clone(claim),
            nodes: vec![Known::default(); nodes.count()],
            outcomes,
            answers,
            // Short waits need no questions, unless they are about to end in vain.
            ask_at: last_at.map_or(soon, |last_at| last_at.clamp(now, soon)),
            interval: INTERVAL_MIN,
            last_at,
            silence,
        }
    }

    /// Asks every node that owes no answer.
    pub(crate) fn ask(&mut self, nodes: &Nodes) {
        let now = Instant::now();
        self.ask_at = now + self.interval;
        self.interval = (self.interval * 2).min(INTERVAL_MAX);
        if let Some(last_at) = self.last_at.filter(|at| *at > now) {
            self.ask_at = self.ask_at.min(last_at);
        }
        for (node, known) in self.nodes.iter_mut().enumerate() {
            if known.asked_at.is_none() {
                known.asked_at = Some(now);
                let outcomes = Some(self.outcomes.clone());
                // Nobody waits for this answer, so it has time to connect.
                let deadline = now + nodes.node(node).config().connect_timeout;
                nodes.tell(node, Verb::Ping, &self.claim, deadline, outcomes);
            }
        }
    }

    /// Waits for the next answer.
    ///
    /// # Cancel safety
    /// Safe to drop: no answer is lost.
    pub(crate) async fn answer(&mut self) {
        // Never `None`, because a sender is kept here.
        if let Some((node, outcome)) = self.answers.recv().await {
            self.nodes[node] = Known { asked_at: None, failure: outcome.err() };
        }
    }

    /// Why the lock is not held yet. `granted` says which nodes have granted it.
    pub(crate) fn why(&self, nodes: &Nodes, granted: &[bool]) -> Error {
        let mut tally = Tally::new(self.nodes.len(), self.claim.quorum());
        for (node, known) in self.nodes.iter().enumerate() {
            let is_silent = known.asked_at.is_some_and(|at| at.elapsed() >= self.silence);
            let outcome = match &known.failure {
                Some(cause) => Err(cause.clone()),
                None if is_silent => Err(Cause::Timeout),
                None if granted[node] => Ok(Answer::Done),
                None => Ok(Answer::Foreign),
            };
            tally.record(node, outcome);
        }
        tally.acquire_error(&nodes.labels())
    }
}
