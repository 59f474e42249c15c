//! Holdfast's server: sockets, sessions, routing and administration around the engine.
//!
//! The path of a command: `net::connection` reads it, `holdfast_resp` parses it, `route` finds its
//! table row and runs it on the engine, or sends it through the log by way of `member`, and
//! `holdfast_resp` encodes the reply. Start at [`node`], then [`route`]. `docs/internals` has the
//! packages, and the order in which modules may import one another.

pub mod acl;
pub mod admin_port;
pub mod backup;
pub mod commands;
pub mod context;
pub mod lifecycle;
pub mod member;
pub mod net;
pub mod node;
pub mod observe;
mod outbound;
pub mod persistence;
pub mod process;
pub mod program;
pub mod pubsub;
pub mod replicaof;
pub mod route;
pub mod session;
pub mod settings;
mod task;
pub mod tools;
pub mod upkeep;
