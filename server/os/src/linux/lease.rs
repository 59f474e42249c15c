//! Asks the kernel whether a file has other readers. It grants a write lease only if there are none.

#![allow(unsafe_code)]

use std::fs::File;
use std::os::fd::AsRawFd;

/// The magic numbers of ext4, XFS and Btrfs. Elsewhere the kernel may not know all readers, as with a folder that
/// a virtual machine shares with its host.
const LOCAL_DISKS: [u32; 3] = [0xef53, 0x5846_5342, 0x9123_683e];
/// The `libc` crate lacks this command.
const F_SETSIG: libc::c_int = 10;

/// Whether a file is on a local disk, and certainly has no other descriptor in any process.
#[must_use]
pub fn is_open_only_here(file: &File) -> bool {
    // SAFETY: the descriptor is open, and these commands take an integer and touch no memory.
    let control =
        |command, value: libc::c_int| unsafe { libc::fcntl(file.as_raw_fd(), command, value) == 0 };
    rustix::fs::fstatfs(file).is_ok_and(|disk| LOCAL_DISKS.contains(&(disk.f_type as u32)))
        // Opening the file during the lease signals this process. The default, SIGIO, would end it.
        && control(F_SETSIG, libc::SIGURG)
        && control(libc::F_SETLEASE, libc::F_WRLCK)
        && control(libc::F_SETLEASE, libc::F_UNLCK)
}
