//! Checks which records a command that changes nothing must wait for. `tenure` checks the rest of the write path, with
//! commands that all use one key.
//!
//! A shard lists the last record of one key, and has one number for the others. Other clients set, delete and flush two
//! keys. One client sends a sequence of two commands. A deposal may lose the uncommitted records in any state, so what
//! that client is told must always follow from the committed ones.

use stateright::{Model, Property};

use crate::search::{assert_holds, assert_refuted};

const KEYS: usize = 2;
const RECORDS_MAX: usize = 4;
const SEQUENCE_LEN: usize = 2;

const TRUE: &str = "a released reply is true if all uncommitted records are lost";
const IN_ORDER: &str = "no reply is released before an earlier one of its sequence";
const EARLY: &str = "a reply is released before an earlier record is committed";

/// A rule that is left out.
#[derive(Debug, Clone, Copy, PartialEq)]
enum Omission {
    /// A look at an absent key waits for nothing.
    AbsentKeys,
    /// A key that leaves the list is forgotten.
    Unlisted,
    /// A flush is noted for no key.
    Flushes,
    /// A command does not wait for what its predecessor waits for.
    Sequence,
}

#[derive(Debug, Clone, Copy, PartialEq, Hash)]
enum Change {
    Set(usize),
    Delete(usize),
    Flush,
}

#[derive(Debug, Clone, Copy, PartialEq)]
enum Step {
    OtherWrites(Change),
    Writes(Change),
    Looks(usize),
    Commit,
}

#[derive(Debug, Clone, PartialEq, Hash)]
struct Reply {
    /// The key, if the command has only looked.
    key: Option<usize>,
    /// The number of records when it had run.
    last: usize,
    awaited: usize,
}

#[derive(Debug, Clone, Default, PartialEq, Hash)]
struct State {
    records: Vec<Change>,
    committed: usize,
    /// A key and its last record.
    listed: (usize, usize),
    unlisted: usize,
    unmarked: usize,
    replies: Vec<Reply>,
}

impl State {
    /// The value of a key after so many records. Each SET writes its own place in the log.
    fn value(&self, key: usize, records: usize) -> Option<usize> {
        let concerning = [Change::Set(key), Change::Delete(key), Change::Flush];
        let last =
            self.records[..records].iter().rposition(|change| concerning.contains(change))?;
        (self.records[last] == Change::Set(key)).then_some(last)
    }

    fn released(&self) -> impl Iterator<Item = &Reply> {
        self.replies.iter().filter(|reply| reply.awaited <= self.committed)
    }
}

struct Design(Option<Omission>);

impl Design {
    fn write(&self, state: &mut State, change: Change) {
        state.records.push(change);
        let number = state.records.len();
        match change {
            Change::Flush if self.0 == Some(Omission::Flushes) => {}
            Change::Flush => state.unmarked = number,
            Change::Set(key) | Change::Delete(key) => {
                if state.listed.0 != key && self.0 != Some(Omission::Unlisted) {
                    state.unlisted = state.listed.1;
                }
                state.listed = (key, number);
            }
        }
    }

    fn look(&self, state: &State, key: usize) -> Reply {
        let last = state.records.len();
        let of_key = match state.listed {
            _ if self.0 == Some(Omission::AbsentKeys) && state.value(key, last).is_none() => 0,
            (listed, record) if listed == key => record,
            _ => state.unlisted,
        };
        let inherited = match state.replies.last() {
            Some(earlier) if self.0 != Some(Omission::Sequence) => earlier.awaited,
            _ => 0,
        };
        Reply { key: Some(key), last, awaited: of_key.max(state.unmarked).max(inherited) }
    }
}

impl Model for Design {
    type State = State;
    type Action = Step;

    fn init_states(&self) -> Vec<State> {
        vec![State::default()]
    }

    fn actions(&self, state: &State, steps: &mut Vec<Step>) {
        let mut changes = Vec::new();
        if state.records.len() < RECORDS_MAX {
            changes.extend((0..KEYS).flat_map(|key| [Change::Set(key), Change::Delete(key)]));
            changes.push(Change::Flush);
        }
        steps.extend(changes.iter().copied().map(Step::OtherWrites));
        if state.replies.len() < SEQUENCE_LEN {
            steps.extend(changes.into_iter().map(Step::Writes).chain((0..KEYS).map(Step::Looks)));
        }
        if state.committed < state.records.len() {
            steps.push(Step::Commit);
        }
    }

    fn next_state(&self, before: &State, step: Step) -> Option<State> {
        let mut state = before.clone();
        match step {
            Step::OtherWrites(change) => self.write(&mut state, change),
            Step::Writes(change) => {
                self.write(&mut state, change);
                let last = state.records.len();
                state.replies.push(Reply { key: None, last, awaited: last });
            }
            Step::Looks(key) => state.replies.push(self.look(before, key)),
            Step::Commit => state.committed += 1,
        }
        Some(state)
    }

    fn properties(&self) -> Vec<Property<Self>> {
        vec![
            Property::always(TRUE, |_, state: &State| {
                state.released().all(|&Reply { key, last, .. }| {
                    let kept = last.min(state.committed);
                    key.is_none_or(|key| state.value(key, last) == state.value(key, kept))
                })
            }),
            Property::always(IN_ORDER, |_, state: &State| {
                state.replies.is_sorted_by_key(|reply| reply.awaited > state.committed)
            }),
            Property::sometimes(EARLY, |_, state: &State| {
                state.released().any(|reply| reply.last > state.committed)
            }),
        ]
    }
}

#[test]
fn what_changes_nothing_needs_only_the_records_of_its_keys() {
    assert_holds("replies without a change", Design(None));
}

#[test]
fn every_rule_of_the_wait_is_needed() {
    for (omission, property) in [
        (Omission::AbsentKeys, TRUE),
        (Omission::Unlisted, TRUE),
        (Omission::Flushes, TRUE),
        (Omission::Sequence, IN_ORDER),
    ] {
        assert_refuted(&format!("without {omission:?}"), Design(Some(omission)), property);
    }
}
