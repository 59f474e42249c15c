//! Plays a transcript to a server, or to a substitute for one.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use super::notation::{Pattern, render};
use super::quote::{Saved, expand, expand_args};
use super::{Action, Expect, Player, Step, Transcript};
use crate::client::{Client, REPLY_DEADLINE, Received};
use crate::neighbour::without_its_keys;
use crate::server::Server;
use crate::wait::{TIME_LIMIT, is_true_within};
use crate::wire::Reply;

/// How long `@silent` waits for a reply. A slow server can hide a fault, but cannot cause a
/// failure.
const SILENCE: Duration = Duration::from_millis(60);

/// A server, or a substitute, that a transcript is played to. Its connections have names.
pub trait Endpoint {
    /// Sends a command on a connection, which is opened on first use.
    fn send(&mut self, conn: &str, args: &[Vec<u8>]);
    /// Sends bytes as they are.
    fn send_raw(&mut self, conn: &str, bytes: &[u8]);
    /// Returns the next reply or push, if it comes in time.
    fn receive(&mut self, conn: &str, wait: Duration) -> Received;
    /// Returns the next `count` bytes of the replies, or fewer if no more come in time.
    fn receive_raw(&mut self, conn: &str, count: usize, wait: Duration) -> Vec<u8>;
    /// Waits until the server has blocked this client. Returns whether it has.
    fn wait_blocked(&mut self, conn: &str) -> bool;
    /// Lets time pass.
    fn sleep(&mut self, time: Duration);
    /// Ends all connections, and kills and restarts a server that keeps its data.
    fn restart(&mut self);
}

/// A step whose result differs from the transcript.
#[derive(Clone, Debug)]
pub struct Failure {
    /// `file.txt:line`
    pub place: String,
    /// What was sent.
    pub sent: String,
    /// The expected result.
    pub want: String,
    /// The actual result.
    pub got: String,
}

impl std::fmt::Display for Failure {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let Self { place, sent, want, got } = self;
        writeln!(f, "{place}: {sent}\n  expected: {want}\n  got:      {got}")
    }
}

/// The outcome of one transcript.
#[derive(Debug, Default)]
pub struct Outcome {
    /// Number of steps whose result was checked.
    pub checked: usize,
    /// The steps that failed.
    pub failures: Vec<Failure>,
    /// Replies for steps that have none in the transcript, by the line after which they belong.
    pub filled: BTreeMap<usize, String>,
}

/// Plays `transcript` to `endpoint`, and only the steps for `player`. After a wrong reply it
/// continues with the next step; after a lost connection it stops.
///
/// The keyspace must be empty when it starts.
pub fn play(transcript: &Transcript, player: Player, endpoint: &mut dyn Endpoint) -> Outcome {
    let mut play = Play {
        endpoint,
        conn: "main".to_owned(),
        saved: Saved::new(),
        outcome: Outcome::default(),
    };
    for step in &transcript.steps {
        if !step.only.admits(player) {
            continue;
        }
        if let Err((want, got)) = play.step(step) {
            let fatal = got == CLOSED || got == NOTHING;
            play.outcome.failures.push(Failure {
                place: format!("{}.txt:{}", transcript.name, step.line),
                sent: describe(&step.action),
                want,
                got,
            });
            if fatal {
                break;
            }
        }
    }
    play.outcome
}

const CLOSED: &str = "the connection was closed";
const NOTHING: &str = "no reply came";

struct Play<'a> {
    endpoint: &'a mut dyn Endpoint,
    conn: String,
    saved: Saved,
    outcome: Outcome,
}

impl Play<'_> {
    fn step(&mut self, step: &Step) -> Result<(), (String, String)> {
        let unknown = |e: String| ("a saved value".to_owned(), e);
        match &step.action {
            Action::Conn(name) => {
                self.conn.clone_from(name);
            }
            Action::Restart => self.endpoint.restart(),
            Action::SleepMs(ms) => self.endpoint.sleep(Duration::from_millis(*ms)),
            Action::Flush => {
                self.endpoint.send(&self.conn, &[b"FLUSHALL".to_vec()]);
                self.reply()?;
            }
            Action::Resp(version) => {
                let hello = [b"HELLO".to_vec(), version.to_string().into_bytes()];
                self.endpoint.send(&self.conn, &hello);
                self.reply()?;
            }
            Action::Send(args) => {
                let args = expand_args(args, &self.saved).map_err(unknown)?;
                self.endpoint.send(&self.conn, &args);
            }
            Action::Raw(bytes) => {
                let bytes = expand(bytes, &self.saved).map_err(unknown)?;
                self.endpoint.send_raw(&self.conn, &bytes);
            }
            Action::Read => {}
        }
        if step.expect != Expect::NoReply {
            self.outcome.checked += 1;
            self.expect(step)?;
        }
        Ok(())
    }

    fn expect(&mut self, step: &Step) -> Result<(), (String, String)> {
        let reply = match &step.expect {
            Expect::NoReply => return Ok(()),
            Expect::Closed => {
                return match self.endpoint.receive(&self.conn, REPLY_DEADLINE) {
                    Received::Closed => Ok(()),
                    Received::Reply(reply) => Err((CLOSED.into(), render(&reply))),
                    Received::Nothing => Err((CLOSED.into(), "it stays open".into())),
                };
            }
            Expect::Blocked => {
                return match self.endpoint.wait_blocked(&self.conn) {
                    true => Ok(()),
                    false => Err(("a held client".into(), "it is not held".into())),
                };
            }
            Expect::Silent => {
                return match self.endpoint.receive(&self.conn, SILENCE) {
                    Received::Nothing => Ok(()),
                    Received::Reply(reply) => Err(("no reply".into(), render(&reply))),
                    Received::Closed => Err(("no reply".into(), CLOSED.into())),
                };
            }
            Expect::Bytes(want) => {
                let got = self.endpoint.receive_raw(&self.conn, want.len(), REPLY_DEADLINE);
                return match got == *want {
                    true => Ok(()),
                    false => Err((super::quote::quote(want), super::quote::quote(&got))),
                };
            }
            Expect::Unfilled | Expect::Any | Expect::Reply(_) => self.reply()?,
        };
        if let Some(name) = &step.save {
            let text = match &reply {
                // Of an array only the first element is useful: the cursor of SCAN.
                Reply::Array(items) => items.first().map(Reply::text).unwrap_or_default().into(),
                Reply::Bulk(bytes) => bytes.clone(),
                other => other.text().into(),
            };
            self.saved.insert(name.clone(), text);
        }
        match &step.expect {
            Expect::Unfilled => {
                self.outcome.filled.insert(step.line_last, render(&reply));
                Err(("(nothing is written; run transcript-fill)".into(), render(&reply)))
            }
            Expect::Reply(patterns) => {
                for pattern in patterns {
                    let matches = pattern
                        .matches(&reply, &self.saved, step.order)
                        .map_err(|e| ("a saved value".to_owned(), e))?;
                    if !matches {
                        return Err((show(pattern), render(&reply)));
                    }
                }
                Ok(())
            }
            _ => Ok(()),
        }
    }

    fn reply(&mut self) -> Result<Reply, (String, String)> {
        match self.endpoint.receive(&self.conn, REPLY_DEADLINE) {
            Received::Reply(reply) => Ok(reply),
            Received::Nothing => Err(("a reply".into(), NOTHING.into())),
            Received::Closed => Err(("a reply".into(), CLOSED.into())),
        }
    }
}

fn show(pattern: &Pattern) -> String {
    match pattern {
        Pattern::Scalar(reply) => render(reply),
        Pattern::Glob(glob) => format!("@match {glob}"),
        Pattern::Rest => "...".into(),
        Pattern::Aggregate(kind, items) => {
            let kind = char::from(*kind);
            let inner: Vec<_> = items.iter().map(show).collect();
            format!("{kind}[{}]", inner.join(" "))
        }
    }
}

fn describe(action: &Action) -> String {
    match action {
        Action::Send(args) => {
            let words: Vec<_> = args
                .iter()
                .map(|a| String::from_utf8_lossy(&a[..a.len().min(80)]).into_owned())
                .collect();
            format!("> {}", words.join(" "))
        }
        Action::Raw(bytes) => {
            format!("@raw {}", super::quote::quote(&bytes[..bytes.len().min(80)]))
        }
        other => format!("{other:?}"),
    }
}

/// A server behind a socket.
pub struct Socket<'a> {
    server: &'a mut Server,
    /// The arguments for a restart; `None` if the server does not keep its data.
    restart_args: Option<Vec<&'a str>>,
    conns: BTreeMap<String, Client>,
}

impl<'a> Socket<'a> {
    /// Creates an endpoint for a server that loses its data in a restart. Opens no connection yet.
    #[must_use]
    pub fn new(server: &'a mut Server) -> Self {
        Self { server, restart_args: None, conns: BTreeMap::new() }
    }

    /// Creates an endpoint for a server that keeps its data in a restart. `args` are those that it
    /// was started with.
    #[must_use]
    pub fn lasting(server: &'a mut Server, args: Vec<&'a str>) -> Self {
        Self { server, restart_args: Some(args), conns: BTreeMap::new() }
    }

    fn conn(&mut self, name: &str) -> &mut Client {
        self.conns.entry(name.to_owned()).or_insert_with(|| self.server.client())
    }
}

impl Endpoint for Socket<'_> {
    fn send(&mut self, conn: &str, args: &[Vec<u8>]) {
        // If the connection is closed, reading the reply shows it.
        let _ = self.conn(conn).send(args);
    }

    fn send_raw(&mut self, conn: &str, bytes: &[u8]) {
        let _ = self.conn(conn).send_raw(bytes);
    }

    fn receive(&mut self, conn: &str, wait: Duration) -> Received {
        let deadline = Instant::now() + wait;
        loop {
            match self.conn(conn).receive(deadline.saturating_duration_since(Instant::now())) {
                Received::Reply(reply) => match without_its_keys(reply) {
                    Some(reply) => return Received::Reply(reply),
                    None if Instant::now() >= deadline => return Received::Nothing,
                    None => {}
                },
                other => return other,
            }
        }
    }

    fn receive_raw(&mut self, conn: &str, count: usize, wait: Duration) -> Vec<u8> {
        self.conn(conn).receive_raw(count, wait)
    }

    /// Looks for the flag `b` in CLIENT LIST. While CLIENT PAUSE blocks all clients, the server
    /// does not answer CLIENT LIST either, so no answer means that the client is blocked.
    fn wait_blocked(&mut self, conn: &str) -> bool {
        let Some(addr) = self.conn(conn).local_addr() else {
            return false;
        };
        let needle = format!(" addr={addr} ");
        is_true_within(TIME_LIMIT, || {
            let mut control = self.server.client();
            let _ = control.send(&["CLIENT", "LIST"]);
            let reply = control.receive(Duration::from_millis(500));
            let Received::Reply(list) = reply else { return true };
            let list = list.text();
            list.lines().filter(|line| line.contains(&needle)).any(|line| {
                let flags = line.split(' ').find_map(|field| field.strip_prefix("flags="));
                flags.is_some_and(|flags| flags.contains('b'))
            })
        })
    }

    fn sleep(&mut self, time: Duration) {
        std::thread::sleep(time);
    }

    fn restart(&mut self) {
        self.conns.clear();
        if let Some(args) = &self.restart_args {
            self.server.start_again(args).expect("the server starts again");
        }
    }
}
