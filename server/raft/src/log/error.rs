//! Errors that prevent the Raft log from being opened.

use std::io;
use std::path::PathBuf;

/// Why the Raft log cannot be opened. The text tells the operator what to do.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum LogError {
    /// An I/O error.
    #[error("{0}: {1}")]
    Io(PathBuf, io::Error),
    /// Bytes that are damaged and are not the torn end of the log.
    #[error("the Raft log is corrupt: {file} at offset {offset}: {what}. {ADVICE}")]
    Corrupt {
        /// The file.
        file: PathBuf,
        /// The byte offset of the damage.
        offset: u64,
        /// What is wrong.
        what: String,
    },
    /// The log ends before entries that were certainly written.
    #[error("the Raft log in {dir} is too short: {what}. {ADVICE}")]
    TooShort {
        /// The log's directory.
        dir: PathBuf,
        /// What is missing.
        what: String,
    },
}

const ADVICE: &str = "This node must not vote with a log that has lost entries. Restore its \
    directory from the disk it was on, or take the node out of the cluster (RAFT.NODE REMOVE on \
    another member), delete its directory and let it join anew";
