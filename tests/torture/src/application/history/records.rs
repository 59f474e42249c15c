//! What the history consists of: calls with their attempts, subscriptions, and mishaps.

use std::fmt;
use std::time::Duration;

use crate::application::incidents::Span;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::application) enum Verb {
    Write,
    /// Many pushes in one pipeline.
    Import,
    Read,
    /// BLPOP.
    Pop,
    /// BLMOVE, after which the server still has the job.
    Move,
    /// Pushes jobs to a list under `redeliver-keys`. It runs at most once, however often it is sent.
    Supply,
    /// Any pop from such a list.
    Fetch,
    Publish,
    /// A client that never stops sending waits for its next reply.
    Await,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::application) enum Outcome {
    Pending,
    Answered,
    Refused,
    /// The node, the proxy or the network has ended the connection, or the node has answered `UNKNOWN`.
    Closed,
    /// The other side has closed in order, and not by a reset.
    ClosedEarly,
    TimedOut,
    /// The client has sent the call, and has closed by its own choice.
    Left,
}

/// A call on one connection.
#[derive(Clone, Copy, Debug)]
pub(in crate::application) struct Attempt {
    pub(in crate::application) node: usize,
    pub(in crate::application) span: Span,
    pub(in crate::application) outcome: Outcome,
    /// Whether the client knows that it has sent all of the call.
    pub(in crate::application) is_sent: bool,
    /// When its connection had the reply to an earlier call, or else was begun.
    pub(in crate::application) idle_since: Duration,
}

impl Attempt {
    pub(super) fn new(node: usize, sent: Duration, idle_since: Duration) -> Self {
        Self {
            node,
            span: Span::since(sent),
            outcome: Outcome::Pending,
            is_sent: false,
            idle_since,
        }
    }

    pub(in crate::application) fn is_in_doubt(&self) -> bool {
        !matches!(self.outcome, Outcome::Answered | Outcome::Refused)
    }
}

#[derive(Debug)]
pub(in crate::application) struct Call {
    pub(in crate::application) client: String,
    pub(in crate::application) verb: Verb,
    /// Its list, or its channel.
    pub(in crate::application) list: String,
    /// What it writes or publishes, or the job that it has got.
    pub(in crate::application) id: String,
    pub(in crate::application) shape: String,
    pub(in crate::application) began: Duration,
    pub(in crate::application) attempts: Vec<Attempt>,
    /// The length of the list, as the reply has it.
    pub(in crate::application) length: Option<u64>,
}

impl Call {
    pub(in crate::application) fn answered(&self) -> Option<Duration> {
        self.attempts
            .last()
            .filter(|last| last.outcome == Outcome::Answered)
            .map(|last| last.span.to)
    }

    pub(in crate::application) fn is_proxied(&self) -> bool {
        self.client.ends_with("@proxy")
    }

    pub(in crate::application) fn doubts(&self) -> impl Iterator<Item = &Attempt> {
        self.attempts.iter().filter(|attempt| attempt.is_in_doubt())
    }

    pub(super) fn end_attempt(&mut self, at: Duration, outcome: Outcome) {
        // A library may pass on a reply only after it has seen the end of the connection.
        let is_open =
            |last: &&mut Attempt| last.outcome == Outcome::Pending || outcome == Outcome::Answered;
        if let Some(last) = self.attempts.last_mut().filter(is_open) {
            last.span.to = at;
            last.outcome = outcome;
        }
    }
}

impl fmt::Display for Call {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(out, "{}: {:?} {} {} {}", self.client, self.verb, self.list, self.id, self.shape)?;
        self.attempts.iter().try_for_each(|Attempt { node, span, outcome, .. }| {
            write!(out, " [node {}, {span}, {outcome:?}]", node + 1)
        })
    }
}

/// One channel of one connection.
#[derive(Debug)]
pub(in crate::application) struct Subscription {
    pub(in crate::application) client: String,
    pub(in crate::application) node: usize,
    pub(in crate::application) channel: String,
    /// When SUBSCRIBE was sent. If the client does not report that, when it was confirmed.
    pub(in crate::application) requested: Duration,
    pub(in crate::application) confirmed: Duration,
    /// When UNSUBSCRIBE was confirmed. `None` if the subscription has ended with its connection, or goes on.
    pub(in crate::application) unsubscribed: Option<Duration>,
    pub(in crate::application) heard: Vec<String>,
}

impl fmt::Display for Subscription {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        let span = Span { from: self.requested, to: self.confirmed };
        write!(out, "{} [node {}, SUBSCRIBE from {span}]", self.client, self.node + 1)
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::application) enum Symptom {
    Disconnect,
    Unreachable,
    /// The one error that a Redis gives when it restarts.
    Loading,
    Error,
}

/// A failure that a client must expect under faults, but not without them.
#[derive(Debug)]
pub(in crate::application) struct Mishap {
    pub(in crate::application) symptom: Symptom,
    pub(in crate::application) node: Option<usize>,
    /// It has happened at the end. That of a disconnect begins with the connection.
    pub(in crate::application) span: Span,
    pub(in crate::application) text: String,
}

impl fmt::Display for Mishap {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(out, "{}", self.text)?;
        self.node.map_or(Ok(()), |node| write!(out, " [node {}, {}]", node + 1, self.span))
    }
}
