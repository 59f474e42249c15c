//! Replication through Raft: every node applies the same proposals, in the order of one log.
//!
//! The only crate that uses openraft. A connection encodes its proposals ([`batch`]). Proposals of
//! many connections go into one log entry, which Raft replicates and every node applies.

mod across;
pub mod addresses;
pub mod applied;
pub mod batch;
pub mod clock;
pub mod cluster;
mod confirmations;
pub mod contacts;
mod data;
pub mod disaster;
pub mod disturbances;
pub mod feed;
pub mod forward;
pub mod groups;
pub mod held;
pub mod identity;
mod joining;
mod lead;
mod leadership;
pub mod log;
mod members;
pub mod node;
mod notices;
pub mod on_command;
mod once;
pub mod outcome;
mod pace;
pub mod peers;
mod proposer;
mod reach;
mod reader;
mod repair;
mod rollback;
mod shared;
#[cfg(test)]
mod sim;
pub mod snapshot;
mod start;
pub mod state_machine;
pub mod surroundings;
mod tasks;
#[cfg(test)]
mod tests;
pub mod threads;
pub mod tickets;
pub mod transport;
pub mod types;
mod upkeep;
pub mod versions;
mod watch;
pub mod wire;

pub use node::RaftNode;
pub use outcome::{Bounce, Outcome, Refusal};
pub use surroundings::{Surroundings, TrackedClient};

/// The release of this node, which members tell one another.
pub const VERSION: &str = env!("CARGO_PKG_VERSION");

/// Maximum length in bytes of a log entry, and of what a connection submits at a time. A command
/// can be as long as the default of `client-query-buffer-limit`.
pub const ENTRY_LEN_MAX: usize = 1 << 30;

/// The slowest disk or network whose members count as alive, in bytes per microsecond.
const RATE_MIN: u64 = 16;

/// How much longer than a short message one of `len` bytes may take, to another member and to its
/// disk.
pub(crate) fn extra_time(len: usize) -> std::time::Duration {
    std::time::Duration::from_micros(len as u64 / RATE_MIN)
}
