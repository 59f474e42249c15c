//! Host names whose look-up can be slow, by a library preloaded into the server.

use std::net::Ipv4Addr;
use std::path::Path;

use crate::preload::{self, Environment};

const FILE: &str = "slow-names";

/// Returns the environment in which a server resolves [`name_of`], and in which [`set_delay`] works
/// with the same `dir`.
///
/// # Errors
/// Why it is not possible on this machine.
pub fn environment(dir: &Path) -> Result<Environment, String> {
    let file = ("HOLDFAST_SLOW_NAMES", FILE);
    preload::environment(dir, "slow_names", include_str!("slow_names.c"), file)
}

/// The name of an address.
#[must_use]
pub fn name_of(addr: Ipv4Addr) -> String {
    format!("{}.holdfast.test", addr.to_string().replace('.', "-"))
}

/// Makes every look-up by a server take `ms` milliseconds.
///
/// # Panics
/// When the directory cannot be written.
pub fn set_delay(dir: &Path, ms: u64) {
    preload::replace_file(&dir.join(FILE), &ms.to_string());
}
