//! What the clients have seen. Each makes one call at a time, and reports lines of `NANOSECONDS ROLE@ROUTE EVENT`:
//!
//! | event | meaning |
//! | --- | --- |
//! | `open NODE`, `close peer`, `close timeout` | its connection has reached that node, or has ended |
//! | `write LIST ID SHAPE`, `pop LIST`, `move LIST`, `publish ID` | a call begins |
//! | `ok REPLY`, `error TEXT`, `unanswered TEXT` | the call has ended |
//! | `subscribed`, `heard ID` | SUBSCRIBE is confirmed, or a message has arrived |
//! | `served` | a probe has read its last write |
//! | `fault TEXT` | it has got a wrong reply |
//!
//! The libraries resend by themselves, so a call counts as sent on each connection that was open while it lasted.

use std::collections::BTreeMap;
use std::fmt;
use std::time::Duration;

use super::incidents::Span;
use super::verdict::Service;

/// The errors that say that a command did not run.
const REFUSALS: [&str; 6] = ["OOM", "BUSY", "EXECABORT", "LOADING", "TRYAGAIN", "CLUSTERDOWN"];

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Verb {
    Write,
    /// BLPOP.
    Pop,
    /// BLMOVE, after which the server still has the job.
    Move,
    Publish,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Outcome {
    Pending,
    Answered,
    Refused,
    /// The node, the proxy or the network has ended the connection, or the node has answered `UNKNOWN`.
    Closed,
    TimedOut,
}

/// A call on one connection.
#[derive(Clone, Copy, Debug)]
pub(super) struct Attempt {
    pub(super) node: usize,
    pub(super) span: Span,
    pub(super) outcome: Outcome,
}

impl Attempt {
    fn new(node: usize, sent: Duration) -> Self {
        Self { node, span: Span::since(sent), outcome: Outcome::Pending }
    }

    pub(super) fn is_in_doubt(&self) -> bool {
        !matches!(self.outcome, Outcome::Answered | Outcome::Refused)
    }
}

#[derive(Debug)]
pub(super) struct Call {
    pub(super) client: String,
    pub(super) verb: Verb,
    pub(super) list: String,
    /// What it writes or publishes, or the job that it has got.
    pub(super) id: String,
    shape: String,
    pub(super) began: Duration,
    pub(super) attempts: Vec<Attempt>,
}

impl Call {
    pub(super) fn answered(&self) -> Option<Duration> {
        self.attempts
            .last()
            .filter(|last| last.outcome == Outcome::Answered)
            .map(|last| last.span.to)
    }

    pub(super) fn is_proxied(&self) -> bool {
        self.client.ends_with("@proxy")
    }

    pub(super) fn doubts(&self) -> impl Iterator<Item = &Attempt> {
        self.attempts.iter().filter(|attempt| attempt.is_in_doubt())
    }

    fn end_attempt(&mut self, at: Duration, outcome: Outcome) {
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
        self.attempts.iter().try_for_each(|Attempt { node, span, outcome }| {
            write!(out, " [node {}, {span}, {outcome:?}]", node + 1)
        })
    }
}

/// One connection of a subscriber.
#[derive(Debug)]
pub(super) struct Subscription {
    pub(super) client: String,
    /// From the confirmation to the end of the connection.
    pub(super) span: Span,
    pub(super) heard: Vec<String>,
}

#[derive(Default)]
struct Client {
    node: Option<usize>,
    /// Its call in progress, as an index.
    call: Option<usize>,
    subscription: Option<usize>,
    last_began: Duration,
    /// When it last got a reply or a message; `None` if it has not asked for any.
    last_success: Option<Duration>,
}

#[derive(Default)]
pub(super) struct History {
    /// The start of the run on the clients' clock. All other times count from it.
    origin: Duration,
    clients: BTreeMap<String, Client>,
    pub(super) calls: Vec<Call>,
    pub(super) subscriptions: Vec<Subscription>,
    pub(super) service: Service,
    pub(super) wrong_replies: Vec<(Duration, String)>,
}

impl History {
    pub(super) fn new(origin: Duration) -> Self {
        Self { origin, ..Self::default() }
    }

    pub(super) fn add(&mut self, line: &str) {
        let words: Vec<&str> = line.split_whitespace().collect();
        let at = Duration::from_nanos(words[0].parse().expect("a time")) - self.origin;
        let name = words[1];
        let client = self.clients.entry(name.to_owned()).or_default();
        match words[2..] {
            ["open", number] => {
                let node = number.parse::<usize>().expect("a node") - 1;
                client.node = Some(node);
                if let Some(call) = client.call {
                    self.calls[call].attempts.push(Attempt::new(node, at));
                }
            }
            ["close", cause] => {
                client.node = None;
                if let Some(subscription) = client.subscription.take() {
                    self.subscriptions[subscription].span.to = at;
                }
                if let Some(call) = client.call {
                    let outcome =
                        if cause == "timeout" { Outcome::TimedOut } else { Outcome::Closed };
                    self.calls[call].end_attempt(at, outcome);
                }
            }
            ["write", list, id, shape] => self.begin(name, at, Verb::Write, [list, id, shape]),
            ["pop", list] => self.begin(name, at, Verb::Pop, [list, "", ""]),
            ["move", list] => self.begin(name, at, Verb::Move, [list, "", ""]),
            ["publish", id] => self.begin(name, at, Verb::Publish, ["", id, ""]),
            ["ok", ..] => {
                client.last_success = Some(at);
                let call = self.end(name, at, Outcome::Answered);
                if let (Verb::Pop | Verb::Move, Some(job)) = (call.verb, words.get(3)) {
                    call.id = (*job).to_owned();
                }
            }
            ["error", code, ..] if REFUSALS.contains(&code) => {
                self.end(name, at, Outcome::Refused);
                if code == "OOM" {
                    self.service.note_full(at);
                }
            }
            ["unanswered", ..] | ["error", "UNKNOWN", ..] => {
                _ = self.end(name, at, Outcome::Closed)
            }
            ["error", ..] => {
                let text =
                    format!("{} got {}", self.end(name, at, Outcome::Closed), words[3..].join(" "));
                self.wrong_replies.push((at, text));
            }
            ["fault", ..] => {
                self.wrong_replies.push((at, format!("{name} {}", words[3..].join(" "))))
            }
            ["subscribed"] if client.node.is_none() => {}
            ["subscribed"] => {
                client.subscription = Some(self.subscriptions.len());
                client.last_success.get_or_insert_default();
                let span = Span::since(at);
                self.subscriptions.push(Subscription {
                    client: name.to_owned(),
                    span,
                    heard: Vec::new(),
                });
            }
            ["heard", id] => {
                client.last_success = Some(at);
                if let Some(subscription) = client.subscription {
                    self.subscriptions[subscription].heard.push(id.to_owned());
                }
            }
            ["served"] => {
                if let Some(node) = client.node {
                    self.service.add(node, Span { from: client.last_began, to: at });
                }
            }
            _ => panic!("no client reports {line:?}"),
        }
    }

    fn begin(&mut self, name: &str, at: Duration, verb: Verb, details: [&str; 3]) {
        let client = self.clients.get_mut(name).expect("a client");
        client.call = Some(self.calls.len());
        client.last_began = at;
        client.last_success.get_or_insert_default();
        let [list, id, shape] = details.map(str::to_owned);
        let attempts = client.node.map(|node| Attempt::new(node, at)).into_iter().collect();
        self.calls.push(Call {
            client: name.to_owned(),
            verb,
            list,
            id,
            shape,
            began: at,
            attempts,
        });
    }

    fn end(&mut self, name: &str, at: Duration, outcome: Outcome) -> &mut Call {
        let index = self.clients.get_mut(name).and_then(|client| client.call.take());
        let call = &mut self.calls[index.expect("a call in progress")];
        call.end_attempt(at, outcome);
        call
    }

    /// The clients that have got no reply or message since then.
    pub(super) fn unserved_since(&self, since: Duration) -> Vec<String> {
        let is_unserved = |client: &Client| client.last_success.is_some_and(|at| at <= since);
        let unserved = self.clients.iter().filter(|(_, client)| is_unserved(client));
        unserved.map(|(name, _)| name.clone()).collect()
    }
}
