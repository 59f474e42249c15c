//! What the lock of the queues guards: each waiter, and the line of each key.

use std::collections::BTreeMap;
use std::sync::Arc;

use tokio::sync::oneshot;

use crate::line::{Lane, Line, Rank};
use crate::waiter::{Key, Served, Waiter};

/// Why a waiter can neither run nor leave.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Claim {
    /// A thread runs it. If it finds nothing, and has missed a change of another key meanwhile, it runs again.
    Runs { has_missed: bool },
    /// It has its turn, or has run and waits for the commit.
    Held,
}

pub(crate) struct Entry {
    pub(crate) waiter: Arc<Waiter>,
    /// Empty once it has run.
    pub(crate) keys: Vec<Key>,
    pub(crate) lane: Lane,
    pub(crate) rank: Rank,
    /// When its client began to wait, which for a lock may be before this command.
    pub(crate) began_us: i64,
    pub(crate) claim: Option<Claim>,
    pub(crate) reply: oneshot::Sender<Served>,
}

/// Ordered maps, so that a simulation repeats itself.
#[derive(Default)]
pub(crate) struct State {
    pub(crate) by_key: BTreeMap<Key, Line>,
    pub(crate) by_arrival: BTreeMap<u64, Entry>,
    pub(crate) arrivals: u64,
    /// How many of the waiters are clients of other members.
    pub(crate) remote_count: usize,
}

impl State {
    pub(crate) fn arrivals_of(&self, key: &Key, is_wanted: fn(&Lane) -> bool) -> Vec<u64> {
        self.by_key.get(key).map(|line| line.arrivals(is_wanted)).unwrap_or_default()
    }

    pub(crate) fn has_lane(&self, key: &Key, is_wanted: fn(&Lane) -> bool) -> bool {
        self.by_key.get(key).is_some_and(|line| line.lanes().any(is_wanted))
    }
}
