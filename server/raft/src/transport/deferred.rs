//! Appends that wait a moment, so that later ones go with them.
//!
//! A request that only announces a commit waits for the next entry, which announces it too. And while
//! small entries follow one another quickly, a follower that the majority has not needed gets several at
//! a time, for one sync. The followers that made the last commit never wait. If one of them stalls, the
//! other takes its place after [`DELAY`].

use std::time::Duration;

use tokio::time::Instant;

use crate::types::{LogId, TypeConfig};
use crate::wire;

type Request = openraft::raft::AppendEntriesRequest<TypeConfig>;

/// How long a request waits. The timer may add as much again.
const DELAY: Duration = Duration::from_millis(1);
/// Entries of more bytes are worth a sync of their own.
const LEN_MAX: usize = 16 << 10;

/// What one stream of appends has not sent yet.
#[derive(Default)]
pub(super) struct Deferred {
    /// The joined requests, and when they must be sent.
    waiting: Option<(Request, Instant)>,
    /// The last entry that the follower has acknowledged in this stream, and the last commit.
    acknowledged: Option<LogId>,
    committed: Option<LogId>,
    /// Whether the others have lately committed without this follower.
    is_spare: bool,
    last_entry_at: Option<Instant>,
}

impl Deferred {
    /// Takes the stream's next request, which continues the one before. Returns what must be sent
    /// now. `is_awaited` says that clients may wait for this follower.
    pub(super) fn add(
        &mut self,
        mut request: Request,
        is_awaited: bool,
        now: Instant,
    ) -> Option<Request> {
        self.committed = request.leader_commit;
        self.is_spare |= self.acknowledged.is_some() && self.acknowledged < self.committed;
        let is_after_pause = !request.entries.is_empty()
            && self.last_entry_at.replace(now).is_none_or(|at| now - at > DELAY);
        let mut due = now + DELAY;
        if let Some((mut earlier, earlier_due)) = self.waiting.take() {
            let end = earlier.entries.last().map(|entry| entry.log_id).or(earlier.prev_log_id);
            assert!(
                (earlier.vote, end) == (request.vote, request.prev_log_id),
                "Invariant: a stream has one leader and no gaps"
            );
            earlier.entries.append(&mut request.entries);
            (request.prev_log_id, request.entries) = (earlier.prev_log_id, earlier.entries);
            due = earlier_due;
        }
        let len: usize = request.entries.iter().map(wire::entry_len).sum();
        let may_wait =
            request.entries.is_empty() || self.is_spare && !is_after_pause && len <= LEN_MAX;
        if is_awaited || !may_wait {
            return Some(request);
        }
        self.waiting = Some((request, due));
        None
    }

    /// Notes how far the follower has acknowledged the log.
    pub(super) fn note_answer(&mut self, acknowledged: Option<LogId>) {
        self.acknowledged = acknowledged;
        self.is_spare &= acknowledged <= self.committed;
    }

    /// When [`Deferred::take`] must be called.
    pub(super) fn due(&self) -> Option<Instant> {
        self.waiting.as_ref().map(|(_, due)| *due)
    }

    /// Returns all that waits, as one request.
    pub(super) fn take(&mut self) -> Option<Request> {
        self.waiting.take().map(|(request, _)| request)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::types::{Batch, Entry, Leader, Payload, Vote};

    fn id(index: u64) -> LogId {
        LogId::new(Leader { term: 1, node_id: 1 }, index)
    }

    /// The request for one entry, sent when the entry before it is committed.
    fn entry(index: u64, len: usize) -> Request {
        let entry =
            Entry { log_id: id(index), payload: Payload::Normal(Batch(vec![0; len].into())) };
        Request { entries: vec![entry], ..commit(index - 1) }
    }

    fn commit(index: u64) -> Request {
        let (vote, last) = (Vote::new_committed(1, 1), Some(id(index)));
        Request { vote, prev_log_id: last, leader_commit: last, entries: Vec::new() }
    }

    fn indexes(request: Option<Request>) -> Vec<u64> {
        let request = request.expect("a request");
        assert_eq!(request.prev_log_id, Some(id(request.entries[0].log_id.index - 1)));
        request.entries.iter().map(|entry| entry.log_id.index).collect()
    }

    /// A follower that has answered entry 2 after its commit, and for which entry 3 waits.
    fn spare(now: Instant) -> Deferred {
        let mut deferred = Deferred::default();
        deferred.note_answer(Some(id(1)));
        assert_eq!(indexes(deferred.add(entry(2, 9), false, now)), [2]);
        assert!(deferred.add(commit(2), false, now).is_none());
        deferred.note_answer(Some(id(2)));
        assert!(deferred.add(entry(3, 9), false, now).is_none());
        deferred
    }

    #[test]
    fn entries_are_joined_until_the_follower_is_needed() {
        let now = Instant::now();
        let mut deferred = spare(now);
        assert!(deferred.add(entry(4, 9), false, now + DELAY / 2).is_none());
        assert_eq!(deferred.due(), Some(now + DELAY));
        assert_eq!(indexes(deferred.take()), [3, 4]);
        for index in 4..9 {
            deferred.note_answer(Some(id(index)));
            assert!(deferred.add(commit(index), false, now + DELAY).is_none());
            assert_eq!(indexes(deferred.add(entry(index + 1, 9), false, now + DELAY)), [index + 1]);
        }
    }

    #[test]
    fn large_rare_and_awaited_entries_do_not_wait() {
        let now = Instant::now();
        for (len, is_awaited, at) in
            [(LEN_MAX, false, now), (9, false, now + DELAY * 2), (9, true, now)]
        {
            assert_eq!(indexes(spare(now).add(entry(4, len), is_awaited, at)), [3, 4]);
        }
    }
}
