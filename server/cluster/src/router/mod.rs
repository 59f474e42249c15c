//! Runs the commands of clients in the groups that own their keys.
//!
//! `pipeline` sends each proposal to its group, and `query` each read. `plan` divides a transaction across
//! groups, `commit` runs it, and `merge` makes one reply of its parts. `program` runs scripts across groups.

mod commit;
mod job;
mod leases;
mod merge;
pub(crate) mod pipeline;
mod plan;
pub(crate) mod program;
pub(crate) mod query;
mod questions;
pub(crate) mod retry;
pub(crate) mod session;
