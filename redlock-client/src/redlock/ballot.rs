//! Counts the answers in the two phases of acquiring a lock on several servers. No I/O, no clock.
//!
//! Phase 1: each node grants the lock under its own token. Phase 2: the client takes t, the
//! greatest token of a majority, and has a majority fence it. A node accepts the fence only if its
//! own token was at most t and the owner still holds the lock there; afterwards it grants only
//! tokens greater than t.
//!
//! Any two winners share a node that fenced for both. They held the lock there one after the other,
//! so the later one has the greater token.
//!
//! Nodes without tokens (Redis, Valkey) count only for a plain RedLock, which is a lease without a
//! token. Before either, the grants must [exclude](super::standing) every other holder.

use crate::base::{Error, Guarantee, NodeCause, NodeFailure, Occupant, quorum};
use crate::net::protocol::{Answer, Cause, Dialect, Outcome};
use crate::redlock::round::Tally;
use crate::redlock::standing::{Standing, is_exclusive};

/// How often a client with a quorum of young nodes asks the others again. Its rivals have lost, and
/// release their share within a round trip or two. Otherwise every split vote would have no winner.
const REPEATS_MAX: u8 = 4;

/// What to do next.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) enum Step {
    Wait,
    /// Ask these nodes for the lock again.
    Repeat(Vec<usize>),
    /// Ask these nodes to fence this token.
    Fence(u64, Vec<usize>),
    /// The lock is held, under this fencing token if it has one.
    Won(Option<u64>),
    Failed,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Phase {
    /// Not answered yet, or the answer was no grant.
    None,
    /// Granted by a node without tokens.
    Plain,
    Granted(u64),
    /// Asked to fence this token.
    Fencing(u64),
    Fenced(u64),
}

pub(crate) struct Ballot {
    pub(crate) tally: Tally,
    phases: Vec<Phase>,
    /// Nodes known to have no tokens.
    plain: Vec<bool>,
    standings: Vec<Standing>,
    /// How often each node was asked again.
    repeats: Vec<u8>,
    /// Whether the grants have excluded every other holder. A fence that fails does not undo that.
    is_exclusive: bool,
    /// Number of nodes that must fence.
    fences: usize,
    require: Guarantee,
    token: Option<u64>,
}

impl Ballot {
    /// Creates a ballot in which `quorum_size` nodes must grant. The ballot fails if the lock's
    /// guarantee would be weaker than `require`.
    pub(crate) fn new(
        dialects: &[Option<Dialect>],
        quorum_size: usize,
        require: Guarantee,
    ) -> Self {
        let nodes = dialects.len();
        Self {
            tally: Tally::new(nodes, quorum_size),
            phases: vec![Phase::None; nodes],
            plain: dialects.iter().map(|d| *d == Some(Dialect::Plain)).collect(),
            standings: vec![Standing::Reliable; nodes],
            repeats: vec![0; nodes],
            is_exclusive: false,
            fences: quorum_size.max(quorum(nodes)),
            require,
            token: None,
        }
    }

    pub(crate) fn with_standings(mut self, standings: Vec<Standing>) -> Self {
        self.standings = standings;
        self
    }

    pub(crate) fn set_standing(&mut self, node: usize, standing: Standing) {
        self.standings[node] = standing;
    }

    pub(crate) fn is_exclusive(&self) -> bool {
        self.is_exclusive
    }

    /// Whether a quorum has granted, but too few of its nodes count.
    pub(crate) fn has_doubtful_quorum(&self) -> bool {
        !self.is_exclusive && self.tally.done() >= self.tally.quorum()
    }

    /// Whether a quorum has answered, and not alike.
    pub(crate) fn is_split(&self) -> bool {
        self.tally.is_explained() && !self.has_doubtful_quorum()
    }

    fn is_open(&self, node: usize) -> bool {
        self.tally.outcomes()[node].is_none()
    }

    fn holds(&self, node: usize) -> bool {
        self.phases[node] != Phase::None
    }

    /// Whether this node has been sent a fence and has not answered it.
    pub(crate) fn is_fencing(&self, node: usize) -> bool {
        matches!(self.phases[node], Phase::Fencing(_))
    }

    /// Records a node's answer to the latest request.
    pub(crate) fn record(&mut self, node: usize, outcome: Outcome) {
        self.phases[node] = match (&outcome, self.phases[node]) {
            (Ok(Answer::Done), Phase::Fencing(token)) => Phase::Fenced(token),
            (Ok(Answer::Done), _) => {
                self.plain[node] = true;
                Phase::Plain
            }
            (Ok(Answer::Granted(token)), _) => Phase::Granted(*token),
            _ => Phase::None,
        };
        self.tally.record(node, outcome);
        let quorum = self.tally.quorum();
        self.is_exclusive |= is_exclusive(&self.standings, |node| self.holds(node), quorum);
    }

    /// Counts the nodes that have not answered as failed.
    pub(crate) fn time_is_up(&mut self) {
        self.tally.give_up_on_open(&Cause::Timeout);
        for node in 0..self.phases.len() {
            if self.is_fencing(node) {
                self.record(node, Err(Cause::Timeout));
            }
        }
    }

    /// Whether a node granted a token greater than the chosen one. That node can fence only if a
    /// greater token is chosen.
    pub(crate) fn could_raise(&self) -> bool {
        self.token.is_some_and(|token| self.tokens().any(|own| own > token))
    }

    /// Chooses the greatest token granted so far, which every node that granted can fence.
    pub(crate) fn raise(&mut self) {
        if self.token.is_some() {
            self.token = self.tokens().max();
        }
    }

    /// Decides the next step from all answers so far. Marks the nodes that it names as asked.
    pub(crate) fn step(&mut self) -> Step {
        let quorum = self.tally.quorum();
        if self.is_exclusive || self.require == Guarantee::BestEffort {
            return self.step_towards_token();
        }
        // No token is chosen yet, so that it exceeds that of the one node which may remember.
        let nodes = 0..self.phases.len();
        let may_grant = |node| self.holds(node) || self.is_open(node);
        let may_yield = |node: usize| {
            self.tally.outcomes()[node] == Some(Ok(Answer::Foreign))
                && self.repeats[node] < REPEATS_MAX
        };
        let is_possible = nodes.clone().filter(|node| may_grant(*node)).count() >= quorum
            && is_exclusive(&self.standings, |node| may_grant(node) || may_yield(node), quorum)
            && (!self.needs_token() || self.fences_possible() >= self.fences);
        if !is_possible {
            return Step::Failed;
        }
        let again: Vec<usize> = nodes.filter(|node| may_yield(*node)).collect();
        if again.is_empty() || !self.has_doubtful_quorum() {
            return Step::Wait;
        }
        for node in &again {
            self.repeats[*node] += 1;
            self.tally.reopen(*node);
        }
        Step::Repeat(again)
    }

    fn step_towards_token(&mut self) -> Step {
        if self.token.is_none() && self.tokens().count() >= self.fences {
            self.token = self.tokens().max();
        }
        if self.fences_possible() < self.fences && self.tokens().count() >= self.fences {
            // The quorum needs a node that granted late, with a token greater than the chosen one.
            // Choosing the greatest token lets it fence.
            self.token = self.tokens().max();
        }
        if let Some(token) = self.token {
            // A grant under exactly this token counts as a fence: the node's counter is at the
            // token, and its lease began with this attempt.
            for phase in &mut self.phases {
                if *phase == Phase::Granted(token) {
                    *phase = Phase::Fenced(token);
                }
            }
            if self.phases.iter().filter(|p| **p == Phase::Fenced(token)).count() >= self.fences {
                return Step::Won(Some(token));
            }
            let is_due = |phase: &Phase| match phase {
                Phase::Granted(own) => *own <= token,
                Phase::Fenced(own) => *own < token,
                _ => false,
            };
            let due: Vec<usize> =
                (0..self.phases.len()).filter(|node| is_due(&self.phases[*node])).collect();
            if !due.is_empty() {
                for node in &due {
                    self.phases[*node] = Phase::Fencing(token);
                }
                return Step::Fence(token, due);
            }
        }
        if self.fences_possible() >= self.fences {
            return Step::Wait;
        }
        let lease_will_do = !self.needs_token();
        let mixed = self.plain.contains(&true);
        if lease_will_do && mixed {
            let counts = |node: &usize| {
                self.require == Guarantee::BestEffort || self.standings[*node].can_count()
            };
            let nodes = || (0..self.phases.len()).filter(counts);
            let held = nodes().filter(|node| self.holds(*node)).count();
            let open = nodes().filter(|node| self.is_open(*node)).count();
            if held >= self.tally.quorum() {
                return Step::Won(None);
            }
            if held + open >= self.tally.quorum() {
                return Step::Wait;
            }
        }
        Step::Failed
    }

    fn needs_token(&self) -> bool {
        self.require >= Guarantee::FencedQuorum
    }

    /// Explains why the ballot failed.
    pub(crate) fn error(&self, labels: &[&str]) -> Error {
        let without_tokens = self.plain.iter().filter(|plain| **plain).count();
        if self.needs_token() && self.plain.len() - without_tokens < self.fences {
            let nodes = labels.iter().zip(&self.plain).filter(|(_, plain)| **plain);
            let nodes = nodes.map(|(label, _)| (*label).to_owned()).collect();
            let wanted = self.require;
            return Error::GuaranteeUnavailable { wanted, best: Guarantee::Lease, nodes };
        }
        if self.require == Guarantee::BestEffort {
            return self.tally.acquire_error(labels);
        }
        let quorum = self.tally.quorum();
        if self.standings.iter().filter_map(|standing| standing.wait()).count() < quorum {
            let risk = |(label, standing): (&&str, &Standing)| match standing {
                Standing::Forgetful(risk) => Some(format!("{label}: {risk}")),
                _ => None,
            };
            return Error::GuaranteeUnavailable {
                wanted: self.require,
                best: Guarantee::BestEffort,
                nodes: labels.iter().zip(&self.standings).filter_map(risk).collect(),
            };
        }
        if self.has_doubtful_quorum() || !is_exclusive(&self.standings, |_| true, quorum) {
            return self.doubt_error(labels);
        }
        self.tally.acquire_error(labels)
    }

    /// Explains why the grants of a quorum are not enough, and names every node that is in the way.
    fn doubt_error(&self, labels: &[&str]) -> Error {
        let mut failures = Vec::new();
        // When each node that has granted, or still may, will count.
        let mut waits = Vec::new();
        for (node, outcome) in self.tally.outcomes().iter().enumerate() {
            let standing = self.standings[node];
            let cause = match outcome {
                // A refusal stands if time was up before the node answered again.
                _ if self.repeats[node] > 0 && !self.holds(node) => Some(NodeCause::Held),
                Some(Ok(Answer::Foreign)) => Some(NodeCause::Held),
                Some(Err(cause)) => Some(cause.to_public()),
                Some(Ok(Answer::Quarantined(left))) => {
                    waits.extend(standing.wait().map(|wait| wait.max(*left)));
                    Some(NodeCause::Quarantined(*left))
                }
                _ => {
                    waits.extend(standing.wait());
                    standing.objection()
                }
            };
            let node = labels[node].to_owned();
            failures.extend(cause.map(|cause| NodeFailure { node, cause, is_final: false }));
        }
        let held = failures.iter().filter(|failure| failure.cause == NodeCause::Held).count();
        let quorum = self.tally.quorum();
        if held > 0 {
            let granted = self.tally.done();
            return Error::Contended {
                occupant: Occupant::default(),
                granted,
                held,
                quorum: labels.len(),
                failures,
            };
        }
        waits.sort_unstable();
        match waits.get(quorum - 1) {
            Some(&retry_after) => Error::Quarantined { retry_after, failures },
            None => Error::Unreachable { answered: waits.len(), quorum, failures },
        }
    }

    /// The tokens under which nodes now hold the lock.
    fn tokens(&self) -> impl Iterator<Item = u64> + '_ {
        self.phases.iter().filter_map(|phase| match phase {
            Phase::Granted(token) | Phase::Fencing(token) | Phase::Fenced(token) => Some(*token),
            Phase::None | Phase::Plain => None,
        })
    }

    /// Number of nodes that have fenced the token or still can.
    fn fences_possible(&self) -> usize {
        let outcomes = self.tally.outcomes();
        (0..self.phases.len())
            .filter(|node| match self.phases[*node] {
                Phase::Fencing(_) | Phase::Fenced(_) => true,
                // A node cannot fence a token smaller than its own grant.
                Phase::Granted(own) => self.token.is_none_or(|token| own <= token),
                Phase::Plain => false,
                Phase::None => outcomes[*node].is_none() && !self.plain[*node],
            })
            .count()
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    const OK: Outcome = Ok(Answer::Done);
    const HELD: Outcome = Ok(Answer::Foreign);
    const DOWN: Outcome = Err(Cause::Timeout);

    fn grant(token: u64) -> Outcome {
        Ok(Answer::Granted(token))
    }

    fn ballot(nodes: usize) -> Ballot {
        Ballot::new(&vec![None; nodes], quorum(nodes), Guarantee::Lease)
    }

    fn after(ballot: &mut Ballot, outcomes: &[(usize, Outcome)]) -> Step {
        let mut step = ballot.step();
        for (node, outcome) in outcomes {
            ballot.record(*node, outcome.clone());
            step = ballot.step();
        }
        step
    }

    #[test]
    fn equal_grants_need_no_second_phase() {
        let mut three = ballot(3);
        assert_eq!(after(&mut three, &[(0, grant(5))]), Step::Wait);
        assert_eq!(after(&mut three, &[(2, grant(5))]), Step::Won(Some(5)));
    }

    #[test]
    fn the_greatest_token_of_the_majority_is_fenced_by_a_majority() {
        let mut three = ballot(3);
        assert_eq!(after(&mut three, &[(0, grant(5)), (1, grant(9))]), Step::Fence(9, vec![0]));
        assert_eq!(after(&mut three, &[(0, OK)]), Step::Won(Some(9)));

        // A late grant helps if its node can fence the token, and does no harm otherwise.
        let mut three = ballot(3);
        assert_eq!(after(&mut three, &[(0, grant(5)), (1, grant(9))]), Step::Fence(9, vec![0]));
        assert_eq!(after(&mut three, &[(2, grant(11))]), Step::Wait);
        assert_eq!(after(&mut three, &[(0, DOWN)]), Step::Fence(11, vec![1]));
        assert_eq!(after(&mut three, &[(1, DOWN)]), Step::Failed);
        let mut three = ballot(3);
        assert_eq!(after(&mut three, &[(0, grant(5)), (1, grant(9))]), Step::Fence(9, vec![0]));
        assert_eq!(after(&mut three, &[(0, DOWN)]), Step::Wait);
        assert_eq!(after(&mut three, &[(2, grant(3))]), Step::Fence(9, vec![2]));
        assert_eq!(after(&mut three, &[(2, OK)]), Step::Won(Some(9)));
    }

    #[test]
    fn a_greater_token_makes_a_silent_node_unnecessary() {
        let mut three = ballot(3);
        assert_eq!(after(&mut three, &[(0, grant(5)), (1, grant(9))]), Step::Fence(9, vec![0]));
        assert!(!three.could_raise());
        assert_eq!(after(&mut three, &[(2, grant(11))]), Step::Wait);
        assert!(three.could_raise());
        three.raise();
        assert_eq!(three.step(), Step::Fence(11, vec![1]));
        assert_eq!(after(&mut three, &[(1, OK)]), Step::Won(Some(11)));
        // An answer to the fence of the smaller token would not count.
        let mut three = ballot(3);
        after(&mut three, &[(0, grant(5)), (1, grant(9)), (2, grant(11))]);
        three.raise();
        three.step();
        assert_eq!(after(&mut three, &[(0, OK)]), Step::Fence(11, vec![0]));
    }

    #[test]
    fn nodes_without_tokens_make_a_lease() {
        assert_eq!(after(&mut ballot(3), &[(0, OK), (1, OK)]), Step::Won(None));
        assert_eq!(after(&mut ballot(5), &[(0, OK), (1, HELD), (2, OK)]), Step::Wait);
        // Three of five nodes could still fence: wait for the third, but settle for a lease without
        // it.
        let mut mixed = ballot(5);
        let four = [(0, OK), (1, OK), (2, grant(3)), (3, grant(3))];
        assert_eq!(after(&mut mixed, &four), Step::Wait);
        assert_eq!(after(&mut mixed, &[(4, DOWN)]), Step::Won(None));
        let mut mixed = ballot(5);
        after(&mut mixed, &four);
        assert_eq!(after(&mut mixed, &[(4, grant(4))]), Step::Fence(4, vec![2, 3]));

        let mut strict = Ballot::new(&[None; 3], 2, Guarantee::FencedQuorum);
        assert_eq!(after(&mut strict, &[(0, OK), (1, OK)]), Step::Failed);
        let error = strict.error(&["a", "b", "c"]);
        assert!(
            matches!(&error, Error::GuaranteeUnavailable { nodes, .. } if *nodes == ["a", "b"]),
            "{error}"
        );
        assert!(!error.is_transient());
    }

    #[test]
    fn young_nodes_need_the_grant_and_the_token_of_the_one_that_remembers() {
        let young = |ms| Standing::Young(Duration::from_millis(ms));
        let restarted = || {
            let mut three =
                ballot(3).with_standings(vec![young(399), young(899), Standing::Reliable]);
            assert_eq!(after(&mut three, &[(0, grant(1)), (1, grant(1))]), Step::Wait);
            three
        };
        assert_eq!(after(&mut restarted(), &[(2, grant(9))]), Step::Fence(9, vec![0, 1]));
        let mut three = restarted();
        for _ in 0..REPEATS_MAX {
            assert_eq!(after(&mut three, &[(2, HELD)]), Step::Repeat(vec![2]));
        }
        assert_eq!(after(&mut three, &[(2, HELD)]), Step::Failed);
        let error = three.error(&["a", "b", "c"]);
        assert!(
            matches!(error, Error::Contended { granted: 2, held: 1, quorum: 3, .. }),
            "{error}"
        );
        let mut three = restarted();
        assert_eq!(after(&mut three, &[(2, HELD), (2, DOWN)]), Step::Failed);
        assert!(matches!(three.error(&["a", "b", "c"]), Error::Contended { .. }));
        let mut three = restarted();
        assert_eq!(after(&mut three, &[(2, DOWN)]), Step::Failed);
        let error = three.error(&["a", "b", "c"]);
        let Error::Quarantined { retry_after, .. } = error else { panic!("{error}") };
        assert_eq!(retry_after.as_millis(), 900);
    }

    #[test]
    fn time_runs_out_for_fences_too() {
        let mut three = ballot(3);
        after(&mut three, &[(0, grant(5)), (1, grant(9))]);
        three.time_is_up();
        assert_eq!(three.step(), Step::Failed);
    }
}
