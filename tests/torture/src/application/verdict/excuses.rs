//! All reasons for which a write may be repeated or late, or a job lost, and their bounds in time.
//!
//! Invariant: an excuse rests on the faults, the proxy's log, a client's timeout or the probes. That a node has
//! closed a connection or answered `UNKNOWN` excuses nothing.

use std::time::Duration;

use super::service::Service;
use crate::application::history::{Attempt, Call, Outcome};
use crate::application::incidents::{Incidents, Span, Trouble};

/// How far apart two processes may see one event.
pub(super) const MARGIN: Duration = Duration::from_secs(1);
/// The longest timeout of a BLPOP in `application.js`.
const BLOCK_MAX: Duration = Duration::from_secs(10);
/// What TCP takes to deliver a packet that is dropped four times in a row.
const RETRANSMISSION_MAX: Duration = Duration::from_secs(5);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Excuse {
    Died,
    Severed,
    Dropped,
    TimedOut,
    Outage,
    Crossed,
    InFlight,
    Retransmitted,
    CloseHidden,
}

impl Excuse {
    pub(super) fn text(self) -> &'static str {
        match self {
            Self::Died => "its node died",
            Self::Severed => "the network broke its client's connection",
            Self::Dropped => "the proxy dropped its node",
            Self::TimedOut => "its client timed out",
            Self::Outage => "its node could not serve",
            Self::Crossed => "the reply crossed a close by the proxy or a timeout",
            Self::InFlight => "on its way when its client left",
            Self::Retransmitted => "on a link that dropped packets",
            Self::CloseHidden => "its node could not see a direct client leave",
        }
    }
}

/// An excuse, and the period that it covers.
#[derive(Clone, Copy, Debug)]
pub(super) struct Ground {
    pub(super) excuse: Excuse,
    pub(super) span: Span,
}

pub(super) struct Excuses<'a> {
    service: &'a Service,
    incidents: &'a Incidents,
}

impl<'a> Excuses<'a> {
    pub(super) fn new(service: &'a Service, incidents: &'a Incidents) -> Self {
        Self { service, incidents }
    }

    /// Why the client had to send its call again, although this attempt may have run.
    pub(super) fn for_repeat(&self, call: &Call, attempt: &Attempt) -> Option<Excuse> {
        let Attempt { node, span, outcome } = *attempt;
        let has_lasted =
            |outage: Span| Span { from: outage.from + MARGIN, ..outage }.overlaps(span);
        let reasons = [
            (Excuse::Died, self.incidents.during(node, Trouble::Dying, span).is_some()),
            (Excuse::TimedOut, outcome == Outcome::TimedOut),
            (Excuse::Dropped, self.was_dropped(call, attempt)),
            (Excuse::Outage, self.service.outages(node).any(has_lasted)),
            (Excuse::Severed, self.incidents.during(node, Trouble::Severed, span).is_some()),
        ];
        reasons.into_iter().find_map(|(excuse, holds)| holds.then_some(excuse))
    }

    /// Why this unanswered pop may have taken one job with it, and when.
    pub(super) fn for_loss(&self, call: &Call, attempt: &Attempt) -> Option<Ground> {
        let Attempt { node, span, outcome } = *attempt;
        let ground = |excuse, to| Some(Ground { excuse, span: Span { from: span.from, to } });
        // A node has the job until it can return it. After its death, the leader needs a moment to notice.
        let held = Span { from: span.from, to: self.service.returned(node, span.to) };
        let death = self.incidents.spans(node, Trouble::Dying).find(|death| death.overlaps(held));
        let cut = self.severed(attempt);
        if let Some(death) = death {
            return ground(Excuse::Died, self.service.any_settled(death.to));
        }
        // The node cannot know that nobody listens, and waits until the pop times out.
        if let Some(cut) = cut {
            return ground(
                Excuse::Severed,
                self.service.settled(node, cut.to.max(span.to) + BLOCK_MAX),
            );
        }
        let close = Span::around(span.to, MARGIN);
        let was_silent =
            self.service.outages(node).any(|it| it.from < close.from && close.to < it.to);
        let has_left = outcome == Outcome::TimedOut || self.was_dropped(call, attempt);
        ground(Excuse::Crossed, close.to).filter(|_| has_left && !was_silent)
    }

    /// Why this attempt may land after its end. The ground that lasts longest comes last.
    pub(super) fn for_lateness(&self, call: &Call, attempt: &Attempt) -> Vec<Ground> {
        if !attempt.is_in_doubt() {
            return Vec::new();
        }
        let Attempt { node, span, .. } = *attempt;
        let ground = |excuse, to| Ground { excuse, span: Span { from: span.to, to } };
        let settled = self.service.any_settled(span.to);
        let mut grounds = vec![ground(Excuse::InFlight, settled)];
        if self.incidents.during(node, Trouble::Lossy, span).is_some() {
            grounds.push(ground(Excuse::Retransmitted, settled + RETRANSMISSION_MAX));
        }
        if !call.is_proxied() {
            let hidden =
                [self.severed(attempt), self.incidents.during(node, Trouble::Paused, span)];
            let ends = hidden.into_iter().flatten().map(|it| self.service.settled(node, it.to));
            grounds.extend(ends.map(|end| ground(Excuse::CloseHidden, end)));
        }
        grounds.sort_by_key(|ground| ground.span.to);
        grounds
    }

    fn was_dropped(&self, call: &Call, attempt: &Attempt) -> bool {
        // The proxy closes the connections first, and logs that afterwards.
        let span = Span { from: attempt.span.from, to: attempt.span.to + MARGIN };
        call.is_proxied() && self.incidents.during(attempt.node, Trouble::Dropped, span).is_some()
    }

    /// The period in which the network held up this attempt. TCP doubles its pauses, so after a cut it
    /// can stay silent for as long again, and run into the next cut.
    fn severed(&self, attempt: &Attempt) -> Option<Span> {
        let mut silence: Option<Span> = None;
        for cut in self.incidents.spans(attempt.node, Trouble::Severed) {
            if cut.overlaps(attempt.span) || silence.is_some_and(|silence| silence.overlaps(cut)) {
                let from = silence.map_or(cut.from.max(attempt.span.from), |silence| silence.from);
                silence = Some(Span { from, to: cut.to + (cut.to - from) });
            }
        }
        silence
    }
}

/// Takes the ground that covers a part of `span` and ends first. Called in the order in which the spans end,
/// this finds a ground for as many as possible.
pub(super) fn take_ground(grounds: &mut Vec<Ground>, span: Span) -> Option<Excuse> {
    let fitting = grounds.iter().enumerate().filter(|(_, ground)| ground.span.overlaps(span));
    let (at, _) = fitting.min_by_key(|(_, ground)| ground.span.to)?;
    Some(grounds.swap_remove(at).excuse)
}
