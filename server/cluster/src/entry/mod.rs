//! What entries of the log and their outcomes are, and their bytes.

pub(crate) mod action;
pub mod batch;
pub mod codec;
pub mod config;
pub(crate) mod delivery;
pub mod first_release;
pub mod multi;
pub(crate) mod outage_errors;
pub mod outcome;
pub(crate) mod record;
pub(crate) mod reply;
pub mod tickets;
