//! One request to all nodes, and the moment at which its outcome is decided.
//!
//! [`Tally`] only counts. [`Round`] feeds it with answers until a quorum is reached or impossible,
//! or time is up. It never waits for a node whose answer cannot change the outcome.

use std::time::Duration;

use tokio::runtime::Handle;
use tokio::sync::mpsc;
use tokio::time::{Instant, timeout_at};

use crate::base::{Error, NodeCause, NodeFailure, Occupant};
use crate::net::protocol::{Answer, Cause, Outcome};

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Verdict {
    Reached,
    Impossible,
    Open,
}

/// The outcome of each node.
#[derive(Clone)]
pub(crate) struct Tally {
    outcomes: Vec<Option<Outcome>>,
    quorum: usize,
}

impl Tally {
    pub(crate) fn new(nodes: usize, quorum: usize) -> Self {
        Self { outcomes: vec![None; nodes], quorum }
    }

    pub(crate) fn quorum(&self) -> usize {
        self.quorum
    }

    pub(crate) fn outcomes(&self) -> &[Option<Outcome>] {
        &self.outcomes
    }

    pub(crate) fn record(&mut self, node: usize, outcome: Outcome) {
        self.outcomes[node] = Some(outcome);
    }

    /// Forgets the outcome of a node that is asked again.
    pub(crate) fn reopen(&mut self, node: usize) {
        self.outcomes[node] = None;
    }

    /// Number of nodes that did what was asked.
    pub(crate) fn done(&self) -> usize {
        let is_done =
            |o: &&Option<Outcome>| matches!(o, Some(Ok(Answer::Done | Answer::Granted(_))));
        self.outcomes.iter().filter(is_done).count()
    }

    /// Number of nodes that have not answered.
    pub(crate) fn open(&self) -> usize {
        self.outcomes.iter().filter(|o| o.is_none()).count()
    }

    fn count(&self, answer: &Answer) -> usize {
        self.outcomes.iter().flatten().filter(|o| o.as_ref() == Ok(answer)).count()
    }

    pub(crate) fn verdict(&self) -> Verdict {
        let (done, open) = (self.done(), self.open());
        if done >= self.quorum() {
            Verdict::Reached
        } else if done + open < self.quorum() {
            Verdict::Impossible
        } else {
            Verdict::Open
        }
    }

    /// Whether the answers tell a held lock from silent nodes, whatever the open nodes would
    /// answer.
    ///
    /// One denial and one failure decide that a lock on three nodes is not acquired. Only the third
    /// node shows whether it is held or a majority is silent. If nodes cannot do what was asked,
    /// the error should name all of them.
    pub(crate) fn is_explained(&self) -> bool {
        if self.is_never_possible() {
            return self.open() == 0;
        }
        let answered = self.outcomes.iter().flatten().filter(|o| o.is_ok()).count();
        // After one denial, the open nodes show whether a retry can help.
        let may_be_final = self.denied() > 0
            && self.outcomes.len() - self.denied() >= self.quorum
            && self.open() > 0;
        answered >= self.quorum || (answered + self.open() < self.quorum && !may_be_final)
    }

    /// Number of nodes that refuse this client's credentials or commands.
    fn denied(&self) -> usize {
        self.outcomes.iter().flatten().filter(|o| o.as_ref().is_err_and(Cause::is_denial)).count()
    }

    /// Whether too many nodes cannot do what was asked, now or later.
    fn is_never_possible(&self) -> bool {
        let is_unable = |o: &&Outcome| matches!(o, Err(Cause::Unsupported(_)));
        let unable = self.outcomes.iter().flatten().filter(is_unable).count();
        self.outcomes.len() - unable < self.quorum
    }

    /// Nodes that answered that they do not have the keys.
    pub(crate) fn missing(&self) -> Vec<usize> {
        (0..self.outcomes.len())
            .filter(|node| self.outcomes[*node] == Some(Ok(Answer::Missing)))
            .collect()
    }

    pub(crate) fn give_up_on_open(&mut self, cause: &Cause) {
        for outcome in self.outcomes.iter_mut().filter(|o| o.is_none()) {
            *outcome = Some(Err(cause.clone()));
        }
    }

    /// Number of nodes that denied the lock, or part of it, to this owner.
    fn denials(&self) -> usize {
        self.count(&Answer::Missing) + self.count(&Answer::Foreign)
    }

    /// Whether the answers prove that no quorum holds the lock, whatever the silent nodes would
    /// answer.
    pub(crate) fn disproves(&self) -> bool {
        self.outcomes.len() - self.denials() < self.quorum()
    }

    /// Explains why an acquisition found no quorum.
    pub(crate) fn acquire_error(&self, labels: &[&str]) -> Error {
        let nodes = self.outcomes.len();
        if self.is_never_possible() {
            return Error::Unsupported { failures: self.unable(labels).collect() };
        }
        let failed = self.outcomes.iter().flatten().filter(|o| o.is_err()).count();
        let quarantined: Vec<Duration> = self.quarantines().collect();
        let held = self.count(&Answer::Foreign);
        if nodes - failed < self.quorum() {
            return self.unreachable(labels);
        }
        if held > 0 && nodes - failed - quarantined.len() >= self.quorum() {
            let failures = Vec::new();
            return Error::Contended {
                occupant: Occupant::default(),
                granted: self.done(),
                held,
                quorum: self.quorum(),
                failures,
            };
        }
        if quarantined.is_empty() {
            return self.unreachable(labels);
        }
        // A quorum is possible once enough of the shortest quarantines have ended.
        let needed = self.quorum().saturating_sub(nodes - failed - quarantined.len());
        let mut sorted = quarantined;
        sorted.sort_unstable();
        let index = needed.clamp(1, sorted.len()) - 1;
        Error::Quarantined { retry_after: sorted[index], failures: self.failures(labels) }
    }

    /// The nodes that cannot do what was asked, now or later.
    fn unable(&self, labels: &[&str]) -> impl Iterator<Item = NodeFailure> {
        self.outcomes.iter().zip(labels).filter_map(|(outcome, label)| match outcome {
            Some(Err(cause @ Cause::Unsupported(_))) => Some(NodeFailure {
                node: (*label).to_owned(),
                cause: cause.to_public(),
                is_final: true,
            }),
            _ => None,
        })
    }

    fn quarantines(&self) -> impl Iterator<Item = Duration> {
        self.outcomes.iter().filter_map(|outcome| match outcome {
            Some(Ok(Answer::Quarantined(left))) => Some(*left),
            _ => None,
        })
    }

    /// The error for a round without a quorum. It has the cause for each node that failed.
    pub(crate) fn unreachable(&self, labels: &[&str]) -> Error {
        let is_report = |o: &&Outcome| {
            matches!(o, Ok(Answer::Seen(_) | Answer::Arrived(_) | Answer::TimeLeft(_)))
        };
        let answered = self.done() + self.outcomes.iter().flatten().filter(is_report).count();
        Error::Unreachable { answered, quorum: self.quorum(), failures: self.failures(labels) }
    }

    fn failures(&self, labels: &[&str]) -> Vec<NodeFailure> {
        let is_final = self.outcomes.len() - self.denied() < self.quorum;
        self.outcomes
            .iter()
            .zip(labels)
            .filter_map(|(outcome, label)| {
                let cause = match outcome.as_ref()? {
                    Ok(
                        Answer::Done
                        | Answer::Granted(_)
                        | Answer::Seen(_)
                        | Answer::Arrived(_)
                        | Answer::TimeLeft(_),
                    ) => return None,
                    Ok(Answer::Missing | Answer::Foreign) => NodeCause::NotHeld,
                    Ok(Answer::Quarantined(left)) => NodeCause::Quarantined(*left),
                    Err(cause) => cause.to_public(),
                };
                Some(NodeFailure { node: (*label).to_owned(), cause, is_final })
            })
            .collect()
    }
}

/// A request to all nodes that is in progress.
pub(crate) struct Round {
    pub(crate) tally: Tally,
    pub(crate) answers: mpsc::UnboundedReceiver<(usize, Outcome)>,
    pub(crate) deadline: Instant,
}

impl Round {
    /// Waits until the outcome is decided; never returns [`Verdict::Open`].
    ///
    /// # Cancel safety
    /// An answer is recorded as soon as it is received; none is lost.
    pub(crate) async fn decide(&mut self) -> Verdict {
        loop {
            let verdict = self.tally.verdict();
            if verdict != Verdict::Open {
                return verdict;
            }
            self.next().await;
        }
    }

    /// Gives more time to the nodes that have timed out.
    pub(crate) fn resume_for(&mut self, time: Duration) {
        self.deadline = Instant::now() + time;
        for outcome in &mut self.tally.outcomes {
            outcome.take_if(|outcome| *outcome == Err(Cause::Timeout));
        }
    }

    /// Waits until every node has answered or time is up.
    pub(crate) async fn complete(&mut self) {
        while self.tally.outcomes.iter().any(Option::is_none) {
            self.next().await;
        }
    }

    /// Waits until the answers prove the loss of the lock or can no longer do so. Returns whether
    /// they do.
    pub(crate) async fn prove_loss(&mut self) -> bool {
        while !self.tally.disproves() && self.tally.outcomes.iter().any(Option::is_none) {
            self.next().await;
        }
        self.tally.disproves()
    }

    /// Records the next answer. At the deadline it counts all open nodes as failed.
    pub(crate) async fn next(&mut self) {
        let answer = self.answers.recv();
        let answer = match Handle::try_current() {
            Ok(_) => timeout_at(self.deadline, answer).await,
            // Without a runtime there are no timers. The nodes' requests have their own time
            // limits.
            Err(_) => Ok(answer.await),
        };
        match answer {
            Ok(Some((node, outcome))) => self.tally.record(node, outcome),
            // Every request was dropped without an outcome, because its task ended with a runtime.
            Ok(None) => {
                self.tally.give_up_on_open(&Cause::Disconnected("its task has ended".to_owned()))
            }
            Err(_) => self.tally.give_up_on_open(&Cause::Timeout),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::base::quorum;

    const DOWN: Outcome = Err(Cause::Timeout);
    const OK: Outcome = Ok(Answer::Done);
    const HELD: Outcome = Ok(Answer::Foreign);

    fn quarantined(ms: u64) -> Outcome {
        Ok(Answer::Quarantined(Duration::from_millis(ms)))
    }

    fn tally(outcomes: &[Outcome], open: usize) -> Tally {
        let nodes = outcomes.len() + open;
        let mut tally = Tally::new(nodes, quorum(nodes));
        for (node, outcome) in outcomes.iter().enumerate() {
            tally.record(node, outcome.clone());
        }
        tally
    }

    #[test]
    fn the_outcome_is_decided_as_early_as_it_can_be() {
        assert_eq!(tally(&[OK, OK], 1).verdict(), Verdict::Reached);
        assert_eq!(tally(&[OK, DOWN], 1).verdict(), Verdict::Open);
        assert_eq!(tally(&[HELD, DOWN], 1).verdict(), Verdict::Impossible);
        assert_eq!(tally(&[OK, OK, HELD, HELD], 1).verdict(), Verdict::Open);
        // Half of an even number is no majority.
        assert_eq!(tally(&[OK, OK, DOWN, DOWN], 0).verdict(), Verdict::Impossible);
    }

    #[test]
    fn a_minority_of_answers_explains_nothing() {
        assert!(!tally(&[HELD, DOWN], 1).is_explained());
        assert!(tally(&[HELD, HELD], 1).is_explained());
        assert!(tally(&[DOWN, DOWN], 1).is_explained());
        assert!(tally(&[HELD, DOWN, OK], 0).is_explained());
    }

    #[test]
    fn errors_tell_the_reasons_apart() {
        let error = |outcomes: &[Outcome], open| {
            tally(outcomes, open).acquire_error(&["a", "b", "c", "d", "e"])
        };
        assert!(matches!(error(&[HELD, HELD], 1), Error::Contended { held: 2, .. }));
        assert!(matches!(error(&[OK, HELD, DOWN], 0), Error::Contended { granted: 1, .. }));
        assert!(matches!(error(&[DOWN, DOWN], 1), Error::Unreachable { .. }));
        let Error::Unreachable { failures, .. } = error(&[DOWN, HELD, DOWN], 0) else {
            panic!("a majority is down");
        };
        assert_eq!(failures.len(), 3);
        assert_eq!(failures[1].cause, NodeCause::NotHeld);
    }

    #[test]
    fn what_a_majority_cannot_do_is_no_matter_of_time() {
        let unable: Outcome = Err(Cause::Unsupported("no".to_owned()));
        let error = |outcomes: &[Outcome]| tally(outcomes, 0).acquire_error(&["a", "b", "c"]);
        let never = error(&[unable.clone(), OK, unable.clone()]);
        assert!(matches!(&never, Error::Unsupported { failures } if failures.len() == 2));
        assert!(!never.is_transient() && never.to_string().contains("a: no; c: no"), "{never}");
        assert!(matches!(error(&[unable, HELD, HELD]), Error::Contended { .. }));
    }

    #[test]
    fn quarantine_tells_when_a_quorum_can_be_had() {
        let retry_after =
            |outcomes: &[Outcome]| match tally(outcomes, 0).acquire_error(&["a", "b", "c"]) {
                Error::Quarantined { retry_after, .. } => retry_after.as_millis(),
                other => panic!("{other}"),
            };
        assert_eq!(retry_after(&[OK, quarantined(900), quarantined(400)]), 400);
        assert_eq!(retry_after(&[DOWN, quarantined(900), quarantined(400)]), 900);
        assert_eq!(retry_after(&[OK, quarantined(900), DOWN]), 900);
    }

    #[test]
    fn loss_is_proven_by_denials_only() {
        let missing: Outcome = Ok(Answer::Missing);
        assert!(tally(&[OK, missing.clone(), HELD], 0).disproves());
        assert!(!tally(&[OK, missing.clone(), DOWN], 0).disproves());
        assert!(!tally(&[DOWN, DOWN, DOWN], 0).disproves());
    }
}
