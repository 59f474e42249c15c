//! A directory that stays usable after it was renamed, as a process's working directory does.

use std::fs::{self, File};
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;

/// A directory in which a running server keeps creating files. Clones share one descriptor.
#[derive(Debug, Clone, Default)]
pub struct FollowedDir {
    first_path: PathBuf,
    handle: Option<Arc<File>>,
}

impl FollowedDir {
    /// Begins to follow a directory. One that cannot be opened is only known by its path.
    #[must_use]
    pub fn open(dir: &Path) -> Self {
        Self { first_path: dir.to_owned(), handle: File::open(dir).ok().map(Arc::new) }
    }

    /// Where it is now. A directory at its first path always wins, because the next start looks there.
    /// That path is also the answer once the directory is deleted.
    #[must_use]
    pub fn path(&self) -> PathBuf {
        let renamed = if self.first_path.is_dir() { None } else { self.new_path() };
        renamed.unwrap_or_else(|| self.first_path.clone())
    }

    fn new_path(&self) -> Option<PathBuf> {
        let handle = self.handle.as_ref()?;
        let path = crate::path_of(handle)?;
        let (ours, found) = (handle.metadata().ok()?, fs::metadata(&path).ok()?);
        (ours.dev() == found.dev() && ours.ino() == found.ino()).then_some(path)
    }
}
