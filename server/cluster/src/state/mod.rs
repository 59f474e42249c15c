//! A replica's state beside its keys, its snapshots, and what it needs from the server.

pub mod applied;
pub(crate) mod brake;
pub mod clock;
pub(crate) mod data;
pub(crate) mod directory;
pub mod disturbances;
pub(crate) mod gate;
pub(crate) mod ledger;
pub mod marks;
pub(crate) mod once;
pub mod operations;
pub(crate) mod programs;
pub mod role;
pub(crate) mod shared;
pub mod snapshot;
pub mod surroundings;
pub(crate) mod tenure;
