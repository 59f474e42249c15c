//! What a member knows of itself and of the others: identity, addresses, versions and health.

pub mod aborts;
pub mod addresses;
mod backoff;
pub mod breaker;
pub mod contacts;
pub mod doubt;
pub mod full_disks;
pub mod identity;
pub mod promises;
pub mod pulses;
pub mod reach;
pub mod removal;
pub mod seat;
pub mod stalls;
pub mod versions;
pub mod vitals;
pub mod voters;
