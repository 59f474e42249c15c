//! What the operator sees while a migration runs.

use std::io::Write;

/// Ignores errors, because a closed terminal must not end the work in the middle of a pause.
pub(super) fn report(line: &str) {
    let _ = writeln!(std::io::stdout(), "{line}");
}
