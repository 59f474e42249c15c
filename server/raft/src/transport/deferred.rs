//! Appends that wait a moment, so that later ones go with them.
//!
//! A request that only announces a commit waits for the next entry, which announces it too. And while
//! small entries follow one another quickly, a follower that the majority has not needed gets several at
//! a time, for one sync. The followers that made the last commit never wait. If one of them stalls, the
//! other takes its place after [`DELAY`] or twice that.

use std::time::Duration;

use tokio::time::Instant;

use crate::types::{LogId, TypeConfig};
use crate::wire;

type Request = openraft::raft::AppendEntriesRequest<TypeConfig>;

/// How long a request waits after the last commit. The timer may add as much again.
const DELAY: Duration = Duration::from_millis(1);
/// An entry that comes later than this after the one before does not wait.
const PAUSE: Duration = Duration::from_millis(2);
/// How long it waits at most while the others go on committing.
const LAG_MAX: Duration = Duration::from_millis(8);
/// Entries of more bytes are worth a sync of their own.
const LEN_MAX: usize = 16 << 10;

/// Requests that were joined.
struct Waiting {
    request: Request,
    /// When the first one came.
    since: Instant,
    /// When they must be sent.
    due: Instant,
}

/// What one stream of appends has not sent yet.
#[derive(Default)]
pub(super) struct Deferred {
    waiting: Option<Waiting>,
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
            && self.last_entry_at.replace(now).is_none_or(|at| now - at > PAUSE)
            && !self.holds_entries();
        let (mut since, mut due) = (now, now + DELAY);
        if let Some(waiting) = self.waiting.take() {
            let mut earlier = waiting.request;
            let end = earlier.entries.last().map(|entry| entry.log_id).or(earlier.prev_log_id);
            assert!(
                (earlier.vote, end) == (request.vote, request.prev_log_id),
                "Invariant: a stream has one leader and no gaps"
            );
            earlier.entries.append(&mut request.entries);
            (request.prev_log_id, request.entries) = (earlier.prev_log_id, earlier.entries);
            let others_commit = self.is_spare && earlier.leader_commit < request.leader_commit;
            since = waiting.since;
            due = if others_commit { due.min(since + LAG_MAX) } else { waiting.due };
        }
        let len: usize = request.entries.iter().map(wire::entry_len).sum();
        let may_wait =
            request.entries.is_empty() || self.is_spare && !is_after_pause && len <= LEN_MAX;
        if is_awaited || !may_wait {
            return Some(request);
        }
        self.waiting = Some(Waiting { request, since, due });
        None
    }

    /// Notes how far the follower has acknowledged the log.
    pub(super) fn note_answer(&mut self, acknowledged: Option<LogId>) {
        self.acknowledged = acknowledged;
        self.is_spare &= acknowledged <= self.committed;
    }

    /// Whether entries wait. Then further requests need not be added before they are due, and openraft
    /// makes one request for all entries up to then, instead of two for each.
    pub(super) fn holds_entries(&self) -> bool {
        self.waiting.as_ref().is_some_and(|waiting| !waiting.request.entries.is_empty())
    }

    /// When [`Deferred::take_due`] must be called.
    pub(super) fn due(&self) -> Option<Instant> {
        self.waiting.as_ref().map(|waiting| waiting.due)
    }

    /// Returns all that waits, as one request, if it is due.
    pub(super) fn take_due(&mut self, now: Instant) -> Option<Request> {
        self.waiting.take_if(|waiting| waiting.due <= now).map(|waiting| waiting.request)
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
        // The others have not committed entry 3.
        let stalled = Request { leader_commit: Some(id(2)), ..entry(4, 9) };
        assert!(deferred.add(stalled, false, now + DELAY / 2).is_none());
        assert_eq!(deferred.due(), Some(now + DELAY));
        assert!(deferred.take_due(now + DELAY / 2).is_none());
        assert_eq!(indexes(deferred.take_due(now + DELAY)), [3, 4]);
        for index in 4..9 {
            deferred.note_answer(Some(id(index)));
            assert!(deferred.add(commit(index), false, now + DELAY).is_none());
            assert_eq!(indexes(deferred.add(entry(index + 1, 9), false, now + DELAY)), [index + 1]);
        }
    }

    #[test]
    fn entries_wait_longer_while_the_others_commit_but_not_for_ever() {
        let began = Instant::now();
        let mut deferred = spare(began);
        let mut due_after = |index: u32| {
            let now = began + DELAY / 2 * (index - 3);
            assert!(deferred.add(entry(index.into(), 9), false, now).is_none());
            deferred.due().expect("entries wait") - began
        };
        assert_eq!(due_after(4), DELAY * 3 / 2);
        assert_eq!((5..19).map(due_after).max(), Some(LAG_MAX));
    }

    #[test]
    fn large_and_awaited_entries_do_not_wait() {
        let now = Instant::now();
        for (len, is_awaited) in [(LEN_MAX, false), (9, true)] {
            assert_eq!(indexes(spare(now).add(entry(4, len), is_awaited, now)), [3, 4]);
        }
    }

    #[test]
    fn an_entry_after_a_pause_waits_only_behind_others() {
        let (now, later) = (Instant::now(), PAUSE * 2);
        // This one may have come long before it is added.
        assert!(spare(now).add(entry(4, 9), false, now + later).is_none());
        let mut deferred = spare(now);
        assert_eq!(indexes(deferred.take_due(now + DELAY)), [3]);
        assert_eq!(indexes(deferred.add(entry(4, 9), false, now + later)), [4]);
    }
}
