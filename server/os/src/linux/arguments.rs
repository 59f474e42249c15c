//! Changes the arguments that the process list shows, which lie in the memory of the process.

use std::fs::{self, File};
use std::io;
use std::os::unix::fs::FileExt;

/// The place of `arg_end` in `/proc/self/stat`, among the fields after the name. See proc_pid_stat(5).
const END_FIELD: usize = 46;

/// Replaces the last arguments, which are `old`, by `new`, cut to their length. Each argument ends with a zero byte.
/// After this, `std::env::args` is useless.
///
/// # Errors
/// If the system does not allow it, or has something else in their place.
pub fn replace_arguments(old: &[u8], mut new: Vec<u8>) -> io::Result<()> {
    let stat = fs::read("/proc/self/stat")?;
    let stat = String::from_utf8_lossy(&stat);
    let end = stat.rsplit_once(") ").and_then(|(_, fields)| fields.split(' ').nth(END_FIELD));
    let start = end.and_then(|end| end.parse::<u64>().ok()?.checked_sub(old.len() as u64));
    let start = start.ok_or(io::ErrorKind::Unsupported)?;
    let memory = File::options().read(true).write(true).open("/proc/self/mem")?;
    let mut found = vec![0; old.len()];
    memory.read_exact_at(&mut found, start)?;
    if found != old {
        return Err(io::ErrorKind::Unsupported.into());
    }
    // The last zero stays. Without it, the kernel would show the environment too.
    new.resize(old.len().saturating_sub(1), 0);
    memory.write_all_at(&new, start)
}
