//! Receives the source's snapshot and replaces this server's data with it.
//!
//! The snapshot is checked while it arrives, and only then takes the place of the old data. So a
//! broken or damaged transfer changes nothing. A single server loads it into a second keyspace
//! meanwhile. A leader keeps it in a file instead, because the log will create each key once more.

use std::fs::{self, File};
use std::io::{self, Read, Write};
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::mpsc::{RecvTimeoutError, channel};
use std::time::Duration;

use bytes::{Buf, BytesMut};
use holdfast_engine::engine::Engine;
use holdfast_engine::source_time::SourceTime;
use holdfast_engine::time::{Date, DbIndex};
use holdfast_store::files::{self, InSteps};
use holdfast_store::rdb::{self, Expired, Loaded, Pick, ReadOptions};
use tokio::runtime::Handle;

use super::bounds::Bounds;
use super::handshake::Position;
use super::kept::Progress;
use super::push::{Received, push};
use super::wire::{Failure, Wire};
use super::withheld;
use crate::node::source::{Address, Stage, Turn};
use crate::node::{Node, random_hex};
use crate::persistence::saves::replace_data;

/// How often a busy replica shows its source that it is alive.
const SIGN_EVERY: Duration = Duration::from_secs(1);

/// An RDB file ends with a mark of one byte, and a checksum.
const TRAILER_LEN: u64 = 9;

/// How the writer of a snapshot with these fields sends expiries.
fn time_of(aux: &[(Vec<u8>, Vec<u8>)], asked: Date) -> SourceTime {
    let version = aux.iter().find(|(name, _)| name == b"redis-ver");
    match version.and_then(|(_, text)| text.split(|byte| *byte == b'.').next()) {
        Some(b"5" | b"6") => SourceTime::Relative,
        _ => SourceTime::After(asked),
    }
}

/// The database in which the changes after a snapshot with these fields begin. A source that is a
/// replica itself passes on its master's commands, and does not send SELECT first.
fn database_of(node: &Node, aux: &[(Vec<u8>, Vec<u8>)]) -> Result<DbIndex, Failure> {
    match aux.iter().find(|(name, _)| name == b"repl-stream-db") {
        // -1 stands for none.
        Some((_, text)) if !text.starts_with(b"-") => node.database(text).ok_or_else(|| {
            let db = text.escape_ascii();
            Failure::Lost(format!("its changes go to the database {db}: raise 'databases' here"))
        }),
        _ => Ok(DbIndex(0)),
    }
}

/// What a snapshot says about the changes that follow it.
#[derive(Debug, Clone, Copy)]
pub(super) struct Sequel {
    /// The database in which they begin.
    pub(super) db: DbIndex,
    /// When they were made.
    pub(super) time: SourceTime,
    /// Whether the source could become a replica of this server without losing anything.
    pub(super) is_reversible: bool,
}

/// Receives a snapshot, which the source made at `position` after `asked`, and loads it.
pub(super) fn sync(
    node: &Arc<Node>,
    turn: Turn,
    wire: &mut Wire,
    (address, position): (&Address, &Position),
    asked: Date,
) -> Result<Sequel, Failure> {
    let line = wire.line()?;
    let bounds = Bounds::announced(&line)
        .ok_or_else(|| Failure::Lost(format!("it sent '{line}' in place of a snapshot")))?;
    let staged = node.replica.engine.stage();
    // The source still has keys that have expired, and will send a DEL for each.
    let options = ReadOptions {
        skips_modules: node.settings.rdb_skip_modules(),
        is_of_source: true,
        ..ReadOptions::new(node.now(), Expired::Kept)
    };
    let file = node.mode().log_time().map(|_| unnamed_file(node)).transpose();
    let file = file.map_err(|error| not_stored(&error))?;
    let copy = file.as_ref().map(InSteps::new);
    let arriving =
        Arriving { node, turn, wire, bounds, part: BytesMut::new(), copy, failure: None };
    let loaded = load(&staged, arriving, options)?;
    let keys = loaded.keys + loaded.skipped;
    tracing::info!("MASTER <-> REPLICA sync: {keys} keys received");
    node.source.update(turn, |link| link.stage = Stage::Loading);
    let (db, time) = (database_of(node, &loaded.aux)?, time_of(&loaded.aux, asked));
    // Redis 5 and 6 cannot read this server's snapshots.
    let is_reversible = time != SourceTime::Relative && loaded.lost.is_empty();
    let loaded = &loaded;
    with_signs_of_life(wire, move || {
        let noted =
            node.source.apply(turn, || withheld::note_snapshot(node, loaded, staged.keyspace()));
        noted.ok_or(Failure::Replaced)??;
        if let Some(file) = file {
            let snapshot = Received { file, options, staged: &staged };
            let reached = Progress::At(position.clone(), db, time);
            return push(node, turn, address, snapshot, reached, asked);
        }
        let replaced = node.source.apply(turn, || replace_data(node, staged.keyspace()));
        Ok(replaced.ok_or(Failure::Replaced)??)
    })?;
    node.persist.note_load(keys, loaded.expired);
    node.changes.fetch_add(keys, Relaxed);
    wire.excuse_silence();
    tracing::info!("MASTER <-> REPLICA sync: Finished with success");
    Ok(Sequel { db, time, is_reversible })
}

/// Creates a file in `dir` that is gone once it is closed, also by a crash.
fn unnamed_file(node: &Node) -> io::Result<File> {
    let path = files::temporary(&node.persist.dir().join(format!("{}.rdb", random_hex(16))));
    let file = File::create_new(&path)?;
    fs::remove_file(&path)?;
    Ok(file)
}

fn not_stored(error: &io::Error) -> Failure {
    Failure::Lost(format!("its snapshot cannot be stored in 'dir': {error}"))
}

/// The bytes of a snapshot, as they arrive.
struct Arriving<'a> {
    node: &'a Node,
    turn: Turn,
    wire: &'a mut Wire,
    bounds: Bounds,
    /// What has arrived and is not read yet.
    part: BytesMut,
    /// On a leader, the file that gets every byte that is read.
    copy: Option<InSteps<&'a File>>,
    /// Why the connection has ended.
    failure: Option<Failure>,
}

impl Read for Arriving<'_> {
    fn read(&mut self, out: &mut [u8]) -> io::Result<usize> {
        while self.part.is_empty() && !self.bounds.is_complete() {
            self.part = self.bounds.take(self.wire.input());
            let (total, received) = (self.bounds.total(), self.bounds.received());
            let stage = Stage::Receiving { total, received };
            self.node.source.update(self.turn, |link| link.stage = stage);
            if self.part.is_empty()
                && !self.bounds.is_complete()
                && let Err(failure) = self.wire.fill()
            {
                self.failure = Some(failure);
                return Err(io::ErrorKind::ConnectionAborted.into());
            }
        }
        let len = out.len().min(self.part.len());
        self.part.copy_to_slice(&mut out[..len]);
        if let Some(copy) = &mut self.copy {
            copy.write_all(&out[..len])
                .inspect_err(|error| self.failure = Some(not_stored(error)))?;
        }
        Ok(len)
    }
}

/// Loads a snapshot into `staged`. A leader loads only what [`Received`] needs.
fn load(
    staged: &Engine,
    mut arriving: Arriving<'_>,
    options: ReadOptions,
) -> Result<Loaded, Failure> {
    let loaded = if arriving.copy.is_some() {
        let feeds = arriving.node.replica.engine.keyspace().feeds();
        rdb::read_picked(staged.keyspace(), &mut arriving, options, &mut |db, record| {
            let collides =
                feeds.iter().any(|feed| feed.place.db == db && feed.key[..] == *record.key());
            if collides { Pick::Load } else { Pick::Skip }
        })
    } else {
        rdb::read(staged.keyspace(), &mut arriving, options, |_, _| {})
    };
    // Waits for the mark at the end, if there is one.
    let has_ended = loaded.is_ok() && matches!(arriving.read(&mut [0]), Ok(0));
    if let Some(failure) = arriving.failure {
        return Err(failure);
    }
    let loaded =
        loaded.map_err(|error| Failure::Lost(format!("its snapshot cannot be loaded {error}")))?;
    if !has_ended || loaded.body_len + TRAILER_LEN < arriving.bounds.received() {
        // What follows may be changes, which would be lost.
        return Err(Failure::Lost("its snapshot is shorter than it has announced".to_owned()));
    }
    for what in &loaded.lost {
        tracing::warn!("the source's snapshot is loaded without {what}");
    }
    for what in &loaded.corrected {
        tracing::warn!("the source's snapshot: {what}: corrected");
    }
    if loaded.left_at_source > 0 {
        tracing::warn!(
            "{} locks and delayed messages stay at the source; a message arrives when it is due",
            loaded.left_at_source
        );
    }
    Ok(loaded)
}

/// Runs `work` on another thread, and meanwhile shows the source that this server is alive.
fn with_signs_of_life<T: Send>(
    wire: &mut Wire,
    work: impl FnOnce() -> Result<T, Failure> + Send,
) -> Result<T, Failure> {
    let runtime = Handle::current();
    std::thread::scope(|scope| {
        let (tell, told) = channel();
        let started = std::thread::Builder::new().spawn_scoped(scope, move || {
            // Replacing the data wakes clients, whose tasks run there.
            let _entered = runtime.enter();
            let _ = tell.send(work());
        });
        started
            .map_err(|error| Failure::Lost(format!("no thread can load its snapshot: {error}")))?;
        loop {
            match told.recv_timeout(SIGN_EVERY) {
                Ok(done) => return done,
                // If that fails, the next read finds out.
                Err(RecvTimeoutError::Timeout) => drop(wire.sign_of_life()),
                Err(RecvTimeoutError::Disconnected) => {
                    return Err(Failure::Lost("loading its snapshot crashed; see the log".into()));
                }
            }
        }
    })
}
