//! Counts the keys that clients wait for, so that INFO need not look at every waiter.

use std::collections::BTreeMap;
use std::collections::btree_map::Entry;

use holdfast_engine::command::Flags;
use parking_lot::Mutex;

use crate::waiter::{BlockingCommand, Key};

/// How many keys have waiters.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct AwaitedKeys {
    /// All of them.
    pub all: usize,
    /// Those with a waiter that is also served when the key is deleted.
    pub on_deletion: usize,
}

/// The number of waiters of each key.
#[derive(Default)]
struct Waiters(BTreeMap<Key, usize>);

impl Waiters {
    fn add(&mut self, key: Key) {
        *self.0.entry(key).or_default() += 1;
    }

    fn remove(&mut self, key: Key) {
        let Entry::Occupied(mut count) = self.0.entry(key) else {
            unreachable!("Invariant: a waiter leaves only the keys that it has waited for")
        };
        *count.get_mut() -= 1;
        if *count.get() == 0 {
            count.remove();
        }
    }
}

#[derive(Default)]
struct State {
    all: Waiters,
    on_deletion: Waiters,
}

/// The keys of the waiters in this node's queues, and of this node's clients that wait at a leader.
#[derive(Default)]
pub(crate) struct Awaited(Mutex<State>);

impl Awaited {
    pub(crate) fn add(&self, command: &BlockingCommand) {
        self.change(command, Waiters::add);
    }

    pub(crate) fn remove(&self, command: &BlockingCommand) {
        self.change(command, Waiters::remove);
    }

    fn change(&self, command: &BlockingCommand, change: fn(&mut Waiters, Key)) {
        let keys = command.keys();
        let mut state = self.0.lock();
        for key in keys {
            if command.row.flags.has(Flags::ENDS_WITH_KEY) {
                change(&mut state.on_deletion, key.clone());
            }
            change(&mut state.all, key);
        }
    }

    pub(crate) fn keys(&self) -> AwaitedKeys {
        let state = self.0.lock();
        AwaitedKeys { all: state.all.0.len(), on_deletion: state.on_deletion.0.len() }
    }
}
