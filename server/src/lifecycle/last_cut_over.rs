//! Keeps the record of the last migration's cut-over across the restarts of a single server.
//!
//! `--migrate` and `--migrate-back` store it in a hidden setting. A cluster has that in its log, and needs no file.

use std::fs;
use std::io::Write;

use holdfast_config::commands;
use holdfast_config::settings::Origin;
use holdfast_store::files;

use crate::node::Node;

/// The name of the setting.
pub(crate) const SETTING: &str = "last-cut-over";
const FILE: &str = "holdfast-cut-over";

/// Loads the record, and saves each later one. Called once, at the start.
pub(super) fn keep(node: &Node) {
    if node.settings.raft() {
        return;
    }
    if let Ok(record) = fs::read(node.settings.dir().join(FILE))
        && let Err(error) =
            commands::set(&node.config, &[SETTING.as_bytes(), &record], Origin::Local)
    {
        tracing::warn!("{FILE} is ignored: {error}");
    }
    node.config.on_change(&[SETTING], |settings| {
        let path = settings.dir().join(FILE);
        // A server without a writable directory still knows the record for as long as it runs.
        if let Err(error) = files::replace(&path, |file| file.write_all(&settings.last_cut_over()))
        {
            tracing::warn!("a restart will forget the cut-over: {}: {error}", path.display());
        }
        Ok(())
    });
}
