//! Replays the running journal beside the data, so that one server can undo a script. It changes no file.

use std::io;
use std::time::Duration;

use holdfast_alloc::buffers::Buffer;
use holdfast_engine::engine::Engine;
use holdfast_store::journal::{self, Manifest};

use crate::node::Node;

/// How often to check whether the journal is written.
const STEP: Duration = Duration::from_millis(1);

/// Returns the data that the journal has. The caller holds all shards, so no change is recorded meanwhile.
pub(super) fn replay_journal(node: &Node) -> io::Result<Engine> {
    let journal = &node.persist.journal;
    let end = journal.appended();
    journal.release();
    while journal.is_on() && journal.written() < end {
        if let Some(failure) = journal.failure() {
            return Err(io::Error::other(failure));
        }
        std::thread::sleep(STEP);
    }
    // A rewrite that ends meanwhile deletes the old files. No further one can begin.
    replay_files(node).or_else(|_| replay_files(node))
}

fn replay_files(node: &Node) -> io::Result<Engine> {
    let (persist, location) = (&node.persist, node.persist.location());
    let manifest = Manifest::read(&location.dir, &location.names)?.unwrap_or_default();
    // A journal that is just beginning is not in the manifest yet, which may name an earlier one.
    let is_running = persist.journal.is_on() && manifest.logs.contains(&persist.journal.number());
    if !is_running || persist.journal_loss().is_some() {
        return Err(io::Error::other("the files of the journal are incomplete"));
    }
    // The second copy of the data must not make the server look full.
    let _growing = Buffer::Snapshot.growing();
    let staged = node.replica.engine.stage();
    let replayed = journal::replay(&staged, &location, manifest, true, |_| {})?;
    if replayed.tail.is_torn() {
        return Err(io::Error::other("the journal ends in an incomplete record"));
    }
    Ok(staged)
}
