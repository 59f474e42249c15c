//! One connection that sends without waiting for replies, and notes what each of them says.

use std::collections::BTreeSet;
use std::sync::LazyLock;
use std::time::Instant;

use holdfast_tests::client::{Client, Received, encode};
use holdfast_tests::random::Random;
use holdfast_tests::wire::Reply;

use super::history::{Answer, Command, Key, Outcome, Step};
use crate::cluster::caller::{REPLY_TIMEOUT, Told, words};

/// The channel of all messages. Each is the number of a connection, that of a step, and [`now_us`], with colons between.
pub(super) const CHANNEL: &str = "pipelines";
/// The most steps without a reply. They fit the buffers of a socket, so that sending never waits.
const DEPTH_MAX: usize = 256;
/// So many steps in a row use the same flag. The first SET NX among them sets it, and the others are refused.
const STEPS_PER_FLAG: usize = 32;

/// The time by which a subscriber tells the messages that were sent before it listened.
pub(super) fn now_us() -> u128 {
    static BEGAN: LazyLock<Instant> = LazyLock::new(Instant::now);
    BEGAN.elapsed().as_micros()
}

/// The names of the keys of a connection.
#[derive(Clone, Copy)]
pub(super) struct Names {
    pub(super) connection: usize,
    /// With several groups the lists share a slot: the slots that a stalled transaction across groups
    /// has locked would fail the judge of progress.
    pub(super) has_hash_tag: bool,
}

impl Names {
    pub(super) fn of(self, key: Key) -> String {
        let connection = self.connection;
        match key {
            Key::List(nth) if self.has_hash_tag => format!("{{pipeline:{connection}}}:list:{nth}"),
            Key::List(nth) => format!("pipeline:{connection}:list:{nth}"),
            Key::Flag(nth) => format!("pipeline:{connection}:flag:{nth}"),
        }
    }

    fn line(self, command: Command, step: usize) -> String {
        match command {
            Command::Write(key @ Key::List(_)) => format!("RPUSH {} {step}", self.of(key)),
            Command::Write(key @ Key::Flag(_)) => format!("SET {} {step} NX", self.of(key)),
            Command::Read(key @ Key::List(_)) => format!("LINDEX {} -1", self.of(key)),
            Command::Read(key @ Key::Flag(_)) => format!("GET {}", self.of(key)),
            Command::Ping => format!("PING {step}"),
            Command::Publish => {
                format!("PUBLISH {CHANNEL} {}:{step}:{}", self.connection, now_us())
            }
        }
    }
}

/// The keys that these steps name.
pub(super) fn keys_of(steps: &[Step]) -> BTreeSet<Key> {
    let key = |command: &Command| match command {
        Command::Write(key) | Command::Read(key) => Some(*key),
        Command::Ping | Command::Publish => None,
    };
    steps.iter().flat_map(|step| &step.commands).filter_map(key).collect()
}

/// Why a connection cannot go on.
pub(super) enum End {
    /// The node has closed it, or is silent.
    Lost,
    /// These replies cannot belong to that step.
    WrongReplies(String),
}

pub(super) struct Connection {
    client: Client,
    names: Names,
    /// Those without a reply are unknown.
    steps: Vec<Step>,
    answered: usize,
    /// The replies so far to the first step that is not answered.
    replies: Vec<Reply>,
    waits_since: Instant,
}

impl Connection {
    pub(super) fn new(client: Client, names: Names) -> Self {
        let (steps, replies) = Default::default();
        Self { client, names, steps, answered: 0, replies, waits_since: Instant::now() }
    }

    pub(super) fn in_flight(&self) -> usize {
        self.steps.len() - self.answered
    }

    /// Hangs up.
    pub(super) fn into_steps(self) -> Vec<Step> {
        self.steps
    }

    /// Sends up to `count` random steps in one packet.
    pub(super) fn send(&mut self, count: usize, random: &mut Random) -> Result<(), End> {
        if self.in_flight() == 0 {
            self.waits_since = Instant::now();
        }
        let mut bytes = Vec::new();
        for _ in 0..count.min(DEPTH_MAX - self.in_flight()) {
            let nth = self.steps.len();
            let commands = draw(nth, random);
            let mut lines: Vec<_> = commands.iter().map(|it| self.names.line(*it, nth)).collect();
            if lines.len() > 1 {
                lines.insert(0, "MULTI".to_owned());
                lines.push("EXEC".to_owned());
            }
            bytes.extend(lines.iter().flat_map(|line| encode(&words(line))));
            self.steps.push(Step { commands, outcome: Outcome::Unknown });
        }
        self.client.send_raw(&bytes).map_err(|_| End::Lost)
    }

    /// Takes replies until all have come, or none comes before `until`.
    pub(super) fn receive(&mut self, until: Instant) -> Result<(), End> {
        while let Some(step) = self.steps.get_mut(self.answered) {
            match self.client.receive(until.saturating_duration_since(Instant::now())) {
                Received::Reply(reply) => self.replies.push(reply),
                Received::Nothing if self.waits_since.elapsed() < REPLY_TIMEOUT => break,
                Received::Nothing | Received::Closed => return Err(End::Lost),
            }
            self.waits_since = Instant::now();
            let (nth, commands, replies) = (self.answered, &step.commands, &self.replies);
            if commands.len() == 1 || replies.len() == commands.len() + 2 {
                let wrong =
                    || End::WrongReplies(format!("step {nth}, {commands:?}, got {replies:?}"));
                step.outcome = outcome(nth, commands, replies).ok_or_else(wrong)?;
                self.replies.clear();
                self.answered += 1;
            }
        }
        Ok(())
    }
}

fn draw(step: usize, random: &mut Random) -> Vec<Command> {
    use Command::{Ping, Publish, Read, Write};
    let first = random.index(2);
    let (one, other) = (Key::List(first), Key::List(1 - first));
    let flag = Key::Flag(step / STEPS_PER_FLAG);
    match random.below(16) {
        0..4 => vec![Write(one)],
        4..8 => vec![Read(one)],
        8 | 9 => vec![Write(flag)],
        10 => vec![Read(flag)],
        11 => vec![Read(one), Write(one), Write(other), Read(other)],
        12 => vec![[Read(one), Write(one)][random.index(2)], Read(other)],
        13 => vec![Ping],
        _ => vec![Publish],
    }
}

/// What the replies to a step say; `None` if they do not fit it.
fn outcome(step: usize, commands: &[Command], replies: &[Reply]) -> Option<Outcome> {
    let (last, before) = replies.split_last()?;
    // After a MULTI that failed, the commands would run one by one.
    let is_queued = |reply: &Reply| reply.text() == "QUEUED";
    let is_refused = |reply: &Reply| matches!(Told::of(reply.clone()), Ok(Told::Refused));
    if let [multi, queued @ ..] = before
        && !(multi.is_ok() && queued.iter().all(|reply| is_queued(reply) || is_refused(reply)))
    {
        return None;
    }
    let answers = match Told::of(last.clone()) {
        Ok(Told::Reply(Reply::Array(answers))) if !before.is_empty() => answers,
        Ok(Told::Reply(answer)) => vec![answer],
        Ok(Told::Unknown) => return Some(Outcome::Unknown),
        Ok(Told::Refused) => return Some(Outcome::Refused),
        Err(error) => return error.is_error("EXECABORT").then_some(Outcome::Refused),
    };
    let fitting =
        commands.iter().zip(&answers).map(|(command, reply)| answer(step, *command, reply));
    fitting.collect::<Option<_>>().filter(|_| answers.len() == commands.len()).map(Outcome::Done)
}

fn answer(step: usize, command: Command, reply: &Reply) -> Option<Answer> {
    Some(match (command, reply) {
        (Command::Write(Key::List(_)), Reply::Int(len)) => {
            Answer::Wrote(usize::try_from(*len).ok()?)
        }
        (Command::Write(Key::Flag(_)), Reply::Nil) => Answer::Taken,
        (Command::Write(Key::Flag(_)), _) if reply.is_ok() => Answer::Wrote(1),
        (Command::Read(_), Reply::Nil) => Answer::Last(None),
        (Command::Read(_), Reply::Bulk(_)) => Answer::Last(Some(reply.text().parse().ok()?)),
        (Command::Ping, Reply::Bulk(_)) if reply.text() == step.to_string() => Answer::Passed,
        (Command::Publish, Reply::Int(_)) => Answer::Passed,
        _ => return None,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn replies_must_fit_their_step() {
        let [ok, queued] = ["OK", "QUEUED"].map(|text| Reply::Simple(text.into()));
        let [down, unknown, aborted, other] =
            ["CLUSTERDOWN a", "UNKNOWN a", "EXECABORT a", "ERR a"]
                .map(|it| Reply::Error(it.into()));
        let ping = |reply: &Reply| outcome(7, &[Command::Ping], std::slice::from_ref(reply));
        assert_eq!(ping(&Reply::Bulk("7".into())), Some(Outcome::Done(vec![Answer::Passed])));
        assert_eq!(ping(&Reply::Bulk("6".into())), None);
        assert_eq!(ping(&other), None);

        let commands = [Command::Write(Key::List(0)), Command::Read(Key::List(1))];
        let exec = |replies: [&Reply; 4]| outcome(7, &commands, &replies.map(Reply::clone));
        let both = Reply::Array(vec![Reply::Int(3), Reply::Nil]);
        let done = Outcome::Done(vec![Answer::Wrote(3), Answer::Last(None)]);
        assert_eq!(exec([&ok, &queued, &queued, &both]), Some(done));
        assert_eq!(exec([&ok, &queued, &queued, &unknown]), Some(Outcome::Unknown));
        assert_eq!(exec([&ok, &queued, &queued, &down]), Some(Outcome::Refused));
        assert_eq!(exec([&ok, &down, &queued, &aborted]), Some(Outcome::Refused));
        assert_eq!(exec([&down, &down, &down, &down]), None);
        assert_eq!(exec([&ok, &queued, &queued, &Reply::Array(vec![Reply::Int(3)])]), None);
    }
}
