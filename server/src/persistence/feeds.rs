//! Appends `reset` to the change feeds at a start, unless the data has all that their readers may have seen.
//!
//! Invariant: the file `holdfast-feeds` exists only while the journal has all that any client was told: under
//! `appendfsync always`, and after a clean end. If it is missing for another reason, readers only get a
//! needless `reset`.

use std::fs;
use std::io;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use holdfast_config::Settings;
use holdfast_config::settings::FsyncPolicy;
use holdfast_engine::context::Touch;
use holdfast_engine::effects::{Effects, EventClass};
use holdfast_engine::keyspace::ANY_RECORD;
use holdfast_engine::time::DbIndex;
use holdfast_store::files;

use crate::context;
use crate::node::Node;
use crate::route::live::Live;

/// Name of the empty file in the data directory.
const FILE: &str = "holdfast-feeds";

/// How often to look whether the `reset` is synced.
const STEP: Duration = Duration::from_millis(1);

fn is_synced(settings: &Settings) -> bool {
    settings.appendonly() && settings.appendfsync() == FsyncPolicy::Always
}

/// Removes the file from `dir`, for good.
///
/// # Errors
/// If it is there and stays.
pub fn distrust_journal(dir: &Path) -> io::Result<()> {
    let path = dir.join(FILE);
    if path.exists() {
        fs::remove_file(path)?;
        files::sync_dir(dir)?;
    }
    Ok(())
}

fn trust_journal(dir: &Path) {
    if let Err(error) = files::create(&dir.join(FILE)).and_then(|_| files::sync_dir(dir)) {
        tracing::warn!(
            "{FILE} cannot be written, so change feeds get a reset at the next start: {error}"
        );
    }
}

/// Must be called once the data of a server without a cluster is loaded, and before clients are served.
///
/// # Errors
/// If the file cannot be removed.
pub(crate) fn open(node: &Arc<Node>) -> io::Result<()> {
    let (dir, keyspace) = (node.persist.state_dir(), node.replica.engine.keyspace());
    let is_whole = node.persist.replayed_whole() && dir.join(FILE).exists();
    if !is_whole || !is_synced(&node.settings) {
        distrust_journal(&dir)?;
    }
    if !is_whole && keyspace.has_feeds() {
        tracing::info!("changes since the last sync may be lost: the change feeds get a reset");
        let context = context::new(DbIndex(0), node.now(), Touch::No);
        keyspace
            .reset_feeds(context, &Live::new(node), &mut Effects::new(EventClass::NONE))
            .map_err(io::Error::other)?;
    }
    let journal = &node.persist.journal;
    if is_synced(&node.settings) && journal.is_on() {
        while keyspace.has_feeds() && journal.target(ANY_RECORD).is_some() && !journal.is_failing()
        {
            std::thread::sleep(STEP);
        }
        if journal.failure().is_none() {
            trust_journal(&dir);
        }
    }
    node.config.on_change(&["appendonly", "appendfsync"], move |settings| {
        match is_synced(settings) {
            true => Ok(()),
            false => {
                distrust_journal(&dir).map_err(|error| format!("{FILE} cannot be removed: {error}"))
            }
        }
    });
    Ok(())
}

/// Must be called after the last record was synced at a clean end.
pub fn close(node: &Node) {
    if node.persist.journal.is_on() && node.replica.engine.keyspace().has_feeds() {
        trust_journal(&node.persist.dir());
    }
}
