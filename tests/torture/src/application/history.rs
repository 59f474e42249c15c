//! What the clients have seen. Each makes one call at a time, and reports the lines that [`History::add`] reads.
//!
//! The libraries resend by themselves, so a call counts as sent on each connection that was open while it lasted.

mod records;

use std::collections::BTreeMap;
use std::time::Duration;

use super::Counts;
use super::incidents::{NEVER, Span};
use super::verdict::Service;
pub(super) use records::{Attempt, Call, Mishap, Outcome, Subscription, Symptom, Verb};

/// The errors that say that a command did not run.
const REFUSALS: [&str; 6] = ["OOM", "BUSY", "EXECABORT", "LOADING", "TRYAGAIN", "CLUSTERDOWN"];

#[derive(Default)]
struct Client {
    node: Option<usize>,
    opened: Duration,
    /// See [`Attempt::idle_since`].
    idle_since: Duration,
    /// Its call in progress, as an index.
    call: Option<usize>,
    /// The subscriptions of its connection, as indices by their channels.
    subscriptions: BTreeMap<String, usize>,
    last_began: Duration,
    /// When it last got a reply or a message; `None` if it has not asked for any.
    last_success: Option<Duration>,
    is_visitor: bool,
}

/// One line of a report, without its event.
#[derive(Clone, Copy)]
struct Source<'a> {
    name: &'a str,
    at: Duration,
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
    /// The transactions that have failed although nobody has touched their watched keys.
    pub(super) aborts: Vec<(Duration, String)>,
    pub(super) mishaps: Vec<Mishap>,
    /// How often the visitors have shown each habit, and how many keys they have gone through.
    pub(super) habits: Counts,
    /// When the operator last made an absent node need a snapshot.
    pub(super) last_outrun: Duration,
}

fn node_index(number: &str) -> Option<usize> {
    number.parse::<usize>().ok().map(|number| number - 1)
}

impl History {
    pub(super) fn new(origin: Duration) -> Self {
        Self { origin, ..Self::default() }
    }

    /// Reads a line of `NANOSECONDS ROLE@ROUTE EVENT`:
    ///
    /// | event | meaning |
    /// | --- | --- |
    /// | `dial` | it connects for one visit, after which it may stay away |
    /// | `open NODE`, `unreachable NODE TEXT` | its connection has reached that node, or has failed. NODE may be `proxy` |
    /// | `close own`, `close timeout` | it has closed by its own choice, or because nothing came for too long |
    /// | `close early`, `close peer` | the other side has closed in order but owes replies, or has closed in any way |
    /// | `write LIST ID SHAPE`, `import FIRST-LAST SHAPE`, `read LIST`, `pop LIST`, `move LIST`, `supply LIST FIRST-LAST`, `fetch LIST`, `publish CHANNEL ID`, `await` | a call begins |
    /// | `sent` | the kernel has all of the call |
    /// | `ok REPLY`, `error TEXT`, `partly TEXT`, `unanswered TEXT` | the call has ended; `partly` with errors for a part of it |
    /// | `subscribe CHANNEL`, `refused TEXT` | it has sent SUBSCRIBE, or has got an error outside a call |
    /// | `subscribed CHANNEL`, `unsubscribed CHANNEL`, `heard CHANNEL ID` | a confirmation or a message has arrived |
    /// | `created`, `aborted KEY` | EXEC has created a watched key that no other client knows, or has returned nil |
    /// | `churned COUNT` | the neighbour has written, and removed or left to expire, so many keys |
    /// | `served` | a probe has read its last write |
    /// | `fault TEXT` | it has got a wrong reply |
    /// | `memory full`, `memory free`, `outrun` | the operator has done that. After `outrun` an absent node needs a snapshot |
    pub(super) fn add(&mut self, line: &str) {
        let words: Vec<&str> = line.split_whitespace().collect();
        let at = Duration::from_nanos(words[0].parse().expect("a time")) - self.origin;
        let name = words[1];
        let source = Source { name, at };
        let text = || format!("{name} {}", words[2..].join(" "));
        let client = self.clients.entry(name.to_owned()).or_default();
        match words[2..] {
            ["dial"] => {
                client.is_visitor = true;
                client.idle_since = at;
            }
            ["open", number] => {
                let node = node_index(number).expect("a node");
                client.node = Some(node);
                client.opened = at;
                if !client.is_visitor {
                    client.idle_since = at;
                }
                if let Some(call) = client.call {
                    self.calls[call].attempts.push(Attempt::new(node, at, client.idle_since));
                }
            }
            ["unreachable", number, ..] => self.mishaps.push(Mishap {
                symptom: Symptom::Unreachable,
                node: node_index(number),
                span: Span::at(at),
                text: text(),
            }),
            ["close", cause] => self.close(source, cause),
            ["write", list, id, shape] => self.begin(source, Verb::Write, [list, id, shape]),
            ["import", id, shape] => self.begin(source, Verb::Import, ["", id, shape]),
            ["read", list] => self.begin(source, Verb::Read, [list, "", ""]),
            ["pop", list] => self.begin(source, Verb::Pop, [list, "", ""]),
            ["move", list] => self.begin(source, Verb::Move, [list, "", ""]),
            ["supply", list, jobs] => self.begin(source, Verb::Supply, [list, jobs, ""]),
            ["fetch", list] => self.begin(source, Verb::Fetch, [list, "", ""]),
            ["publish", channel, id] => self.begin(source, Verb::Publish, [channel, id, ""]),
            ["await"] => self.begin(source, Verb::Await, ["", "", "busy"]),
            ["sent"] => {
                let call = &mut self.calls[client.call.expect("a call in progress")];
                call.attempts.last_mut().expect("an open connection").is_sent = true;
            }
            ["ok", ..] => {
                client.idle_since = at;
                client.last_success = Some(at);
                let call = self.end(source, Outcome::Answered);
                match (call.verb, words.get(3)) {
                    (Verb::Pop | Verb::Move | Verb::Fetch, Some(job)) => {
                        call.id = (*job).to_owned()
                    }
                    (Verb::Write | Verb::Read, Some(length)) => call.length = length.parse().ok(),
                    _ => {}
                }
            }
            ["unanswered", ..] => _ = self.end(source, Outcome::Closed),
            [event @ ("error" | "partly" | "refused"), code, ..] => {
                self.note_error(source, code, text());
                match event {
                    "refused" => {}
                    "error" if REFUSALS.contains(&code) => _ = self.end(source, Outcome::Refused),
                    _ => _ = self.end(source, Outcome::Closed),
                }
            }
            ["fault", ..] => self.wrong_replies.push((at, text())),
            ["created"] => self.habits.add("work: keys created under WATCH", 1),
            ["aborted", _] => self.aborts.push((at, text())),
            ["churned", count] => {
                self.habits.add("work: keys of the neighbour", count.parse().expect("a count"))
            }
            ["subscribe", channel] => _ = self.subscription(source, channel),
            ["subscribed", channel] => {
                client.last_success.get_or_insert_default();
                if let Some(subscription) = self.subscription(source, channel) {
                    subscription.confirmed = subscription.confirmed.min(at);
                }
            }
            ["unsubscribed", channel] => {
                let index = client.subscriptions.remove(channel).expect("a subscription");
                self.subscriptions[index].unsubscribed = Some(at);
            }
            ["heard", channel, id] => {
                client.last_success = Some(at);
                if let Some(index) = client.subscriptions.get(channel) {
                    self.subscriptions[*index].heard.push(id.to_owned());
                }
            }
            ["served"] => {
                if let Some(node) = client.node {
                    self.service.add(node, Span { from: client.last_began, to: at });
                }
            }
            ["memory", "full"] => self.service.begin_filling(at),
            ["memory", "free"] => self.service.end_filling(at),
            ["outrun"] => self.last_outrun = at,
            _ => panic!("no client reports {line:?}"),
        }
    }

    fn client(&mut self, source: Source<'_>) -> &mut Client {
        self.clients.get_mut(source.name).expect("a client")
    }

    fn close(&mut self, source: Source<'_>, cause: &str) {
        let client = self.client(source);
        let node = client.node.take();
        let span = Span { from: client.opened, to: source.at };
        client.subscriptions.clear();
        if let Some(index) = client.call {
            let call = &mut self.calls[index];
            let outcome = match cause {
                "own" if call.attempts.last().is_some_and(|last| last.is_sent) => Outcome::Left,
                // The client has given up before it got to send the call.
                "own" => Outcome::Refused,
                "timeout" => Outcome::TimedOut,
                "early" => Outcome::ClosedEarly,
                _ => Outcome::Closed,
            };
            call.end_attempt(source.at, outcome);
        }
        if cause != "own" {
            let text = format!("{} close {cause}", source.name);
            self.mishaps.push(Mishap { symptom: Symptom::Disconnect, node, span, text });
        }
    }

    fn note_error(&mut self, source: Source<'_>, code: &str, text: String) {
        if code == "OOM" {
            self.service.note_full(source.at);
        }
        if code != "UNKNOWN" && !REFUSALS.contains(&code) {
            return self.wrong_replies.push((source.at, text));
        }
        let symptom = if code == "LOADING" { Symptom::Loading } else { Symptom::Error };
        let node = self.client(source).node;
        self.mishaps.push(Mishap { symptom, node, span: Span::at(source.at), text });
    }

    /// Begins the subscription if it is new. `None` if the connection has ended.
    fn subscription(&mut self, source: Source<'_>, channel: &str) -> Option<&mut Subscription> {
        let next = self.subscriptions.len();
        let client = self.client(source);
        let node = client.node?;
        let index = *client.subscriptions.entry(channel.to_owned()).or_insert(next);
        if index == next {
            self.subscriptions.push(Subscription {
                client: source.name.to_owned(),
                node,
                channel: channel.to_owned(),
                requested: source.at,
                confirmed: NEVER,
                unsubscribed: None,
                heard: Vec::new(),
            });
        }
        self.subscriptions.get_mut(index)
    }

    fn begin(&mut self, source: Source<'_>, verb: Verb, details: [&str; 3]) {
        let Source { name, at } = source;
        let index = self.calls.len();
        let client = self.client(source);
        client.call = Some(index);
        client.last_began = at;
        client.last_success.get_or_insert_default();
        let is_visitor = client.is_visitor;
        let [list, id, shape] = details.map(str::to_owned);
        let attempts =
            client.node.map(|node| Attempt::new(node, at, client.idle_since)).into_iter().collect();
        let client = name.to_owned();
        let call = Call { client, verb, list, id, shape, began: at, attempts, length: None };
        if is_visitor {
            let route = if call.is_proxied() { "behind the proxy" } else { "directly" };
            self.habits.add(&format!("habit: {verb:?} {}, {route}", call.shape), 1);
        }
        self.calls.push(call);
    }

    fn end(&mut self, source: Source<'_>, outcome: Outcome) -> &mut Call {
        let index = self.client(source).call.take();
        let call = &mut self.calls[index.expect("a call in progress")];
        call.end_attempt(source.at, outcome);
        call
    }

    /// The clients that stay, and have got no reply or message since then.
    pub(super) fn unserved_since(&self, since: Duration) -> Vec<String> {
        let is_unserved = |client: &Client| client.last_success.is_some_and(|at| at <= since);
        let unserved = self.clients.iter().filter(|(_, it)| !it.is_visitor && is_unserved(it));
        unserved.map(|(name, _)| name.clone()).collect()
    }
}
