//! The one way for a test to say that it has left out all or part of its work.
//!
//! Cargo has no such outcome, so the test prints a line and returns. `scripts/test` reads the line,
//! and counts the test as skipped instead of passed. Call these functions on the test's own thread,
//! which bears its name.

use std::io::Write;

/// Skips the test for lack of something that can be installed.
///
/// # Panics
/// If `HOLDFAST_REQUIRE_TOOLS` is 1, as it is in CI.
#[track_caller]
pub fn missing_tool(reason: &str) {
    let is_required = std::env::var_os("HOLDFAST_REQUIRE_TOOLS").is_some_and(|value| value == "1");
    assert!(!is_required, "{reason} (HOLDFAST_REQUIRE_TOOLS is set)");
    report(reason);
}

/// Skips the test because the kernel, the machine, the user's rights or the checkout do not allow it.
/// CI fails then, unless `scripts/checks/allowed-skips.txt` has the reason.
pub fn unsupported(reason: &str) {
    report(reason);
}

fn report(reason: &str) {
    let thread = std::thread::current();
    let test = thread.name().unwrap_or("unnamed");
    let line = format!("\n!!! SKIPPED: {test}: {}\n", reason.replace('\n', " "));
    // Cargo captures `eprintln!`, but not a direct handle. One write keeps other output off the line.
    let _ = std::io::stderr().write_all(line.as_bytes());
}
