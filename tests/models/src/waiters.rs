//! A model of a waiter at a follower: its cancellation against its service, over an election.
//!
//! The leader runs the waiter ahead of its log, and may be replaced before or after the commit. The client times out or
//! leaves at any step, and the connection breaks at any step. Raft and the queue's order are taken for granted. There is
//! one job, which another client may take, too.

use stateright::{Model, Property};

use crate::search::{assert_holds, assert_refuted};

const ONCE: &str = "the job is in at most one place";
const KEPT: &str = "at rest the job is in the queue, or with a client";
/// The waiter gets so many tickets at most.
const TICKETS: usize = 2;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Omission {
    /// The node takes a command for cancelled once it has said so.
    LeaderDecides,
    /// The reply leaves the leader before the commit.
    Commit,
    /// The record does not carry the ticket and the reply.
    ReplyInLog,
    /// After a broken connection the node looks into the log without revoking the ticket.
    Revocation,
    /// A leader runs a ticket of an earlier term.
    Term,
    /// A leader that does not know a resumed ticket says that it has not run.
    UnknownTicket,
    /// The reply for a client that is gone is dropped.
    GiveBack,
}

struct Waiters(Option<Omission>);

#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Default)]
enum Client {
    #[default]
    Waits,
    TimedOut,
    Gone,
}

/// Where the command is, as the node sees it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Default)]
enum Node {
    #[default]
    Idle,
    Delegated,
    Cancelled,
    Disconnected,
    Recovers,
    GivesBack,
    Done,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
enum Answer {
    Job,
    NotRun,
    AskTheLog,
}

/// Where the command with one ticket is.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Default)]
enum Place {
    #[default]
    Nowhere,
    OnItsWay,
    Queued,
    /// Its record is not committed.
    Ran,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Default)]
struct Ticket {
    place: Place,
    term: u8,
    is_revoked: bool,
    is_logged: bool,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Default)]
struct State {
    client: Client,
    node: Node,
    tickets: [Ticket; TICKETS],
    /// How many have been sent. The last one is the node's.
    sent: usize,
    term: u8,
    breaks: u8,
    /// On the node's current connection.
    is_cancel_on_its_way: bool,
    answer: Option<Answer>,
    /// In the committed queue.
    queued: u8,
    /// With clients.
    taken: u8,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Step {
    Delegate,
    Arrive(usize),
    Serve(usize),
    Commit(usize),
    /// A record that is not committed is lost.
    Elect,
    OtherClientPops,
    End(Client),
    Cancel,
    CancelArrives,
    Break,
    Resume,
    Hear,
    StopListening,
    Recover,
    GiveBack,
}

impl State {
    fn own(&mut self) -> Option<&mut Ticket> {
        self.tickets.get_mut(self.sent.checked_sub(1)?)
    }

    fn is_ahead(&self) -> bool {
        self.tickets.iter().any(|ticket| ticket.place == Place::Ran)
    }

    fn listens(&self) -> bool {
        matches!(self.node, Node::Delegated | Node::Cancelled)
    }

    fn answer(&mut self, nth: usize, answer: Answer) {
        if nth + 1 == self.sent && self.listens() {
            self.answer.get_or_insert(answer);
        }
    }

    fn end(&mut self, has_job: bool) {
        (self.answer, self.is_cancel_on_its_way) = (None, false);
        self.taken += u8::from(has_job && self.client != Client::Gone);
        self.node = match self.client {
            Client::Gone if has_job => Node::GivesBack,
            Client::Waits if !has_job => Node::Idle,
            _ => Node::Done,
        };
    }
}

impl Waiters {
    fn lacks(&self, part: Omission) -> bool {
        self.0 == Some(part)
    }

    fn at_leader(&self, state: &mut State, step: Step) -> Option<()> {
        let is_free = state.queued > 0 && !state.is_ahead();
        match step {
            Step::Arrive(nth) if state.tickets[nth].place == Place::OnItsWay => {
                let is_current =
                    state.tickets[nth].term == state.term || self.lacks(Omission::Term);
                state.tickets[nth].place = if is_current { Place::Queued } else { Place::Nowhere };
            }
            Step::Serve(nth) if state.tickets[nth].place == Place::Queued && is_free => {
                let ticket = &mut state.tickets[nth];
                ticket.place = if ticket.is_revoked { Place::Nowhere } else { Place::Ran };
                if !ticket.is_revoked && self.lacks(Omission::Commit) {
                    state.answer(nth, Answer::Job);
                }
            }
            Step::Commit(nth) if state.tickets[nth].place == Place::Ran => {
                let ticket = &mut state.tickets[nth];
                (ticket.place, ticket.is_logged) =
                    (Place::Nowhere, !self.lacks(Omission::ReplyInLog));
                state.queued -= 1;
                state.answer(nth, Answer::Job);
            }
            Step::Elect if state.term == 0 => {
                state.term += 1;
                let known = state.tickets.iter_mut().filter(|of| of.place != Place::OnItsWay);
                known.for_each(|ticket| ticket.place = Place::Nowhere);
            }
            Step::OtherClientPops if is_free => {
                (state.queued, state.taken) = (state.queued - 1, state.taken + 1);
            }
            Step::CancelArrives if state.is_cancel_on_its_way => {
                state.is_cancel_on_its_way = false;
                if state.own()?.place == Place::Queued {
                    state.own()?.place = Place::Nowhere;
                    state.answer(state.sent - 1, Answer::NotRun);
                }
            }
            _ => return None,
        }
        Some(())
    }

    fn at_node(&self, state: &mut State, step: Step) -> Option<()> {
        let term = state.term;
        match (state.node, step) {
            (_, Step::End(client)) if state.client == Client::Waits && state.node != Node::Done => {
                state.client = client
            }
            (Node::Idle, Step::Delegate) if state.client == Client::Waits => {
                (state.sent, state.node) = (state.sent + 1, Node::Delegated);
                *state.own()? = Ticket { place: Place::OnItsWay, term, ..Ticket::default() };
            }
            (Node::Delegated, Step::Cancel) if state.client != Client::Waits => {
                state.is_cancel_on_its_way = true;
                state.node =
                    if self.lacks(Omission::LeaderDecides) { Node::Done } else { Node::Cancelled };
            }
            (_, Step::Break) if state.listens() && state.breaks < 2 => {
                (state.answer, state.is_cancel_on_its_way) = (None, false);
                (state.breaks, state.node) = (state.breaks + 1, Node::Disconnected);
            }
            (Node::Disconnected, Step::Resume) => {
                state.node = Node::Delegated;
                if !matches!(state.own()?.place, Place::Queued | Place::Ran) {
                    let guesses = self.lacks(Omission::UnknownTicket);
                    state.answer = Some(if guesses { Answer::NotRun } else { Answer::AskTheLog });
                }
            }
            (_, Step::Hear) => match state.answer.take()? {
                Answer::AskTheLog => state.node = Node::Recovers,
                answer => state.end(answer == Answer::Job),
            },
            // It has heard of a successor, or the answer is late.
            (Node::Delegated | Node::Cancelled | Node::Disconnected, Step::StopListening) => {
                (state.answer, state.node) = (None, Node::Recovers)
            }
            // A revocation waits for the records so far.
            (Node::Recovers, Step::Recover) if !state.is_ahead() => {
                let ticket = state.own()?;
                ticket.is_revoked = ticket.term == term && !self.lacks(Omission::Revocation);
                let has_job = ticket.is_logged;
                state.end(has_job);
            }
            (Node::GivesBack, Step::GiveBack) => {
                state.queued += u8::from(!self.lacks(Omission::GiveBack));
                state.node = Node::Done;
            }
            _ => return None,
        }
        Some(())
    }
}

impl Model for Waiters {
    type State = State;
    type Action = Step;

    fn init_states(&self) -> Vec<State> {
        vec![State { queued: 1, ..State::default() }]
    }

    fn actions(&self, _: &State, actions: &mut Vec<Step>) {
        use Step::{Break, Cancel, CancelArrives, Delegate, Elect, End, GiveBack, Hear};
        use Step::{OtherClientPops, Recover, Resume, StopListening};
        for nth in 0..TICKETS {
            actions.extend([Step::Arrive(nth), Step::Serve(nth), Step::Commit(nth)]);
        }
        actions.extend([
            Delegate,
            Elect,
            OtherClientPops,
            End(Client::TimedOut),
            End(Client::Gone),
        ]);
        actions.extend([
            Cancel,
            CancelArrives,
            Break,
            Resume,
            Hear,
            StopListening,
            Recover,
            GiveBack,
        ]);
    }

    fn next_state(&self, last: &State, step: Step) -> Option<State> {
        let mut state = *last;
        self.at_leader(&mut state, step).or_else(|| self.at_node(&mut state, step))?;
        Some(state)
    }

    fn properties(&self) -> Vec<Property<Self>> {
        vec![
            Property::always(ONCE, |_, state: &State| state.queued + state.taken <= 1),
            Property::always(KEPT, |_, state: &State| {
                !matches!(state.node, Node::Idle | Node::Done) || state.queued + state.taken > 0
            }),
            Property::sometimes("a job is given back after an election", |_, state: &State| {
                state.node == Node::GivesBack && state.tickets[0].is_logged && state.term == 1
            }),
            Property::sometimes("a second ticket is served", |_, state: &State| {
                state.tickets[1].is_logged && state.taken == 1
            }),
        ]
    }
}

#[test]
fn a_waiter_is_served_or_cancelled_and_the_job_is_kept() {
    assert_holds("waiters", Waiters(None));
}

#[test]
fn every_rule_for_waiters_is_needed() {
    use Omission::{Commit, GiveBack, LeaderDecides, ReplyInLog, Revocation, Term, UnknownTicket};
    for (omission, property) in [
        (LeaderDecides, KEPT),
        (Commit, ONCE),
        (ReplyInLog, KEPT),
        (Revocation, KEPT),
        (Term, KEPT),
        (UnknownTicket, KEPT),
        (GiveBack, KEPT),
    ] {
        assert_refuted(&format!("waiters without {omission:?}"), Waiters(Some(omission)), property);
    }
}
