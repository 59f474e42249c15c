//! The options of `holdfast-server` that do one job, print the result, and exit.
//!
//! A tool must never serve clients, nor change the files of a server that runs.

pub(crate) mod check;
pub(crate) mod journal;
pub(crate) mod migration;
pub(crate) mod new_cluster;
pub mod recovery;
mod remote;
pub mod restore;
