//! Tells the process that waits in the foreground, under `daemonize yes`, how the start goes. The standard error is a
//! pipe to it.

use std::io::{self, Write};
use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::Relaxed;

/// The byte in the pipe that follows the errors of a start that has succeeded.
pub(crate) const STARTED: u8 = 0;

/// Whether the process in the foreground is waiting for this one.
pub(crate) static IS_AWAITED: AtomicBool = AtomicBool::new(false);

/// Passes an error of the log to the process in the foreground, if that is waiting.
pub(super) fn tell_error(text: &str) {
    if IS_AWAITED.load(Relaxed) {
        // Somebody may have interrupted that process, which is no reason to end this one.
        let _ = writeln!(io::stderr(), "{}", text.replace(char::from(STARTED), " "));
    }
}

/// Lets the process in the foreground end with success, if that is waiting.
pub(crate) fn note_started() {
    if IS_AWAITED.swap(false, Relaxed) {
        let _ = io::stderr().write_all(&[STARTED]);
    }
}
