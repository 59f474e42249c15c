//! Tests of the engine that need commands.

mod dates;
mod feeds;
mod keys;
mod protocol;
mod records;
mod replaced_data;
mod replicas;
mod snapshots;
mod syntax;
