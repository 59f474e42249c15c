//! The transcript format: commands and the replies they must get.
//!
//! `docs/internals/testing.md` has examples. This module parses it into [`Step`]s. [`run`] plays
//! the steps to any [`run::Endpoint`], so the same transcripts can test a server over a socket, the
//! engine alone and a cluster.

pub mod notation;
pub mod quote;
pub mod run;

use notation::{Order, Pattern};
use quote::{split_args, unquote};

use crate::server::Kind;

/// What a step does before its reply is checked.
#[derive(Clone, Debug, PartialEq)]
pub enum Action {
    /// `> GET k`: sends a command.
    Send(Vec<Vec<u8>>),
    /// `@raw "bytes"`: sends bytes as they are.
    Raw(Vec<u8>),
    /// `@read`: reads one more reply or push.
    Read,
    /// `@conn B`: switches to another connection, which is opened on first use.
    Conn(String),
    /// `@resp2`, `@resp3`: sends HELLO with this version.
    Resp(u8),
    /// `@sleep 20`: waits for this number of milliseconds.
    SleepMs(u64),
    /// `@flush`: FLUSHALL.
    Flush,
    /// `@restart`: closes all connections, and kills and restarts a server that has a journal.
    Restart,
}

/// The expected result of a step.
#[derive(Clone, Debug, PartialEq)]
pub enum Expect {
    /// No reply is written yet: `transcript-fill` can add it.
    Unfilled,
    /// No reply is checked, because the step is a directive such as `@conn`.
    NoReply,
    /// A reply that matches all these patterns.
    Reply(Vec<Pattern>),
    /// `@bytes "…"`: exactly these bytes.
    Bytes(Vec<u8>),
    /// `@any`: some reply.
    Any,
    /// `@blocked`: the command blocks the client. A later `@read` reads its reply.
    Blocked,
    /// `@silent`: no reply comes, although the client is not blocked.
    Silent,
    /// `@closed`: the server closes the connection.
    Closed,
}

/// Which servers run a step.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Only {
    /// Every server.
    All,
    /// Only Holdfast, because Redis 7.0 replies differently or not at all.
    Ours,
    /// Only Redis 7.0, because Holdfast replies differently, as Redis 7.2 does.
    Oracle,
    /// Redis 7.0, and Holdfast unless it is a member of a cluster.
    Alone,
    /// Holdfast, unless it is a member of a cluster.
    OursAlone,
    /// Holdfast as a member of a cluster.
    Cluster,
}

impl Only {
    /// Whether this player runs the step.
    #[must_use]
    pub fn admits(self, player: Player) -> bool {
        match self {
            Self::All => true,
            Self::Ours => player != Player::Oracle,
            Self::Oracle => player == Player::Oracle,
            Self::Alone => player != Player::Member,
            Self::OursAlone => player == Player::Ours,
            Self::Cluster => player == Player::Member,
        }
    }
}

/// The server that a transcript is played to.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Player {
    /// `redis-server` 7.0.
    Oracle,
    /// Holdfast outside a cluster.
    Ours,
    /// Holdfast as a member of a cluster.
    Member,
}

impl From<Kind> for Player {
    fn from(kind: Kind) -> Self {
        match kind {
            Kind::Ours => Self::Ours,
            Kind::Oracle => Self::Oracle,
        }
    }
}

/// One command or directive, and its expected result.
#[derive(Clone, Debug)]
pub struct Step {
    /// Its line in the file, counted from 1.
    pub line: usize,
    /// The last line that belongs to it.
    pub line_last: usize,
    /// What to do.
    pub action: Action,
    /// The expected result.
    pub expect: Expect,
    /// Whether the outermost elements may come in any order.
    pub order: Order,
    /// Which servers run it.
    pub only: Only,
    /// `@save name`: stores the reply's text as `${name}`.
    pub save: Option<String>,
}

/// A file of the corpus.
#[derive(Clone, Debug, Default)]
pub struct Transcript {
    /// The file's name without its ending.
    pub name: String,
    /// `@server --directive value …`: directives for starting the server.
    pub server_args: Vec<String>,
    /// The steps, in order.
    pub steps: Vec<Step>,
}

impl Transcript {
    /// Reads a transcript.
    ///
    /// # Errors
    /// A text with the file, the line and the problem.
    pub fn parse(name: &str, text: &str) -> Result<Self, String> {
        let mut transcript = Self { name: name.to_owned(), ..Self::default() };
        let lines: Vec<&str> = text.lines().collect();
        let mut only = Only::All;
        let mut at = 0;
        while at < lines.len() {
            let number = at + 1;
            let wrong = |e: String| format!("{name}.txt:{number}: {e}");
            let line = lines[at].trim_end();
            at += 1;
            if line.is_empty() {
                only = Only::All;
                continue;
            }
            if line.starts_with('#') && !matches!(line, "#t" | "#f") {
                continue;
            }
            if let Some(rest) = line.strip_prefix("@server ") {
                transcript.server_args = rest.split_whitespace().map(str::to_owned).collect();
                continue;
            }
            if let Some(rest) = line.strip_prefix("@only ") {
                only = parse_only(rest).map_err(wrong)?;
                continue;
            }
            let action = match line {
                // Checks the state of the connection without sending anything first.
                state if is_state(state) => {
                    at -= 1;
                    Action::Read
                }
                _ => parse_action(line).map_err(wrong)?,
            };
            let mut step = Step {
                line: number,
                line_last: number,
                expect: match action {
                    Action::Send(_) | Action::Raw(_) | Action::Read => Expect::Unfilled,
                    _ => Expect::NoReply,
                },
                action,
                order: Order::Written,
                only,
                save: None,
            };
            if step.expect == Expect::Unfilled {
                let mut end = at;
                while end < lines.len()
                    && is_expectation(lines[end])
                    // After a reply, `@closed`, `@silent` and `@blocked` are steps of their own.
                    && (end == at || !is_state(lines[end]))
                {
                    end += 1;
                }
                expectation(&mut step, &lines[at..end]).map_err(wrong)?;
                step.line_last = end;
                at = end;
            }
            transcript.steps.push(step);
        }
        Ok(transcript)
    }
}

fn parse_only(rest: &str) -> Result<Only, String> {
    let (who, reason) = rest.split_once(' ').unwrap_or((rest, ""));
    let only = match who {
        "ours" => Only::Ours,
        "oracle" => Only::Oracle,
        "alone" => Only::Alone,
        "ours-alone" => Only::OursAlone,
        "cluster" => Only::Cluster,
        _ => return Err(format!("@only knows no `{who}`; see docs/internals/testing.md")),
    };
    match reason.trim().is_empty() {
        true => Err(format!("`@only {who}` wants a reason")),
        false => Ok(only),
    }
}

fn parse_action(line: &str) -> Result<Action, String> {
    if let Some(command) = line.strip_prefix("> ") {
        let args = split_args(command)?;
        return match args.is_empty() {
            true => Err("an empty command".into()),
            false => Ok(Action::Send(args)),
        };
    }
    let (word, rest) = line.split_once(' ').unwrap_or((line, ""));
    match (word, rest.trim()) {
        ("@raw", bytes) => Ok(Action::Raw(unquote(bytes)?)),
        ("@read", "") => Ok(Action::Read),
        ("@conn", name) if !name.is_empty() => Ok(Action::Conn(name.to_owned())),
        ("@resp2", "") => Ok(Action::Resp(2)),
        ("@resp3", "") => Ok(Action::Resp(3)),
        ("@sleep", ms) => Ok(Action::SleepMs(ms.parse().map_err(|_| "@sleep wants milliseconds")?)),
        ("@flush", "") => Ok(Action::Flush),
        ("@restart", "") => Ok(Action::Restart),
        _ => Err(format!("neither a command nor a directive: {line}")),
    }
}

/// Whether a line describes the state of the connection instead of a reply.
fn is_state(line: &str) -> bool {
    matches!(line.trim_end(), "@closed" | "@silent" | "@blocked")
}

/// Whether a line continues the step above it.
fn is_expectation(line: &str) -> bool {
    let first = line.trim_end();
    let directive = first.split(' ').next().unwrap_or_default();
    match directive {
        "@match" | "@unordered" | "@save" | "@any" | "@blocked" | "@silent" | "@closed"
        | "@bytes" | "#t" | "#f" | "_" => return true,
        _ => {}
    }
    // `> x` is the next command, `>3` a push.
    let push = first.starts_with('>') && !first.starts_with("> ");
    push || first.starts_with(' ')
        || first.starts_with(['+', '-', ':', '$', '*', '%', '~', ',', '(', '='])
}

fn expectation(step: &mut Step, lines: &[&str]) -> Result<(), String> {
    let mut body: Vec<&str> = Vec::new();
    let mut patterns = Vec::new();
    for line in lines.iter().map(|l| l.trim_end()) {
        let (word, rest) = line.split_once(' ').unwrap_or((line, ""));
        let special = match word {
            "@unordered" => {
                step.order = Order::Any;
                continue;
            }
            "@save" => {
                step.save = Some(rest.to_owned());
                continue;
            }
            "@match" => {
                patterns.push(Pattern::Glob(rest.to_owned()));
                continue;
            }
            "@any" => Expect::Any,
            "@blocked" => Expect::Blocked,
            "@silent" => Expect::Silent,
            "@closed" => Expect::Closed,
            "@bytes" => Expect::Bytes(unquote(rest)?),
            _ => {
                body.push(line);
                continue;
            }
        };
        step.expect = special;
    }
    if !body.is_empty() {
        patterns.push(notation::parse(&body)?);
    }
    if !patterns.is_empty() {
        if step.expect != Expect::Unfilled {
            return Err("a step cannot have both a reply and this directive".into());
        }
        step.expect = Expect::Reply(patterns);
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_transcript_is_parted_into_steps() {
        let text = "# note\n@server --maxclients 9\n> SET k v\n+OK\n> KEYS *\n@unordered\n*1\n  $\"k\"\n\n\
                    @only ours because\n> GET k\n@save v\n\n@conn B\n@read\n>1\n  $\"x\"\n";
        let t = Transcript::parse("x", text).unwrap();
        assert_eq!(t.server_args, ["--maxclients", "9"]);
        assert_eq!(t.steps.len(), 5);
        assert_eq!(t.steps[1].order, Order::Any);
        assert_eq!(t.steps[1].line_last, 8);
        assert_eq!(t.steps[2].only, Only::Ours);
        assert_eq!(t.steps[2].expect, Expect::Unfilled);
        assert_eq!(t.steps[3].only, Only::All);
        assert!(matches!(t.steps[4].expect, Expect::Reply(_)));
        assert!(Transcript::parse("x", "GET k").is_err());
        assert!(Transcript::parse("x", "@only ours\n").is_err());
    }
}
