//! Snapshots of the state machine: files in a directory, one current at a time.
//!
//! `magic 7 | version u8 | length u32, position | length u32, tables | data | crc32 u32`. The
//! position names the last entry in the snapshot. The tables are the replies to tagged commands
//! (`once`) and what members share (`shared`). For the data see `data`. A file is written under
//! another name, synced and renamed; then its directory is synced. The whole file is checked before
//! any of it replaces the current data.

use std::fs::{self, File};
use std::io::{self, BufReader, BufWriter, Read, Write};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;
use std::time::{Duration, Instant};

use holdfast_alloc::buffers::Buffer;
use holdfast_engine::context::rules;
use holdfast_engine::engine::Engine;
use holdfast_engine::time::ClockMillis;
use holdfast_raft::peers::versions::OURS;
use holdfast_raft::runtime::tasks;
use holdfast_raft::runtime::threads::run_long;
use holdfast_raft::snapshot::{SnapshotFile, bad, verify};
use holdfast_raft::types::{LeaderId, LogId, Membership, SnapshotMeta, Types};
use holdfast_raft::wire::{self, Malformed, Reader};
use holdfast_store::durations::Durations;
use holdfast_store::files::{self, InSteps};
use holdfast_store::{FollowedDir, reclaim};
use openraft::storage::{RaftSnapshotBuilder, Snapshot};
use parking_lot::{Mutex, MutexGuard};
use tokio::sync::{oneshot, watch};

use super::applied::Position;
use super::data;
use super::once::Once;
use super::shared::Shared;
use crate::entry::codec::Wire;
use crate::host::Environment;

/// The first bytes of a file, before its version.
const MAGIC: &[u8; 7] = b"HFSNAP\x00";
/// The layout that is written. In version 1, tagged replies have neither user nor time. Members of
/// the last release read snapshots too, so a later layout is written only once
/// [`Position::protocol`] says that all know it.
const VERSION: u8 = 2;
/// A file is written and read in parts of this many bytes.
const BUFFER_LEN: usize = 256 << 10;
/// The name of a snapshot while it is being written.
const BUILT: &str = "build";
/// Maximum length of the position, which takes a few hundred bytes. A longer one is damaged.
const POSITION_LEN_MAX: u32 = 1 << 20;

/// The directory of snapshots. The default has none, for a restore, which writes no snapshot.
#[derive(Default)]
pub(crate) struct Store {
    dir: FollowedDir,
    /// How long changes had to pause for snapshots: when one begins, and when one replaces the
    /// data.
    pub(crate) pauses: Durations,
    /// Whether snapshots are written on a separate thread. A simulation has only one thread.
    beside: bool,
    /// The length of the current snapshot.
    len: AtomicU64,
    /// Its last index and the number of records that it includes, once it has been written or loaded.
    end: Mutex<(u64, u64)>,
    /// How many first snapshots of new groups must be written before there may be another one here.
    pins: watch::Sender<usize>,
    /// Shared with each snapshot that has begun and is not yet the current one.
    building: Arc<()>,
    /// Held while files are renamed or removed, and from finding the current one until it is open.
    names: Mutex<()>,
}

impl std::fmt::Debug for Store {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Store").field("dir", &self.dir).finish_non_exhaustive()
    }
}

/// The content of a snapshot.
pub(crate) struct Loaded {
    pub(crate) position: Position,
    pub(crate) once: Once,
    pub(crate) shared: Shared,
    /// Made by [`Engine::stage`].
    pub(crate) data: Engine,
}

/// Makes a captured snapshot the current one.
#[derive(Debug)]
pub(crate) struct Builder {
    store: Arc<Store>,
    position: Position,
    /// `None` if no snapshot was begun.
    written: Option<oneshot::Receiver<io::Result<PathBuf>>>,
    _building: Arc<()>,
}

/// Forwards writes and computes their checksum.
struct Summing<W> {
    inner: W,
    hasher: crc32fast::Hasher,
}

impl<W: Write> Write for Summing<W> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let len = self.inner.write(bytes)?;
        self.hasher.update(&bytes[..len]);
        Ok(len)
    }

    fn flush(&mut self) -> io::Result<()> {
        self.inner.flush()
    }
}

fn meta_of(position: &Position) -> SnapshotMeta {
    SnapshotMeta { last_log_id: position.last, last_membership: position.membership.clone() }
}

fn put_position(out: &mut Vec<u8>, position: &Position) {
    wire::put_option(out, position.last, wire::put_log_id);
    wire::put_stored_membership(out, &position.membership);
    wire::put_u64(out, position.sequence);
    wire::put_u64(out, position.next_member);
    wire::put_u64(out, position.now_ms as u64);
    out.push(position.protocol);
    wire::put_u64(out, position.records);
    position.lag_ms.put(out);
}

fn position(bytes: &[u8]) -> Result<Position, Malformed> {
    let mut from = Reader::new(bytes);
    Ok(Position {
        last: wire::option(&mut from, wire::log_id)?,
        membership: wire::stored_membership(&mut from)?,
        sequence: from.u64("sequence")?,
        next_member: from.u64("member")?,
        now_ms: from.u64("time")? as i64,
        // Snapshots of development versions end here.
        protocol: if from.is_empty() { rules::FIRST } else { from.u8("version")? },
        records: if from.is_empty() { 0 } else { from.u64("records")? },
        lag_ms: if from.is_empty() { 0 } else { u16::read(&mut from)? },
    })
}

fn too_new(path: &Path) -> io::Error {
    io::Error::new(
        io::ErrorKind::InvalidData,
        format!(
            "a later release of Holdfast wrote the snapshot {}: install that release here",
            path.display()
        ),
    )
}

/// Reads a snapshot's version and position; its tables and data follow.
pub(crate) fn read_head(file: &mut impl Read, path: &Path) -> io::Result<(u8, Position)> {
    let mut head = [0; 12];
    file.read_exact(&mut head)?;
    let [magic @ .., version, a, b, c, d] = head;
    if &magic != MAGIC {
        return Err(bad(path, "it does not begin as one"));
    }
    if version == 0 {
        return Err(bad(path, "it has no version"));
    }
    if version > VERSION {
        return Err(too_new(path));
    }
    let len = u32::from_le_bytes([a, b, c, d]);
    if len > POSITION_LEN_MAX {
        return Err(bad(path, "its position is too long"));
    }
    let mut bytes = vec![0; len as usize];
    file.read_exact(&mut bytes)?;
    let position = position(&bytes).map_err(|error| bad(path, error.0))?;
    if position.protocol > OURS.newest {
        return Err(too_new(path));
    }
    Ok((version, position))
}

fn read_tables(
    file: &mut impl Read,
    path: &Path,
    (version, position): (u8, &Position),
) -> io::Result<(Once, Shared)> {
    let mut len = [0; 4];
    file.read_exact(&mut len)?;
    let mut bytes = Vec::new();
    file.take(u64::from(u32::from_le_bytes(len))).read_to_end(&mut bytes)?;
    let mut from = Reader::new(&bytes);
    let before = (version == 1).then_some(ClockMillis(position.now_ms));
    let once = Once::read(&mut from, before).map_err(|error| bad(path, error.0))?;
    // The oldest snapshots end here.
    let shared = match from.is_empty() {
        true => Shared::default(),
        false => Shared::read(&mut from).map_err(|error| bad(path, error.0))?,
    };
    Ok((once, shared))
}

/// Checks a whole snapshot, and loads it into a new engine if `accept` does not fail.
fn read_file(
    (mut file, path): (File, &Path),
    engine: &Engine,
    accept: impl FnOnce(&Position) -> io::Result<()>,
) -> io::Result<Loaded> {
    verify(&mut file, path)?;
    read_checked((file, path), engine, accept)
}

/// As [`read_file`], for bytes that are known to be whole.
pub(crate) fn read_checked(
    (from, path): (impl Read, &Path),
    engine: &Engine,
    accept: impl FnOnce(&Position) -> io::Result<()>,
) -> io::Result<Loaded> {
    let mut from = BufReader::with_capacity(BUFFER_LEN, from);
    let (version, position) = read_head(&mut from, path)?;
    let (once, shared) = read_tables(&mut from, path, (version, &position))?;
    accept(&position)?;
    let data = data::load(engine, ClockMillis(position.now_ms), &mut from)?;
    Ok(Loaded { position, once, shared, data })
}

impl Store {
    /// Opens the snapshots in `dir`. Creates the directory if needed, removes incomplete files.
    ///
    /// # Errors
    /// I/O errors.
    pub(crate) fn open(dir: &Path) -> io::Result<Arc<Self>> {
        Self::open_with(dir, !tasks::is_simulated())
    }

    /// As [`Store::open`]. Unless `beside` is set, snapshots are written on the calling thread.
    pub(crate) fn open_with(dir: &Path, beside: bool) -> io::Result<Arc<Self>> {
        files::create_dir(dir)?;
        for entry in fs::read_dir(dir).map_err(files::naming(dir))? {
            let path = entry?.path();
            if path.extension().is_some_and(|extension| extension == "part") {
                fs::remove_file(&path).map_err(files::naming(&path))?;
            }
        }
        let store = Self { dir: FollowedDir::open(dir), beside, ..Self::default() };
        if let Some(path) = store.newest()? {
            store.len.store(fs::metadata(path)?.len(), Relaxed);
        }
        Ok(Arc::new(store))
    }

    /// Keeps the current snapshot the current one until [`Store::unpin`], and so keeps the log after it.
    pub(crate) fn pin(&self) {
        self.pins.send_modify(|pins| *pins += 1);
    }

    pub(crate) fn unpin(&self) {
        self.pins.send_modify(|pins| *pins -= 1);
    }

    pub(crate) fn is_pinned(&self) -> bool {
        *self.pins.borrow() > 0
    }

    pub(crate) async fn wait_until_unpinned(&self) {
        // Fails only if `self` is gone.
        let _ = self.pins.subscribe().wait_for(|pins| *pins == 0).await;
    }

    /// Where its directory is now.
    pub(crate) fn dir(&self) -> PathBuf {
        self.dir.path()
    }

    /// Whether somebody has deleted the directory or the current snapshot. A rename or a new snapshot
    /// during the call can make it say so by mistake.
    pub(crate) fn is_deleted(&self) -> bool {
        let had_one = self.current_len() > 0;
        match self.newest() {
            Ok(newest) => had_one && newest.is_none(),
            Err(_) => files::is_missing(&self.dir()),
        }
    }

    /// The path of a file that is being written.
    #[must_use]
    pub(crate) fn part(&self, name: &str) -> PathBuf {
        self.dir().join(format!("{name}.part"))
    }

    /// The current snapshot's length; 0 if there is none.
    #[must_use]
    pub(crate) fn current_len(&self) -> u64 {
        self.len.load(Relaxed)
    }

    /// The current snapshot's last index and number of records. They change before Raft knows of a new one.
    pub(crate) fn current_end(&self) -> (u64, u64) {
        *self.end.lock()
    }

    /// The time since the current snapshot was written; `None` if there is none.
    #[must_use]
    pub(crate) fn current_age(&self) -> Option<Duration> {
        let path = self.newest().ok()??;
        fs::metadata(path).ok()?.modified().ok()?.elapsed().ok()
    }

    fn names(&self) -> MutexGuard<'_, ()> {
        // Its holder renames and removes files.
        self.names.try_lock().unwrap_or_else(|| run_long(|| self.names.lock()))
    }

    /// Opens the current snapshot, which a newer one may replace at any time.
    fn open_newest(&self) -> io::Result<Option<(File, PathBuf)>> {
        let _names = self.names();
        self.newest()?
            .map(|path| Ok((File::open(&path).map_err(files::naming(&path))?, path)))
            .transpose()
    }

    /// The newest snapshot's file.
    fn newest(&self) -> io::Result<Option<PathBuf>> {
        let mut found = Vec::new();
        let dir = self.dir();
        for entry in fs::read_dir(&dir).map_err(files::naming(&dir))? {
            let path = entry?.path();
            if path.extension().is_some_and(|extension| extension == "snap") {
                found.push(path);
            }
        }
        // All names have the same number of digits, so they sort by index.
        found.sort();
        Ok(found.pop())
    }

    /// Starts to write what the engine holds now. Must be called between two entries. Later entries
    /// can be applied while the snapshot is being written.
    pub(crate) fn capture(
        self: &Arc<Self>,
        node: Arc<Environment>,
        position: Position,
        (once, shared): (&Once, &Shared),
    ) -> Builder {
        let mut replies = Vec::new();
        once.put(&mut replies);
        shared.put(&mut replies);
        let (cut, is_cut) = std::sync::mpsc::sync_channel(1);
        let (tell, written) = oneshot::channel();
        if !self.beside {
            let path = self.part(BUILT);
            let done =
                self.write(node.engine(), (&position, &replies), &path, || {}).map(|()| path);
            let _ = tell.send(done);
            return self.builder(position, Some(written));
        }
        let (store, at, began) = (Arc::clone(self), position.clone(), Instant::now());
        let spawned = std::thread::Builder::new().name("raft-snapshot".into()).spawn(move || {
            let path = store.part(BUILT);
            let at_cut = || {
                let _ = cut.send(());
            };
            let done = store.write(node.engine(), (&at, &replies), &path, at_cut).map(|()| path);
            let _ = tell.send(done);
        });
        if spawned.is_ok() {
            // Takes microseconds, unless the file system is frozen. Also returns if the thread fails, which `written`
            // then reports.
            let _ = run_long(|| is_cut.recv());
            self.pauses.note(began.elapsed());
        }
        self.builder(position, Some(written))
    }

    /// A builder that leaves the current snapshot as it is.
    pub(crate) fn decline(self: &Arc<Self>) -> Builder {
        self.builder(Position::default(), None)
    }

    fn builder(
        self: &Arc<Self>,
        position: Position,
        written: Option<oneshot::Receiver<io::Result<PathBuf>>>,
    ) -> Builder {
        Builder {
            store: Arc::clone(self),
            position,
            written,
            _building: Arc::clone(&self.building),
        }
    }

    pub(crate) fn is_building(&self) -> bool {
        Arc::strong_count(&self.building) > 1
    }

    fn write(
        &self,
        engine: &Engine,
        (position, replies): (&Position, &[u8]),
        path: &Path,
        at_cut: impl FnOnce(),
    ) -> io::Result<()> {
        let _charge = Buffer::Snapshot.charge(BUFFER_LEN + replies.len());
        let file = BufWriter::with_capacity(BUFFER_LEN, InSteps::new(files::create(path)?));
        let mut out = Summing { inner: file, hasher: crc32fast::Hasher::new() };
        let mut bytes = Vec::new();
        put_position(&mut bytes, position);
        out.write_all(MAGIC)?;
        out.write_all(&[VERSION])?;
        out.write_all(&(bytes.len() as u32).to_le_bytes())?;
        out.write_all(&bytes)?;
        out.write_all(&(replies.len() as u32).to_le_bytes())?;
        out.write_all(replies)?;
        data::save(engine, at_cut, &mut out)?;
        let sum = out.hasher.clone().finalize();
        out.inner.write_all(&sum.to_le_bytes())?;
        out.inner.flush()
    }

    /// A snapshot without a file. Sending it fails, and is tried again.
    pub(crate) fn promise(&self, position: &Position) -> (SnapshotMeta, SnapshotFile) {
        (meta_of(position), SnapshotFile { path: self.path_of(position), len: 0 })
    }

    /// The name of the snapshot at a position.
    fn path_of(&self, position: &Position) -> PathBuf {
        self.dir().join(format!("{:020}.snap", position.last.map_or(0, |last| last.index + 1)))
    }

    /// Makes a complete file the current snapshot, and removes the older ones.
    fn keep(&self, path: &Path, position: &Position) -> io::Result<SnapshotFile> {
        let file = File::open(path)?;
        file.sync_all()?;
        let (name, len) = (self.path_of(position), file.metadata()?.len());
        if path != name {
            let _names = self.names();
            fs::rename(path, &name)?;
        }
        files::sync_dir(&self.dir())?;
        let names = self.names();
        for entry in fs::read_dir(self.dir())? {
            let other = entry?.path();
            // A newer one may have been installed while this one was written.
            if other < name && other.extension().is_some_and(|extension| extension == "snap") {
                reclaim::remove_file(&other)?;
            }
        }
        drop(names);
        self.len.store(len, Relaxed);
        let end = (position.last.map_or(0, |last| last.index), position.records);
        *self.end.lock() = end;
        Ok(SnapshotFile { path: name, len })
    }

    /// Checks another member's snapshot, and makes it the current one. Returns `false` if that is newer.
    pub(crate) fn adopt(&self, path: &Path) -> io::Result<bool> {
        let mut file = File::open(path)?;
        verify(&mut file, path)?;
        let (_, position) = read_head(&mut BufReader::new(file), path)?;
        if self.newest()?.is_some_and(|newest| newest > self.path_of(&position)) {
            return Ok(false);
        }
        self.keep(path, &position).map(|_| true)
    }

    /// Checks a snapshot, loads it into a new engine, and keeps it as the current one. The caller
    /// must then replace the engine's data. `make_room` is called once the file is known to be whole.
    /// If loading fails after that, the earlier snapshot and the log still hold the old data.
    ///
    /// Runs on a separate thread, because it takes seconds for millions of keys.
    pub(crate) async fn load(
        self: &Arc<Self>,
        meta: &SnapshotMeta,
        snapshot: SnapshotFile,
        node: Arc<Environment>,
        make_room: impl FnOnce() + Send + 'static,
    ) -> io::Result<Loaded> {
        let (store, expected) = (Arc::clone(self), meta.last_log_id);
        tasks::blocking(move || store.read(expected, &snapshot, node.engine(), make_room)).await
    }

    /// As [`Store::load`], for the current snapshot; `None` if there is none.
    pub(crate) async fn load_current(
        self: &Arc<Self>,
        node: Arc<Environment>,
        make_room: impl FnOnce() + Send + 'static,
    ) -> io::Result<Option<Loaded>> {
        let store = Arc::clone(self);
        tasks::blocking(move || {
            // The data in memory may be the only copy, so it must stay.
            let names = store.names();
            if store.is_deleted() {
                return Err(io::Error::other(format!(
                    "the files in {} are gone",
                    store.dir().display()
                )));
            }
            drop(names);
            make_room();
            let Some((file, path)) = store.open_newest()? else { return Ok(None) };
            read_file((file, &path), node.engine(), |_| Ok(())).map(Some)
        })
        .await
    }

    fn read(
        &self,
        expected: Option<LogId>,
        snapshot: &SnapshotFile,
        engine: &Engine,
        make_room: impl FnOnce(),
    ) -> io::Result<Loaded> {
        let loaded = read_file((snapshot.open()?, &snapshot.path), engine, |position| {
            if position.last != expected {
                return Err(bad(&snapshot.path, "it is not the one that was announced"));
            }
            make_room();
            Ok(())
        })?;
        self.keep(&snapshot.path, &loaded.position)?;
        Ok(loaded)
    }

    /// Checks the whole current snapshot, and returns what precedes its data.
    pub(crate) fn checked_head(&self) -> io::Result<Option<(Position, Shared)>> {
        let Some((mut file, path)) = self.open_newest()? else { return Ok(None) };
        verify(&mut file, &path)?;
        let mut from = BufReader::new(file);
        let (version, position) = read_head(&mut from, &path)?;
        let (_, shared) = read_tables(&mut from, &path, (version, &position))?;
        Ok(Some((position, shared)))
    }

    /// The current snapshot.
    pub(crate) fn current(
        &self,
    ) -> io::Result<Option<Snapshot<LeaderId, Membership, SnapshotFile>>> {
        let Some((file, path)) = self.open_newest()? else { return Ok(None) };
        let (_, position) = read_head(&mut BufReader::new(&file), &path)?;
        let snapshot = SnapshotFile { path, len: file.metadata()?.len() };
        Ok(Some(Snapshot { meta: meta_of(&position), snapshot }))
    }
}

impl<C: Types> RaftSnapshotBuilder<C> for Builder {
    type SnapshotData = SnapshotFile;

    async fn build_snapshot(&mut self) -> io::Result<Snapshot<LeaderId, Membership, SnapshotFile>> {
        let part = self.store.part(BUILT);
        if let Some(written) = self.written.take() {
            match self.build(written).await {
                Ok(snapshot) => return Ok(Snapshot { meta: meta_of(&self.position), snapshot }),
                // An error would stop Raft on this node. A full disk is no reason for that: the log is
                // kept until a later snapshot succeeds.
                Err(error) => {
                    tracing::error!("no snapshot can be written, so the Raft log is kept: {error}");
                    let _ = run_long(|| fs::remove_file(&part));
                }
            }
        }
        let none = Snapshot {
            meta: SnapshotMeta::default(),
            snapshot: SnapshotFile { path: part, len: 0 },
        };
        Ok(self.store.current()?.unwrap_or(none))
    }
}

impl Builder {
    /// Waits until the snapshot is written, and makes it the current one.
    async fn build(
        &self,
        written: oneshot::Receiver<io::Result<PathBuf>>,
    ) -> io::Result<SnapshotFile> {
        let path = written.await.map_err(|_| io::Error::other("writing a snapshot failed"))??;
        let (store, position) = (Arc::clone(&self.store), self.position.clone());
        tasks::blocking(move || store.keep(&path, &position)).await
    }
}

#[cfg(test)]
mod tests;
