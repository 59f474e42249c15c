//! Lets a member that does not write the backup find out what its own URL and key can restore.
//!
//! Invariant: it repeats the leader's claim only after it has found that leader's uploads in its own store.

use std::sync::atomic::Ordering::Relaxed;
use std::time::{Duration, Instant};

use holdfast_backup::{Archive, check_period};

use crate::node::Node;

/// The checks of one member during one term.
#[derive(Default)]
pub(super) struct Audit {
    term: u64,
    /// The cluster's time when this node learned of the term. Earlier uploads may be those of another leader.
    since_ms: i64,
    /// When the last check ended, and what the leader had claimed before it.
    checked: Option<(Instant, i64)>,
    /// Whether that check has found the uploads of this term's leader.
    shares_store: bool,
}

impl Audit {
    /// Follows the leader's claim, and reads the store if that is due. Blocks meanwhile.
    pub(super) fn step(&mut self, node: &Node, archive: &Archive) {
        let Some(raft) = node.mode().raft().filter(|raft| !raft.leads()) else { return };
        let Some(running) = raft.running() else { return };
        let term = raft.known().leadership().term;
        if term != self.term {
            *self = Self { term, since_ms: node.date().0, ..Self::default() };
        }
        let claimed_ms = raft.operations.backed_up_ms.load(Relaxed);
        let lag = Duration::from_secs(node.settings.backup_lag_s());
        let is_due = self.checked.is_none_or(|(at, before_ms)| {
            at.elapsed() >= check_period(lag) || !self.shares_store && claimed_ms != before_ms
        });
        if !is_due {
            if self.shares_store {
                node.backup.restorable_ms.store(claimed_ms, Relaxed);
            }
            return;
        }
        let Some(branch) = node.backup.of_leader.lock().branch else { return };
        let found = archive.restorable_for(running.cluster, branch);
        let found_ms = found.as_ref().ok().copied().flatten().map_or(-1, |time| time.0);
        node.backup.restorable_ms.store(found_ms, Relaxed);
        self.checked = Some((Instant::now(), claimed_ms));
        self.shares_store = found_ms >= claimed_ms && claimed_ms > self.since_ms;
        // A network file system may show new files a little later.
        let is_current = claimed_ms <= 0 || found_ms + lag.as_millis() as i64 >= claimed_ms;
        node.backup.note_audit(match found {
            _ if is_current => None,
            Ok(_) => Some(
                "this node's backup-url lacks what the leader has uploaded: give all nodes the same \
                 URL, on a store that they share"
                    .to_owned(),
            ),
            Err(error) => Some(format!(
                "this node cannot read the backup with its backup-url and backup-key-file: {error}"
            )),
        });
    }
}
