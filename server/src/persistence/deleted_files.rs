//! Notices that somebody has deleted or replaced the files of the running server. Writes to an open file succeed all the
//! same, so nothing else would, until the next start finds no data.
//!
//! This never stops a write: the data in memory may be the only copy.

use std::path::{Path, PathBuf};

use holdfast_cluster::{deletion, marks};
use holdfast_raft::runtime::notices;
use holdfast_store::rewrite::Loss;
use holdfast_store::{Job, files};

use crate::node::Node;

const PROCEDURE: &str = "See \"Deleted files\" in docs/operating/recovery.md";

/// A deleted file of the Raft directory or the journal. This waits for the disk.
pub(crate) fn missing(node: &Node) -> Option<PathBuf> {
    let look = || match node.groups.get() {
        Some(cluster) if node.mode().is_member() => {
            cluster.groups.replicas().iter().find_map(|replica| deletion::missing_file(replica))
        }
        _ if node.persist.journal.is_on() => {
            node.persist.journal_loss().map(|(Loss::Deleted(path) | Loss::Replaced(path))| path)
        }
        _ => None,
    };
    // The server replaces its own files now and then, which can mislead one look.
    look().and_then(|_| look())
}

/// The warning of a node that has the folder for rescued data, and so founds no cluster.
fn earlier_deletion(node: &Node) -> Option<String> {
    let folder = marks::rescued(&node.settings.raft_dir());
    (node.settings.raft() && folder.is_dir()).then(|| {
        format!(
            "the files of this member were deleted while it ran, and what it could save is in {}. It joins a cluster \
             that has a majority, but founds none while that folder exists. {PROCEDURE}",
            folder.display()
        )
    })
}

/// Logs that warning at the start.
pub(crate) fn warn_at_start(node: &Node) {
    if let Some(text) = earlier_deletion(node) {
        tracing::warn!("{text}");
        node.deleted_files.set(Some(text));
    }
}

/// Checks that a new cluster would not take the place of one whose files were deleted.
///
/// # Errors
/// The error for a client.
pub(crate) fn check_founding(node: &Node) -> Result<(), String> {
    earlier_deletion(node).map_or(Ok(()), |text| Err(format!("ERR {text}")))
}

/// The periodic check.
#[derive(Debug, Default)]
pub(crate) struct DeletionWatch {
    has_missed_files: bool,
    is_renamed: bool,
}

impl DeletionWatch {
    /// To be called every second, on a thread that may wait for the disk.
    pub(crate) fn look(&mut self, node: &Node) {
        let missing = missing(node).or_else(|| missing_rdb(node));
        // A single miss may be a move that is under way.
        let had_missed = std::mem::replace(&mut self.has_missed_files, missing.is_some());
        match missing {
            Some(path) if had_missed => {
                report(node, &path);
                rewrite_if_replaced(node);
            }
            Some(_) => {}
            None => {
                self.look_for_rename(node);
                note_complete(node);
            }
        }
        if node.persist.dir().is_dir()
            && let Err(error) = node.quarantine.replace_deleted_file()
        {
            notices::warn(format!("the deleted bounds of locks cannot be written again: {error}"));
        }
    }

    /// Warns once if the files are complete, but not where the next start would look for them.
    fn look_for_rename(&mut self, node: &Node) {
        let settings = &node.settings;
        let expected = if node.mode().is_member() {
            Some(settings.raft_dir())
        } else {
            let moved_dir =
                || Some(node.persist.state_dir()).filter(|dir| *dir != node.persist.dir());
            let journal = node.persist.journal.is_on().then(|| node.persist.journal_name());
            journal.or_else(moved_dir)
        };
        let renamed = expected.filter(|dir| files::is_missing(dir));
        let was_renamed = std::mem::replace(&mut self.is_renamed, renamed.is_some());
        if !was_renamed && let Some(expected) = renamed {
            tracing::warn!(
                "{} was renamed. This server goes on using its files, but its next start will not find them: \
                 rename the directory back, or change 'dir' in the configuration",
                expected.display()
            );
        }
    }
}

/// The dump, if it was the only place for the data.
fn missing_rdb(node: &Node) -> Option<PathBuf> {
    let settings = &node.settings;
    if settings.raft() || node.persist.journal.is_on() || settings.save_points().is_empty() {
        return None;
    }
    Some(node.persist.rdb_path())
        .filter(|path| node.persist.has_used_dump() && files::is_missing(path))
}

/// A copy in the journal's place looks whole, but gets none of the later changes. Files that were only deleted
/// are not written again unasked, because whoever deletes them may be clearing up.
fn rewrite_if_replaced(node: &Node) {
    let report = node.persist.report();
    if matches!(node.persist.journal_loss(), Some(Loss::Replaced(_)))
        && report.running.is_none()
        && report.rewrite_failures == 0
    {
        node.persist.schedule(Job::Rewrite);
    }
}

fn report(node: &Node, path: &Path) {
    let advice = if node.mode().is_member() {
        // Even after a crash, the next start must not take this node for a new one.
        if node.settings.dir().is_dir() {
            let _ = files::create_dir(&marks::rescued(&node.settings.raft_dir()));
        }
        "Do not kill it. Stop it with SIGTERM or SHUTDOWN, and it saves its data first. If most members still have \
         their files, start it again, and it refills"
    } else if node.persist.journal.is_on() {
        "Run BGREWRITEAOF, which writes a whole new journal"
    } else {
        "Run BGSAVE, which writes it again"
    };
    let text = format!(
        "files of this node are gone, such as {}, and a crash would lose its data. {advice}. {PROCEDURE}",
        path.display()
    );
    notices::warn(text.clone());
    node.deleted_files.set(Some(text));
}

/// Ends the warning, unless this node still waits for a cluster.
fn note_complete(node: &Node) {
    if node.deleted_files.get().is_none() {
        return;
    }
    if earlier_deletion(node).is_some() {
        let has_refilled = node
            .groups
            .get()
            .is_some_and(|cluster| cluster.home().has_joined() && cluster.groups.has_caught_up());
        if !has_refilled {
            return;
        }
        match marks::set_rescued_aside(&node.settings.raft_dir()) {
            Ok(None) => {}
            Ok(Some(place)) => tracing::warn!(
                "this node has its cluster's data. What it had saved is in {} now, and may be deleted",
                place.display()
            ),
            Err(error) => {
                return notices::warn(format!("the rescued data cannot be set aside: {error}"));
            }
        }
    }
    node.deleted_files.set(None);
    tracing::warn!("the files of this node are complete again");
}
