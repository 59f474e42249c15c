//! The server's side of founding and joining a cluster: on command, and by `raft-peers`.

mod found;
pub(crate) mod locate;
mod peers;

pub(crate) use found::found;
pub use peers::{check, set_aside_if_due, start};
