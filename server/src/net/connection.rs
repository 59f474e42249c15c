//! One client's connection.
//!
//! [`state`] has its fields and [`serve`] its loop. `lane`, `cluster` and `starting` run commands,
//! `waits` has the commands that wait, `feed` serves replicas, and `io` reads and writes. `confirm` holds back the
//! confirmations of subscriptions. `presence` decides what becomes of the commands of a client that leaves, from its
//! `signs`. `departure` carries that out, and `ending` closes the socket. `jobs` decides when a popped job is delivered.
//! `disk` runs commands while the journal is behind or fails, `wide_reads` reads more for each of its syncs, and
//! `eviction` closes clients to free memory.

mod cluster;
mod confirm;
mod departure;
mod disk;
mod ending;
pub(crate) mod eviction;
mod feed;
mod io;
mod jobs;
mod lane;
mod outage;
mod prefetch;
mod presence;
mod releases;
pub mod serve;
mod signs;
mod sizes;
mod starting;
pub mod state;
mod waits;
mod wide_reads;

pub use prefetch::prefetch;
pub use state::Connection;
