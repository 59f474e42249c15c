//! A model of one job under `redeliver-keys`, from its pop until it is confirmed or put back.
//!
//! Raft is taken for granted, so each step of the leader is committed. The worker is Celery's kind: it has the job only
//! once it has recorded it on another connection. The node may crash or be cut off at any step, and the client may leave
//! before it has the reply. The leader's timer is slower than a healthy node, and otherwise fires at any time.

use stateright::{Model, Property};

use crate::search::{assert_holds, assert_refuted};

const KEPT: &str = "the job is queued, kept, or recorded by a worker";
const NO_REPEAT: &str =
    "without a fault the job is not both queued and recorded, or recorded twice";
const BACK_ONCE: &str = "the job is queued or kept at most once";
/// The job is popped at most this often.
const POPS: usize = 3;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Omission {
    /// The pop and the keeping are not one record.
    Keeping,
    /// The node confirms what only its socket has.
    Acknowledgement,
    /// The node confirms before the worker could record the job.
    RecordingTime,
    /// A node that was cut off still presumes that its worker has recorded the job.
    OutageCheck,
    /// The node does not report pending deliveries.
    Renewal,
    /// The node pushes the job of a client that has left by itself, as for other keys.
    OneWayBack,
}

struct Redelivery(Option<Omission>);

/// A delivery, as its node sees it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Default)]
enum Node {
    #[default]
    Unused,
    HasReply,
    HasWritten,
    Acknowledged,
    Presumed,
    Confirmed,
    Failed,
    Over,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Default)]
struct Delivery {
    node: Node,
    is_kept: bool,
    is_recorded: bool,
    /// A fault has parted the worker from its node, which may come back.
    is_cut: bool,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Default)]
struct State {
    queued: usize,
    deliveries: [Delivery; POPS],
}

impl State {
    fn count(&self, counts: fn(&Delivery) -> bool) -> usize {
        self.deliveries.iter().filter(|delivery| counts(delivery)).count()
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Step {
    Pop,
    Write,
    Arrive,
    Record,
    NextCommand,
    Wait,
    Leave,
    Report,
    TimeOut,
    Cut,
    Crash,
}

impl Model for Redelivery {
    type State = State;
    type Action = (usize, Step);

    fn init_states(&self) -> Vec<State> {
        vec![State { queued: 1, ..State::default() }]
    }

    fn actions(&self, _: &State, actions: &mut Vec<Self::Action>) {
        use Step::*;
        let steps =
            [Pop, Write, Arrive, Record, NextCommand, Wait, Leave, Report, TimeOut, Cut, Crash];
        actions.extend((0..POPS).flat_map(|nth| steps.map(|step| (nth, step))));
    }

    fn next_state(&self, last: &State, (nth, step): Self::Action) -> Option<State> {
        let omits = |omission| self.0 == Some(omission);
        let mut state = *last;
        let Delivery { node, is_kept, is_recorded, is_cut } = &mut state.deliveries[nth];
        *node = match (step, *node) {
            (Step::Pop, Node::Unused) => {
                state.queued = state.queued.checked_sub(1)?;
                *is_kept = !omits(Omission::Keeping);
                Node::HasReply
            }
            (_, Node::Unused) => return None,
            (Step::Write, Node::HasReply) => Node::HasWritten,
            (Step::Arrive, Node::HasWritten) if !*is_cut => Node::Acknowledged,
            (Step::Record, Node::Acknowledged) if !*is_cut => {
                *is_recorded = true;
                *node
            }
            (Step::NextCommand, Node::Acknowledged) if *is_recorded => Node::Confirmed,
            (Step::Wait, Node::HasWritten) if omits(Omission::Acknowledgement) => Node::Presumed,
            // A worker that can record its job does so within the wait.
            (Step::Wait, Node::Acknowledged)
                if *is_recorded || *is_cut || omits(Omission::RecordingTime) =>
            {
                Node::Presumed
            }
            (Step::Leave, Node::HasReply) if omits(Omission::OneWayBack) => {
                state.queued += 1;
                Node::Over
            }
            (Step::Leave, Node::HasReply | Node::HasWritten) => Node::Failed,
            (Step::Report, Node::Presumed) if *is_cut && !omits(Omission::OutageCheck) => {
                Node::Failed
            }
            (Step::Report, Node::Presumed | Node::Confirmed) => {
                *is_kept = false;
                Node::Over
            }
            // The leader lets its timer fire at once.
            (Step::Report, Node::Failed) => Node::Over,
            (Step::TimeOut, _) if *node == Node::Over || *is_cut || omits(Omission::Renewal) => {
                state.queued += usize::from(std::mem::take(is_kept));
                *node
            }
            (Step::Cut | Step::Crash, _) => {
                *is_cut = true;
                if step == Step::Crash { Node::Over } else { *node }
            }
            _ => return None,
        };
        Some(state)
    }

    fn properties(&self) -> Vec<Property<Self>> {
        vec![
            Property::always(KEPT, |_, state: &State| {
                state.queued + state.count(|it| it.is_kept || it.is_recorded) > 0
            }),
            Property::always(NO_REPEAT, |_, state: &State| {
                state.queued + state.count(|it| it.is_recorded && !it.is_cut) <= 1
            }),
            Property::always(BACK_ONCE, |_, state: &State| {
                state.queued + state.count(|it| it.is_kept) <= 1
            }),
            Property::sometimes("a fault repeats the job", |_, state: &State| {
                state.count(|it| it.is_recorded) == POPS
            }),
            Property::sometimes("nothing is left", |_, state: &State| {
                state.queued + state.count(|it| it.is_kept) == 0
            }),
        ]
    }
}

#[test]
fn a_job_is_never_lost_and_only_a_fault_repeats_it() {
    assert_holds("redelivery", Redelivery(None));
}

#[test]
fn every_rule_of_redelivery_is_needed() {
    for (omission, property) in [
        (Omission::Keeping, KEPT),
        (Omission::Acknowledgement, KEPT),
        (Omission::RecordingTime, KEPT),
        (Omission::OutageCheck, KEPT),
        (Omission::Renewal, NO_REPEAT),
        (Omission::OneWayBack, BACK_ONCE),
    ] {
        assert_refuted(
            &format!("redelivery without {omission:?}"),
            Redelivery(Some(omission)),
            property,
        );
    }
}
