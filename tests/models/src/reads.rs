//! A model of one read, with and without a lease, while leaders are elected, commit a write, and meet one [`Event`].
//!
//! Three nodes vote, and a fourth learns. So a leader and one other voter are a majority. Raft's log is taken for
//! granted: a new leader has all that is committed, but knows how much that is only once its first entry is. A
//! deposed leader never notices it. Time passes in ticks, and the clocks of leaders may miss one.

use stateright::{Model, Property};

use crate::search::{assert_holds, assert_refuted};

const NODES: usize = 4;
const FRESH: &str = "a read sees what was committed before it arrived";
const PROMISE_TICKS: u8 = 2;
const LEASE_TICKS: u8 = 1;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Omission {
    /// A vote from before the read arrived confirms it.
    LateVote,
    /// Only the term of a follower's vote is compared.
    VotedNode,
    /// The leader does not look at its own vote.
    OwnVote,
    /// A learner's vote counts.
    Voters,
    /// The vote of a node with an older copy of its directory counts.
    Doubt,
    /// The leader answers before its first entry is committed.
    FirstEntry,
    /// The leader answers with what it has applied.
    CommitIndex,
    /// A voter votes in spite of its promise.
    Promise,
    /// A voter stands in spite of its promise.
    NoCandidacy,
    /// A voter promises between its look at the promise and its vote.
    OneLock,
    /// A voter promises although it has voted for a later leader.
    PromiseToOwnLeader,
    /// The lease counts from the acknowledgement.
    FromSending,
    /// The lease is as long as the promise.
    Margin,
    /// A process votes as soon as it has started.
    StartDelay,
    /// A leader keeps its lease when it votes.
    GiveUpToVote,
    /// A leader keeps its lease when it hands over.
    GiveUpToTransfer,
    /// The promise of a former voter counts.
    CurrentVoters,
    /// The clock is read before the read has arrived.
    LateClock,
    /// The clock stands still while the machine is suspended.
    BootClock,
    /// LOCK.CHECK relies on the lease.
    MajorityForChecks,
    /// The answer to a heartbeat, which promises nothing, renews the lease.
    OnlyPulses,
}

/// What may happen once, besides elections and the write.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Event {
    Nothing,
    Restart,
    Rollback,
    Transfer,
    /// Node 3 takes the place of node 1 among the voters.
    Change,
    /// The clocks of leaders stop, and the read is LOCK.CHECK.
    StoppedClock,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Mode {
    Default,
    Lease,
}

#[derive(Debug, Clone, Copy)]
struct Reads {
    mode: Mode,
    event: Event,
    omission: Option<Omission>,
}

/// A term and a node. A later one outranks an earlier one, also within a term.
type Vote = (u8, u8);

#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Default)]
struct Leadership {
    vote: Vote,
    has_first_entry: bool,
    /// Whether it knows that the write is committed, and whether it has applied it.
    has_committed: bool,
    has_applied: bool,
    is_given_up: bool,
    /// The voter that has promised, and the ticks that are left.
    lease: Option<(u8, u8)>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Default)]
struct Node {
    vote: Vote,
    is_candidate: bool,
    leadership: Option<Leadership>,
    /// The ticks that are left of its promise, and whether a transfer by node 0 may end it.
    promise: (u8, bool),
    /// Whether it has found that no promise holds it back, and has not voted yet.
    has_looked: bool,
    is_in_doubt: bool,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
struct Pulse {
    leader: Vote,
    ticks_left: u8,
    promised_by: Option<u8>,
}

/// Why a leader may think that it leads.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
enum Evidence {
    /// A follower's question, or its answer to a heartbeat.
    Vote(u8, Vote),
    /// This leader has found its lease valid.
    Lease(Vote),
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Default)]
enum Read {
    #[default]
    Unsent,
    Waiting {
        needs_write: bool,
    },
    Stale,
    Fresh {
        by_lease: bool,
        by_successor: bool,
    },
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Default)]
struct State {
    nodes: [Node; NODES],
    candidacies: u8,
    is_written: bool,
    has_had_event: bool,
    has_missed_tick: bool,
    pulse: Option<Pulse>,
    evidence: Option<Evidence>,
    read: Read,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Step {
    Stand,
    LookAtPromise,
    VoteFor(usize),
    /// This leader commits its next entry with that follower.
    Commit(usize),
    Apply,
    SendPulse,
    Promise,
    HearPromise,
    Tick,
    /// A tick that the clocks of leaders miss.
    SlowTick,
    Event,
    HearTransfer,
    Arrive,
    TellVote,
    LookAtLease,
    Answer,
}

impl Reads {
    fn lacks(&self, part: Omission) -> bool {
        self.omission == Some(part)
    }

    fn has_had(&self, state: &State, event: Event) -> bool {
        self.event == event && state.has_had_event
    }

    fn is_voter(&self, state: &State, at: usize) -> bool {
        at != if self.has_had(state, Event::Change) { 1 } else { 3 }
    }

    fn elect(&self, state: &mut State, at: usize, step: Step) -> Option<()> {
        (self.is_voter(state, at) && !state.nodes[at].is_in_doubt).then_some(())?;
        let is_free = state.nodes[at].promise.0 == 0;
        // Clocks multiply the states.
        let candidacies_max =
            if self.mode == Mode::Lease && self.event != Event::Transfer { 1 } else { 2 };
        match step {
            Step::Stand if state.candidacies < candidacies_max => {
                state.candidacies += 1;
                let node = &mut state.nodes[at];
                (node.vote, node.is_candidate) = ((node.vote.0 + 1, at as u8), true);
            }
            Step::LookAtPromise if is_free && self.lacks(Omission::OneLock) => {
                state.nodes[at].has_looked = true;
                return Some(());
            }
            Step::VoteFor(other) => {
                let (voter, candidate) = (state.nodes[at], state.nodes[other]);
                let may_vote = is_free || voter.has_looked || self.lacks(Omission::Promise);
                let may_ask = candidate.promise.0 == 0 || self.lacks(Omission::NoCandidacy);
                let is_standing = candidate.is_candidate && self.is_voter(state, other);
                (is_standing && voter.vote < candidate.vote && may_vote && may_ask).then_some(())?;
                (state.nodes[at].vote, state.nodes[at].is_candidate) = (candidate.vote, false);
                let leadership = Some(Leadership { vote: candidate.vote, ..Leadership::default() });
                state.nodes[other] = Node { is_candidate: false, leadership, ..candidate };
            }
            _ => return None,
        }
        if let Some(own) = &mut state.nodes[at].leadership
            && self.mode == Mode::Lease
            && !self.lacks(Omission::GiveUpToVote)
        {
            (own.is_given_up, own.lease) = (true, None);
        }
        Some(())
    }

    fn commit(&self, state: &mut State, at: usize, other: usize) -> Option<()> {
        let (mut own, follower) = (state.nodes[at].leadership?, state.nodes[other]);
        let follows =
            self.is_voter(state, other) && !follower.is_in_doubt && follower.vote <= own.vote;
        (at != other && follows && state.nodes[at].vote == own.vote).then_some(())?;
        state.nodes[other] = Node { vote: own.vote, is_candidate: false, ..follower };
        state.is_written |= own.has_first_entry;
        (own.has_first_entry, own.has_committed) = (true, state.is_written);
        // The wait for the state machine is the same in both modes, so only one has it.
        own.has_applied |= self.mode == Mode::Lease && own.has_committed;
        state.nodes[at].leadership = Some(own);
        Some(())
    }

    fn renew(&self, state: &mut State, at: usize, step: Step) -> Option<()> {
        (self.mode == Mode::Lease).then_some(())?;
        let ticks = if self.lacks(Omission::Margin) { PROMISE_TICKS } else { LEASE_TICKS };
        let may_promise = self.is_voter(state, at);
        let node = &mut state.nodes[at];
        match (step, &mut state.pulse) {
            (Step::SendPulse, pulse) => {
                let leader = node.leadership.filter(|own| !own.is_given_up)?.vote;
                *pulse = Some(Pulse { leader, ticks_left: ticks, promised_by: None });
            }
            (Step::Promise, Some(pulse)) if may_promise && usize::from(pulse.leader.1) != at => {
                let follows = node.vote == pulse.leader || self.lacks(Omission::PromiseToOwnLeader);
                (follows && !node.is_in_doubt && pulse.promised_by.is_none()).then_some(())?;
                if !self.lacks(Omission::OnlyPulses) {
                    node.promise = (PROMISE_TICKS, pulse.leader == (1, 0));
                }
                pulse.promised_by = Some(at as u8);
            }
            (Step::HearPromise, pulse) => {
                let Pulse { leader, ticks_left, promised_by } = pulse.take()?;
                let own = node.leadership.as_mut().filter(|own| own.vote == leader)?;
                let left = if self.lacks(Omission::FromSending) { ticks } else { ticks_left };
                own.lease = (left > 0).then_some((promised_by?, left));
            }
            _ => return None,
        }
        Some(())
    }

    fn tick(&self, state: &mut State, step: Step) -> Option<()> {
        (self.mode == Mode::Lease).then_some(())?;
        state.nodes.iter_mut().for_each(|node| {
            let (left, is_to_first) = node.promise;
            node.promise = (left.saturating_sub(1), is_to_first && left > 1);
        });
        if step == Step::SlowTick {
            let stops = self.event == Event::StoppedClock || self.lacks(Omission::BootClock);
            return (stops || !std::mem::replace(&mut state.has_missed_tick, true)).then_some(());
        }
        for own in state.nodes.iter_mut().filter_map(|node| node.leadership.as_mut()) {
            own.lease = own.lease.filter(|(_, left)| *left > 1).map(|(by, left)| (by, left - 1));
        }
        state.pulse.iter_mut().for_each(|of| of.ticks_left = of.ticks_left.saturating_sub(1));
        state.pulse.take_if(|of| of.ticks_left == 0 && !self.lacks(Omission::FromSending));
        Some(())
    }

    fn disturb(&self, state: &mut State, at: usize, first: &State) -> Option<()> {
        (self.is_voter(state, at) && !std::mem::replace(&mut state.has_had_event, true))
            .then_some(())?;
        let is_unopposed = state.candidacies == 0;
        let node = &mut state.nodes[at];
        let waits = self.mode == Mode::Lease && !self.lacks(Omission::StartDelay);
        let promise = (if waits { PROMISE_TICKS } else { 0 }, false);
        match self.event {
            Event::Restart => *node = Node { vote: node.vote, promise, ..Node::default() },
            Event::Rollback => {
                let vote = first.nodes[at].vote;
                *node = Node { vote, promise, is_in_doubt: true, ..Node::default() };
            }
            Event::Transfer if at == 0 => {
                let own = node.leadership.as_mut().filter(|own| own.vote == (1, 0))?;
                own.is_given_up |= !self.lacks(Omission::GiveUpToTransfer);
            }
            Event::Change if at == 0 && is_unopposed => {}
            _ => return None,
        }
        Some(())
    }

    fn read(&self, state: &mut State, at: usize, step: Step) -> Option<()> {
        let (node, has_arrived) = (state.nodes[at], state.read != Read::Unsent);
        match (step, state.read) {
            (Step::Arrive, Read::Unsent) => {
                state.read = Read::Waiting { needs_write: state.is_written };
            }
            (Step::TellVote, _) if has_arrived || self.lacks(Omission::LateVote) => {
                (!node.is_in_doubt || self.lacks(Omission::Doubt)).then_some(())?;
                state.evidence = Some(Evidence::Vote(at as u8, node.vote));
            }
            (Step::LookAtLease, _) if has_arrived || self.lacks(Omission::LateClock) => {
                let own = node.leadership.filter(|own| !own.is_given_up)?;
                let counts = self.is_voter(state, own.lease?.0.into())
                    || self.lacks(Omission::CurrentVoters);
                let may_rely =
                    self.event != Event::StoppedClock || self.lacks(Omission::MajorityForChecks);
                (counts && may_rely).then_some(())?;
                state.evidence = Some(Evidence::Lease(own.vote));
            }
            (Step::Answer, Read::Waiting { needs_write }) => {
                let (own, evidence) = (node.leadership?, state.evidence?);
                let is_confirmed = match evidence {
                    Evidence::Lease(leader) => leader == own.vote,
                    Evidence::Vote(from, vote) => {
                        usize::from(from) != at
                            && (self.is_voter(state, from.into()) || self.lacks(Omission::Voters))
                            && (node.vote == own.vote || self.lacks(Omission::OwnVote))
                            && (vote == own.vote
                                || vote.0 == own.vote.0 && self.lacks(Omission::VotedNode))
                    }
                };
                let is_ready = (own.has_first_entry || self.lacks(Omission::FirstEntry))
                    && (own.has_applied == own.has_committed || self.lacks(Omission::CommitIndex));
                (is_confirmed && is_ready).then_some(())?;
                let by_lease = matches!(evidence, Evidence::Lease(_));
                let read = match needs_write && !own.has_applied {
                    true => Read::Stale,
                    false => Read::Fresh { by_lease, by_successor: needs_write && at != 0 },
                };
                // Nothing that follows matters.
                *state = State { read, ..State::default() };
            }
            _ => return None,
        }
        Some(())
    }
}

/// Node 0 leads. Node 2 has not heard of it, and may stand in the same term.
fn first_state() -> State {
    let mut state = State::default();
    [0, 1, 3].into_iter().for_each(|at| state.nodes[at].vote = (1, 0));
    let leadership = Leadership { vote: (1, 0), has_first_entry: true, ..Leadership::default() };
    state.nodes[0].leadership = Some(leadership);
    state
}

impl Model for Reads {
    type State = State;
    type Action = (usize, Step);

    fn init_states(&self) -> Vec<State> {
        vec![first_state()]
    }

    fn actions(&self, state: &State, actions: &mut Vec<Self::Action>) {
        use Step::*;
        if matches!(state.read, Read::Stale | Read::Fresh { .. }) {
            return;
        }
        // The later a read arrives, the more it must see. So it comes after all elections and renewals.
        let mut steps = vec![Apply, LookAtLease, Answer];
        if self.mode == Mode::Default || self.event == self::Event::StoppedClock {
            steps.push(TellVote);
        }
        if self.mode == Mode::Default || state.read == Read::Unsent {
            steps.extend((0..NODES).map(Commit).chain([Event]));
        }
        if state.read == Read::Unsent {
            steps.extend([Stand, LookAtPromise, SendPulse, Promise, HearPromise, HearTransfer]);
            steps.extend((0..NODES).map(VoteFor));
            actions.extend([Tick, SlowTick, Arrive].map(|step| (0, step)));
        }
        actions.extend(steps.into_iter().flat_map(|step| (0..NODES).map(move |at| (at, step))));
    }

    fn next_state(&self, last: &State, (at, step): Self::Action) -> Option<State> {
        let mut state = *last;
        match step {
            Step::Stand | Step::LookAtPromise | Step::VoteFor(_) => {
                self.elect(&mut state, at, step)?
            }
            Step::Commit(other) => self.commit(&mut state, at, other)?,
            Step::Apply => {
                let own = state.nodes[at].leadership.as_mut()?;
                own.has_applied = own.has_committed;
            }
            Step::SendPulse | Step::Promise | Step::HearPromise => {
                self.renew(&mut state, at, step)?
            }
            Step::Tick | Step::SlowTick => self.tick(&mut state, step)?,
            Step::Event => self.disturb(&mut state, at, &first_state())?,
            Step::HearTransfer => {
                (self.has_had(last, Event::Transfer) && last.nodes[at].promise.1).then_some(())?;
                state.nodes[at].promise = (0, false);
            }
            Step::Arrive | Step::TellVote | Step::LookAtLease | Step::Answer => {
                self.read(&mut state, at, step)?;
            }
        }
        Some(state)
    }

    fn properties(&self) -> Vec<Property<Self>> {
        vec![
            Property::always(FRESH, |_, state: &State| state.read != Read::Stale),
            Property::sometimes(
                "a later leader answers with the write",
                |model: &Self, state: &State| {
                    let by_lease = model.mode == Mode::Lease && model.event != Event::StoppedClock;
                    state.read == Read::Fresh { by_lease, by_successor: true }
                },
            ),
        ]
    }
}

#[test]
fn no_read_is_stale_without_a_lease() {
    // Without promises, a transfer is an election like any other.
    for event in [Event::Restart, Event::Rollback, Event::Change] {
        let model = Reads { mode: Mode::Default, event, omission: None };
        assert_holds(&format!("reads over a {event:?}"), model);
    }
}

#[test]
fn no_read_is_stale_with_a_lease() {
    use Event::{Change, Restart, Rollback, StoppedClock, Transfer};
    for event in [Restart, Rollback, Transfer, Change, StoppedClock] {
        let model = Reads { mode: Mode::Lease, event, omission: None };
        assert_holds(&format!("lease reads over a {event:?}"), model);
    }
}

#[test]
fn every_rule_of_reads_is_needed() {
    use Event::{Change, Nothing, Restart, Rollback, StoppedClock, Transfer};
    use Omission::*;
    let by_default = [
        (LateVote, Nothing),
        (VotedNode, Nothing),
        (OwnVote, Nothing),
        (Voters, Change),
        (Doubt, Rollback),
        (FirstEntry, Nothing),
        (CommitIndex, Nothing),
    ];
    let by_lease = [
        (Promise, Nothing),
        (NoCandidacy, Nothing),
        (OneLock, Nothing),
        (PromiseToOwnLeader, Nothing),
        (FromSending, Nothing),
        (Margin, Nothing),
        (StartDelay, Restart),
        (GiveUpToVote, Nothing),
        (GiveUpToTransfer, Transfer),
        (CurrentVoters, Change),
        (LateClock, Nothing),
        (BootClock, Nothing),
        (MajorityForChecks, StoppedClock),
        (OnlyPulses, Nothing),
    ];
    let by_default = by_default.into_iter().map(|case| (Mode::Default, case));
    for (mode, (omission, event)) in by_default.chain(by_lease.map(|case| (Mode::Lease, case))) {
        let model = Reads { mode, event, omission: Some(omission) };
        assert_refuted(&format!("reads without {omission:?}"), model, FRESH);
    }
}
