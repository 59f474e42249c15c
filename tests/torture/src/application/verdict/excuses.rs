//! All reasons for which a write may be repeated, late or dropped, or a job lost, and their bounds in time.
//!
//! Invariant: an excuse names the injected fault or the planned stop that has caused it. A timeout, an outage or a
//! failed health check without such a cause excuses nothing, and neither does a close or an `UNKNOWN`.

use std::fmt;
use std::time::Duration;

use super::service::Service;
use crate::application::NODES;
use crate::application::causes::PLANNED_STOP;
use crate::application::history::{Attempt, Call, Outcome};
use crate::application::incidents::{Incident, Incidents, Span, Trouble};

/// How far apart two processes may see one event.
pub(super) const MARGIN: Duration = Duration::from_secs(1);
/// The longest timeout of a BLPOP in `application.js`.
const BLOCK_MAX: Duration = Duration::from_secs(10);
/// What a fault adds to the two seconds in which a write may land after its client has left.
const STUCK_MAX: Duration = Duration::from_secs(5);
/// A node must hold a command for this long before it may drop it.
const HOLD_MIN: Duration = Duration::from_secs(2);
/// A follower suspects no command of a crash before it has waited this long for the reply.
const LONG_RUN: Duration = Duration::from_millis(500);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Reason {
    Died,
    Severed,
    Dropped,
    TimedOut,
    Outage,
    Crossed,
    Stuck,
    CloseHidden,
    Refused,
    Delayed,
    Queued,
    Suspected,
}

#[derive(Clone, Copy, Debug)]
pub(super) struct Excuse {
    pub(super) reason: Reason,
    cause: &'static str,
}

impl Reason {
    pub(super) fn by(self, cause: &'static str) -> Excuse {
        Excuse { reason: self, cause }
    }
}

impl fmt::Display for Excuse {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        let reason = match self.reason {
            Reason::Died => "its node died",
            Reason::Severed => "the network broke its client's connection",
            Reason::Dropped => "the proxy dropped its node",
            Reason::TimedOut => "its client timed out",
            Reason::Outage => "its node could not serve",
            Reason::Crossed => "the reply crossed a close by the proxy or a timeout",
            Reason::Stuck => "stuck in the network",
            Reason::CloseHidden => "its node could not see a direct client leave",
            Reason::Refused => "refused while nobody read the replies",
            Reason::Delayed => "its subscriber's node was late",
            Reason::Queued => "it waited for its turn at a busy node",
            Reason::Suspected => "its leader died while it ran for long",
        };
        write!(out, "{reason} ({})", self.cause)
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
        let Attempt { node, span, outcome, .. } = *attempt;
        let has_lasted =
            |outage: Span| Span { from: outage.from + MARGIN, ..outage }.overlaps(span);
        let during = |trouble| self.incidents.during(node, trouble, span).map(|it| it.cause);
        let timeout = self.cause(node, span).filter(|_| outcome == Outcome::TimedOut);
        first([
            (Reason::Died, during(Trouble::Dying)),
            (Reason::TimedOut, timeout),
            (Reason::Dropped, self.cause_of_drop(call, node, span)),
            (Reason::Outage, self.cause_of_outage(node, span, has_lasted)),
            (Reason::Severed, during(Trouble::Severed)),
        ])
    }

    /// Why this attempt may not have run, although the client has sent it.
    pub(super) fn for_drop(&self, call: &Call, attempt: &Attempt) -> Option<Excuse> {
        let Attempt { node, span, .. } = *attempt;
        // A client that has closed does not see when its command arrives.
        let span = Span { from: span.from, to: self.service.settled(node, span.to) };
        // A node that has started again refuses commands until it has loaded its data.
        let is_down = |death: &Incident| {
            Span { to: self.service.resumed(node, death.span.to), ..death.span }.overlaps(span)
        };
        let is_long = |outage: Span| outage.to - outage.from > HOLD_MIN && outage.overlaps(span);
        // A cut can break an idle connection, or make its node take the next input for a stuck one.
        let unproven = Span { from: attempt.idle_since, ..span };
        let cut = self.incidents.during(node, Trouble::Severed, unproven);
        first([
            (
                Reason::Died,
                self.incidents.of(node, Trouble::Dying).find(is_down).map(|it| it.cause),
            ),
            (Reason::Severed, cut.map(|it| it.cause)),
            (Reason::Dropped, self.cause_of_drop(call, node, span)),
            (Reason::Outage, self.cause_of_outage(node, span, is_long)),
            (Reason::Refused, self.service.was_filled(span).then_some("full memory")),
            (Reason::Suspected, self.cause_of_suspicion(call, attempt)),
        ])
    }

    /// A follower sends a slow script to no further leader if it may have killed one. That excuses no other command.
    /// The history does not tell which node leads, so the crash of any counts.
    fn cause_of_suspicion(&self, call: &Call, attempt: &Attempt) -> Option<&'static str> {
        let deaths =
            (0..NODES).filter_map(|node| self.incidents.during(node, Trouble::Dying, attempt.span));
        let crash = deaths.map(|death| death.cause).find(|cause| *cause != PLANNED_STOP);
        let has_lasted = attempt.span.to - attempt.span.from >= LONG_RUN;
        crash.filter(|_| call.shape == "slow-script" && has_lasted)
    }

    /// Why this unanswered pop may have taken one job with it, and when.
    pub(super) fn for_loss(&self, call: &Call, attempt: &Attempt) -> Option<Ground> {
        let Attempt { node, span, outcome, .. } = *attempt;
        let ground = |excuse, to| Some(Ground { excuse, span: Span { from: span.from, to } });
        // A node has the job until it can return it. After its death, the leader needs a moment to notice.
        let held = Span { from: span.from, to: self.service.returned(node, span.to) };
        if let Some(death) =
            self.incidents.of(node, Trouble::Dying).find(|it| it.span.overlaps(held))
        {
            return ground(Reason::Died.by(death.cause), self.service.any_settled(death.span.to));
        }
        if let Some(unheard) = self.unheard(attempt) {
            return Some(unheard);
        }
        let close = Span::around(span.to, MARGIN);
        if self.service.outages(node).any(|it| it.from < close.from && close.to < it.to) {
            return None;
        }
        let timeout = self.cause(node, span).filter(|_| outcome == Outcome::TimedOut);
        let cause = timeout.or_else(|| self.cause_of_drop(call, node, span))?;
        ground(Reason::Crossed.by(cause), close.to)
    }

    /// The same under `redeliver-keys`, where only a cut between the worker and a healthy node counts.
    pub(super) fn for_covered_loss(&self, attempt: &Attempt) -> Option<Ground> {
        self.incidents.during(attempt.node, Trouble::SeveredWhileHealthy, attempt.span)?;
        self.unheard(attempt)
    }

    /// A proxy drops a healthy node whose link loses packets. To that node, a pop that does not block then looks like one
    /// whose client has not wanted the reply.
    pub(super) fn for_lost_poll(&self, call: &Call, attempt: &Attempt) -> Option<Ground> {
        let Attempt { node, span, .. } = *attempt;
        let close = Span::around(span.to, MARGIN);
        self.incidents.during(node, Trouble::Lossy, close)?;
        let cause = self.cause_of_drop(call, node, span)?;
        let ground = Ground { excuse: Reason::Crossed.by(cause), span: close };
        call.client.starts_with("polling-worker").then_some(ground)
    }

    /// A fault can delay a reply until just the moment at which a hasty worker gives up. No reply crosses a cut link.
    pub(super) fn for_crossed_timeout(&self, call: &Call, attempt: &Attempt) -> Option<Ground> {
        let Attempt { node, span, outcome, .. } = *attempt;
        let is_cut = self.incidents.during(node, Trouble::Severed, Span::at(span.to)).is_some();
        if !call.client.starts_with("hasty-worker") || outcome != Outcome::TimedOut || is_cut {
            return None;
        }
        Some(Ground { excuse: Reason::Crossed.by(self.cause(node, span)?), span })
    }

    /// After a cut the node cannot know that nobody listens, and waits until the pop times out.
    fn unheard(&self, attempt: &Attempt) -> Option<Ground> {
        let Attempt { node, span, .. } = *attempt;
        let cut = self.severed(attempt)?;
        let to = self.service.settled(node, cut.span.to.max(span.to) + BLOCK_MAX);
        Some(Ground { excuse: Reason::Severed.by(cut.cause), span: Span { to, ..span } })
    }

    /// Which fault has kept the node from confirming the job with which it has answered this pop.
    pub(super) fn for_redelivery(&self, pop: &Call) -> Option<Excuse> {
        let Attempt { node, span, .. } = *pop.attempts.last()?;
        let span = Span { to: self.service.settled(node, span.to), ..span };
        let during = |trouble| self.incidents.during(node, trouble, span).map(|it| it.cause);
        let excuse = first([
            (Reason::Died, during(Trouble::Dying)),
            (Reason::Outage, self.cause_of_outage(node, span, |outage| outage.overlaps(span))),
            (Reason::Severed, during(Trouble::Severed)),
            (Reason::Dropped, self.cause_of_drop(pop, node, span)),
        ]);
        excuse.filter(|excuse| excuse.cause != PLANNED_STOP)
    }

    /// Until when this attempt may land without an excuse. As in Redis, it can still be on its way when it ends.
    pub(super) fn landing_limit(&self, attempt: &Attempt) -> Duration {
        match attempt.is_in_doubt() {
            true => self.service.any_settled(attempt.span.to),
            false => attempt.span.to,
        }
    }

    /// Why this attempt may land after that. The ground that lasts longest comes last.
    pub(super) fn for_lateness(&self, call: &Call, attempt: &Attempt) -> Vec<Ground> {
        if !attempt.is_in_doubt() {
            return Vec::new();
        }
        let Attempt { node, span, .. } = *attempt;
        let ground = |excuse, to| Ground { excuse, span: Span { from: span.to, to } };
        let limit = self.landing_limit(attempt);
        let stuck = self.cause(node, Span { from: span.from, to: limit });
        let mut grounds =
            Vec::from_iter(stuck.map(|cause| ground(Reason::Stuck.by(cause), limit + STUCK_MAX)));
        if !call.is_proxied() {
            let hidden =
                [self.severed(attempt), self.incidents.during(node, Trouble::Paused, span)];
            grounds.extend(hidden.into_iter().flatten().map(|it| {
                ground(Reason::CloseHidden.by(it.cause), self.service.settled(node, it.span.to))
            }));
        }
        let crowd = self.incidents.during(node, Trouble::Crowded, span);
        let served = self.service.settled(node, span.to);
        grounds.extend(crowd.map(|crowd| ground(Reason::Queued.by(crowd.cause), served)));
        grounds.sort_by_key(|ground| ground.span.to);
        grounds
    }

    /// By when a client that keeps sending must have a reply, or have lost its connection: once TCP has tried again,
    /// and the node has then served for four seconds.
    pub(super) fn reply_limit(&self, attempt: &Attempt) -> Duration {
        let Attempt { node, span, .. } = *attempt;
        let limit_after = |backoff: Span| {
            self.service.settled(node, self.service.settled(node, backoff.to.max(span.from)))
        };
        let faults =
            [Trouble::Severed, Trouble::Lossy].map(|trouble| self.incidents.of(node, trouble));
        let mut faults: Vec<Span> = faults.into_iter().flatten().map(|fault| fault.span).collect();
        faults.sort_by_key(|fault| fault.from);
        // Earlier faults count too: each direction backs off by itself, so one reply does not show that both work.
        let mut backoff = Span::at(Duration::ZERO);
        for fault in faults {
            if fault.from > limit_after(backoff) {
                break;
            }
            if fault.from > backoff.to + MARGIN {
                backoff.from = fault.from.min(span.from);
            }
            backoff.to = backoff.to.max(fault.to + (fault.to - backoff.from));
        }
        limit_after(backoff)
    }

    /// Why a SUBSCRIBE or a message may have been late at this node.
    pub(super) fn for_delay(&self, node: usize, span: Span) -> Option<Excuse> {
        self.cause(node, span).map(|cause| Reason::Delayed.by(cause))
    }

    /// Why a client of this node may meet a failure at the end of `span`, which begins with its connection. An idle
    /// client notices late that its node has stopped.
    pub(super) fn for_mishap(&self, node: usize, span: Span) -> Option<Excuse> {
        let death = self.incidents.during(node, Trouble::Dying, span).map(|it| it.cause);
        first([(Reason::Died, death), (Reason::Outage, self.cause(node, Span::at(span.to)))])
    }

    /// The latest cause that has hindered this node within `span`. It lasts until the node has served again for two
    /// seconds.
    pub(super) fn cause(&self, node: usize, span: Span) -> Option<&'static str> {
        let lasted = |it: &Incident| Span { to: self.service.settled(node, it.span.to), ..it.span };
        let causes = self.incidents.of(node, Trouble::Hindered);
        causes.filter(|it| lasted(it).overlaps(span)).last().map(|it| it.cause)
    }

    /// The cause of an outage that `counts`. What has begun after `span` has caused nothing within it.
    fn cause_of_outage(
        &self,
        node: usize,
        span: Span,
        counts: impl Fn(Span) -> bool,
    ) -> Option<&'static str> {
        let mut outages = self.service.outages(node).filter(|outage| counts(*outage));
        outages.find_map(|it| self.cause(node, Span { from: it.from, to: it.to.min(span.to) }))
    }

    /// Why the proxy has closed the connections of this node within `span`, if it has.
    fn cause_of_drop(&self, call: &Call, node: usize, span: Span) -> Option<&'static str> {
        // The proxy closes the connections first, and logs that afterwards.
        let span = Span { from: span.from, to: span.to + MARGIN };
        let drop = self.incidents.during(node, Trouble::Dropped, span);
        self.cause(node, drop.filter(|_| call.is_proxied())?.span)
    }

    /// The cut that held up this attempt, with the period in which it did. TCP doubles its pauses, so after a cut
    /// it can stay silent for as long again, and run into the next cut.
    fn severed(&self, attempt: &Attempt) -> Option<Incident> {
        let mut silence: Option<Incident> = None;
        for mut cut in self.incidents.of(attempt.node, Trouble::Severed) {
            let earlier = silence.map(|it| it.span);
            if cut.span.overlaps(attempt.span) || earlier.is_some_and(|it| it.overlaps(cut.span)) {
                let from = earlier.map_or(cut.span.from.max(attempt.span.from), |it| it.from);
                let to = cut.span.to + cut.span.to.saturating_sub(from);
                cut.span = Span { from, to: earlier.map_or(to, |it| it.to.max(to)) };
                silence = Some(cut);
            }
        }
        silence
    }
}

/// The first of these reasons that has a cause.
fn first<const N: usize>(reasons: [(Reason, Option<&'static str>); N]) -> Option<Excuse> {
    reasons.into_iter().find_map(|(reason, cause)| Some(reason.by(cause?)))
}

/// Takes the ground that covers a part of `span` and ends first. Called in the order in which the spans end,
/// this finds a ground for as many as possible.
pub(super) fn take_ground(grounds: &mut Vec<Ground>, span: Span) -> Option<Excuse> {
    let fitting = grounds.iter().enumerate().filter(|(_, ground)| ground.span.overlaps(span));
    let (at, _) = fitting.min_by_key(|(_, ground)| ground.span.to)?;
    Some(grounds.swap_remove(at).excuse)
}
