//! A cluster: the leader of a group runs commands, and a Raft log keeps what they changed.
//!
//! The server never calls openraft. It starts one [`Cluster`]. Each connection pushes its commands into a [`Pipeline`],
//! and gets a [`CommandResult`] for each. To follow a command from there, begin with `request/mod.rs`.

pub mod archive;
pub mod autopilot;
mod clock;
mod cluster;
mod election;
pub mod entry;
mod error;
mod events;
mod groups;
pub mod host;
mod leader;
mod listener;
mod machine;
pub mod membership;
mod multi;
mod node;
mod peers;
pub mod protocol;
mod replica;
mod request;
mod settings;
#[cfg(test)]
mod sim;
mod state;
#[cfg(test)]
mod testing;
#[cfg(test)]
mod tests;
mod upkeep;

pub use clock::DATES_GAP_MAX_MS;
pub use cluster::Cluster;
pub use entry::outcome::{Outcome, Refusal, RetryReason};
pub use error::{OperationError, StartError};
pub use events::liveness;
pub use groups::local::{Group, LocalGroup};
pub use groups::map::{GROUPS_MAX, Route};
pub use leader::active::WAITING_LEN_MAX;
pub use leader::admission::may_write;
pub use leader::redelivery::{Redelivery, RedeliveryState};
pub use listener::server;
pub use machine::digest;
pub use multi::evict::relieve;
pub use multi::placement::{BuildReplica, ReplicaFactory};
pub use multi::settings::take_own_limits;
pub use node::enrollment::Enrollment;
pub use node::restart::Restart;
pub use peers::outages;
pub use replica::deletion;
pub use replica::majority::Majority;
pub use replica::running::Running;
pub use request::blocked::delegated::Queued;
pub use request::blocked::{BlockedCommand, KeyWait, WaitResult};
pub use request::deliveries::{Deliveries, Delivery, DeliveryEnd};
pub use request::give_back::give_back;
pub use request::pipeline::Pipeline;
pub use request::pipeline::backlog::Overlap;
pub use request::read::index::ReadLocation;
pub use request::result::{CommandResult, Completion, Reason};
pub use request::router::Router;
pub use request::session::{Access, Position, SendControl, Sending};
pub use settings::Options;
pub use state::applied::Applied;
pub use state::marks;
pub use state::operations::Report;
pub use state::role::Role;
pub use upkeep::held;
pub use upkeep::snapshots::Paused;

/// The `tracing` target of the spans and events by which a request can be followed.
pub const REQUEST_TARGET: &str = "holdfast::request";

/// The release of this node, which members tell one another.
pub const VERSION: &str = env!("CARGO_PKG_VERSION");

const _: () =
    assert!(holdfast_raft::peers::versions::OURS.newest == holdfast_engine::context::PROTOCOL);
