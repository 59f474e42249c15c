//! Gives the volumes of the container image to its user, so that it can open what Redis's image has left.
//!
//! The image does not start as root, because services that drop all capabilities could then not open their own
//! volumes. This program is set-user-ID root instead. It must therefore take no input, and follow no link.

use std::ffi::CStr;
use std::os::fd::{AsFd, BorrowedFd};

use rustix::fs::{CWD, Dir, FileType, Gid, Mode, OFlags, Uid, fchown, fstat, openat};

const VOLUMES: [&CStr; 2] = [c"/data", c"/bitnami"];
/// The user and the group `holdfast`.
const OWNER: u32 = 6379;
/// No file of the server lies deeper.
const DEPTH_MAX: usize = 16;

/// Works on descriptors, so that nobody can swap a name for a link between the check and the change.
fn take(parent: BorrowedFd<'_>, name: &CStr, depth: usize) -> rustix::io::Result<()> {
    let flags = OFlags::RDONLY | OFlags::NOFOLLOW | OFlags::NONBLOCK | OFlags::NOCTTY;
    let file = openat(parent, name, flags, Mode::empty())?;
    let status = fstat(&file)?;
    match FileType::from_raw_mode(status.st_mode) {
        FileType::Directory if depth < DEPTH_MAX => {
            for entry in Dir::read_from(&file)? {
                let entry = entry?;
                if ![c".", c".."].contains(&entry.file_name()) {
                    let _ = take(file.as_fd(), entry.file_name(), depth + 1);
                }
            }
        }
        // Another name of the file may lie outside the volume.
        FileType::RegularFile if status.st_nlink == 1 => {}
        _ => return Ok(()),
    }
    fchown(&file, Some(Uid::from_raw(OWNER)), Some(Gid::from_raw(OWNER)))
}

fn main() {
    for volume in VOLUMES {
        // The entry point names whatever the server then cannot use.
        let _ = take(CWD, volume, 0);
    }
}
