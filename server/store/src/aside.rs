//! Spares the files of others: leaves those of a running Redis alone, and keeps those that this server has not loaded
//! before its own take their names.

use std::fs::{self, File};
use std::io;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use super::files;
use super::journal::Location;

/// Refuses the files of Redis's append-only file while Redis, which takes no lock, still writes to one.
///
/// # Errors
/// If it does. The text says what to do.
pub fn check_unused(paths: impl IntoIterator<Item = PathBuf>) -> io::Result<()> {
    let Some(path) = paths.into_iter().find(|path| holdfast_os::is_open_for_writing(path)) else {
        return Ok(());
    };
    Err(io::Error::other(format!(
        "another process, probably Redis, is writing to {}. Nothing was changed. To take its data \
         over, stop it first. To run beside it, name another directory with --dir",
        path.display()
    )))
}

/// Whether Redis or Valkey is running on this directory, which it makes its working directory.
#[must_use]
pub fn is_redis_in(dir: &Path) -> bool {
    holdfast_os::programs_in(dir, &["redis-server", "valkey-server"]).iter().any(|executable| {
        // A script that starts Holdfast may have Redis's name, but its executable is a shell. Debian's is
        // `redis-check-rdb`.
        let file = executable.file_name().unwrap_or_default().to_string_lossy();
        file.starts_with("redis") || file.starts_with("valkey")
    })
}

/// `path` with `.ending`, and with a number if that exists.
pub(crate) fn free_name(path: &Path, ending: &str) -> PathBuf {
    let mut first = path.as_os_str().to_owned();
    first.push(format!(".{ending}"));
    let mut name = first.clone();
    for number in 2.. {
        if fs::symlink_metadata(&name).is_err() {
            break;
        }
        name.clone_from(&first);
        name.push(format!("-{number}"));
    }
    name.into()
}

/// Renames a file, so that nothing loads or overwrites it.
pub(crate) fn rename(path: &Path) -> io::Result<()> {
    let kept = free_name(path, "set-aside");
    fs::rename(path, &kept).map_err(files::naming(path))?;
    tracing::warn!("{} was never loaded, and is kept as {}", path.display(), kept.display());
    Ok(())
}

/// A folder with further links to the files of a journal, or of Redis's append-only file. The originals stay in
/// use until a new manifest replaces theirs, so a crash or an error before that changes nothing.
#[derive(Debug)]
pub(crate) struct KeptJournal {
    pub(crate) folder: PathBuf,
    pub(crate) names: Vec<String>,
}

impl KeptJournal {
    /// `None` if there are no such files.
    pub(crate) fn of(location: &Location) -> io::Result<Option<Self>> {
        let names = location.files()?;
        if names.is_empty() {
            return Ok(None);
        }
        let dir = &location.dir;
        // A link cannot leave a volume, and the disk around that may be too small for a copy.
        let is_volume = fs::metadata(dir)?.dev() != fs::metadata(files::dir_of(dir))?.dev();
        let place = if is_volume { dir.join("before") } else { dir.clone() };
        let ending = if location.is_of_redis() { "redis" } else { "set-aside" };
        let kept = Self { folder: free_name(&place, ending), names };
        match kept.link_from(dir) {
            Ok(()) => Ok(Some(kept)),
            Err(error) => {
                kept.discard();
                Err(error)
            }
        }
    }

    fn link_from(&self, dir: &Path) -> io::Result<()> {
        files::create_dir(&self.folder)?;
        for name in &self.names {
            let (from, to) = (dir.join(name), self.folder.join(name));
            // Linux lets nobody link another user's file, and some file systems have no links.
            if fs::hard_link(&from, &to).is_err() {
                fs::copy(&from, &to).map_err(files::naming(&from))?;
                File::open(&to)?.sync_all()?;
            }
        }
        files::sync_dir(&self.folder)
    }

    /// Removes the folder, because the originals stay.
    pub(crate) fn discard(self) {
        let _ = fs::remove_dir_all(self.folder);
    }
}
