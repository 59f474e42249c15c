//! Sockets: accepts clients, reads their commands and writes the replies.

mod arrival;
mod balance;
pub mod bind;
pub mod connection;
pub mod cron;
pub mod defrag;
mod excess;
mod gather;
pub mod listener;
pub(crate) mod paths;
mod socket;
mod stream;
mod tls;
pub mod workers;

pub use stream::Stream;
