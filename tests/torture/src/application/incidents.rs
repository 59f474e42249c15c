//! What has happened to each node, as far as it can excuse something.

use std::fmt;
use std::time::Duration;

use super::causes::Cause;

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

    pub(super) fn at(moment: Duration) -> Self {
        Self { from: moment, to: moment }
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
    /// It is severed although it runs and is linked to another node, so it has no reason to doubt its deliveries.
    SeveredWhileHealthy,
    /// Its link to the application's host loses some packets, so TCP may back off.
    Lossy,
    /// It may be slow, or unable to serve.
    Hindered,
    /// Its clients may queue behind a crowd. That is no fault, and excuses only that a write lands late.
    Crowded,
    /// The proxy closes the connections of its clients. That is an effect, whose cause is another incident.
    Dropped,
}

#[derive(Clone, Copy, Debug)]
pub(super) struct Incident {
    node: usize,
    trouble: Trouble,
    /// The name of its [`Cause`], or the empty text for [`Trouble::Dropped`].
    pub(super) cause: &'static str,
    pub(super) span: Span,
}

#[derive(Debug, Default)]
pub(super) struct Incidents(Vec<Incident>);

impl Incidents {
    pub(super) fn add_drop(&mut self, node: usize, span: Span) {
        self.0.push(Incident { node, trouble: Trouble::Dropped, cause: "", span });
    }

    pub(super) fn add_crowd(&mut self, node: usize, span: Span) {
        self.0.push(Incident { node, trouble: Trouble::Crowded, cause: "crowd", span });
    }

    /// Makes these the causes in force. The change has taken the time of `change`, which its incidents include.
    pub(super) fn change(&mut self, causes: &[Cause], change: Span) {
        let mut new: Vec<_> = causes
            .iter()
            .flat_map(|cause| cause.troubles.iter().map(|(node, it)| (*node, *it, cause.name)))
            .collect();
        for old in self.0.iter_mut().filter(|it| it.span.to == NEVER) {
            match new.iter().position(|it| *it == (old.node, old.trouble, old.cause)) {
                Some(at) => _ = new.remove(at),
                None => old.span.to = change.to,
            }
        }
        let span = Span::since(change.from);
        self.0.extend(new.into_iter().map(|(node, trouble, cause)| Incident {
            node,
            trouble,
            cause,
            span,
        }));
    }

    /// Notes that the process of a node is gone.
    pub(super) fn end_dying(&mut self, node: usize, at: Duration) {
        for it in &mut self.0 {
            if (it.node, it.trouble, it.span.to) == (node, Trouble::Dying, NEVER) {
                it.span.to = at;
            }
        }
    }

    /// The incidents in which the node had that trouble, in the order in which they began.
    pub(super) fn of(&self, node: usize, trouble: Trouble) -> impl Iterator<Item = Incident> {
        self.0.iter().filter(move |it| (it.node, it.trouble) == (node, trouble)).copied()
    }

    /// Of those that overlap `span`, the one that ends last.
    pub(super) fn during(&self, node: usize, trouble: Trouble, span: Span) -> Option<Incident> {
        self.of(node, trouble).filter(|it| it.span.overlaps(span)).max_by_key(|it| it.span.to)
    }
}
