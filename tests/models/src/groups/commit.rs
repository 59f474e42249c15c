//! A model of two-phase commit. Two transactions each change one key in `G` groups that prepare,
//! and one in the coordinator, whose single entry runs its part and decides.
//!
//! A group is the state machine of its log, so a crash or an election does not change it. Each
//! message may arrive at any later time, or never. Decisions and questions may arrive repeatedly;
//! tickets let a prepare run once. The driver, which is the client's node, may crash between any two
//! steps and never comes back. A prepared group may lose its patience at any time.
//!
//! Two transactions are enough for a deadlock and for groups that disagree about the order.

use stateright::{Model, Property};

pub(crate) const ATOMIC: &str = "a transaction takes effect in all groups or in none";
pub(crate) const ONCE: &str = "a transaction takes effect once";
pub(crate) const ONE_ORDER: &str = "all groups have one order, and it is that of real time";
pub(crate) const TRUTHFUL: &str = "the reply says whether the transaction takes effect";
pub(crate) const NO_CIRCLE: &str = "no two transactions wait for each other";
pub(crate) const LOCKS_END: &str = "no key stays locked for good";

/// A part of the protocol that can be left out, and what happens then.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Omission {
    /// The driver sends the prepares in any order.
    OrderedPrepares,
    /// The driver asks for the decision once the first group has prepared.
    AllVotes,
    /// The driver tells the groups to commit before the coordinator's log has decided.
    LoggedDecision,
    /// A prepared key is not locked.
    LockUntilDecision,
    /// The client has its reply when all groups have prepared.
    ReplyAfterDecision,
    /// A prepared group only waits for the driver.
    Question,
    /// A question without a decision does not end the coordinator's epoch.
    Epoch,
    /// The coordinator forgets a decision while groups are prepared.
    KeptDecision,
    /// A prepare may run twice.
    Tickets,
    /// A driver that has lost the coordinator's answer trusts the answer to a question.
    UnknownOutcome,
}

/// The parameters of the model.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Commit<const G: usize> {
    /// The part that is left out, if any.
    pub(crate) omission: Option<Omission>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
enum Driver {
    Idle,
    Working,
    /// It has told the client of success.
    Succeeded,
    /// It has told the client that nothing was done.
    Failed,
    /// It has crashed, or has answered that the outcome is unknown.
    Gone,
}

/// How far a transaction is in one group.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
enum Stage {
    Unsent,
    Sent,
    /// A condition such as WATCH did not hold, or the epoch was over.
    Refused,
    Prepared,
    Applied,
    Aborted,
}

/// A transaction's part in one group.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
struct Part {
    stage: Stage,
    /// Whether the key showed the other transaction's effect when it was read.
    saw_other: bool,
    /// How often the transaction took effect here.
    effects: u8,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
struct Transaction<const G: usize> {
    driver: Driver,
    epoch: u8,
    /// Whether the client of the other transaction had its reply before this one began.
    follows_other: bool,
    parts: [Part; G],
    coordinator: Part,
    /// Whether the coordinator has the decision to commit.
    is_kept: bool,
    /// Whether messages that abort it may be on their way.
    is_given_up: bool,
}

/// The state of both transactions, and the coordinator's epoch.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub(crate) struct State<const G: usize> {
    both: [Transaction<G>; 2],
    epoch: u8,
}

/// A step of one transaction. The numbers are groups.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Step {
    Begin,
    SendPrepare(usize),
    Prepare(usize),
    RefusePrepare(usize),
    SendDecide,
    Decide,
    RefuseDecide,
    /// A question finds no decision.
    AskInVain,
    Apply(usize),
    Abort(usize),
    Forget,
    ReplySuccess,
    ReplyFailure,
    Crash,
}

impl Part {
    fn has_voted(&self) -> bool {
        matches!(self.stage, Stage::Prepared | Stage::Applied | Stage::Aborted)
    }
}

impl<const G: usize> Transaction<G> {
    fn all_parts(&self) -> impl Iterator<Item = &Part> {
        self.parts.iter().chain([&self.coordinator])
    }

    fn is_anywhere(&self, stage: Stage) -> bool {
        self.all_parts().any(|part| part.stage == stage)
    }

    fn is_undone(&self) -> bool {
        self.is_anywhere(Stage::Refused) || self.is_anywhere(Stage::Aborted)
    }

    fn is_done(&self) -> bool {
        self.all_parts().all(|part| part.stage == Stage::Applied)
    }

    fn is_committed(&self) -> bool {
        self.coordinator.stage == Stage::Applied
    }

    fn waits_for(&self, other: &Self) -> bool {
        let mut parts = self.parts.iter().zip(&other.parts);
        parts.any(|(own, other)| own.stage == Stage::Sent && other.stage == Stage::Prepared)
    }
}

impl<const G: usize> Commit<G> {
    fn lacks(&self, omission: Omission) -> bool {
        self.omission == Some(omission)
    }

    fn is_possible(&self, state: &State<G>, of: usize, step: Step) -> bool {
        let (own, other) = (&state.both[of], &state.both[1 - of]);
        let (works, decide) = (own.driver == Driver::Working, own.coordinator.stage);
        let have_voted = |count: usize| own.parts[..count].iter().all(Part::has_voted);
        match step {
            Step::Begin => own.driver == Driver::Idle,
            Step::SendPrepare(group) => {
                works
                    && own.parts[group].stage == Stage::Unsent
                    && (have_voted(group) || self.lacks(Omission::OrderedPrepares))
            }
            Step::Prepare(group) => {
                let Part { stage, effects, .. } = own.parts[group];
                let is_repeated =
                    self.lacks(Omission::Tickets) && stage == Stage::Applied && effects == 1;
                let is_free = other.parts[group].stage != Stage::Prepared
                    || self.lacks(Omission::LockUntilDecision);
                (stage == Stage::Sent || is_repeated) && is_free
            }
            Step::RefusePrepare(group) => own.parts[group].stage == Stage::Sent,
            Step::SendDecide => {
                works
                    && decide == Stage::Unsent
                    && have_voted(if self.lacks(Omission::AllVotes) { 1 } else { G })
            }
            Step::Decide => decide == Stage::Sent && own.epoch >= state.epoch,
            Step::RefuseDecide => decide == Stage::Sent,
            Step::AskInVain => {
                own.parts.iter().any(Part::has_voted)
                    && !own.is_kept
                    && !self.lacks(Omission::Question)
            }
            Step::Apply(group) => {
                own.parts[group].stage == Stage::Prepared
                    && (own.is_committed()
                        || self.lacks(Omission::LoggedDecision) && decide != Stage::Unsent)
            }
            Step::Abort(group) => own.parts[group].stage == Stage::Prepared && own.is_given_up,
            Step::Forget => {
                own.is_kept
                    && (!own.is_anywhere(Stage::Prepared) || self.lacks(Omission::KeptDecision))
            }
            Step::ReplySuccess => {
                works
                    && (own.is_committed()
                        || self.lacks(Omission::ReplyAfterDecision) && have_voted(G))
            }
            Step::ReplyFailure => {
                works
                    && (matches!(decide, Stage::Unsent | Stage::Refused)
                        || self.lacks(Omission::UnknownOutcome) && own.is_given_up)
            }
            Step::Crash => works,
        }
    }
}

impl<const G: usize> Model for Commit<G> {
    type State = State<G>;
    /// Which transaction takes which step.
    type Action = (usize, Step);

    fn init_states(&self) -> Vec<State<G>> {
        let part = Part { stage: Stage::Unsent, saw_other: false, effects: 0 };
        let one = Transaction {
            driver: Driver::Idle,
            epoch: 0,
            follows_other: false,
            parts: [part; G],
            coordinator: part,
            is_kept: false,
            is_given_up: false,
        };
        vec![State { both: [one; 2], epoch: 0 }]
    }

    fn actions(&self, state: &State<G>, actions: &mut Vec<(usize, Step)>) {
        use Step::*;
        let in_groups = (0..G).flat_map(|group| {
            [SendPrepare, Prepare, RefusePrepare, Apply, Abort].map(|step| step(group))
        });
        let of_driver = [Begin, SendDecide, ReplySuccess, ReplyFailure, Crash];
        let steps = in_groups.chain(of_driver).chain([Decide, RefuseDecide, AskInVain, Forget]);
        let all = steps.flat_map(|step| [(0, step), (1, step)]);
        actions.extend(all.filter(|(of, step)| self.is_possible(state, *of, *step)));
    }

    fn next_state(&self, last: &State<G>, (of, step): (usize, Step)) -> Option<State<G>> {
        let mut state = *last;
        let (own, other) = (&mut state.both[of], &last.both[1 - of]);
        match step {
            Step::Begin => {
                (own.driver, own.epoch) = (Driver::Working, last.epoch);
                own.follows_other = other.driver == Driver::Succeeded;
            }
            Step::SendPrepare(group) => own.parts[group].stage = Stage::Sent,
            Step::Prepare(group) => {
                own.parts[group].stage = Stage::Prepared;
                own.parts[group].saw_other = other.parts[group].effects > 0;
            }
            Step::RefusePrepare(group) => own.parts[group].stage = Stage::Refused,
            Step::SendDecide => own.coordinator.stage = Stage::Sent,
            Step::Decide => {
                own.coordinator =
                    Part { stage: Stage::Applied, saw_other: other.is_committed(), effects: 1 };
                own.is_kept = true;
            }
            Step::RefuseDecide => own.coordinator.stage = Stage::Refused,
            Step::AskInVain => {
                own.is_given_up = true;
                if !self.lacks(Omission::Epoch) {
                    state.epoch = last.epoch.max(own.epoch + 1);
                }
            }
            Step::Apply(group) => {
                own.parts[group].stage = Stage::Applied;
                own.parts[group].effects += 1;
            }
            Step::Abort(group) => own.parts[group].stage = Stage::Aborted,
            Step::Forget => own.is_kept = false,
            Step::ReplySuccess => own.driver = Driver::Succeeded,
            Step::ReplyFailure => (own.driver, own.is_given_up) = (Driver::Failed, true),
            Step::Crash => own.driver = Driver::Gone,
        }
        (state != *last).then_some(state)
    }

    fn properties(&self) -> Vec<Property<Self>> {
        vec![
            Property::always(ATOMIC, |_, state: &State<G>| {
                state.both.iter().all(|of| !(of.is_anywhere(Stage::Applied) && of.is_undone()))
            }),
            Property::always(ONCE, |_, state: &State<G>| {
                state.both.iter().flat_map(|of| &of.parts).all(|part| part.effects <= 1)
            }),
            Property::always(ONE_ORDER, |_, state: &State<G>| {
                let agrees = |of: &Transaction<G>| {
                    let is_second = of.coordinator.saw_other;
                    of.parts.iter().all(|part| part.saw_other == is_second)
                        && (is_second || !of.follows_other)
                };
                state.both.iter().filter(|of| of.is_committed()).all(agrees)
            }),
            Property::always(TRUTHFUL, |_, state: &State<G>| {
                state.both.iter().all(|of| match of.driver {
                    Driver::Succeeded => !of.is_undone(),
                    Driver::Failed => !of.is_anywhere(Stage::Applied),
                    Driver::Idle | Driver::Working | Driver::Gone => true,
                })
            }),
            Property::always(NO_CIRCLE, |_, State { both: [a, b], .. }: &State<G>| {
                !(a.waits_for(b) && b.waits_for(a))
            }),
            // A crash is always possible. Where no step is, all drivers are gone.
            Property::always(LOCKS_END, |model: &Self, state: &State<G>| {
                !state.both.iter().any(|of| of.is_anywhere(Stage::Prepared))
                    || !model.next_states(state).is_empty()
            }),
            // Without these, a model that never gets so far would hold, too.
            Property::sometimes("both transactions commit", |_, state: &State<G>| {
                state.both.iter().all(Transaction::is_done)
            }),
            Property::sometimes("a transaction outlives its driver", |_, state: &State<G>| {
                state.both.iter().any(|of| of.driver == Driver::Gone && of.is_done())
            }),
        ]
    }
}
