//! What must hold in every state, and what a search must reach so that this means something.

use stateright::Property;

use super::design::{Design, Scenario};
use super::state::{Admission, CommandId, Data, Entry, Node, Replica, Stage, State};

pub(super) const LINEARIZABLE: &str = "replies are linearizable";
pub(super) const COMMITTED: &str = "replies show only committed data";
pub(super) const ONCE: &str = "a command takes effect at most once, and as its reply says";
pub(super) const NO_LOST_MESSAGE: &str = "no message of a lost record is delivered";
pub(super) const MESSAGES_ONCE: &str = "a node delivers a message at most once";
pub(super) const EQUAL: &str = "nodes that are not ahead hold equal data at equal indexes";
pub(super) const SNAPSHOTS: &str = "snapshots hold only committed data";
pub(super) const NO_RELOAD: &str = "a leader that has handed over does not reload";

pub(super) const ALL_ANSWERED: &str = "all clients are answered, with a write of the last term";
pub(super) const READ_WAITS: &str = "a confirmed command without a record waits for a commit";
pub(super) const TWO_TENURES: &str = "a deposed leader runs ahead beside the next one";
pub(super) const RELOAD: &str = "a deposed leader must reload";
pub(super) const RELOAD_FROM_SNAPSHOT: &str = "a reload begins with a snapshot that holds data";
pub(super) const LATE_ENTRY: &str = "an entry of an earlier tenure is committed";
pub(super) const GAP: &str = "a gap ends the tenure of a leader that is not deposed";
pub(super) const UNKNOWN: &str = "an outcome is unknown";
pub(super) const HANDED_OVER: &str = "a leader hands over after a write";
pub(super) const PREFIX_FOUND: &str = "the log has several replies to a lost batch, but not all";
pub(super) const SPLIT_BATCH: &str = "a batch is completed with the records of two tenures";

type Condition = fn(&Design, &State) -> bool;

const ALWAYS: [(&str, Condition); 8] = [
    (LINEARIZABLE, |_, state| !state.has_wrong_reply),
    (COMMITTED, |design, state| {
        data_at(design, state, state.committed()).starts_with(&state.shown)
    }),
    (ONCE, |design, state| {
        let data = data_at(design, state, state.committed());
        let is_denied = |command: &CommandId| {
            state.clients[usize::from(command.client)].changed_nothing[usize::from(command.index)]
        };
        are_distinct(&data) && !data.iter().any(is_denied)
    }),
    (NO_LOST_MESSAGE, |design, state| {
        // A record is lost if a later term has committed an entry, and the record has not counted.
        let (log, term) = (&state.log[..state.committed()], state.term_at(state.committed()));
        state.nodes.iter().flat_map(|node| node.delivered.iter()).all(|&(command, tenure)| {
            tenure >= term
                || design.replay(log, 0).any(|of| (of.command, of.tenure) == (command, tenure))
        })
    }),
    (MESSAGES_ONCE, |_, state| state.nodes.iter().all(|node| are_distinct(&node.delivered))),
    // Each is compared with the log, so the nodes need not be at one index at the same time.
    (EQUAL, |design, state| {
        state.nodes.iter().all(|node| node.is_ahead() || matches_log(design, state, &node.replica))
    }),
    (SNAPSHOTS, |design, state| {
        state.nodes.iter().all(|node| matches_log(design, state, &node.snapshot))
    }),
    (NO_RELOAD, |_, state| !state.has_reload_after_hand_over),
];

const SOMETIMES: [(&str, Condition); 11] = [
    (ALL_ANSWERED, |design, state| {
        let Scenario { clients, leaders, .. } = design.scenario;
        state.clients[..clients.len()].iter().all(|client| client.stage == Stage::Done)
            && design.replay(&state.log, 0).any(|of| usize::from(of.tenure) == leaders.len())
    }),
    (READ_WAITS, |_, state| {
        state.nodes.iter().any(|node| {
            let confirmed = node.requests.iter().flatten().filter(|request| request.is_confirmed);
            let mut firsts = confirmed.filter_map(|request| request.replies.first());
            firsts.any(|reply| !reply.is_change && reply.needs > node.replica.records)
        })
    }),
    (TWO_TENURES, |_, state| state.nodes.iter().all(|of| of.tenure.is_some() && of.is_ahead())),
    (RELOAD, |_, state| state.nodes.iter().any(|node| node.must_reload)),
    (RELOAD_FROM_SNAPSHOT, |_, state| {
        state.nodes.iter().any(|node| node.must_reload && !node.snapshot.data.is_empty())
    }),
    (LATE_ENTRY, |_, state| {
        let is_late = |entry: &Entry| entry.records.iter().any(|of| of.tenure < entry.term);
        state.log[..state.committed()].iter().any(is_late)
    }),
    (GAP, |design, state| {
        let leader = &state.nodes[design.leader(state.term)];
        leader.opened == state.term && leader.tenure.is_none()
    }),
    (UNKNOWN, |_, state| state.clients.iter().any(|client| client.stage == Stage::Unknown)),
    (HANDED_OVER, |_, state| {
        let has_handed_over =
            |node: &Node| node.tenure.is_some_and(|of| of.admission == Admission::HandedOver);
        state.nodes.iter().any(|node| has_handed_over(node) && node.replica.records > 0)
    }),
    (PREFIX_FOUND, |design, state| {
        state.clients.iter().enumerate().any(|(client, own)| {
            own.stage == Stage::Lost
                && state.term_at(state.nodes[design.home(client)].replica.applied) > own.term
                && (2..design.batch(client).len())
                    .contains(&design.logged_replies(state, client).len())
        })
    }),
    (SPLIT_BATCH, |design, state| {
        design.replay(&state.log, 0).any(|first| {
            let client = first.command.client;
            state.clients[usize::from(client)].stage == Stage::Done
                && design
                    .replay(&state.log, 0)
                    .any(|other| other.command.client == client && other.tenure > first.tenure)
        })
    }),
];

/// All invariants, and the states that this scenario must reach.
pub(super) fn of(scenario: &Scenario) -> Vec<Property<Design>> {
    let always = ALWAYS.into_iter().map(|(name, condition)| Property::always(name, condition));
    let sometimes = scenario.reaches.iter().map(|wanted| {
        let (name, condition) = SOMETIMES.into_iter().find(|(name, _)| name == wanted).unwrap();
        Property::sometimes(name, condition)
    });
    always.chain(sometimes).collect()
}

/// The data of a node that has applied so many entries and has never led.
fn data_at(design: &Design, state: &State, entries: usize) -> Data {
    design.replay(&state.log[..entries], 0).map(|record| record.command).collect()
}

fn matches_log(design: &Design, state: &State, replica: &Replica) -> bool {
    replica.data == data_at(design, state, replica.applied)
        && usize::from(replica.records) == replica.data.len()
}

fn are_distinct<T: PartialEq>(items: &[T]) -> bool {
    items.iter().enumerate().all(|(index, item)| !items[..index].contains(item))
}
