//! What openraft needs to replicate a log of opaque entries: the log's files, and the connections between
//! members.
//!
//! It must never know what an entry means. That is the work of `holdfast-cluster`.

pub mod log;
pub mod peers;
pub mod runtime;
#[cfg(any(test, feature = "simulation"))]
pub mod sim;
pub mod snapshot;
pub mod transport;
pub mod types;
pub mod wire;

/// Maximum length in bytes of a log entry, and of what a connection submits at a time. A command
/// can be as long as the default of `client-query-buffer-limit`.
pub const ENTRY_LEN_MAX: usize = 1 << 30;

/// The rate that fixed deadlines assume of disks and networks, in bytes per microsecond. An append outlives its
/// deadline on a slower link, see `transport::watch`.
const RATE_MIN: u64 = 16;

/// How much longer than a short message one of `len` bytes may take, to another member and to its
/// disk.
pub fn extra_time(len: usize) -> std::time::Duration {
    std::time::Duration::from_micros(len as u64 / RATE_MIN)
}
