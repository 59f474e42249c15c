//! Error replies, with exactly the texts of Redis.

/// The error reply of a command, which has changed nothing unless its documentation says otherwise.
///
/// `Display` gives the whole error line without the leading `-`, its code first
/// (`ERR syntax error`, `WRONGTYPE Operation against …`).
#[derive(Debug, Clone, thiserror::Error)]
#[error("{}", self.text())]
pub struct CommandError {
    text: Text,
}

/// The text of an error.
#[derive(Debug, Clone)]
enum Text {
    Known(&'static str),
    Made(String),
    /// The statistics have already counted it; see [`CommandError::counted`].
    Counted(Box<str>),
    KnownOutage(&'static (Outage, &'static str)),
    MadeOutage(Box<(Outage, String)>),
}

/// What has become of a command that a cluster could not serve. An error's code cannot tell that it is about an outage,
/// because scripts choose their own.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Outage {
    /// The command has not run.
    NotRun,
    /// The command has run or may have, and its reply is lost.
    ReplyLost,
}

impl CommandError {
    /// `WRONGTYPE …`
    pub const WRONG_TYPE: Self =
        Self::known("WRONGTYPE Operation against a key holding the wrong kind of value");
    /// `ERR syntax error`
    pub const SYNTAX: Self = Self::known("ERR syntax error");
    /// `ERR value is not an integer or out of range`
    pub const NOT_AN_INTEGER: Self = Self::known("ERR value is not an integer or out of range");
    /// `ERR value is not a valid float`
    pub const NOT_A_FLOAT: Self = Self::known("ERR value is not a valid float");
    /// `ERR min or max is not a float`
    pub const MIN_MAX_NOT_A_FLOAT: Self = Self::known("ERR min or max is not a float");
    /// `ERR value is out of range, must be positive`
    pub const NOT_POSITIVE: Self = Self::known("ERR value is out of range, must be positive");
    /// `ERR value is out of range`
    pub const OUT_OF_RANGE: Self = Self::known("ERR value is out of range");
    /// `ERR no such key`
    pub const NO_SUCH_KEY: Self = Self::known("ERR no such key");
    /// `ERR index out of range`
    pub const INDEX_OUT_OF_RANGE: Self = Self::known("ERR index out of range");
    /// `ERR source and destination objects are the same`
    pub const SAME_OBJECT: Self = Self::known("ERR source and destination objects are the same");
    /// `ERR DB index is out of range`
    pub const DB_OUT_OF_RANGE: Self = Self::known("ERR DB index is out of range");
    /// `ERR increment or decrement would overflow`
    pub const INCREMENT_OVERFLOW: Self = Self::known("ERR increment or decrement would overflow");
    /// `ERR string exceeds maximum allowed size (proto-max-bulk-len)`
    pub const STRING_TOO_LONG: Self =
        Self::known("ERR string exceeds maximum allowed size (proto-max-bulk-len)");
    /// `OOM …`
    pub const OUT_OF_MEMORY: Self =
        Self::known("OOM command not allowed when used memory > 'maxmemory'.");
    /// The error of an EXEC that may need memory when memory is full.
    pub const EXEC_OUT_OF_MEMORY: Self = Self::known(
        "EXECABORT Transaction discarded because of: OOM command not allowed when used memory > \
         'maxmemory'.",
    );
    /// `NOREPLICAS …`
    pub const NOT_ENOUGH_REPLICAS: Self =
        Self::known("NOREPLICAS Not enough good replicas to write.");
    /// `NOSCRIPT …`
    pub const NO_SCRIPT: Self = Self::known("NOSCRIPT No matching script. Please use EVAL.");
    /// `NOTBUSY …`
    pub const NOT_BUSY: Self = Self::known("NOTBUSY No scripts in execution right now.");
    /// `READONLY …` for writes of clients to a replica.
    pub const READ_ONLY: Self =
        Self::known("READONLY You can't write against a read only replica.");
    /// `BUSY …` while a function runs, which FUNCTION KILL can stop.
    pub const BUSY_FUNCTION: Self = Self::known(
        "BUSY Redis is busy running a script. You can only call FUNCTION KILL or SHUTDOWN NOSAVE.",
    );
    /// `BUSY …` while a script runs, which SCRIPT KILL can stop.
    pub const BUSY_SCRIPT: Self = Self::known(
        "BUSY Redis is busy running a script. You can only call SCRIPT KILL or SHUTDOWN NOSAVE.",
    );

    /// An error with a constant text, which must begin with the error code.
    #[must_use]
    pub const fn known(text: &'static str) -> Self {
        Self { text: Text::Known(text) }
    }

    /// An error with a text made at run time, which must begin with the error code. CR and LF
    /// become spaces, because the protocol sends an error as one line.
    #[must_use]
    pub fn new(text: impl Into<String>) -> Self {
        let mut text = text.into();
        if text.contains(['\r', '\n']) {
            text = text.replace(['\r', '\n'], " ");
        }
        Self { text: Text::Made(text) }
    }

    /// As [`Self::known`], for a command that a cluster could not serve.
    #[must_use]
    pub const fn known_outage(outage_and_text: &'static (Outage, &'static str)) -> Self {
        Self { text: Text::KnownOutage(outage_and_text) }
    }

    /// Marks the error as that of a command which a cluster could not serve.
    #[must_use]
    pub fn of_outage(self, outage: Outage) -> Self {
        Self { text: Text::MadeOutage(Box::new((outage, self.text().to_owned()))) }
    }

    /// Returns `None` if the command itself has failed, and not its cluster.
    #[must_use]
    pub fn outage(&self) -> Option<Outage> {
        match &self.text {
            Text::KnownOutage(known) => Some(known.0),
            Text::MadeOutage(made) => Some(made.0),
            Text::Known(_) | Text::Made(_) | Text::Counted(_) => None,
        }
    }

    /// `ERR wrong number of arguments for 'name' command`
    #[must_use]
    pub fn wrong_arity(name: &str) -> Self {
        Self::new(format!("ERR wrong number of arguments for '{name}' command"))
    }

    /// The error for a command that would change the change feed at `key`.
    #[must_use]
    pub fn is_feed(key: &[u8]) -> Self {
        Self::new(format!(
            "ERR '{}' is a change feed, which only the server writes: FEED.DROP deletes it",
            key.escape_ascii()
        ))
    }

    /// `ERR invalid expire time in 'name' command`
    #[must_use]
    pub fn invalid_expire(name: &str) -> Self {
        Self::new(format!("ERR invalid expire time in '{name}' command"))
    }

    /// `ERR unknown subcommand 'sub'. Try NAME HELP.`
    #[must_use]
    pub fn unknown_subcommand(name: &str, sub: &[u8]) -> Self {
        let sub = String::from_utf8_lossy(&sub[..sub.len().min(128)]).into_owned();
        Self::new(format!("ERR unknown subcommand '{sub}'. Try {} HELP.", name.to_uppercase()))
    }

    /// The whole text, which begins with the code.
    #[must_use]
    pub fn text(&self) -> &str {
        match &self.text {
            Text::Known(text) => text,
            Text::Made(text) => text,
            Text::Counted(text) => text,
            Text::KnownOutage(known) => known.1,
            Text::MadeOutage(made) => &made.1,
        }
    }

    /// Marks the error as already counted in the statistics. A script may return the error of one
    /// of its calls as its own reply, which must not be counted again.
    #[must_use]
    pub fn counted(self) -> Self {
        Self { text: Text::Counted(self.text().into()) }
    }

    /// Whether statistics have counted this error before; see [`CommandError::counted`].
    #[must_use]
    pub const fn is_counted(&self) -> bool {
        matches!(self.text, Text::Counted(_))
    }

    /// The code, such as `ERR` or `WRONGTYPE`. INFO errorstats counts errors by it.
    #[must_use]
    pub fn code(&self) -> &str {
        self.text().split(' ').next().unwrap_or("ERR")
    }
}

impl PartialEq for CommandError {
    fn eq(&self, other: &Self) -> bool {
        self.text() == other.text()
    }
}

impl Eq for CommandError {}
