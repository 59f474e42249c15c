//! The subscriptions of one client, all ended on drop.

use std::collections::HashSet;
use std::sync::Arc;

use bytes::Bytes;

use super::inlet::Inlet;
use super::name::Name;
use super::registry::{Kind, Registry};
use super::topic::PushSink;

/// Result of an unsubscription.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Left {
    /// The client was subscribed and no longer is.
    Left,
    /// It was not subscribed.
    WasNotIn,
}

/// One client's subscriptions, owned by its session.
///
/// The counts are those that Redis's confirmations carry. Each name is shared with the caller, so
/// that UNSUBSCRIBE without arguments can confirm each.
pub struct Subscriptions {
    registry: Arc<Registry>,
    client_id: u64,
    inlet: Arc<Inlet>,
    channels: HashSet<Bytes>,
    patterns: HashSet<Bytes>,
    shard_channels: HashSet<Bytes>,
    /// What is in the registry although its command has not run. It is in none of the other sets.
    early: HashSet<Name>,
}

impl std::fmt::Debug for Subscriptions {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Subscriptions").field("client_id", &self.client_id).finish_non_exhaustive()
    }
}

impl Subscriptions {
    /// No subscriptions yet. `client_id` is unique among the clients of the registry.
    #[must_use]
    pub fn new(registry: Arc<Registry>, client_id: u64, sink: Arc<dyn PushSink>) -> Self {
        Self {
            registry,
            client_id,
            inlet: Arc::new(Inlet::new(sink)),
            channels: HashSet::new(),
            patterns: HashSet::new(),
            shard_channels: HashSet::new(),
            early: HashSet::new(),
        }
    }

    /// SUBSCRIBE to one channel. Returns `false` if the client already was subscribed.
    pub fn subscribe(&mut self, channel: &[u8]) -> bool {
        let Some(channel) = insert(&mut self.channels, channel) else {
            return false;
        };
        self.begin(&Name::Channel(channel));
        true
    }

    /// SSUBSCRIBE to one shard channel. Returns `false` if the client already was subscribed.
    pub fn subscribe_shard(&mut self, channel: &[u8]) -> bool {
        let Some(channel) = insert(&mut self.shard_channels, channel) else {
            return false;
        };
        self.begin(&Name::ShardChannel(channel));
        true
    }

    /// PSUBSCRIBE to one pattern. Returns `false` if the client already was subscribed.
    pub fn subscribe_pattern(&mut self, pattern: &[u8]) -> bool {
        let Some(pattern) = insert(&mut self.patterns, pattern) else {
            return false;
        };
        self.begin(&Name::Pattern(pattern));
        true
    }

    fn begin(&mut self, name: &Name) {
        if self.early.remove(name) {
            self.inlet.admit(name);
        } else {
            self.register(name);
        }
    }

    fn register(&self, name: &Name) {
        let (registry, id) = (&self.registry, self.client_id);
        let sink: Arc<dyn PushSink> = Arc::clone(&self.inlet) as _;
        match name {
            Name::Channel(channel) => registry.enter(Kind::Channel, channel, id, &sink),
            Name::ShardChannel(channel) => registry.enter(Kind::ShardChannel, channel, id, &sink),
            Name::Pattern(pattern) => registry.enter_pattern(pattern, id, &sink),
        }
    }

    fn contains(&self, name: &Name) -> bool {
        match name {
            Name::Channel(channel) => self.channels.contains(channel),
            Name::ShardChannel(channel) => self.shard_channels.contains(channel),
            Name::Pattern(pattern) => self.patterns.contains(pattern),
        }
    }

    /// Keeps the new messages of a subscription whose command has arrived, but cannot run yet.
    pub fn listen_early(&mut self, name: Name) {
        if !self.contains(&name) && !self.early.contains(&name) {
            self.inlet.expect(name.clone());
            self.register(&name);
            self.early.insert(name);
        }
    }

    /// Whether it listens to anything in that way.
    #[must_use]
    pub fn listens_early(&self) -> bool {
        !self.early.is_empty()
    }

    /// Ends once such a message is kept.
    pub fn until_early_message(&self) -> impl Future<Output = ()> + use<> {
        let inlet = Arc::clone(&self.inlet);
        async move { inlet.until_message().await }
    }

    /// Delivers the kept messages, once the confirmations are written. Early subscriptions whose commands have not run
    /// end without a message.
    pub fn stop_listening_early(&mut self) {
        let (registry, id) = (&self.registry, self.client_id);
        for name in std::mem::take(&mut self.early) {
            match name {
                Name::Channel(channel) => registry.leave(Kind::Channel, &channel, id),
                Name::ShardChannel(channel) => registry.leave(Kind::ShardChannel, &channel, id),
                Name::Pattern(pattern) => registry.leave_pattern(&pattern, id),
            }
        }
        self.inlet.release(|name| self.contains(name));
    }

    /// UNSUBSCRIBE from one channel. Once this returns, no more messages of it arrive.
    pub fn unsubscribe(&mut self, channel: &[u8]) -> Left {
        if !self.channels.remove(channel) {
            return Left::WasNotIn;
        }
        self.registry.leave(Kind::Channel, channel, self.client_id);
        Left::Left
    }

    /// SUNSUBSCRIBE from one shard channel.
    pub fn unsubscribe_shard(&mut self, channel: &[u8]) -> Left {
        if !self.shard_channels.remove(channel) {
            return Left::WasNotIn;
        }
        self.registry.leave(Kind::ShardChannel, channel, self.client_id);
        Left::Left
    }

    /// PUNSUBSCRIBE from one pattern.
    pub fn unsubscribe_pattern(&mut self, pattern: &[u8]) -> Left {
        if !self.patterns.remove(pattern) {
            return Left::WasNotIn;
        }
        self.registry.leave_pattern(pattern, self.client_id);
        Left::Left
    }

    /// Ends all subscriptions, for RESET or when the client disconnects.
    pub fn clear(&mut self) {
        for channel in std::mem::take(&mut self.channels) {
            self.registry.leave(Kind::Channel, &channel, self.client_id);
        }
        for channel in std::mem::take(&mut self.shard_channels) {
            self.registry.leave(Kind::ShardChannel, &channel, self.client_id);
        }
        for pattern in std::mem::take(&mut self.patterns) {
            self.registry.leave_pattern(&pattern, self.client_id);
        }
        self.stop_listening_early();
    }

    /// The subscribed channels, in no order.
    pub fn channels(&self) -> impl ExactSizeIterator<Item = &Bytes> {
        self.channels.iter()
    }

    /// The subscribed patterns, in no order.
    pub fn patterns(&self) -> impl ExactSizeIterator<Item = &Bytes> {
        self.patterns.iter()
    }

    /// The subscribed shard channels, in no order.
    pub fn shard_channels(&self) -> impl ExactSizeIterator<Item = &Bytes> {
        self.shard_channels.iter()
    }

    /// Number of channels and patterns, as in (P)SUBSCRIBE's confirmations.
    #[must_use]
    pub fn count(&self) -> usize {
        self.channels.len() + self.patterns.len()
    }

    /// Number of shard channels, as in SSUBSCRIBE's confirmations.
    #[must_use]
    pub fn shard_count(&self) -> usize {
        self.shard_channels.len()
    }

    /// Whether there are no subscriptions, so that a RESP2 client may use all commands again.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.count() + self.shard_count() == 0
    }
}

impl Drop for Subscriptions {
    fn drop(&mut self) {
        self.clear();
    }
}

/// Adds a copy of `name` to `names`. Returns `None` if it was already there.
fn insert(names: &mut HashSet<Bytes>, name: &[u8]) -> Option<Bytes> {
    if names.contains(name) {
        return None;
    }
    let name = Bytes::copy_from_slice(name);
    names.insert(name.clone());
    Some(name)
}
