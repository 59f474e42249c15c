//! A replica's state beside its keys, its snapshots, and what it needs from the server.

pub(crate) mod access;
pub mod applied;
pub mod clock;
pub(crate) mod commits;
pub(crate) mod data;
pub(crate) mod directory;
pub mod disturbances;
pub(crate) mod given_up;
pub(crate) mod ledger;
pub mod marks;
pub(crate) mod once;
pub mod operations;
pub(crate) mod programs;
pub(crate) mod receipts;
pub mod role;
pub(crate) mod shared;
pub mod snapshot;
pub(crate) mod tenure;
