//! Accepts the connections of other members, and answers their requests.

mod answers;
mod receiving;
pub mod server;
