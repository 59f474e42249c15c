//! Asks the kernel who else has a file open. It grants a write lease only if nobody has, and a read lease only if
//! nobody has for writing. That covers other containers too.

#![allow(unsafe_code)]

use std::fs::File;
use std::io;
use std::os::fd::AsRawFd;
use std::path::Path;

use super::probe::probe_as_owner;

/// The magic numbers of ext4, XFS and Btrfs. Elsewhere the kernel may not know all readers, as with a folder that
/// a virtual machine shares with its host.
const LOCAL_DISKS: [u32; 3] = [0xef53, 0x5846_5342, 0x9123_683e];
/// Those of tmpfs, overlayfs, ZFS and F2FS, which also refuse a lease only for a reason. NFS and SMB refuse any.
const OTHERS_WITH_LEASES: [u32; 4] = [0x0102_1994, 0x794c_7630, 0x2fc1_2fc1, 0xf2f5_2010];
/// The `libc` crate lacks this command.
const F_SETSIG: libc::c_int = 10;

/// Whether a file is on a local disk, and certainly has no other descriptor in any process.
#[must_use]
pub fn is_open_only_here(file: &File) -> bool {
    is_on(file, &LOCAL_DISKS) && try_lease(file, libc::F_WRLCK).is_ok()
}

/// Whether some process certainly has a file open for writing. The kernel tells only its owner and root.
#[must_use]
pub fn is_open_for_writing(path: &Path) -> bool {
    File::open(path).is_ok_and(|file| {
        (is_on(&file, &LOCAL_DISKS) || is_on(&file, &OTHERS_WITH_LEASES))
            && probe_as_owner(path, || try_lease(&file, libc::F_RDLCK))
                .is_err_and(|error| error.kind() == io::ErrorKind::WouldBlock)
    })
}

fn is_on(file: &File, file_systems: &[u32]) -> bool {
    rustix::fs::fstatfs(file).is_ok_and(|disk| file_systems.contains(&(disk.f_type as u32)))
}

/// Takes a lease, and gives it back.
fn try_lease(file: &File, kind: libc::c_int) -> io::Result<()> {
    // SAFETY: the descriptor is open, and these commands take an integer and touch no memory.
    let control = |command, value: libc::c_int| match unsafe {
        libc::fcntl(file.as_raw_fd(), command, value)
    } {
        0 => Ok(()),
        _ => Err(io::Error::last_os_error()),
    };
    // Opening the file during the lease signals this process. The default, SIGIO, would end it.
    control(F_SETSIG, libc::SIGURG)?;
    control(libc::F_SETLEASE, kind)?;
    control(libc::F_SETLEASE, libc::F_UNLCK)
}
