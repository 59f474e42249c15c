//! What a follower has acknowledged, so that it can answer heartbeats without asking openraft.

use parking_lot::{Mutex, MutexGuard};

use crate::types::{LogId, Vote};

#[derive(Debug, Default)]
struct State {
    /// The latest leader, and the last entry that it was told is on disk.
    last: Option<(Vote, Option<LogId>)>,
    /// The latest commit index that openraft was given.
    commit: Option<LogId>,
}

/// The state of one replica.
#[derive(Debug, Default)]
pub struct Acknowledged(Mutex<State>);

impl Acknowledged {
    fn state(&self) -> MutexGuard<'_, State> {
        self.0.lock()
    }

    /// Notes that the leader with this vote is told that the log is on disk up to `last`.
    pub fn note(&self, vote: Vote, last: Option<LogId>) {
        let mut state = self.state();
        if state.last.is_none_or(|(of, known)| (of.leader_id, known) < (vote.leader_id, last)) {
            state.last = Some((vote, last));
        }
    }

    /// Whether that leader was told so about `entry`, which is in its own log.
    pub fn covers(&self, vote: Vote, entry: Option<LogId>) -> bool {
        self.state().last.is_some_and(|(of, known)| of == vote && entry <= known)
    }

    /// Notes a commit index. Returns whether it is later than all before.
    pub fn is_new_commit(&self, commit: Option<LogId>) -> bool {
        let mut state = self.state();
        let is_new = commit > state.commit;
        state.commit = state.commit.max(commit);
        is_new
    }
}
