//! The server's side of founding and joining a cluster: on command, and by `raft-peers`.

mod admission;
mod enter;
pub(crate) mod found;
pub(crate) mod join;
pub(crate) mod locate;
pub(crate) mod logins;
mod peers;
mod predecessor;
pub(crate) mod terms;

pub(crate) use found::{found, wait_for_founding};
pub(crate) use join::join;
pub(crate) use peers::dispensable;
pub use peers::{check, set_aside_if_due, start};
