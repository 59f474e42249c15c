//! Begins the wait for [lost locks](crate::node::lost_locks) at a restore, keeps it across restarts, and ends it early.
//!
//! A file has the end of the wait. A cluster has it in its log, and its founder takes it from that file.

use std::fs;
use std::io::{self, Write};
use std::path::Path;
use std::sync::Arc;

use futures_util::FutureExt;
use holdfast_cluster::entry::batch::Items;
use holdfast_config::settings::Origin;
use holdfast_engine::CommandError;
use holdfast_store::files;
use tokio::runtime::Handle;

use crate::node::Node;
use crate::node::lost_locks::{MESSAGES_DUE, SETTING, is_waived};
use crate::settings::{early, shared};

const FILE: &str = "holdfast-lost-locks";
/// The first line of that file.
const VERSION: &str = "holdfast-lost-locks 1\n";
/// A backup does not tell which locks followed it, so a restore waits for those that last up to this long.
const RESTORE_WAIT_MS: u64 = 60_000;
/// The writer of a backup is taken to have granted locks for this long after it, or until the restore.
const BACKUP_LAG_MS: u64 = 60_000;

fn wait_after_restore_ms(backup_ms: u64, now_ms: u64) -> u64 {
    let last_grant_ms = backup_ms.saturating_add(BACKUP_LAG_MS).min(now_ms);
    (last_grant_ms + RESTORE_WAIT_MS).saturating_sub(now_ms)
}

fn write(dir: &Path, end_ms: u64, messages_due_ms: u64) -> io::Result<()> {
    let path = dir.join(FILE);
    files::replace(&path, |file| write!(file, "{VERSION}{end_ms} {messages_due_ms}"))
        .map_err(files::naming(&path))
}

/// Makes the server that starts on a restored directory wait, if the backup is recent. Returns a line for the
/// operator, or nothing.
///
/// # Errors
/// If the file cannot be written.
pub(crate) fn note_restore(node: &Node, backup_ms: u64) -> io::Result<String> {
    let now_ms = node.clock.date().unix_ms();
    let wait_ms = wait_after_restore_ms(backup_ms, now_ms);
    if wait_ms == 0 {
        return Ok(String::new());
    }
    write(&node.persist.state_dir(), now_ms + wait_ms, 0)?;
    Ok(format!(
        "\nthe backup is recent, so locks that it lacks may still be held: none is granted for the next {} s",
        wait_ms.div_ceil(1000)
    ))
}

/// Loads the end of the wait, and follows the settings. Called once, at the start, within the runtime.
///
/// # Errors
/// A text for the operator, if the file is damaged or cannot be read.
pub(crate) fn keep(node: &Arc<Node>) -> Result<(), String> {
    let (weak, runtime) = (Arc::downgrade(node), Handle::current());
    node.config.on_change(&["lock-quarantine"], move |_| {
        // A hook must not change settings itself.
        if let Some(node) = weak.upgrade().filter(|node| is_waived(node)) {
            runtime.spawn(end_now(node).boxed());
        }
        Ok(())
    });
    if !node.settings.raft() {
        let claims = Arc::clone(&node.persist.claims);
        node.config.on_change(&[SETTING, MESSAGES_DUE], move |settings| {
            let dir = claims.tenant().state_dir(&settings.dir());
            // A server without a writable directory still waits for as long as it runs.
            if let Err(error) =
                write(&dir, settings.lost_locks_end_ms(), settings.source_messages_due_ms())
            {
                tracing::warn!(
                    "a restart will not wait for the locks that this server lacks: {error}"
                );
            }
            Ok(())
        });
    }
    if node.mode().is_member() {
        return Ok(());
    }
    let path = node.persist.state_dir().join(FILE);
    load(node, &path).map_err(|error| {
        format!("{}: {error}. If no lock is held any more, delete it", path.display())
    })
}

fn load(node: &Node, path: &Path) -> io::Result<()> {
    if files::is_missing(path) {
        return Ok(());
    }
    let text = fs::read_to_string(path)?;
    let times = text.strip_prefix(VERSION).and_then(|times| times.split_once(' '));
    let (end_ms, due) = times
        .and_then(|(end, due)| Some((end.parse::<u64>().ok()?, due)))
        .ok_or(io::Error::other("it is damaged, or of a later release"))?;
    let end_ms = if is_waived(node) { end_ms.min(node.clock.date().unix_ms()) } else { end_ms };
    let end = end_ms.to_string();
    let pairs = [SETTING, &end, MESSAGES_DUE, due].map(str::as_bytes);
    early::set(node, &pairs, Origin::Local).map(drop).map_err(io::Error::other)
}

fn set_here(node: &Node, end_ms: u64) -> Result<(), CommandError> {
    let end = end_ms.to_string();
    early::set(node, &[SETTING.as_bytes(), end.as_bytes()], Origin::Local).map(drop)
}

/// Calls `correct`, which sets a single server's dates by `by_ms`, and keeps what is left of its wait.
pub(super) fn outlast_correction(node: &Node, by_ms: i64, correct: impl FnOnce()) {
    let end_ms = node.settings.lost_locks_end_ms();
    // A wait that has ended moves only if the new date would make it begin again. A replica has the dates of its
    // source, which were right all along.
    let is_moved = end_ms > node.clock.date().unix_ms().saturating_add_signed(by_ms.min(0))
        && !node.source.is_set();
    let move_end = || {
        if is_moved && let Err(error) = set_here(node, end_ms.saturating_add_signed(by_ms).max(1)) {
            tracing::warn!(
                "the end of the quarantine of locks moves with the system clock: {error}"
            );
        }
    };
    // Between the two steps, the wait must be too long rather than too short.
    if by_ms > 0 {
        move_end();
        correct();
    } else {
        correct();
        move_end();
    }
}

/// Ends the wait on all members, and for good: the operator may set `lock-quarantine auto` again.
async fn end_now(node: Arc<Node>) {
    let now_ms = node.clock.date().unix_ms();
    if node.settings.lost_locks_end_ms() <= now_ms {
        return;
    }
    let ended = match node.mode().member() {
        Some(raft) => {
            let mut items = Items::default();
            items.settings(&[SETTING.as_bytes(), now_ms.to_string().as_bytes()]);
            shared::propose(raft, items).await
        }
        None => set_here(&node, now_ms),
    };
    if let Err(error) = ended {
        tracing::warn!(
            "the quarantine may go on: {error}. Set lock-quarantine to auto, and to no again"
        );
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_wait_shrinks_with_the_age_of_the_backup() {
        const NOW_MS: u64 = 1_800_000_000_000;
        for (age_s, wait_s) in [(-3600, 60), (0, 60), (60, 60), (90, 30), (120, 0), (86_400, 0)] {
            let backup_ms = NOW_MS.saturating_add_signed(-age_s * 1000);
            assert_eq!(wait_after_restore_ms(backup_ms, NOW_MS), wait_s * 1000, "{age_s}");
        }
    }
}
