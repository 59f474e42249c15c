//! Memory, its limits, and what frees it.

mod arguments;
mod eviction;
mod expiry;
mod limits;
pub(crate) mod memory;
mod one_address;
mod uptime;
