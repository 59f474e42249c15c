//! The start and the stop of a server: `serve` calls `prepare`, `load`, `run` and `stop`.
//!
//! This folder decides only the order. It must never let a client at the data before all of it is loaded.

pub(crate) mod directories;
mod drain;
mod image;
mod load;
mod prepare;
mod run;
pub(crate) mod serve;
mod signals;
mod status;
mod stop;
pub mod warnings;

pub use prepare::{node, node_with_seed};
