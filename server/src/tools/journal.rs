//! `--repair-journal DIR`: makes a damaged journal readable again.

use std::path::PathBuf;

use holdfast_store::journal::{self, Location, Names};

use crate::persistence::feeds;

/// Returns what was done.
pub(crate) fn repair(dir: PathBuf) -> Result<String, String> {
    // The manifest's name has the prefix of all names.
    let names = std::fs::read_dir(&dir).into_iter().flatten().flatten();
    let manifest = names
        .filter_map(|entry| entry.file_name().into_string().ok())
        .find_map(|name| name.strip_suffix(".manifest").map(str::to_owned));
    let names = Names::new(manifest.as_deref().unwrap_or("appendonly.aof").as_bytes());
    // What is cut off may have been read from a change feed.
    feeds::distrust_journal(&dir.join(".."))
        .and_then(|()| journal::repair(&Location { dir, names }))
        .map(|lines| lines.join("\n"))
        .map_err(|error| format!("the journal cannot be repaired: {error}"))
}
