//! Replacing files atomically: after a crash either the old version or the new one exists,
//! complete.

use std::borrow::Borrow;
use std::fs::{self, File, OpenOptions};
use std::io::{self, Write};
use std::ops::Range;
use std::os::unix::fs::{DirBuilderExt, FileExt, MetadataExt, OpenOptionsExt};
use std::path::{Path, PathBuf};
use std::time::UNIX_EPOCH;

use crate::pacing::Pacer;

/// For `map_err`: adds a path to an error of the operating system, which names none.
pub fn naming(path: &Path) -> impl Fn(io::Error) -> io::Error + Copy {
    move |error| io::Error::new(error.kind(), format!("{}: {error}", path.display()))
}

/// Whether nothing is at this path. It is `false` if the system cannot tell, as on a failing disk.
#[must_use]
pub fn is_missing(path: &Path) -> bool {
    let is_absent = |kind| matches!(kind, io::ErrorKind::NotFound | io::ErrorKind::NotADirectory);
    fs::metadata(path).is_err_and(|error| is_absent(error.kind()))
}

/// Whether `path` leads to another file than this open one, such as a copy. It is `false` if the system cannot tell.
#[must_use]
pub fn is_replaced(file: &File, path: &Path) -> bool {
    let (Ok(open), Ok(named)) = (file.metadata(), fs::metadata(path)) else { return false };
    (open.dev(), open.ino()) != (named.dev(), named.ino())
}

/// Lines with the inode number and the time of birth of a file, which no copy of it has.
///
/// # Errors
/// I/O errors of the operating system.
pub fn origin_lines(file: &File) -> io::Result<String> {
    let metadata = file.metadata()?;
    let birth = metadata.created().ok().and_then(|at| at.duration_since(UNIX_EPOCH).ok());
    let birth_ns = birth.map_or(0, |birth| birth.as_nanos());
    Ok(format!("inode {}\nbirth {birth_ns}\n", metadata.ino()))
}

/// Makes the next reads of a file return what the disk has.
///
/// After a failed write, the page cache holds bytes that no later sync writes. A log that continued after
/// them would have a hole at the next boot.
pub fn distrust_cache(file: &File) {
    // Only clean pages can be dropped. If this sync fails too, the reads show what has arrived.
    let _ = file.sync_data();
    crate::drop_cached_pages(file);
}

/// Makes the creation, renaming and removal of files in a directory durable.
///
/// # Errors
/// I/O errors of the operating system.
pub fn sync_dir(dir: &Path) -> io::Result<()> {
    let dir = if dir.as_os_str().is_empty() { Path::new(".") } else { dir };
    File::open(dir).map_err(naming(dir))?.sync_all()
}

/// Options for opening state files. New files are readable by the server's user only, because they
/// hold data and perhaps secrets.
#[must_use]
pub fn private() -> OpenOptions {
    let mut options = File::options();
    options.mode(0o600);
    options
}

/// Creates a state file, or truncates an existing one.
///
/// # Errors
/// I/O errors of the operating system.
pub fn create(path: &Path) -> io::Result<File> {
    private().read(true).write(true).create(true).truncate(true).open(path).map_err(naming(path))
}

/// Creates a state directory and its missing parents, with mode 0700. They survive a power failure,
/// as the files that are synced in them must.
///
/// # Errors
/// I/O errors of the operating system.
pub fn create_dir(dir: &Path) -> io::Result<()> {
    let is_new = |dir: &&Path| !dir.as_os_str().is_empty() && !dir.exists();
    let missing: Vec<&Path> = dir.ancestors().take_while(is_new).collect();
    fs::DirBuilder::new().recursive(true).mode(0o700).create(dir).map_err(naming(dir))?;
    missing.into_iter().try_for_each(|made| sync_dir(&dir_of(made)))
}

/// The directory that contains a path.
#[must_use]
pub fn dir_of(path: &Path) -> PathBuf {
    path.parent().map(Path::to_path_buf).unwrap_or_default()
}

/// Path of the temporary file in which a new version of `path` is written.
#[must_use]
pub fn temporary(path: &Path) -> PathBuf {
    let name = path.file_name().unwrap_or_default().to_string_lossy();
    dir_of(path).join(format!("temp-{}-{name}", std::process::id()))
}

/// Writes a new version of `path`, syncs it and renames it over the old one.
///
/// # Errors
/// I/O errors, and those of `write`. The old version is then still there.
pub fn replace<T>(path: &Path, write: impl FnOnce(&mut File) -> io::Result<T>) -> io::Result<T> {
    let temporary = temporary(path);
    let written = create(&temporary).and_then(|mut file| {
        let done = write(&mut file)?;
        file.sync_all()?;
        fs::rename(&temporary, path).map_err(naming(path))?;
        sync_dir(&dir_of(path))?;
        Ok(done)
    });
    if written.is_err() {
        let _ = fs::remove_file(&temporary);
    }
    written
}

/// Fills a part of a file with zeros, which synced writes of about `write_len` bytes will replace.
///
/// # Errors
/// I/O errors of the operating system.
pub fn write_zeros(file: &File, part: Range<u64>, write_len: u64) -> io::Result<()> {
    const PIECE_LEN_MIN: u64 = 4 << 10;
    static ZEROS: [u8; 32 << 10] = [0; 32 << 10];
    // The kernel caches a file in units as large as its writes. Each sync of a few bytes walks through their
    // whole unit, and each sync of many bytes pays for every unit.
    let piece_len = 1 << write_len.clamp(PIECE_LEN_MIN, ZEROS.len() as u64).ilog2();
    let len_at = |at: u64| (part.end - at).min(piece_len) as usize;
    part.clone()
        .step_by(piece_len as usize)
        .try_for_each(|at| file.write_all_at(&ZEROS[..len_at(at)], at))
}

/// A large file that is synced in steps while it is written, because one sync of all of it would hold up
/// those of the journal or the Raft log. The caller must sync the rest.
#[derive(Debug)]
pub struct InSteps<F> {
    /// The file, or a reference to it.
    pub file: F,
    unsynced: usize,
    pacer: Pacer,
}

impl<F> InSteps<F> {
    /// Writes at the file's position.
    pub fn new(file: F) -> Self {
        Self { file, unsynced: 0, pacer: Pacer::default() }
    }
}

impl<F: Borrow<File>> Write for InSteps<F> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let mut file = self.file.borrow();
        if self.unsynced == self.pacer.step_len() as usize {
            file.sync_data()?;
            self.pacer.end_step();
            self.unsynced = 0;
        }
        let written =
            file.write(&bytes[..bytes.len().min(self.pacer.step_len() as usize - self.unsynced)])?;
        self.unsynced += written;
        Ok(written)
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}
