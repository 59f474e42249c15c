//! A replica's state beside its keys, its snapshots, and what it needs from the server.

pub(crate) mod access;
pub(crate) mod applied;
pub(crate) mod clock;
pub(crate) mod commits;
pub(crate) mod data;
pub(crate) mod disturbances;
pub(crate) mod given_up;
pub mod marks;
pub(crate) mod multi;
pub(crate) mod once;
pub(crate) mod operations;
pub(crate) mod receipts;
pub(crate) mod role;
pub(crate) mod shared;
pub(crate) mod snapshot;
pub(crate) mod tenure;
