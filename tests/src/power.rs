//! Simulates power failures: undoes what a killed server had written and not synced.
//!
//! SIGKILL alone loses nothing that was written, synced or not. A preloaded library (`power.c`)
//! saves the old bytes before each write, until a sync has completed; [`fail`] restores them. So
//! all unsynced data is lost, which is the worst that a disk may do. File names and writes in
//! append mode are not restored.

use std::collections::BTreeMap;
use std::fs;
use std::io::Read;
use std::os::unix::fs::{FileExt, MetadataExt};
use std::path::{Path, PathBuf};

use crate::preload::{self, Environment};
use crate::random::Random;

const SOURCE: &str = include_str!("power.c");

/// Returns the environment in which a server with its data in `dir` must run so that [`fail`]
/// works.
///
/// # Errors
/// Why it is not possible on this machine.
pub fn environment(dir: &Path) -> Result<Environment, String> {
    let undo = undo_dir(dir);
    fs::create_dir_all(&undo).map_err(|error| error.to_string())?;
    let mut environment =
        preload::environment(&undo, "power", SOURCE, ("HOLDFAST_POWER_UNDO", ""))?;
    environment.push(("HOLDFAST_POWER_DIR".to_owned(), dir.display().to_string()));
    Ok(environment)
}

/// Returns the directory for the saved bytes. It is beside the server's own, where the server would
/// not expect unknown files.
fn undo_dir(dir: &Path) -> PathBuf {
    let mut name = dir.file_name().unwrap_or_default().to_owned();
    name.push("-undo");
    dir.with_file_name(name)
}

/// Deletes what [`environment`] created.
pub fn clean(dir: &Path) {
    let _ = fs::remove_dir_all(undo_dir(dir));
}

/// Makes each sync of the server 300 ms slower, so that its data stays unsynced for longer.
///
/// # Panics
/// When the directory cannot be written.
pub fn slow(dir: &Path, slow: bool) {
    let path = undo_dir(dir).join("slow");
    match slow {
        true => fs::write(path, "").expect("telling the disk to be slow"),
        false => drop(fs::remove_file(path)),
    }
}

fn files(dir: &Path, found: &mut BTreeMap<u64, PathBuf>) {
    for entry in fs::read_dir(dir).into_iter().flatten().flatten() {
        match entry.metadata() {
            Ok(about) if about.is_dir() => files(&entry.path(), found),
            Ok(about) => drop(found.insert(about.ino(), entry.path())),
            Err(_) => {}
        }
    }
}

/// One write: its offset and length, the file's size before it, and the replaced bytes. `old` is
/// empty if they were zeros.
struct Write {
    offset: u64,
    len: u64,
    size: u64,
    old: Vec<u8>,
}

fn writes(path: &Path) -> Vec<Write> {
    let bytes = fs::read(path).unwrap_or_default();
    let mut rest = bytes.as_slice();
    let mut found = Vec::new();
    let mut number = [0; 8];
    loop {
        let mut next = || rest.read_exact(&mut number).ok().map(|()| u64::from_le_bytes(number));
        let (Some(offset), Some(len), Some(size), Some(kept)) = (next(), next(), next(), next())
        else {
            return found;
        };
        // The last record may be torn. Then its write never began.
        let Some((old, behind)) = rest.split_at_checked(kept as usize) else { return found };
        found.push(Write { offset, len, size, old: old.to_vec() });
        rest = behind;
    }
}

/// Returns the unsynced writes to a file, oldest first, and deletes their notes.
fn take_writes(dir: &Path, inode: u64) -> Vec<Write> {
    let mut found = Vec::new();
    for ending in [".syncing", ""] {
        let notes = undo_dir(dir).join(format!("{inode}{ending}"));
        found.extend(writes(&notes));
        let _ = fs::remove_file(notes);
    }
    found
}

/// Undoes the unsynced writes of the server of `dir`, which must be dead. Returns their number.
///
/// # Panics
/// When the files cannot be written.
#[must_use]
pub fn fail(dir: &Path) -> usize {
    let mut paths = BTreeMap::new();
    files(dir, &mut paths);
    let mut undone = 0;
    for (inode, path) in paths {
        for write in take_writes(dir, inode).into_iter().rev() {
            let file = fs::OpenOptions::new().write(true).open(&path).expect("a file");
            let mut old = write.old;
            old.resize(write.len as usize, 0);
            file.write_all_at(&old, write.offset).expect("what was there before");
            if write.size < write.offset + write.len {
                file.set_len(write.size).expect("its length before");
            }
            undone += 1;
        }
    }
    undone
}

/// Like [`fail`], for a disk that has kept a random part of what was appended to each file since its
/// last sync. Zeros may follow that part. New files stay whole. Returns the number of lost bytes.
///
/// # Panics
/// When the files cannot be written.
pub fn tear_tails(dir: &Path, random: &mut Random) -> u64 {
    let mut paths = BTreeMap::new();
    files(dir, &mut paths);
    let mut lost = 0;
    for (inode, path) in paths {
        let len = fs::metadata(&path).expect("a file").len();
        let synced = take_writes(dir, inode).first().map_or(len, |write| write.size);
        if (1..len).contains(&synced) {
            let file = fs::OpenOptions::new().write(true).open(&path).expect("a file");
            let kept = random.between(synced, len);
            file.set_len(kept).expect("cutting the file");
            if random.below(2) == 0 {
                // A new length has reached the disk, but not its data.
                file.set_len(random.between(kept, len)).expect("appending zeros");
            }
            lost += len - kept;
        }
    }
    lost
}
