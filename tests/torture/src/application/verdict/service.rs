//! When each node has served, as its probe has seen it.
//!
//! The bounds of excuses count time in probes. That clock stands still in an outage and slows down on an
//! overloaded machine, so a bound can be short and still raise no false alarm.

use std::collections::BTreeSet;
use std::time::Duration;

use crate::application::NODES;
use crate::application::incidents::{NEVER, Span};

/// Two seconds of service: `operator.js` pauses 250 ms between probes.
const SETTLING_PROBES: usize = 8;
/// A node gives up its clients once it has reached no majority for this long. An ordinary election is shorter.
const OUTAGE_MIN: Duration = Duration::from_millis(1500);

#[derive(Debug, Default)]
pub(crate) struct Service {
    /// For each node, its successful probes in order. A probe is a write and then a read.
    probes: [Vec<Span>; NODES],
    /// When a client got OOM. Probes never do.
    full: BTreeSet<Duration>,
    /// When the operator kept the memory full.
    filled: Vec<Span>,
}

impl Service {
    pub(in crate::application) fn add(&mut self, node: usize, probe: Span) {
        self.probes[node].push(probe);
    }

    pub(crate) fn note_full(&mut self, at: Duration) {
        self.full.insert(at);
    }

    pub(crate) fn begin_filling(&mut self, at: Duration) {
        if self.filled.last().is_none_or(|last| last.to < NEVER) {
            self.filled.push(Span::since(at));
        }
    }

    pub(crate) fn end_filling(&mut self, at: Duration) {
        if let Some(last) = self.filled.last_mut() {
            last.to = last.to.min(at);
        }
    }

    pub(super) fn was_filled(&self, span: Span) -> bool {
        self.filled.iter().any(|filled| filled.overlaps(span))
    }

    fn probes_since(&self, node: usize, since: Duration) -> &[Span] {
        let probes = &self.probes[node];
        &probes[probes.partition_point(|probe| probe.from < since)..]
    }

    pub(crate) fn has_served_since(&self, node: usize, since: Duration) -> bool {
        !self.probes_since(node, since).is_empty()
    }

    /// When the node first served after `since`.
    pub(super) fn resumed(&self, node: usize, since: Duration) -> Duration {
        self.probes_since(node, since).first().map_or(NEVER, |probe| probe.to)
    }

    /// When the node had served for two seconds after `since`.
    pub(super) fn settled(&self, node: usize, since: Duration) -> Duration {
        self.probes_since(node, since).get(SETTLING_PROBES).map_or(NEVER, |probe| probe.to)
    }

    /// When the first node had.
    pub(super) fn any_settled(&self, since: Duration) -> Duration {
        (0..NODES).map(|node| self.settled(node, since)).fold(NEVER, Duration::min)
    }

    /// When the node had served for two seconds with free memory, and so has returned the jobs that it held.
    pub(super) fn returned(&self, node: usize, since: Duration) -> Duration {
        let settled = self.settled(node, since);
        match self.full.range(..settled).next_back() {
            Some(full) if *full > since => self.returned(node, *full),
            _ => settled,
        }
    }

    /// When every node had.
    pub(super) fn all_returned(&self, since: Duration) -> Duration {
        (0..NODES).map(|node| self.returned(node, since)).fold(since, Duration::max)
    }

    /// The periods in which the node could not serve.
    pub(super) fn outages(&self, node: usize) -> impl Iterator<Item = Span> {
        let gaps =
            self.probes[node].windows(2).map(|pair| Span { from: pair[0].to, to: pair[1].to });
        gaps.filter(|gap| gap.to - gap.from >= OUTAGE_MIN)
    }
}
