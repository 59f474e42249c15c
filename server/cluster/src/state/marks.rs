//! What a node keeps in its Raft directory while it founds a cluster, returns to one, or must stay out of one.

use std::path::{Path, PathBuf};
use std::{fs, io};

use holdfast_raft::peers::identity::Identity;
use holdfast_raft::runtime::threads::run_long;
use holdfast_store::files;

/// Exists from before a cluster is founded until it has other voters.
const FOUNDING: &str = "founding";
/// Has the files of the node's last membership.
const SET_ASIDE: &str = "set-aside";
/// Exists once the files of the running member have been found deleted, and has the data that it has saved then.
const RESCUED: &str = "rescued";
/// Exists once the directory has been found to be the copy of a member that runs.
const COPY: &str = "copy";

pub(crate) fn copy_mark(dir: &Path) -> PathBuf {
    dir.join(COPY)
}

pub(crate) fn note_copy(dir: &Path) -> io::Result<()> {
    files::replace(&copy_mark(dir), |_| Ok(()))
}

pub(crate) fn forget_copy(dir: &Path) -> io::Result<()> {
    remove(&copy_mark(dir))
}

pub(crate) fn begin_founding(dir: &Path) -> io::Result<()> {
    files::create_dir(dir)?;
    files::replace(&dir.join(FOUNDING), |_| Ok(()))
}

pub(crate) fn end_founding(dir: &Path) -> io::Result<()> {
    remove(&dir.join(FOUNDING))?;
    files::sync_dir(dir)
}

/// Undoes a founding that a crash has interrupted before anybody learned of it. Returns whether there is a cluster
/// that still lacks voters.
pub(crate) fn resume_founding(dir: &Path) -> io::Result<bool> {
    match Identity::load(dir)? {
        _ if !dir.join(FOUNDING).exists() => Ok(false),
        Some(identity) if identity.member => Ok(true),
        Some(_) => {
            files_of_member(dir)?
                .iter()
                .rev()
                .filter(|path| !path.ends_with(FOUNDING))
                .try_for_each(|path| remove(path))?;
            end_founding(dir).map(|()| false)
        }
        None => end_founding(dir).map(|()| false),
    }
}

/// Whether the node has been a member. It then brings no data, and never founds a cluster.
#[must_use]
pub fn is_returning(dir: &Path) -> bool {
    dir.join(SET_ASIDE).is_dir() || rescued(dir).is_dir()
}

/// The folder for the data of a member whose files were deleted. While it exists, the node founds no cluster.
#[must_use]
pub fn rescued(dir: &Path) -> PathBuf {
    dir.join(RESCUED)
}

/// Takes that folder out of use, because the node is a member with all its files again. Returns where it is now,
/// unless it was empty. It replaces that of an earlier time.
///
/// # Errors
/// I/O errors.
pub fn set_rescued_aside(dir: &Path) -> io::Result<Option<PathBuf>> {
    if fs::remove_dir(rescued(dir)).is_ok() {
        return files::sync_dir(dir).map(|()| None);
    }
    let place = dir.join(SET_ASIDE).join(RESCUED);
    files::create_dir(&dir.join(SET_ASIDE))?;
    remove(&place)?;
    fs::rename(rescued(dir), &place)?;
    files::sync_dir(dir).map(|()| Some(place))
}

/// Empties the directory of a member that does not run. Returns where its files are now. They replace those of an
/// earlier time, so that a bad disk does not fill up.
///
/// Invariant: `log` exists until all else is moved, so after a crash the directory is still found damaged.
///
/// # Errors
/// I/O errors.
pub fn set_aside(dir: &Path) -> io::Result<PathBuf> {
    let place = dir.join(SET_ASIDE);
    files::create_dir(&place)?;
    files::create_dir(&dir.join("log"))?;
    for path in files_of_member(dir)? {
        let target = place.join(path.file_name().unwrap_or_default());
        remove(&target)?;
        files::sync_dir(dir)?;
        fs::rename(path, target)?;
    }
    files::sync_dir(dir).map(|()| place)
}

/// With the identity first and the log last. The directory itself stays, because it may be a volume.
fn files_of_member(dir: &Path) -> io::Result<Vec<PathBuf>> {
    let mut paths =
        fs::read_dir(dir)?.map(|entry| Ok(entry?.path())).collect::<io::Result<Vec<_>>>()?;
    paths.retain(|path| {
        ![SET_ASIDE, "lock", "seed", "lost+found"].iter().any(|name| path.ends_with(name))
    });
    paths.sort_by_key(|path| (!path.ends_with("identity"), path.ends_with("log")));
    Ok(paths)
}

fn remove(path: &Path) -> io::Result<()> {
    match if path.is_dir() { fs::remove_dir_all(path) } else { fs::remove_file(path) } {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
        removed => removed,
    }
}

/// Beside the directory, so that it outlasts its deletion as a `dump.rdb` does.
fn cluster_file(dir: &Path) -> PathBuf {
    dir.with_extension("cluster")
}

pub(crate) fn has_belonged(dir: &Path, cluster: u64) -> bool {
    fs::read_to_string(cluster_file(dir))
        .is_ok_and(|text| u64::from_str_radix(text.trim(), 16) == Ok(cluster))
}

/// Forgets the last cluster, so that data which is put beside the directory counts as the node's own.
///
/// # Errors
/// I/O errors.
pub fn forget_cluster(dir: &Path) -> io::Result<()> {
    remove(&cluster_file(dir))
}

pub(crate) fn note_cluster(dir: &Path, cluster: u64) {
    // Without it, a node with old files only waits for an operator.
    let _ = run_long(|| fs::write(cluster_file(dir), format!("{cluster:016x}\n")));
}
