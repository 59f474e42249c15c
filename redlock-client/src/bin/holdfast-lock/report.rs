//! Exit codes and messages.

use std::io::Write as _;

use redlock_client::Error;

/// Another owner holds the lock: EX_TEMPFAIL.
const CONTENDED: u8 = 75;
/// Too few servers answer, or they are in quarantine: EX_UNAVAILABLE.
pub(crate) const UNREACHABLE: u8 = 69;
/// The lock was lost while the command ran, and the command was stopped: EX_IOERR.
pub(crate) const LOST: u8 = 74;
/// The nodes or the TTL are invalid: EX_USAGE.
pub(crate) const USAGE: u8 = 64;
/// The command cannot be started. Shells use the same two codes.
pub(crate) const NOT_EXECUTABLE: u8 = 126;
pub(crate) const NOT_FOUND: u8 = 127;

/// A message and the exit code.
pub(crate) type Failure = (String, u8);

/// The exit code after a signal has ended the command or this program.
pub(crate) fn signalled(number: i32) -> u8 {
    u8::try_from(128 + number).unwrap_or(u8::MAX)
}

/// Writes to standard error. Unlike `eprintln!` it does not panic when the terminal has gone.
pub(crate) fn say(text: &str) {
    let _ = writeln!(std::io::stderr(), "holdfast-lock: {text}");
}

/// Reports something that does not end this program.
pub(crate) fn warn(text: &str) {
    say(&format!("warning: {text}"));
}

/// Like [`warn`], but a full pipe or Ctrl-S does not block the caller's thread.
pub(crate) async fn warn_in_background(text: String) {
    let _ = tokio::task::spawn_blocking(move || warn(&text)).await;
}

pub(crate) fn failed(name: &str, error: &Error) -> Failure {
    let code = match error {
        Error::Contended { .. } => CONTENDED,
        Error::Lost => LOST,
        Error::InvalidTtl { .. } | Error::Config(_) => USAGE,
        _ => UNREACHABLE,
    };
    let text = match error {
        Error::Contended { .. } => format!("{name:?} is held by somebody else ({error})"),
        _ => format!("{name:?}: {error}"),
    };
    (text, code)
}
