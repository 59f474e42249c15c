//! A kernel that tells nothing about TCP connections, by a library preloaded into one process.

use std::path::Path;

use crate::preload::{self, Environment};

const FILE: &str = "no-tcp-info";

/// Returns the environment in which a process must run so that [`impose`] works with the same `dir`.
///
/// # Errors
/// Why it is not possible on this machine.
pub fn environment(dir: &Path) -> Result<Environment, String> {
    let file = ("HOLDFAST_NO_TCP_INFO", FILE);
    preload::environment(dir, "no_tcp_info", include_str!("no_tcp_info.c"), file)
}

/// From now on the process gets zeros for `TCP_INFO`, and cannot ask who owns a socket.
pub fn impose(dir: &Path) {
    preload::replace_file(&dir.join(FILE), "");
}
