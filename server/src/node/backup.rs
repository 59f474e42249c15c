//! What the continuous backup shares with the rest of the server.

use std::sync::atomic::{AtomicBool, AtomicI64};

use holdfast_backup::Status;

/// One for each process.
#[derive(Debug, Default)]
pub struct Backup {
    /// What goes wrong, if this node writes it.
    pub status: Status,
    /// Set when the process is about to end, so that the last records are due.
    pub is_ending: AtomicBool,
    /// Of a server without Raft.
    pub(super) backed_up_ms: AtomicI64,
}
