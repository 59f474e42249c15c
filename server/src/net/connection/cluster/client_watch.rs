//! Measures what the outages of this node have done to the commands of one client, for `presence`.

use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use holdfast_cluster::outages::{Moment, Outages};
use holdfast_engine::command::Flags;
use holdfast_engine::handler::Command;

use crate::net::connection::jobs::{Pop, RETRANSMISSION_MAX};
use crate::net::connection::presence::Delay;
use crate::net::connection::state::Connection;
use crate::node::departed::REPLY_TIME_MAX;

/// Commands that have arrived this recently show that the way from their client works, so that a close would arrive too.
const RECENT: Duration = Duration::from_secs(1);

/// A client that wants no reply closes within this time. One that closes later may have timed out.
const CLOSE_TIME_MAX: Duration = Duration::from_millis(50);

/// Watches a client for as long as it has commands without replies.
pub(super) struct ClientWatch {
    /// When the client was last served before. The network may have held its commands ever since.
    served: Moment,
    /// The commands were read at `began`, but may have waited in the socket since `arrived`.
    arrived: Moment,
    began: Moment,
    checked: Moment,
    /// When its last results came.
    answered: Moment,
    has_waited_long: bool,
    has_closed: bool,
    /// Whether a load balancer drops the client when this node is isolated.
    is_balanced: bool,
    may_be_dropped: bool,
}

impl ClientWatch {
    pub(super) fn begin(outages: &Outages, connection: &Connection) -> Self {
        let now = outages.now();
        let arrived = outages.arrival(now, || connection.stream.input_age());
        let is_balanced = connection.closes_at_outage();
        let served_us = connection.session.client.shown.last_used_us.load(Relaxed);
        let idle_us = connection.node.clock.monotonic_us().saturating_sub(served_us);
        let idle = Duration::from_micros(idle_us);
        Self {
            served: now.earlier_by(idle),
            arrived,
            began: now,
            checked: arrived,
            answered: arrived,
            // Nothing tells a command that TCP has repeated from one that was just sent.
            has_waited_long: idle > CLOSE_TIME_MAX,
            has_closed: false,
            is_balanced,
            may_be_dropped: false,
        }
    }

    /// Returns the delay by now. An outage counts until the first call after its end: a client that is still there then
    /// has not gone on elsewhere because of it.
    #[inline]
    pub(super) fn check(&mut self, outages: &Outages) -> Delay {
        let now = outages.now();
        let checked = std::mem::replace(&mut self.checked, now);
        self.may_be_dropped |= outages.was_isolated(checked, now)
            && self.is_balanced
            && now.since(self.began) > RECENT;
        Delay {
            held: outages.held(self.arrived, checked, now),
            may_be_dropped: self.may_be_dropped,
        }
    }

    /// Notes for how long the client has waited by the last check.
    #[inline]
    pub(super) fn note_wait(&mut self, connection: &Connection) {
        let limit = if self.has_closed { REPLY_TIME_MAX } else { CLOSE_TIME_MAX };
        let mut waited = self.checked.since(self.answered);
        if !self.has_closed && connection.departure.has_input_ended() {
            self.has_closed = true;
            // A process that was paused reads a command and a much later close at once.
            waited = waited.max(connection.stream.close_delay().unwrap_or_default());
        }
        self.has_waited_long |= waited > limit;
    }

    /// Notes that results have come since the last check began.
    #[inline]
    pub(super) fn note_results(&mut self) {
        self.answered = self.checked;
    }

    /// Whether the client may have waited so long for some results that it has timed out.
    pub(super) fn has_waited_long(&self) -> bool {
        self.has_waited_long
    }

    /// What it would mean if the client closed, now that its pop has a result.
    pub(super) fn pop(&self, outages: &Outages, row: &Command) -> Pop {
        let now = outages.now();
        let since = self.served.max(now.earlier_by(RETRANSMISSION_MAX));
        if !outages.held(since, since, now).is_zero() {
            Pop::Interrupted
        } else if self.has_waited_long {
            Pop::Late
        } else if row.flags.has(Flags::BLOCKING) {
            Pop::Awaited
        } else {
            Pop::Prompt
        }
    }

    /// The delay for a command that is in flight no more, so that it cannot be late.
    pub(super) fn delay_of_reply(&self) -> Delay {
        Delay { held: Duration::ZERO, may_be_dropped: self.may_be_dropped }
    }

    /// Ends once a load balancer may have dropped the client.
    pub(super) async fn until_dropped(&mut self, outages: &Outages) {
        while !self.may_be_dropped {
            if !self.is_balanced {
                return std::future::pending().await;
            }
            outages.isolation().await;
            self.check(outages);
        }
    }
}
