//! What keeps a replica in order: expiry, dates, snapshots, and the repair of its data.

pub(crate) mod dates;
pub mod held;
pub(crate) mod periodic;
pub(crate) mod repair;
mod schedule;
pub(crate) mod snapshots;
