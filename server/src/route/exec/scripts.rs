//! The script cache as the commands of a transaction see it.
//!
//! The engine's commands of a transaction run before the server's, and in a cluster on members whose
//! caches differ. So what EVALSHA, SCRIPT EXISTS and SCRIPT SHOW find is decided beforehand, in the
//! order of the queue. The cache itself changes only once the transaction has run.

use std::borrow::Cow;

use holdfast_engine::command::{Args, Group};
use holdfast_engine::engine::Engine;
use holdfast_engine::handler::{Command, Handler, ScriptName};
use holdfast_engine::script::Sha;
use holdfast_engine::{CommandError, Reply};

use crate::route::table::{At, CommandEntry};

/// The beginning of the row of SCRIPT SHOW.
pub const SHOW: Command = Command::server("show", 3, Group::Scripting).of("script");

/// What a command does to the cache.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Change<'a> {
    /// EVAL leaves its script there.
    Evaluate(&'a [u8]),
    /// SCRIPT LOAD.
    Load(&'a [u8]),
    /// SCRIPT FLUSH.
    Flush,
}

impl<'a> Change<'a> {
    /// The change that a command makes, if any.
    #[must_use]
    pub fn of(entry: &CommandEntry, args: &[&'a [u8]]) -> Option<Self> {
        match (entry.at, entry.row.handler, entry.row.script) {
            (At::ScriptLoad, ..) => Some(Self::Load(args[2])),
            (At::ScriptFlush, ..) => is_flush(args).then_some(Self::Flush),
            (_, Handler::Script(_), ScriptName::Text) if has_its_keys(args) => {
                Some(Self::Evaluate(args[1]))
            }
            _ => None,
        }
    }
}

/// Whether EVAL has as many keys as it announces. Otherwise it fails before it compiles the script.
fn has_its_keys(args: Args<'_>) -> bool {
    let count = holdfast_engine::value::integer_text(args[2]);
    count
        .and_then(|count| usize::try_from(count).ok())
        .is_some_and(|count| count <= args[3..].len())
}

/// Whether the arguments of SCRIPT FLUSH are valid.
#[must_use]
pub fn is_flush(args: Args<'_>) -> bool {
    match args {
        [_, _] => true,
        [_, _, mode] => [&b"sync"[..], b"async"].iter().any(|word| mode.eq_ignore_ascii_case(word)),
        _ => false,
    }
}

/// Whether a command is a subcommand of SCRIPT that reads or changes the cache.
#[must_use]
pub fn manages_cache(entry: &CommandEntry) -> bool {
    matches!(entry.at, At::ScriptLoad | At::ScriptFlush | At::Barrier)
}

/// An engine's cache, with changes that have not been made yet.
#[derive(Debug)]
pub struct Cache<'a> {
    engine: &'a Engine,
    is_flushed: bool,
    added: Vec<(Sha, &'a [u8])>,
}

impl<'a> Cache<'a> {
    /// The cache as it is now.
    #[must_use]
    pub fn of(engine: &'a Engine) -> Self {
        Self { engine, is_flushed: false, added: Vec::new() }
    }

    pub(super) fn note(&mut self, change: Change<'a>) {
        match change {
            Change::Evaluate(body) | Change::Load(body) => {
                if let Ok(sha) = self.engine.check_script(body) {
                    self.added.push((sha, body));
                }
            }
            Change::Flush => (self.is_flushed, self.added) = (true, Vec::new()),
        }
    }

    /// As [`Self::find`], for EVALSHA, which keeps its script in the cache.
    pub(super) fn find_for_use(&self, name: &[u8]) -> Option<Cow<'a, [u8]>> {
        drop(self.engine.scripts().find_for_use(&Sha::parse(name)?));
        self.find(name)
    }

    /// The text of the script with this name.
    fn find(&self, name: &[u8]) -> Option<Cow<'a, [u8]>> {
        let sha = Sha::parse(name)?;
        match self.added.iter().find(|(added, _)| *added == sha) {
            Some((_, body)) => Some(Cow::Borrowed(body)),
            None if self.is_flushed => None,
            None => Some(Cow::Owned(self.engine.scripts().find(&sha)?.body.to_vec())),
        }
    }

    /// The reply of SCRIPT EXISTS or SCRIPT SHOW.
    pub(super) fn answer(&self, entry: &CommandEntry, args: Args<'_>) -> Reply {
        if entry.row.is(&SHOW) { self.show(args[2]) } else { self.exists(&args[2..]) }
    }

    /// The reply of SCRIPT EXISTS.
    #[must_use]
    pub fn exists(&self, names: Args<'_>) -> Reply {
        Reply::Array(names.iter().map(|name| Reply::flag(self.find(name).is_some())).collect())
    }

    /// The reply of SCRIPT SHOW.
    #[must_use]
    pub fn show(&self, name: &[u8]) -> Reply {
        match self.find(name) {
            Some(body) => Reply::bulk(&body),
            None => Reply::error(CommandError::known("NOSCRIPT No matching script.")),
        }
    }
}
