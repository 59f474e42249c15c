//! A model of one job under `redeliver-keys`, from its pop until it is confirmed or put back.
//!
//! Raft is taken for granted, so each step of the leader is committed. The worker is Celery's kind: it has the job only
//! once it has recorded it on another connection, or Symfony's, which does that with its next command. The node may crash
//! or be cut off at any step, and so may the member at which the worker records. The client may leave before it has the
//! reply, or once it has recorded the job, and that member may be stopped then. The leader's timer is slower than a healthy
//! node, and otherwise fires at any time.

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
    /// Time confirms a job while another member is silent.
    SilenceCheck,
    /// A close confirms a job although another member has failed.
    FailureCheck,
    /// A member that stops does not say so first.
    StopNotice,
    /// The next command confirms a job as soon as it arrives.
    Answer,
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
    /// The next command has arrived.
    Followed,
    Closed,
    Presumed,
    Confirmed,
    Failed,
    Over,
}

/// The member at which the worker records its job.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Default)]
enum Other {
    #[default]
    Running,
    Stopped,
    Failed,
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
    other: Other,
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
    Answer,
    Wait,
    Leave,
    StopOther,
    FailOther,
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
        let steps = [
            Pop,
            Write,
            Arrive,
            Record,
            NextCommand,
            Answer,
            Wait,
            Leave,
            StopOther,
            FailOther,
            Report,
            TimeOut,
            Cut,
            Crash,
        ];
        actions.extend((0..POPS).flat_map(|nth| steps.map(|step| (nth, step))));
    }

    fn next_state(&self, last: &State, (nth, step): Self::Action) -> Option<State> {
        let omits = |omission| self.0 == Some(omission);
        let mut state = *last;
        let has_other_failed = state.other == Other::Failed;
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
            (Step::Record, Node::Acknowledged) if !*is_cut && !has_other_failed => {
                *is_recorded = true;
                *node
            }
            (Step::NextCommand, Node::Acknowledged) if omits(Omission::Answer) => Node::Confirmed,
            (Step::NextCommand, Node::Acknowledged) => Node::Followed,
            (Step::Answer, Node::Followed) if !*is_cut => {
                *is_recorded = true;
                Node::Confirmed
            }
            (Step::Answer, Node::Followed) => Node::Failed,
            (Step::Wait, Node::Acknowledged) if has_other_failed => {
                omits(Omission::SilenceCheck).then_some(Node::Presumed)?
            }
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
            // A deploy ends the worker, or it gives up its job.
            (Step::Leave, Node::Acknowledged) if *is_recorded || has_other_failed => Node::Closed,
            (Step::StopOther | Step::FailOther, _) if state.other == Other::Running => {
                state.other = if step == Step::StopOther { Other::Stopped } else { Other::Failed };
                *node
            }
            (Step::Report, Node::Closed) if has_other_failed && !omits(Omission::FailureCheck) => {
                Node::Failed
            }
            (Step::Report, Node::Closed)
                if state.other == Other::Stopped && omits(Omission::StopNotice) =>
            {
                Node::Failed
            }
            (Step::Report, Node::Presumed | Node::Closed)
                if *is_cut && !omits(Omission::OutageCheck) =>
            {
                Node::Failed
            }
            (Step::Report, Node::Presumed | Node::Closed | Node::Confirmed) => {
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
                state.other == Other::Failed
                    || state.queued + state.count(|it| it.is_recorded && !it.is_cut) <= 1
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
        (Omission::SilenceCheck, KEPT),
        (Omission::FailureCheck, KEPT),
        (Omission::Answer, KEPT),
        (Omission::StopNotice, NO_REPEAT),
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
