//! Keeps the passwords in `--nodes` out of the process list, which every user can read.

use std::fs::{self, File};
use std::io;
use std::os::unix::fs::FileExt as _;

/// What the process list shows instead of each list.
const PLACEHOLDER: &[u8] = b"(hidden)";
/// The place of `arg_start` in `/proc/self/stat`, among the fields after the name. See proc_pid_stat(5).
const START_FIELD: usize = 45;

/// Whether one of the `lists` of nodes has a password, before a host or in a query.
pub(crate) fn has_password(lists: &[String]) -> bool {
    lists.iter().any(|list| ["@", "pass=", "password="].iter().any(|sign| list.contains(sign)))
}

/// Overwrites the `lists` among the arguments, which lie in the memory of this process.
pub(crate) fn hide(lists: &[String]) -> io::Result<()> {
    let stat = fs::read("/proc/self/stat")?;
    let stat = String::from_utf8_lossy(&stat);
    let start = stat.rsplit_once(") ").and_then(|(_, fields)| fields.split(' ').nth(START_FIELD));
    let start = start.and_then(|start| start.parse().ok()).ok_or(io::ErrorKind::Unsupported)?;
    let memory = File::options().read(true).write(true).open("/proc/self/mem")?;
    let mut args = fs::read("/proc/self/cmdline")?;
    let mut found = vec![0; args.len()];
    memory.read_exact_at(&mut found, start)?;
    // An emulator may tell another place.
    if found != args {
        return Err(io::ErrorKind::Unsupported.into());
    }
    for arg in args.split_mut(|byte| *byte == 0) {
        let name_len = if arg.starts_with(b"--nodes=") { "--nodes=".len() } else { 0 };
        let value = &mut arg[name_len..];
        if lists.iter().any(|list| list.as_bytes() == value) {
            let len = value.len().min(PLACEHOLDER.len());
            value.fill(0);
            value[..len].copy_from_slice(&PLACEHOLDER[..len]);
        }
    }
    memory.write_all_at(&args, start)
}
