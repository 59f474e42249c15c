//! Receives the source's snapshot and replaces this server's data with it.
//!
//! The snapshot goes to a file, then into a second keyspace, and only then takes the place of the
//! old data. So a broken or damaged transfer changes nothing. Both copies are in memory for a time.

use std::fs::File;
use std::io::{self, Seek, SeekFrom, Write};
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::mpsc::{RecvTimeoutError, channel};
use std::time::Duration;

use holdfast_engine::source_time::SourceTime;
use holdfast_engine::time::UnixMillis;
use holdfast_store::files;
use holdfast_store::rdb::{self, Expired, ReadOptions};
use tokio::runtime::Handle;

use super::bounds::Bounds;
use super::handshake::Position;
use super::push::push;
use super::wire::{Failure, Wire};
use crate::lifecycle::saves::replace_data;
use crate::node::Node;
use crate::node::source::{Address, Stage, Turn};

/// How often a busy replica shows its source that it is alive.
const SIGN_EVERY: Duration = Duration::from_secs(1);

/// How the writer of a snapshot with these fields sends expiries.
fn time_of(aux: &[(Vec<u8>, Vec<u8>)], asked: UnixMillis) -> SourceTime {
    let version = aux.iter().find(|(name, _)| name == b"redis-ver");
    match version.and_then(|(_, text)| text.split(|byte| *byte == b'.').next()) {
        Some(b"5" | b"6") => SourceTime::Relative,
        _ => SourceTime::After(asked),
    }
}

/// Receives a snapshot, which the source made at `position` after `asked`, and loads it.
pub(super) fn sync(
    node: &Arc<Node>,
    turn: Turn,
    wire: &mut Wire,
    (address, position): (&Address, &Position),
    asked: UnixMillis,
) -> Result<SourceTime, Failure> {
    let line = wire.line()?;
    let bounds = Bounds::announced(&line)
        .ok_or_else(|| Failure::Lost(format!("it sent '{line}' in place of a snapshot")))?;
    let mut file = temporary_file(node)?;
    let received = receive(node, turn, wire, bounds, &mut file)?;
    tracing::info!("MASTER <-> REPLICA sync: {received} bytes received, loading them");
    node.source.update(turn, |link| link.stage = Stage::Loading);
    file.seek(SeekFrom::Start(0))?;
    let load = || load(node, turn, file, (address, position), asked);
    let time = with_signs_of_life(wire, load)?;
    wire.excuse_silence();
    tracing::info!("MASTER <-> REPLICA sync: Finished with success");
    Ok(time)
}

/// A file without a name, so that nothing is left of it after a crash.
fn temporary_file(node: &Node) -> io::Result<File> {
    node.persist.claim_dir()?;
    let path = files::temporary(&node.settings.dir().join("replica.rdb"));
    let file = files::private().read(true).write(true).create(true).truncate(true).open(&path)?;
    std::fs::remove_file(&path)?;
    Ok(file)
}

/// Copies the snapshot to `file`. Returns its length in bytes.
fn receive(
    node: &Node,
    turn: Turn,
    wire: &mut Wire,
    mut bounds: Bounds,
    file: &mut File,
) -> Result<u64, Failure> {
    loop {
        file.write_all(&bounds.take(&mut wire.input))?;
        let (total, received) = (bounds.total(), bounds.received());
        node.source.update(turn, |link| link.stage = Stage::Receiving { total, received });
        if bounds.is_complete() {
            return Ok(received);
        }
        wire.fill()?;
    }
}

/// Loads a snapshot and replaces this server's data with it.
fn load(
    node: &Arc<Node>,
    turn: Turn,
    file: File,
    (address, position): (&Address, &Position),
    asked: UnixMillis,
) -> Result<SourceTime, Failure> {
    let staged = node.replica.engine.stage();
    // The source still has keys that have expired, and will send a DEL for each.
    let options = ReadOptions {
        skips_modules: node.settings.rdb_skip_modules(),
        is_of_source: true,
        ..ReadOptions::new(node.now(), Expired::Kept)
    };
    let loaded = rdb::read(staged.keyspace(), file, options, |_, _| {})
        .map_err(|error| Failure::Lost(format!("its snapshot cannot be loaded {error}")))?;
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
    let time = time_of(&loaded.aux, asked);
    if node.replica.log_time().is_some() {
        push(node, turn, address, &staged, (position, time), asked)?;
    } else {
        let replaced = node.source.apply(turn, || replace_data(node, staged.keyspace()));
        replaced.ok_or(Failure::Replaced)??;
    }
    node.persist.note_load(loaded.keys, loaded.expired);
    node.changes.fetch_add(loaded.keys, Relaxed);
    Ok(time)
}

/// Runs `work` on another thread, and meanwhile shows the source that this server is alive.
fn with_signs_of_life<T: Send>(
    wire: &mut Wire,
    work: impl FnOnce() -> Result<T, Failure> + Send,
) -> Result<T, Failure> {
    let runtime = Handle::current();
    std::thread::scope(|scope| {
        let (tell, told) = channel();
        scope.spawn(move || {
            // Replacing the data wakes clients, whose tasks run there.
            let _entered = runtime.enter();
            let _ = tell.send(work());
        });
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
