//! Why the work of a tool on a running server has stopped.

/// Each variant has a text that names the server, and says what to do.
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
pub(crate) enum RemoteError {
    /// No reply has come, or one that leaves open whether the command has run.
    Unanswered(String),
    /// A server has refused a command.
    Refused(String),
    /// The options or the state of the servers do not allow the next step.
    Stopped(String),
}
