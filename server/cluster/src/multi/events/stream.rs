//! The latest messages, keyspace events and changed keys of a group, by log index. `Streams` reads them.

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use bytes::Bytes;
use parking_lot::Mutex;
use tokio::sync::{Notify, watch};
use tokio::time::Instant;

use crate::entry::codec::{Wire, wire_struct};
use crate::host::Changes;
use crate::protocol::message::Publication;

/// A replica keeps events for this long, which is more than an election takes.
const KEPT_FOR: Duration = Duration::from_secs(15);

/// Which messages a node asks for.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Subscription {
    /// Those from this index on.
    pub(crate) from: u64,
    /// And the events of expiries from this one on, see [`Expiries`].
    pub(crate) expiries_from: u64,
    /// It has had no subscribers before this time.
    pub(crate) age_ms: u64,
    /// It wants an answer once all entries below this index are applied, even if they have no messages.
    pub(crate) until: u64,
    /// Set if it wants the changed keys too: the recording of its last page, or 0.
    pub(crate) recording: Option<u64>,
}

/// The messages of some entries.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Page {
    /// Set if earlier ones are no longer kept: how long ago the last of them was published.
    pub(crate) missed_ms: Option<u64>,
    pub(crate) earlier_expiries: Vec<Publication>,
    pub(crate) messages: Vec<Publication>,
    /// The index after those entries.
    pub(crate) next: u64,
    /// The recording, and its changes in those entries. `None` unless they are wanted, and all kept.
    pub(crate) changes: Option<(u64, Vec<Changes>)>,
    /// Whether it comes from a leader with a majority. Another replica may be cut off, and see no changes.
    pub(crate) is_current: bool,
}

wire_struct!(Subscription: from, expiries_from, age_ms, until, recording);
wire_struct!(Page: missed_ms, earlier_expiries, messages, next, changes, is_current);
wire_struct!(Changes: client, used, changed, is_flush);

/// What a node has of one group.
#[derive(Debug, Default)]
pub(crate) struct Stream {
    pub(crate) kept: Mutex<Recent>,
    pub(crate) grown: Notify,
    /// While this node follows the leader: its subscribers have the messages below this index.
    pub(crate) reached: watch::Sender<Option<u64>>,
    /// Publishers wait until it has reached this index.
    pub(crate) awaited: watch::Sender<u64>,
    /// When the tracking clients of this node last got the changes from the leader.
    pub(crate) tracked_at: watch::Sender<Option<Instant>>,
}

/// Events of one kind, each with its index, time and length. They hold at most `LEN_MAX` bytes.
#[derive(Debug)]
pub(crate) struct Events<T, const LEN_MAX: usize> {
    all: VecDeque<(u64, Instant, usize, T)>,
    len: usize,
    /// The index and the time of the last one that is not kept.
    dropped: Option<(u64, Instant)>,
}

impl<T, const LEN_MAX: usize> Default for Events<T, LEN_MAX> {
    fn default() -> Self {
        Self { all: VecDeque::new(), len: 0, dropped: None }
    }
}

impl<T, const LEN_MAX: usize> Events<T, LEN_MAX> {
    fn push(&mut self, index: u64, content_len: usize, event: T) {
        let len = size_of::<T>() + content_len;
        self.len += len;
        self.all.push_back((index, Instant::now(), len, event));
        self.trim();
    }

    /// Notes that the entries up to this one may have had events which are not kept.
    pub(crate) fn skip(&mut self, index: u64, at: Instant) {
        self.dropped = self.dropped.max(Some((index, at)));
    }

    fn trim(&mut self) {
        while self
            .all
            .front()
            .is_some_and(|(_, at, ..)| self.len > LEN_MAX || at.elapsed() > KEPT_FOR)
            && let Some((index, at, len, _)) = self.all.pop_front()
        {
            self.len -= len;
            self.skip(index, at);
        }
    }

    /// The index after the last entry that has had an event.
    pub(crate) fn end(&self) -> u64 {
        let last = self.all.back().map(|last| last.0).max(self.dropped.map(|last| last.0));
        last.map_or(0, |last| last + 1)
    }

    /// When the last event from this index on happened that is not kept.
    fn missed_from(&self, from: u64) -> Option<Instant> {
        self.dropped.filter(|(index, _)| *index >= from).map(|(_, at)| at)
    }

    fn between(&self, from: u64, next: u64) -> impl Iterator<Item = (Instant, &T)> {
        let later = self.all.range(self.all.partition_point(|(index, ..)| *index < from)..);
        later.take_while(move |(index, ..)| *index < next).map(|(_, at, _, event)| (*at, event))
    }
}

/// The events that a node's replica has applied. Changes have a limit of their own, so that they never
/// cost a subscriber its connection.
#[derive(Debug, Default)]
pub(crate) struct Recent {
    pub(crate) messages: Events<Publication, { 32 << 20 }>,
    pub(crate) changes: Events<Changes, { 2 << 20 }>,
    expired: Events<Bytes, { 1 << 20 }>,
    /// From this index on, the subscribers of this node get their messages from the leader.
    pub(crate) followed_from: Option<u64>,
}

impl Recent {
    pub(crate) fn push(&mut self, index: u64, message: Publication) {
        self.messages.push(index, message.channel.len() + message.payload.len(), message);
    }

    pub(crate) fn push_changes(&mut self, index: u64, changes: Changes) {
        for (key, _) in changes.changed.iter().filter(|(_, has_expired)| *has_expired) {
            self.expired.push(index, key.len(), key.clone());
        }
        if changes.is_flush {
            // It may be a snapshot, which hides expiries.
            self.expired.skip(index, Instant::now());
        }
        let keys = changes.used.iter().chain(&changes.changed);
        self.changes.push(index, keys.map(|key| size_of_val(key) + key.0.len()).sum(), changes);
    }

    /// Notes that a snapshot has replaced the entries up to this one.
    pub(crate) fn skip(&mut self, index: u64, at: Instant) {
        self.messages.skip(index, at);
        self.changes.skip(index, at);
    }

    pub(crate) fn trim(&mut self) {
        self.messages.trim();
        self.changes.trim();
        self.expired.trim();
    }

    /// The index after the last entry that has had an event of a wanted kind.
    pub(crate) fn end(&self, subscription: Subscription) -> u64 {
        self.messages.end().max(subscription.recording.map_or(0, |_| self.changes.end()))
    }

    /// The wanted events below the index `next`. `recording` is that of this node, if changes are wanted.
    pub(crate) fn page(
        &self,
        subscription: Subscription,
        next: u64,
        recording: Option<u64>,
    ) -> Page {
        let age_of = |at: Instant| {
            Some(at.elapsed().as_millis() as u64).filter(|ms| *ms <= subscription.age_ms)
        };
        let wanted = |from, next| {
            self.messages
                .between(from, next)
                .filter_map(|(at, message)| age_of(at).map(|_| message))
        };
        Page {
            missed_ms: self.messages.missed_from(subscription.from).and_then(age_of),
            earlier_expiries: wanted(subscription.expiries_from, subscription.from)
                .filter(is_expiry)
                .cloned()
                .collect(),
            messages: wanted(subscription.from, next).cloned().collect(),
            next: next.max(subscription.from),
            changes: recording.and_then(|id| Some((id, self.changes_for(subscription, next, id)?))),
            is_current: false,
        }
    }

    fn changes_for(
        &self,
        subscription: Subscription,
        next: u64,
        recording: u64,
    ) -> Option<Vec<Changes>> {
        let mut all = Vec::new();
        if subscription.recording.is_some_and(|last| ![0, recording].contains(&last)) {
            // This replica may have removed an expired key at an earlier entry than the last leader would have.
            if self.expired.missed_from(0).is_some_and(|at| at.elapsed() < KEPT_FOR) {
                return None;
            }
            let changed =
                self.expired.between(0, subscription.from).map(|(_, key)| (key.clone(), true));
            all.push(Changes { changed: changed.collect(), ..Changes::default() });
        }
        all.extend(
            self.changes.between(subscription.from, next).map(|(_, changes)| changes.clone()),
        );
        (subscription.from >= next || self.changes.missed_from(subscription.from).is_none())
            .then_some(all)
    }
}

/// Whether a message may be the keyspace event of an expiry.
fn is_expiry(message: &&Publication) -> bool {
    message.channel.starts_with(b"__key")
        && [&message.channel, &message.payload].iter().any(|of| of.ends_with(b"expired"))
}

/// The latest events of expiries that a node has got from leaders.
///
/// Each replica removes an expired key when its shard is free, so not all do that at the same entry. A node that
/// goes on at another replica asks for these events again, and passes on those that it lacks.
pub(crate) struct Expiries {
    first: u64,
    got: Events<Publication, { 2 << 20 }>,
}

impl Expiries {
    /// For a node that follows from this index on.
    pub(crate) fn new(first: u64) -> Self {
        Self { first, got: Events::default() }
    }

    /// The index from which on it remembers all.
    pub(crate) fn known_from(&self) -> u64 {
        self.got.dropped.map_or(self.first, |(next, _)| next)
    }

    /// Takes the messages out of a page that subscribers have not got.
    pub(crate) fn news(&mut self, page: &mut Page) -> Vec<Publication> {
        let mut news = std::mem::take(&mut page.earlier_expiries);
        if !news.is_empty() {
            let name = |of: &Publication| (of.channel.clone(), of.payload.clone());
            let mut surplus = BTreeMap::<_, i64>::new();
            self.got
                .between(0, u64::MAX)
                .for_each(|(_, one)| *surplus.entry(name(one)).or_default() += 1);
            news.retain(|one| {
                *surplus.entry(name(one)).and_modify(|left| *left -= 1).or_insert(-1) < 0
            });
        }
        news.append(&mut page.messages);
        for one in news.iter().filter(is_expiry) {
            self.got.push(page.next, one.channel.len() + one.payload.len(), one.clone());
        }
        self.got.trim();
        news
    }
}

#[cfg(test)]
mod tests {
    use holdfast_engine::effects::Audience;

    use super::*;

    fn change(key: &str, has_expired: bool) -> Changes {
        Changes { changed: vec![(key.to_owned().into(), has_expired)], ..Changes::default() }
    }

    fn page(kept: &Recent, from: u64, last_recording: u64) -> Page {
        let subscription = Subscription {
            from,
            expiries_from: from,
            age_ms: u64::MAX,
            until: 0,
            recording: Some(last_recording),
        };
        kept.page(subscription, u64::MAX, Some(7))
    }

    #[test]
    fn an_expiry_that_the_last_leader_had_put_off_is_not_lost() {
        let expiry = |key: &'static str| Publication {
            audience: Audience::Channel,
            channel: "__keyevent@0__:expired".into(),
            payload: key.into(),
        };
        let (mut old, mut new, mut got) = (Recent::default(), Recent::default(), Expiries::new(1));
        old.push(1, expiry("a"));
        [(1, "a"), (2, "a"), (2, "b"), (3, "c")]
            .into_iter()
            .for_each(|(index, key)| new.push(index, expiry(key)));
        let subscription =
            Subscription { from: 1, expiries_from: 1, age_ms: u64::MAX, until: 0, recording: None };
        assert_eq!(got.news(&mut old.page(subscription, 3, None)), [expiry("a")]);
        let subscription =
            Subscription { from: 3, expiries_from: got.known_from(), ..subscription };
        assert_eq!(got.news(&mut new.page(subscription, 4, None)), ["a", "b", "c"].map(expiry));
    }

    #[test]
    fn a_new_leader_repeats_its_latest_expiries() {
        let mut kept = Recent::default();
        for (index, key, has_expired) in [(1, "gone", true), (2, "old", false), (3, "new", false)] {
            kept.push_changes(index, change(key, has_expired));
        }
        assert_eq!(page(&kept, 3, 7).changes, Some((7, vec![change("new", false)])));
        let both = vec![change("gone", true), change("new", false)];
        assert_eq!(page(&kept, 3, 6).changes, Some((7, both)));
    }

    #[test]
    fn too_many_changes_cost_the_caches_but_no_message() {
        let mut kept = Recent::default();
        kept.push_changes(1, change(&"x".repeat(3 << 20), false));
        let Page { changes, missed_ms, .. } = page(&kept, 1, 7);
        assert_eq!((changes, missed_ms), (None, None));
        assert_eq!(page(&kept, 2, 7).changes, Some((7, Vec::new())));
    }
}
