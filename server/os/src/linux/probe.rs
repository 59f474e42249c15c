//! Asks the kernel about another user's file or process. Root in a container lacks the capabilities for that, but may
//! act as that user.

use std::os::unix::fs::MetadataExt;
use std::path::Path;
use std::{fs, io, thread};

use rustix::process::{Gid, Uid, dumpable_behavior, geteuid, set_dumpable_behavior};
use rustix::thread::{set_thread_res_gid, set_thread_res_uid};

/// Runs `probe`. If root is denied that, runs it again as the owner of `path`.
pub(super) fn probe_as_owner<T: Send>(
    path: &Path,
    probe: impl Fn() -> io::Result<T> + Sync,
) -> io::Result<T> {
    match probe() {
        Err(error) if error.kind() == io::ErrorKind::PermissionDenied && geteuid().is_root() => {}
        result => return result,
    }
    let owner = fs::metadata(path)?;
    let as_owner = || {
        set_thread_res_gid(None, Gid::from_raw(owner.gid()), None)?;
        set_thread_res_uid(None, Uid::from_raw(owner.uid()), None)?;
        probe()
    };
    let dumpable = dumpable_behavior()?;
    // The ids are those of one thread, and end with it.
    let result = thread::scope(|scope| {
        let prober = thread::Builder::new().spawn_scoped(scope, as_owner)?;
        prober.join().unwrap_or_else(|panic| std::panic::resume_unwind(panic))
    });
    // Any change of an id turns core dumps off for the whole process.
    set_dumpable_behavior(dumpable)?;
    result
}
