//! A model of one connection at a follower, whose batches are in flight together over elections and lost links.
//!
//! Each batch is one command, which changes data, changes nothing, or blocks at its first run. Raft is one abstract log:
//! an election keeps some prefix of the uncommitted records. Requests and replies may be lost, and requests arrive late.

use stateright::{Model, Property};

use crate::search::{assert_holds, assert_refuted};

const COMMANDS: u8 = 3;
const FAULTS_MAX: u8 = 2;
const ORDER: &str = "each command takes effect once, in order";
const TRUTH: &str = "a reply has seen exactly the changes before its command";

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Omission {
    /// A batch runs although its predecessor has not.
    Predecessor,
    /// A batch that has blocked releases its successor.
    Blocking,
    /// A batch runs in a later term than that of its ticket.
    Term,
    /// A record lacks the outcomes of earlier batches without a record.
    Inheritance,
    /// A node that has lost its link searches the log without revoking its ticket.
    Revocation,
}

struct Pipeline(Option<Omission>);

#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
enum Kind {
    Changes,
    Reads,
    /// It blocks at first, and changes data once it is woken.
    Blocks,
}

/// A command, and how many changes it has seen.
type Outcome = (u8, u8);

#[derive(Debug, Clone, PartialEq, Eq, Hash)]
struct Record {
    ticket: u8,
    /// The last one is that of the command that has made it.
    outcomes: Vec<Outcome>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, PartialOrd, Ord)]
struct Request {
    ticket: u8,
    term: u8,
    command: u8,
    /// Whether it begins its sequence.
    is_first: bool,
}

#[derive(Debug, Clone, PartialEq, Eq, Hash)]
struct State {
    kinds: [Kind; COMMANDS as usize],
    term: u8,
    faults: u8,
    log: Vec<Record>,
    committed: usize,
    /// At the leader: the ticket, its next command, and the outcomes that no record has.
    sequence: Option<(u8, u8, Vec<Outcome>)>,
    revoked_below: u8,
    requests: Vec<Request>,
    /// Each with its ticket, and the length of the log that must be committed first.
    replies: Vec<(u8, usize, Outcome)>,
    /// At the node: its ticket with its term, the first and the next command of that sequence, and the replies so far.
    ticket: (u8, u8),
    first: u8,
    sent: u8,
    told: Vec<Outcome>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Step {
    Send,
    Run(usize),
    Commit,
    Reply(usize),
    /// A new leader keeps this many records.
    Elect(usize),
    /// The node gives its sequence up, searches the log, and wakes a command that has blocked.
    Recover,
}

impl State {
    fn changes(&self) -> impl Iterator<Item = u8> {
        self.log.iter().filter_map(|record| Some(record.outcomes.last()?.0))
    }
}

impl Pipeline {
    fn has(&self, part: Omission) -> bool {
        self.0 != Some(part)
    }

    fn run(&self, state: &mut State, Request { ticket, term, command, is_first }: Request) {
        if term != state.term && self.has(Omission::Term) || ticket < state.revoked_below {
            return;
        }
        let mut unlogged = match state.sequence.take_if(|sequence| sequence.0 == ticket) {
            _ if is_first => Vec::new(),
            Some((_, next, unlogged)) if next == command => unlogged,
            _ if self.has(Omission::Predecessor) => return,
            _ => Vec::new(),
        };
        let outcome = (command, state.changes().count() as u8);
        match state.kinds[usize::from(command)] {
            Kind::Blocks if self.has(Omission::Blocking) => return,
            Kind::Blocks => {
                state.sequence = Some((ticket, command + 1, unlogged));
                return;
            }
            Kind::Reads => unlogged.extend(self.has(Omission::Inheritance).then_some(outcome)),
            Kind::Changes => {
                unlogged.push(outcome);
                state.log.push(Record { ticket, outcomes: std::mem::take(&mut unlogged) });
            }
        }
        state.replies.push((ticket, state.log.len(), outcome));
        state.sequence = Some((ticket, command + 1, unlogged));
    }

    fn recover(&self, state: &mut State) {
        let (ticket, term) = state.ticket;
        if term == state.term && self.has(Omission::Revocation) {
            state.revoked_below = ticket + 1;
        }
        state.committed = state.log.len();
        let logged = state.log.iter().filter(|record| record.ticket == ticket);
        for &outcome in logged.flat_map(|record| &record.outcomes) {
            if usize::from(outcome.0) == state.told.len() {
                state.told.push(outcome);
            }
        }
        if let Some(kind @ Kind::Blocks) = state.kinds.get_mut(state.told.len()) {
            *kind = Kind::Changes;
        }
        state.ticket = (ticket + 1, state.term);
        (state.first, state.sent) = (state.told.len() as u8, state.told.len() as u8);
    }
}

impl Model for Pipeline {
    type State = State;
    type Action = Step;

    fn init_states(&self) -> Vec<State> {
        let kind = |number: usize| [Kind::Changes, Kind::Reads, Kind::Blocks][number % 3];
        let state = |number: usize| State {
            kinds: [kind(number), kind(number / 3), kind(number / 9)],
            term: 0,
            faults: 0,
            log: Vec::new(),
            committed: 0,
            sequence: None,
            revoked_below: 0,
            requests: Vec::new(),
            replies: Vec::new(),
            ticket: (0, 0),
            first: 0,
            sent: 0,
            told: Vec::new(),
        };
        (0..27).map(state).collect()
    }

    fn actions(&self, state: &State, steps: &mut Vec<Step>) {
        steps.extend((state.sent < COMMANDS).then_some(Step::Send));
        steps.extend((0..state.requests.len()).map(Step::Run));
        steps.extend((state.committed < state.log.len()).then_some(Step::Commit));
        steps.extend((0..state.replies.len()).map(Step::Reply));
        if state.faults < FAULTS_MAX {
            steps.extend((state.committed..=state.log.len()).map(Step::Elect));
        }
        steps.extend((state.ticket.0 < FAULTS_MAX).then_some(Step::Recover));
    }

    fn next_state(&self, last: &State, step: Step) -> Option<State> {
        let mut state = last.clone();
        match step {
            Step::Send => {
                let ((ticket, term), command) = (state.ticket, state.sent);
                state.requests.push(Request {
                    ticket,
                    term,
                    command,
                    is_first: command == state.first,
                });
                state.sent += 1;
            }
            Step::Run(nth) => {
                let request = state.requests.remove(nth);
                self.run(&mut state, request);
            }
            Step::Commit => state.committed += 1,
            Step::Reply(nth) => {
                let (ticket, seen, outcome) = state.replies.remove(nth);
                if ticket != state.ticket.0
                    || seen > state.committed
                    || usize::from(outcome.0) != state.told.len()
                {
                    return None;
                }
                state.told.push(outcome);
            }
            Step::Elect(kept) => {
                state.log.truncate(kept);
                state.replies.retain(|(_, seen, _)| *seen <= kept);
                (state.term, state.faults) = (state.term + 1, state.faults + 1);
            }
            Step::Recover => self.recover(&mut state),
        }
        Some(state)
    }

    fn properties(&self) -> Vec<Property<Self>> {
        vec![
            Property::always(ORDER, |_, state: &State| {
                let writes =
                    (0..COMMANDS).filter(|nth| state.kinds[usize::from(*nth)] != Kind::Reads);
                state.changes().eq(writes.take(state.log.len()))
            }),
            Property::always(TRUTH, |_, state: &State| {
                state.told.iter().all(|&(command, seen)| {
                    let before = state.kinds[..usize::from(command)]
                        .iter()
                        .filter(|kind| **kind != Kind::Reads);
                    usize::from(seen) == before.count()
                })
            }),
            Property::sometimes("all are answered after two elections", |_, state: &State| {
                state.ticket == (2, 2) && state.log.len() == 3 && state.told.len() == 3
            }),
        ]
    }
}

#[test]
fn batches_in_flight_run_once_and_in_order() {
    assert_holds("pipeline", Pipeline(None));
}

#[test]
fn every_rule_of_a_sequence_is_needed() {
    use Omission::{Blocking, Inheritance, Predecessor, Revocation, Term};
    for (omission, property) in [
        (Predecessor, ORDER),
        (Blocking, ORDER),
        (Term, ORDER),
        (Inheritance, TRUTH),
        (Revocation, ORDER),
    ] {
        assert_refuted(
            &format!("a pipeline without {omission:?}"),
            Pipeline(Some(omission)),
            property,
        );
    }
}
