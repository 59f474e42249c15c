//! The commands on keys: one folder per type, one file per group of commands. The rows are at the
//! end of each file, after their handlers.

pub mod conditions;
mod families;
pub mod feed;
pub mod foreign;
pub mod functions;
pub mod general;
pub mod geo;
pub mod hash;
pub mod hyperloglog;
pub mod keys;
pub mod list;
mod live_members;
pub mod lock;
pub mod members;
#[cfg(test)]
mod model;
#[cfg(test)]
mod oracle_tests;
mod overwrite;
pub mod scripting;
pub mod set;
pub mod sorted_set;
mod stepwise;
pub mod stream;
pub mod string;
#[cfg(test)]
mod testing;
#[cfg(test)]
mod tests;
pub mod translation;

pub use families::{FAMILIES, rename, renamed, table};
pub use stream::read::{wait_of_reader, would_wait};
