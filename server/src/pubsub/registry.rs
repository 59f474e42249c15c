//! All subscriptions on this node.
//!
//! Three maps: channels, shard channels (a separate namespace) and patterns. Lock order: a map's
//! lock is released before a topic's lock is taken; they are never nested.

use std::collections::HashMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use bytes::Bytes;
use dashmap::DashMap;
use holdfast_engine::effects::Audience;
use holdfast_engine::value::glob::Glob;
use parking_lot::RwLock;
use smallvec::SmallVec;

use super::census::{Changes, Elsewhere};
use super::message::{Carrier, PushMessage};
use super::name::Name;
use super::topic::{Entered, PushSink, Topic};

/// The node's channels, patterns and shard channels.
#[derive(Default)]
pub struct Registry {
    channels: DashMap<Bytes, Arc<Topic>>,
    shard_channels: DashMap<Bytes, Arc<Topic>>,
    patterns: RwLock<HashMap<Bytes, Arc<Pattern>>>,
    /// Number of patterns, so that PUBLISH can skip the lock of the usually empty map.
    pattern_count: AtomicUsize,
    changes: Changes,
    elsewhere: Elsewhere,
}

/// A pattern and its subscribers.
struct Pattern {
    glob: Glob,
    topic: Topic,
}

/// Selects one of the two maps of channels.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Kind {
    Channel,
    ShardChannel,
}

impl Kind {
    fn name(self, channel: Bytes) -> Name {
        match self {
            Self::Channel => Name::Channel(channel),
            Self::ShardChannel => Name::ShardChannel(channel),
        }
    }
}

impl std::fmt::Debug for Registry {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Registry").field("channels", &self.channels.len()).finish_non_exhaustive()
    }
}

impl Registry {
    /// An empty registry.
    #[must_use]
    pub fn new() -> Self {
        Self::default()
    }

    /// Delivers `payload` to the channel's subscribers and to those of every matching pattern.
    /// Returns the number of deliveries: as in Redis, a client counts once for each subscription
    /// that matches.
    ///
    /// Complexity: O(subscribers + patterns).
    pub fn publish(&self, channel: &[u8], payload: &[u8], carrier: Carrier) -> usize {
        let make = || PushMessage::message(channel, payload).carried_by(carrier);
        let mut receivers = topic(&self.channels, channel).map_or(0, |topic| topic.publish(make));
        if self.pattern_count.load(Ordering::Acquire) > 0 {
            for pattern in self.matching_patterns(channel) {
                let text = pattern.glob.pattern();
                let make =
                    || PushMessage::pattern_message(text, channel, payload).carried_by(carrier);
                receivers += pattern.topic.publish(make);
            }
        }
        receivers
    }

    /// As [`Registry::publish`], for this node's own news, with a payload that depends on the subscriber's id.
    /// `payload` must
    /// not use this registry.
    pub fn publish_each(&self, channel: &[u8], payload: impl Fn(u64) -> Vec<u8>) {
        if let Some(topic) = topic(&self.channels, channel) {
            topic.publish_each(|id| {
                PushMessage::message(channel, &payload(id)).carried_by(Carrier::Direct)
            });
        }
        for pattern in self.matching_patterns(channel) {
            let text = pattern.glob.pattern();
            let make = |id| {
                PushMessage::pattern_message(text, channel, &payload(id))
                    .carried_by(Carrier::Direct)
            };
            pattern.topic.publish_each(make);
        }
    }

    /// Delivers `payload` to the shard channel's subscribers. Returns their number.
    pub fn publish_shard(&self, channel: &[u8], payload: &[u8], carrier: Carrier) -> usize {
        let make = || PushMessage::shard_message(channel, payload).carried_by(carrier);
        topic(&self.shard_channels, channel).map_or(0, |topic| topic.publish(make))
    }

    /// The channels with subscribers (patterns not counted), in no order. With `glob`, only the
    /// channels that match it.
    #[must_use]
    pub fn channels(&self, glob: Option<&Glob>) -> Vec<Bytes> {
        names(&self.channels, glob)
    }

    /// The shard channels with subscribers; see [`Registry::channels`].
    #[must_use]
    pub fn shard_channels(&self, glob: Option<&Glob>) -> Vec<Bytes> {
        names(&self.shard_channels, glob)
    }

    /// Number of clients subscribed to `channel`, patterns not counted.
    #[must_use]
    pub fn subscriber_count(&self, channel: &[u8]) -> usize {
        topic(&self.channels, channel).map_or(0, |topic| topic.len())
    }

    /// Number of clients subscribed to the shard channel.
    #[must_use]
    pub fn shard_subscriber_count(&self, channel: &[u8]) -> usize {
        topic(&self.shard_channels, channel).map_or(0, |topic| topic.len())
    }

    /// Ids of the clients with a subscription for which `is_wanted` returns `true`. Its arguments
    /// are the name and whether it is a pattern. An id can appear several times.
    #[must_use]
    pub fn listeners(&self, is_wanted: impl Fn(&[u8], bool) -> bool) -> Vec<u64> {
        let topics = [&self.channels, &self.shard_channels].into_iter().flat_map(|map| {
            let wanted = map.iter().filter(|entry| is_wanted(entry.key(), false));
            wanted.map(|entry| Arc::clone(entry.value())).collect::<Vec<_>>()
        });
        let mut found: Vec<u64> = topics.flat_map(|topic| topic.client_ids()).collect();
        let patterns: Vec<Arc<Pattern>> = {
            let patterns = self.patterns.read();
            let wanted = patterns.iter().filter(|(name, _)| is_wanted(name, true));
            wanted.map(|(_, pattern)| Arc::clone(pattern)).collect()
        };
        found.extend(patterns.iter().flat_map(|pattern| pattern.topic.client_ids()));
        found
    }

    /// Number of clients that a message to `channel` would reach now, including those of patterns.
    #[must_use]
    pub fn receiver_count(&self, channel: &[u8]) -> usize {
        let by_pattern: usize = if self.pattern_count.load(Ordering::Acquire) > 0 {
            self.matching_patterns(channel).iter().map(|pattern| pattern.topic.len()).sum()
        } else {
            0
        };
        self.subscriber_count(channel) + by_pattern
    }

    /// Number of clients on this node that a message to a channel or a shard channel would reach.
    #[must_use]
    pub fn receivers(&self, audience: Audience, channel: &[u8]) -> usize {
        match audience {
            Audience::Channel => self.receiver_count(channel),
            Audience::Shard => self.shard_subscriber_count(channel),
        }
    }

    /// Number of patterns with subscribers.
    #[must_use]
    pub fn pattern_count(&self) -> usize {
        self.pattern_count.load(Ordering::Acquire)
    }

    /// The patterns with subscribers.
    #[must_use]
    pub fn patterns(&self) -> Vec<Bytes> {
        self.patterns.read().keys().cloned().collect()
    }

    /// Number of channels with subscribers: INFO's `pubsub_channels`.
    #[must_use]
    pub fn channel_count(&self) -> usize {
        self.channels.len()
    }

    /// Number of shard channels with subscribers: INFO's `pubsubshard_channels`.
    #[must_use]
    pub fn shard_channel_count(&self) -> usize {
        self.shard_channels.len()
    }

    /// The changes that the other nodes of a cluster have yet to hear of.
    #[must_use]
    pub fn changes(&self) -> &Changes {
        &self.changes
    }

    /// The numbers of subscribers on those nodes.
    #[must_use]
    pub fn elsewhere(&self) -> &Elsewhere {
        &self.elsewhere
    }

    pub(super) fn is_empty(&self) -> bool {
        self.pattern_count() == 0 && self.channels.is_empty() && self.shard_channels.is_empty()
    }

    /// Everything that has subscribers.
    pub(super) fn names(&self) -> Vec<Name> {
        let channels = self.channels(None).into_iter().map(Name::Channel);
        let shard_channels = self.shard_channels(None).into_iter().map(Name::ShardChannel);
        channels
            .chain(shard_channels)
            .chain(self.patterns().into_iter().map(Name::Pattern))
            .collect()
    }

    /// Number of clients subscribed to exactly this name.
    pub(super) fn count(&self, name: &Name) -> usize {
        match name {
            Name::Channel(channel) => self.subscriber_count(channel),
            Name::ShardChannel(channel) => self.shard_subscriber_count(channel),
            Name::Pattern(pattern) => self.pattern(pattern).map_or(0, |found| found.topic.len()),
        }
    }

    /// The pattern with this text. The map's lock is released on return.
    fn pattern(&self, pattern: &[u8]) -> Option<Arc<Pattern>> {
        self.patterns.read().get(pattern).map(Arc::clone)
    }

    fn map(&self, kind: Kind) -> &DashMap<Bytes, Arc<Topic>> {
        match kind {
            Kind::Channel => &self.channels,
            Kind::ShardChannel => &self.shard_channels,
        }
    }

    pub(super) fn enter(&self, kind: Kind, channel: &Bytes, id: u64, sink: &Arc<dyn PushSink>) {
        loop {
            let topic = Arc::clone(&self.map(kind).entry(channel.clone()).or_default());
            match topic.enter(id, sink) {
                Entered::Yes => return self.changes.note(|| kind.name(channel.clone())),
                // The thread that closed it is about to remove it from the map.
                Entered::Closed => std::thread::yield_now(),
            }
        }
    }

    pub(super) fn leave(&self, kind: Kind, channel: &[u8], id: u64) {
        let map = self.map(kind);
        if let Some(left) = topic(map, channel).filter(|topic| topic.leave(id)) {
            map.remove_if(channel, |_, present| Arc::ptr_eq(present, &left));
        }
        self.changes.note(|| kind.name(Bytes::copy_from_slice(channel)));
    }

    pub(super) fn enter_pattern(&self, pattern: &Bytes, id: u64, sink: &Arc<dyn PushSink>) {
        loop {
            let present = {
                let mut patterns = self.patterns.write();
                let present = Arc::clone(patterns.entry(pattern.clone()).or_insert_with(|| {
                    Arc::new(Pattern { glob: Glob::new(pattern), topic: Topic::default() })
                }));
                self.pattern_count.store(patterns.len(), Ordering::Release);
                present
            };
            match present.topic.enter(id, sink) {
                Entered::Yes => return self.changes.note(|| Name::Pattern(pattern.clone())),
                Entered::Closed => std::thread::yield_now(),
            }
        }
    }

    pub(super) fn leave_pattern(&self, pattern: &[u8], id: u64) {
        let left = self.pattern(pattern).filter(|present| present.topic.leave(id));
        self.changes.note(|| Name::Pattern(Bytes::copy_from_slice(pattern)));
        let Some(left) = left else { return };
        let mut patterns = self.patterns.write();
        if patterns.get(pattern).is_some_and(|present| Arc::ptr_eq(present, &left)) {
            patterns.remove(pattern);
        }
        self.pattern_count.store(patterns.len(), Ordering::Release);
    }

    /// The patterns that match. The map's lock is released on return.
    fn matching_patterns(&self, channel: &[u8]) -> SmallVec<Arc<Pattern>, 8> {
        let patterns = self.patterns.read();
        let matching = patterns.values().filter(|pattern| pattern.glob.matches(channel));
        matching.map(Arc::clone).collect()
    }
}

/// The topic with this name. The map's lock is released on return.
fn topic(map: &DashMap<Bytes, Arc<Topic>>, name: &[u8]) -> Option<Arc<Topic>> {
    map.get(name).map(|entry| Arc::clone(entry.value()))
}

fn names(map: &DashMap<Bytes, Arc<Topic>>, glob: Option<&Glob>) -> Vec<Bytes> {
    map.iter()
        .filter(|entry| glob.is_none_or(|glob| glob.matches(entry.key())))
        .map(|entry| entry.key().clone())
        .collect()
}
