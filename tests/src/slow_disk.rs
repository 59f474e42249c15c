//! A disk that can be slow, fail or freeze, by a library preloaded into the server.

use std::fs;
use std::path::Path;

use crate::preload::{self, Environment};

/// Returns the environment in which a server must run so that [`set_delay`] works with the same `dir`.
///
/// # Errors
/// Why it is not possible on this machine.
pub fn environment(dir: &Path) -> Result<Environment, String> {
    let file = ("HOLDFAST_SLOW_DISK", "slow");
    preload::environment(dir, "slow_disk", include_str!("slow_disk.c"), file)
}

/// Makes every sync of a server `ms` milliseconds slower; 0 restores the normal speed.
///
/// # Panics
/// When the directory cannot be written.
pub fn set_delay(dir: &Path, ms: u64) {
    if ms == 0 {
        let _ = fs::remove_file(dir.join("slow"));
    } else {
        tell(dir, &ms.to_string());
    }
}

/// Makes every sync of a server fail, until [`set_delay`] is called.
///
/// # Panics
/// As [`set_delay`].
pub fn fail(dir: &Path) {
    tell(dir, "-1");
}

/// Lets no sync of a server end, until [`set_delay`] restores the normal speed.
///
/// # Panics
/// As [`set_delay`].
pub fn stall(dir: &Path) {
    tell(dir, &i32::MAX.to_string());
}

/// As [`stall`], for the files whose names have this ending. That of a deleted file is `(deleted)`, and closing it stalls too.
///
/// # Panics
/// As [`set_delay`].
pub fn stall_files(dir: &Path, ending: &str) {
    tell(dir, &format!("{} {ending}", i32::MAX));
}

/// Lets no change of a file end, as `fsfreeze` does, until [`thaw`] is called.
///
/// # Panics
/// As [`set_delay`].
pub fn freeze(dir: &Path) {
    fs::write(dir.join("slow.frozen"), "").expect("writing a control file");
}

/// Ends [`freeze`].
pub fn thaw(dir: &Path) {
    let _ = fs::remove_file(dir.join("slow.frozen"));
}

fn tell(dir: &Path, text: &str) {
    preload::replace_file(&dir.join("slow"), text);
}
