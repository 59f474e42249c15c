//! Keeps the record of the last migration's cut-over across the restarts of a single server.
//!
//! `--migrate` and `--migrate-back` store it in a hidden setting. A cluster has that in its log, and needs no file.

use std::fs;
use std::io::Write;

use holdfast_config::settings::Origin;
use holdfast_store::files;

use super::early;
use crate::node::Node;

/// The name of the setting.
pub(crate) const SETTING: &str = "last-cut-over";
const FILE: &str = "holdfast-cut-over";
/// The first line of that file.
const VERSION: &[u8] = b"holdfast-cut-over 1\n";

/// Loads the record, and saves each later one. Called once, at the start.
pub(crate) fn keep(node: &Node) {
    // A single server that founds a cluster takes the record along.
    let is_member = node.mode().is_member();
    if !is_member && let Ok(text) = fs::read(node.persist.state_dir().join(FILE)) {
        let set = |record| early::set(node, &[SETTING.as_bytes(), record], Origin::Local);
        if text.strip_prefix(VERSION).is_none_or(|record| set(record).is_err()) {
            tracing::warn!("{FILE} is ignored, because it is damaged or of a later release");
        }
    }
    if node.settings.raft() {
        return;
    }
    let claims = std::sync::Arc::clone(&node.persist.claims);
    node.config.on_change(&[SETTING], move |settings| {
        let path = claims.tenant().state_dir(&settings.dir()).join(FILE);
        let text = [VERSION, &settings.last_cut_over()].concat();
        // A server without a writable directory still knows the record for as long as it runs.
        if let Err(error) = files::replace(&path, |file| file.write_all(&text)) {
            tracing::warn!("a restart will forget the cut-over: {}: {error}", path.display());
        }
        Ok(())
    });
}
