//! Exclusive locks on data directories, held until the process ends.
//!
//! Two servers that write to one directory would corrupt its files and grant the same lock twice. A
//! server that keeps state in its data directory therefore claims it before it reads anything
//! there; any other claims it before it writes its first file. A server that writes no file claims
//! nothing, so several of them can run in one directory.

use std::fs::{self, File, TryLockError};
use std::io::{self, Read, Seek, Write};
use std::path::{Path, PathBuf};

use parking_lot::Mutex;

use super::tenant::Tenant;
use super::{FollowedDir, files};

/// The lock file of a data directory.
pub(crate) const DATA_LOCK: &str = "holdfast.lock";
/// The lock file of a directory that holds nothing but one server's files: `raft`, or the
/// journal's.
const INNER_LOCK: &str = "lock";
/// Upper bound, in bytes, on the text read from a lock file.
const HOLDER_LEN_MAX: u64 = 256;

/// Locks a file in `dir` until it is closed, and writes the holder's process id into it, and then `names`.
///
/// # Errors
/// `ResourceBusy`, naming the holder, when another process holds the lock; else an I/O error.
fn lock(dir: &Path, name: &str, names: &str) -> io::Result<File> {
    let path = dir.join(name);
    let named = |error: io::Error| {
        io::Error::new(error.kind(), format!("{} cannot be locked: {error}", path.display()))
    };
    // Do not truncate: until we hold the lock, the text is the holder's.
    let mut file =
        files::private().read(true).write(true).create(true).open(&path).map_err(named)?;
    match file.try_lock() {
        Ok(()) => {}
        Err(TryLockError::WouldBlock) => {
            let mut holder = String::new();
            let _ = Read::by_ref(&mut file).take(HOLDER_LEN_MAX).read_to_string(&mut holder);
            let holder = match holder.lines().next().unwrap_or_default().trim() {
                "" => "another process",
                holder => holder,
            };
            return Err(io::Error::new(
                io::ErrorKind::ResourceBusy,
                format!(
                    "{} is held by {holder}: another server uses this directory. Give each \
                     server a 'dir' of its own",
                    path.display()
                ),
            ));
        }
        Err(TryLockError::Error(error)) => return Err(named(error)),
    }
    let host = holdfast_os::host_name();
    let host = match host.trim() {
        "" => String::new(),
        host => format!(" on {host}"),
    };
    // The holder's name only helps the operator, so a full disk must not stop the server here.
    let _ = file.set_len(0).and_then(|()| file.rewind()).and_then(|()| {
        file.write_all(format!("process {}{host}\n{names}", std::process::id()).as_bytes())
    });
    Ok(file)
}

/// Locks a journal's directory or a member's `raft` directory until the file is closed.
///
/// # Errors
/// When another process holds it, or the lock file cannot be written.
pub fn lock_inner(dir: &Path) -> io::Result<File> {
    let dir = if dir.as_os_str().is_empty() { Path::new(".") } else { dir };
    lock(dir, INNER_LOCK, "")
}

/// Whether a running server has locked this journal's directory.
pub(crate) fn is_inner_locked(dir: &Path) -> bool {
    File::open(dir.join(INNER_LOCK))
        .is_ok_and(|file| matches!(file.try_lock_shared(), Err(TryLockError::WouldBlock)))
}

/// A directory that is gone keeps its name. `dir` of the settings is canonical already.
fn canonical(dir: &Path) -> PathBuf {
    fs::canonicalize(dir).unwrap_or_else(|_| dir.to_owned())
}

#[derive(Debug)]
struct Claim {
    /// The canonical path under which it was claimed.
    name: PathBuf,
    dir: FollowedDir,
    lock: File,
}

/// The directories that this process has claimed. They are released when it ends.
#[derive(Debug, Default)]
pub struct Claims {
    held: Mutex<Vec<Claim>>,
    tenant: Tenant,
}

impl Claims {
    /// For a server that may share its `dir`.
    pub(crate) fn of(tenant: Tenant) -> Self {
        Self { held: Mutex::default(), tenant }
    }

    /// The place of this server in its `dir`.
    #[must_use]
    pub fn tenant(&self) -> &Tenant {
        &self.tenant
    }

    /// Claims the directory `raft`. It may be a volume or a symbolic link, which other data directories could share.
    ///
    /// # Errors
    /// When another process holds it, or the lock file cannot be written.
    pub fn take_raft_dir(&self, dir: &Path) -> io::Result<()> {
        self.take_named(dir, INNER_LOCK).map(drop)
    }

    /// Claims a data directory. Returns `false` if this process holds it already, and then creates it
    /// again if it was deleted.
    ///
    /// # Errors
    /// When another process holds it, or the lock file cannot be written.
    pub fn take(&self, dir: &Path) -> io::Result<bool> {
        if self.tenant.is_guest() && !self.holds(dir) {
            files::create_dir(dir)?;
        }
        self.take_named(dir, DATA_LOCK)
    }

    fn take_named(&self, dir: &Path, name: &str) -> io::Result<bool> {
        let dir = canonical(dir);
        let names = self.tenant.names();
        let mut held = self.held.lock();
        // flock(2) refuses a second lock on the same file even within one process.
        let Some(claim) = held.iter_mut().find(|claim| claim.name == dir) else {
            held.push(Claim {
                lock: lock(&dir, name, &names)?,
                dir: FollowedDir::open(&dir),
                name: dir,
            });
            return Ok(true);
        };
        // The lock on a deleted or replaced file keeps nobody out, and its directory may be gone too.
        let path = claim.dir.path();
        if files::is_missing(&path.join(name)) || files::is_replaced(&claim.lock, &path.join(name))
        {
            files::create_dir(&path)?;
            *claim = Claim {
                lock: lock(&path, name, &names)?,
                dir: FollowedDir::open(&path),
                name: dir,
            };
        }
        Ok(false)
    }

    /// Where a directory is now. That differs from `dir` only if it was renamed after it was claimed.
    #[must_use]
    pub fn locate(&self, dir: &Path) -> PathBuf {
        let claimed =
            self.held.lock().iter().find(|claim| claim.name == dir).map(|of| of.dir.clone());
        claimed.map_or_else(|| dir.to_owned(), |claimed| claimed.path())
    }

    /// Whether this process holds a directory.
    #[must_use]
    pub fn holds(&self, dir: &Path) -> bool {
        let dir = canonical(dir);
        self.held.lock().iter().any(|claim| claim.name == dir)
    }

    /// Releases a directory.
    pub fn release(&self, dir: &Path) {
        let dir = canonical(dir);
        self.held.lock().retain(|claim| claim.name != dir);
    }

    /// Whether this process holds any directory.
    #[must_use]
    pub fn any(&self) -> bool {
        !self.held.lock().is_empty()
    }
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::PermissionsExt;

    use super::*;

    #[test]
    fn a_directory_has_one_holder_whose_name_is_told() {
        let parent = tempfile::tempdir().unwrap();
        let dir = parent.path().join("data");
        files::create_dir(&dir).unwrap();
        let first = Claims::default();
        assert!(!first.any());
        assert!(first.take(&dir).unwrap(), "it was free");
        assert!(!first.take(&dir).unwrap(), "one's own lock is in nobody's way");
        assert!(first.holds(&dir) && first.any());
        let link = dir.with_extension("link");
        std::os::unix::fs::symlink(&dir, &link).unwrap();
        let second = Claims::default();
        for name in [&dir, &link] {
            let error = second.take(name).unwrap_err();
            assert_eq!(error.kind(), io::ErrorKind::ResourceBusy);
            let text = error.to_string();
            assert!(text.contains(&format!("process {}", std::process::id())), "{text}");
        }
        let mode = fs::metadata(dir.join(DATA_LOCK)).unwrap().permissions().mode();
        assert_eq!(mode & 0o777, 0o600);
        assert_eq!(fs::metadata(&dir).unwrap().permissions().mode() & 0o777, 0o700);
        first.release(&dir);
        assert!(second.take(&link).unwrap());
        let gone = Claims::default().take(&dir.join("nosuch")).unwrap_err();
        assert_eq!(gone.kind(), io::ErrorKind::NotFound);
    }
}
