//! A cluster: the leader of a group runs commands, and a Raft log keeps what they changed.
//!
//! The server never calls openraft. A connection gives its commands to [`Cluster`].

pub mod archive;
pub mod autopilot;
pub mod entry;
mod events;
mod forward;
pub mod groups;
mod leader;
mod leadership;
pub mod listener;
pub mod machine;
pub mod membership;
pub mod ops;
pub mod remote;
pub mod replica;
mod router;
#[cfg(test)]
mod sim;
pub mod state;
#[cfg(test)]
mod tests;
mod upkeep;

pub use entry::outcome::{Bounce, Outcome, Refusal};
pub use groups::Cluster;

pub use replica::node::RaftNode;
pub use router::session::{Access, Position};
pub use state::role::Role;
pub use state::surroundings::{Surroundings, TrackedClient};

/// The release of this node, which members tell one another.
pub const VERSION: &str = env!("CARGO_PKG_VERSION");

const _: () =
    assert!(holdfast_raft::peers::versions::OURS.newest == holdfast_engine::context::PROTOCOL);
