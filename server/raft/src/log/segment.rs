//! The segment files of the log: names, allocation, listing.

use std::fs::{self, File};
use std::io;
use std::path::{Path, PathBuf};

use holdfast_os::files;

use super::record::{SEGMENT_HEADER_LEN, SEGMENT_MAGIC};

/// A segment is closed once it has this many bytes.
pub(super) const SEGMENT_LEN: u64 = 64 << 20;

/// [`SEGMENT_LEN`], or so little that a simulation fills many segments.
pub(super) fn full_len() -> u64 {
    if crate::runtime::tasks::is_simulated() { 4 << 10 } else { SEGMENT_LEN }
}

pub(super) fn path(dir: &Path, first_frame: u64) -> PathBuf {
    dir.join(format!("{first_frame:016x}.log"))
}

/// Where the next segment is prepared.
pub(super) fn spare_path(dir: &Path) -> PathBuf {
    dir.join("spare")
}

/// The number of the first frame of every segment, ascending.
pub(super) fn list(dir: &Path) -> io::Result<Vec<u64>> {
    let mut found = Vec::new();
    for entry in fs::read_dir(dir)? {
        let name = entry?.file_name();
        let Some(number) = name.to_str().and_then(|name| name.strip_suffix(".log")) else {
            continue;
        };
        if let Ok(number) = u64::from_str_radix(number, 16) {
            found.push(number);
        }
    }
    found.sort_unstable();
    Ok(found)
}

pub(super) fn header(first_frame: u64) -> [u8; SEGMENT_HEADER_LEN] {
    let mut header = [0; SEGMENT_HEADER_LEN];
    header[..8].copy_from_slice(SEGMENT_MAGIC);
    header[8..].copy_from_slice(&first_frame.to_le_bytes());
    header
}

pub(super) fn sync_dir(dir: &Path) -> io::Result<()> {
    File::open(dir)?.sync_all()
}

pub(super) fn create(path: &Path) -> io::Result<File> {
    files::private().read(true).write(true).create(true).truncate(true).open(path)
}

/// Allocates `len` bytes, so that later writes neither grow the file nor fail on a full disk.
pub(super) fn reserve(file: &File, len: u64) -> io::Result<()> {
    holdfast_os::overwrite_in_place(file);
    match rustix::fs::fallocate(file, rustix::fs::FallocateFlags::empty(), 0, len) {
        // Some file systems do not support this. Then the file grows as it is written.
        Err(rustix::io::Errno::OPNOTSUPP) => Ok(()),
        other => Ok(other?),
    }
}
