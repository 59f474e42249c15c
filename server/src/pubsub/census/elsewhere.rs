//! The numbers of subscribers that other nodes have reported.

use std::collections::HashMap;

use bytes::Bytes;
use holdfast_engine::effects::Audience;
use holdfast_engine::value::glob::Glob;
use parking_lot::RwLock;

use super::report::Report;
use crate::pubsub::name::Name;

/// The numbers of subscribers on the other nodes, by their ids.
#[derive(Debug, Default)]
pub struct Elsewhere(RwLock<HashMap<u64, Remote>>);

#[derive(Debug, Default)]
struct Remote {
    counts: Counts,
    /// Those of a series that is not complete yet. Until it is, the earlier ones are better.
    arriving: Option<Counts>,
    /// The series and the number of the next report.
    expected: (u64, u64),
    heard_us: u64,
}

/// Invariant: no count is 0.
#[derive(Debug, Default)]
struct Counts {
    channels: HashMap<Bytes, u64>,
    shard_channels: HashMap<Bytes, u64>,
    patterns: HashMap<Bytes, (Glob, u64)>,
}

impl Counts {
    fn set(&mut self, name: Name, count: u64) {
        match (name, count) {
            (Name::Channel(name), 0) => _ = self.channels.remove(&name),
            (Name::Channel(name), _) => _ = self.channels.insert(name, count),
            (Name::ShardChannel(name), 0) => _ = self.shard_channels.remove(&name),
            (Name::ShardChannel(name), _) => _ = self.shard_channels.insert(name, count),
            (Name::Pattern(name), 0) => _ = self.patterns.remove(&name),
            (Name::Pattern(name), _) => {
                let glob = Glob::new(&name);
                self.patterns.insert(name, (glob, count));
            }
        }
    }

    fn channels(&self, audience: Audience) -> &HashMap<Bytes, u64> {
        match audience {
            Audience::Channel => &self.channels,
            Audience::Shard => &self.shard_channels,
        }
    }

    fn is_empty(&self) -> bool {
        self.channels.is_empty() && self.shard_channels.is_empty() && self.patterns.is_empty()
    }

    fn receivers(&self, audience: Audience, channel: &[u8]) -> u64 {
        match audience {
            Audience::Shard => self.shard_channels.get(channel).copied().unwrap_or(0),
            Audience::Channel => {
                let direct = self.channels.get(channel).copied().unwrap_or(0);
                let matching = self.patterns.values().filter(|(glob, _)| glob.matches(channel));
                matching.fold(direct, |sum, (_, count)| sum.saturating_add(*count))
            }
        }
    }
}

impl Elsewhere {
    /// Number of clients on other nodes that a message to `channel` would reach.
    #[must_use]
    pub fn receivers(&self, audience: Audience, channel: &[u8]) -> u64 {
        let nodes = self.0.read();
        let each = nodes.values().map(|remote| remote.counts.receivers(audience, channel));
        each.fold(0, u64::saturating_add)
    }

    /// Number of clients on other nodes that have subscribed to `channel` by its name.
    #[must_use]
    pub fn subscribers(&self, audience: Audience, channel: &[u8]) -> u64 {
        let nodes = self.0.read();
        let each =
            nodes.values().filter_map(|remote| remote.counts.channels(audience).get(channel));
        each.copied().fold(0, u64::saturating_add)
    }

    /// The matching channels that have subscribers, once for each node.
    #[must_use]
    pub fn channels(&self, audience: Audience, glob: Option<&Glob>) -> Vec<Bytes> {
        let nodes = self.0.read();
        let names = nodes.values().flat_map(|remote| remote.counts.channels(audience).keys());
        names.filter(|name| glob.is_none_or(|glob| glob.matches(name))).cloned().collect()
    }

    /// The patterns that have subscribers, once for each node.
    #[must_use]
    pub fn patterns(&self) -> Vec<Bytes> {
        self.0.read().values().flat_map(|remote| remote.counts.patterns.keys()).cloned().collect()
    }

    /// Takes a report. Returns `false`, and changes nothing, if it neither begins a series nor
    /// continues the last one.
    pub fn accept(&self, report: Report, now_us: u64) -> bool {
        let Report { from, series, number, is_complete, counts } = report;
        let mut nodes = self.0.write();
        if number != 0 && nodes.get(&from).is_none_or(|known| known.expected != (series, number)) {
            return false;
        }
        let remote = nodes.entry(from).or_default();
        if number == 0 {
            remote.arriving = Some(Counts::default());
        }
        (remote.expected, remote.heard_us) = ((series, number + 1), now_us);
        let changed = remote.arriving.as_mut().unwrap_or(&mut remote.counts);
        counts.into_iter().for_each(|(name, count)| changed.set(name, count));
        if let Some(all) = remote.arriving.take_if(|_| is_complete) {
            remote.counts = all;
        }
        true
    }

    /// Forgets the subscribers of the nodes that have not reported since `since_us`.
    pub fn forget_silent(&self, since_us: u64) {
        // A node without subscribers has no reason to report, and its series goes on.
        let is_idle = |remote: &Remote| remote.arriving.is_none() && remote.counts.is_empty();
        self.0.write().retain(|_, remote| remote.heard_us >= since_us || is_idle(remote));
    }
}
