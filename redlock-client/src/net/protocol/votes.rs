//! Records what each node has answered to each attempt, for `attempts` in Node.js.

use std::collections::VecDeque;
use std::sync::{Arc, Mutex};

use crate::base::{NodeCause, locked};

/// A wait without a limit must not fill the memory, so only its latest attempts are kept.
const ATTEMPTS_MAX: usize = 100;

/// The answers to one attempt.
#[derive(Clone)]
pub struct Votes {
    /// Number of grants needed.
    pub quorum: usize,
    /// By node: whether it has granted, or why not. `None` if it has not answered yet.
    pub nodes: Vec<Option<Result<(), NodeCause>>>,
}

pub(crate) type SharedVotes = Arc<Mutex<Votes>>;

/// The attempts of a lock; see [`Lock::record_attempts`](crate::Lock::record_attempts).
#[derive(Clone, Default)]
pub struct Attempts(Arc<Mutex<VecDeque<SharedVotes>>>);

impl Attempts {
    pub(crate) fn begin(&self, nodes: usize, quorum: usize) -> SharedVotes {
        let votes = Arc::new(Mutex::new(Votes { quorum, nodes: vec![None; nodes] }));
        let mut attempts = locked(&self.0);
        if attempts.len() == ATTEMPTS_MAX {
            attempts.pop_front();
        }
        attempts.push_back(Arc::clone(&votes));
        votes
    }

    /// The answers up to now, for the oldest attempt first.
    pub fn votes(&self) -> Vec<Votes> {
        locked(&self.0).iter().map(|votes| locked(votes).clone()).collect()
    }
}
