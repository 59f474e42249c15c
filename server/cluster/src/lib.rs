//! A cluster: the leader of a group runs commands, and a Raft log keeps what they changed.
//!
//! The server never calls openraft. A connection gives its commands to [`Cluster`].

pub mod archive;
pub mod autopilot;
pub mod client;
pub mod clock;
mod cluster;
pub mod election;
pub mod entry;
pub mod error;
pub mod events;
pub mod groups;
pub mod host;
pub mod leader;
pub mod listener;
pub mod machine;
pub mod membership;
pub mod multi;
pub mod peers;
pub mod protocol;
pub mod replica;
pub mod router;
pub mod settings;
#[cfg(test)]
mod sim;
pub mod state;
mod sync;
#[cfg(test)]
mod tests;
pub mod upkeep;

pub use client::delegated::Queued;
pub use client::session::{Access, Position};
pub use cluster::Cluster;
pub use entry::outcome::{Bounce, Outcome, Refusal};
pub use error::OperationError;
pub use groups::local::LocalGroup;
pub use router::Overlap;
pub use router::pipeline::Pipeline;
pub use state::role::Role;

/// The `tracing` target of the spans and events by which a request can be followed.
pub const REQUEST_TARGET: &str = "holdfast::request";

/// The release of this node, which members tell one another.
pub const VERSION: &str = env!("CARGO_PKG_VERSION");

const _: () =
    assert!(holdfast_raft::peers::versions::OURS.newest == holdfast_engine::context::PROTOCOL);
