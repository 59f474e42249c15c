//! What has happened to each node, as far as it can excuse something.

use std::fmt;
use std::time::Duration;

/// Later than any run ends, and far from an overflow.
pub(super) const NEVER: Duration = Duration::from_secs(1 << 32);

/// A period, counted from the start of the run.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Span {
    pub(super) from: Duration,
    pub(super) to: Duration,
}

impl Span {
    /// One that has not ended yet.
    pub(super) fn since(from: Duration) -> Self {
        Self { from, to: NEVER }
    }

    pub(super) fn around(moment: Duration, margin: Duration) -> Self {
        Self { from: moment.saturating_sub(margin), to: moment + margin }
    }

    pub(super) fn overlaps(self, other: Self) -> bool {
        self.from <= other.to && other.from <= self.to
    }
}

impl fmt::Display for Span {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(out, "{:.3}", self.from.as_secs_f64())?;
        match self.to < NEVER {
            true => write!(out, " to {:.3}", self.to.as_secs_f64()),
            false => write!(out, " onwards"),
        }
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Trouble {
    /// From the signal until the process is gone.
    Dying,
    Paused,
    /// Its connections to the application's host are cut, reset or forgotten.
    Severed,
    /// One of its links drops some packets.
    Lossy,
    /// The proxy closes the connections of its clients.
    Dropped,
}

#[derive(Debug)]
struct Incident {
    node: usize,
    trouble: Trouble,
    span: Span,
}

#[derive(Debug, Default)]
pub(super) struct Incidents(Vec<Incident>);

impl Incidents {
    pub(super) fn add(&mut self, node: usize, trouble: Trouble, span: Span) {
        self.0.push(Incident { node, trouble, span });
    }

    /// Does nothing if the node has that trouble already.
    pub(super) fn begin(&mut self, node: usize, trouble: Trouble, at: Duration) {
        if self.ongoing(node, trouble).is_none() {
            self.add(node, trouble, Span::since(at));
        }
    }

    /// Does nothing unless the node has that trouble.
    pub(super) fn end(&mut self, node: usize, trouble: Trouble, at: Duration) {
        if let Some(incident) = self.ongoing(node, trouble) {
            incident.span.to = at;
        }
    }

    fn ongoing(&mut self, node: usize, trouble: Trouble) -> Option<&mut Incident> {
        self.0.iter_mut().find(|it| (it.node, it.trouble, it.span.to) == (node, trouble, NEVER))
    }

    /// The periods in which the node had that trouble, in order.
    pub(super) fn spans(&self, node: usize, trouble: Trouble) -> impl Iterator<Item = Span> {
        self.0.iter().filter(move |it| (it.node, it.trouble) == (node, trouble)).map(|it| it.span)
    }

    /// The last of them that overlaps `span`.
    pub(super) fn during(&self, node: usize, trouble: Trouble, span: Span) -> Option<Span> {
        self.spans(node, trouble).filter(|own| own.overlaps(span)).last()
    }
}
