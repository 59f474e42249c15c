//! Why a migration has stopped.

use std::fmt;

/// Each variant has a text that names the server, and says what to do.
#[derive(Debug)]
pub(crate) enum MigrationError {
    /// No reply has come, or one that leaves open whether the command has run.
    Unanswered(String),
    /// A server has refused a command.
    Refused(String),
    /// The options or the state of the servers do not allow the next step.
    Stopped(String),
}

impl fmt::Display for MigrationError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (Self::Unanswered(text) | Self::Refused(text) | Self::Stopped(text)) = self;
        f.write_str(text)
    }
}
