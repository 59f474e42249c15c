//! Directories for tests.

use std::path::Path;

/// A temporary directory, removed on drop.
pub struct TempDir(tempfile::TempDir);

impl TempDir {
    /// One in the system's temporary directory.
    pub fn new() -> Self {
        Self::under(&std::env::temp_dir())
    }

    /// One whose syncs cost nothing, if the system has such a place.
    pub fn in_memory() -> Self {
        let memory = Path::new("/dev/shm");
        if memory.is_dir() { Self::under(memory) } else { Self::new() }
    }

    fn under(parent: &Path) -> Self {
        Self(tempfile::TempDir::with_prefix_in("holdfast-log-", parent).expect("a directory"))
    }

    /// Where it is.
    pub fn path(&self) -> &Path {
        self.0.path()
    }
}

impl Default for TempDir {
    fn default() -> Self {
        Self::new()
    }
}
