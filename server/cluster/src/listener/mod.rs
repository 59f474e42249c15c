//! Accepts the connections of other members, and answers their requests.

mod answers;
mod interest;
mod numbered;
mod receiving;
mod requests;
pub mod server;
mod staleness;
