//! Sockets: accepts clients, reads their commands and writes the replies.
//!
//! It must never reorder a client's replies.

mod arrival;
pub(crate) mod balance;
pub mod bind;
pub mod connection;
mod gather;
pub mod listener;
pub(crate) mod paths;
mod socket;
mod stream;
mod tls;
pub mod workers;

pub use stream::Stream;
