//! Makes the series of reports for one other node.

use super::report::Report;
use super::unsent::Unsent;
use crate::pubsub::name::Name;
use crate::pubsub::registry::Registry;

/// A report ends after so many names, or bytes of names, so that its receiver's scripts wait for it
/// only briefly.
const NAMES_MAX: usize = 1024;
const NAMES_LEN_MAX: usize = 256 << 10;

/// Reports this node's subscribers to one other node.
#[derive(Debug)]
pub struct Reporter<'a, S> {
    registry: &'a Registry,
    unsent: &'a Unsent,
    send: S,
    from: u64,
    series: u64,
    /// The number of the next report; 0 while no series is under way.
    number: u64,
}

impl<'a, S, F> Reporter<'a, S>
where
    S: FnMut(Report) -> F,
    F: Future<Output = bool>,
{
    /// `from` is this node's id, and `seed` a number that differs after a restart. `send` delivers a
    /// report, and returns whether it was accepted.
    pub fn new(
        registry: &'a Registry,
        unsent: &'a Unsent,
        (from, seed): (u64, u64),
        send: S,
    ) -> Self {
        Self { registry, unsent, send, from, series: seed, number: 0 }
    }

    /// Reports what has changed, or everything if the other node has lost track. Without a change it
    /// shows that this node's subscribers are still there.
    pub async fn report(&mut self) {
        let changes = self.unsent.changes();
        let goes_on = self.number != 0 && self.send_changes().await.is_some();
        if !goes_on && self.begin_series().await.is_none() {
            self.number = 0;
            self.unsent.note_failure();
        }
        self.unsent.settle(changes);
    }

    async fn send_changes(&mut self) -> Option<()> {
        let names = self.unsent.take();
        if names.is_empty() && self.registry.is_empty() {
            return Some(());
        }
        self.send_counts(names.into_iter().collect()).await
    }

    async fn begin_series(&mut self) -> Option<()> {
        (self.series, self.number) = (self.series.wrapping_add(1), 0);
        // Without counts, because the node may well be gone.
        self.send_one(Report { is_complete: false, ..self.empty_report() }).await?;
        // A change from here on is noted, and an earlier one is in the list.
        self.unsent.take();
        self.send_counts(self.registry.names()).await
    }

    async fn send_counts(&mut self, mut names: Vec<Name>) -> Option<()> {
        loop {
            let (mut report, mut len) = (self.empty_report(), 0);
            while report.counts.len() < NAMES_MAX
                && len < NAMES_LEN_MAX
                && let Some(name) = names.pop()
            {
                len += name.bytes().len();
                let count = self.registry.count(&name) as u64;
                report.counts.push((name, count));
            }
            report.is_complete = names.is_empty();
            self.send_one(report).await?;
            if names.is_empty() {
                return Some(());
            }
        }
    }

    fn empty_report(&self) -> Report {
        let Self { from, series, number, .. } = *self;
        Report { from, series, number, is_complete: true, counts: Vec::new() }
    }

    async fn send_one(&mut self, report: Report) -> Option<()> {
        self.number += 1;
        (self.send)(report).await.then(|| self.unsent.note_progress())
    }
}
