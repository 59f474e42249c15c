//! Periodic work of the process: expiry, idle clients, rates, and returning memory to the system.
//!
//! It must never hold a worker or a shard for long, because clients wait meanwhile.

pub mod cron;
pub mod defrag;
pub(crate) mod excess;
