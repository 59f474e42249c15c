//! A limit on threads for one process, by a library preloaded into it. The system's own limit does not bind root.

use std::fs;
use std::path::Path;

use crate::preload::{self, Environment};

const FILE: &str = "no-threads";

/// Returns the environment in which a process must run so that [`impose`] works with the same `dir`.
///
/// # Errors
/// Why it is not possible on this machine.
pub fn environment(dir: &Path) -> Result<Environment, String> {
    let file = ("HOLDFAST_NO_THREADS", FILE);
    preload::environment(dir, "no_threads", include_str!("no_threads.c"), file)
}

/// From now on the process cannot start a thread while it has `most` of them.
pub fn impose(dir: &Path, most: usize) {
    preload::replace_file(&dir.join(FILE), &most.to_string());
}

/// Ends that limit.
///
/// # Panics
/// If there is none.
pub fn lift(dir: &Path) {
    fs::remove_file(dir.join(FILE)).expect("lifting the limit on threads");
}
