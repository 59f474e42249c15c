//! `daemonize yes`: goes on in the background.
//!
//! The process starts its own program once more, with the same arguments and without a terminal,
//! and ends once that has started. Until then the server's standard error is a pipe to it, so that
//! it can tell why a start has failed.

use std::ffi::OsString;
use std::io::{self, BufRead, BufReader};
use std::process::{Command, Stdio};
use std::sync::atomic::Ordering::Relaxed;

use holdfast_config::Settings;

use super::supervise;
use crate::observe::foreground::{IS_AWAITED, STARTED};

/// Set in the environment of the process in the background.
const IN_BACKGROUND: &str = "HOLDFAST_IN_BACKGROUND";

/// Moves the server to the background if `daemonize` says so. Returns whether that has happened, so
/// that this process must end. A service manager that expects a notification keeps the process in
/// the foreground, as in Redis.
///
/// # Errors
/// When the server in the background ends before it has started. The text has its errors.
pub fn detach(settings: &Settings, args: &[OsString]) -> io::Result<bool> {
    if !settings.daemonize() || supervise::manager(settings) != "no" {
        return Ok(false);
    }
    if std::env::var_os(IN_BACKGROUND).is_some() {
        // Fails only if the process leads a session already, which is what it is for.
        let _ = rustix::process::setsid();
        IS_AWAITED.store(true, Relaxed);
        return Ok(false);
    }
    if args.iter().any(|arg| arg == "-") {
        return Err(io::Error::new(
            io::ErrorKind::InvalidInput,
            "the configuration comes from standard input, which a server in the background does not \
             have: write it to a file, or pass --daemonize no",
        ));
    }
    let (errors, pipe) = io::pipe()?;
    let mut server = Command::new(std::env::current_exe()?)
        .args(args)
        .env(IN_BACKGROUND, "1")
        .stdin(Stdio::null())
        .stdout(Stdio::null())
        .stderr(pipe)
        .spawn()?;
    let mut told = Vec::new();
    BufReader::new(errors).read_until(STARTED, &mut told)?;
    if told.ends_with(&[STARTED]) {
        return Ok(true);
    }
    let (status, told) = (server.wait()?, String::from_utf8_lossy(&told));
    Err(io::Error::other(format!("it has ended with {status}\n{}", told.trim_end())))
}
