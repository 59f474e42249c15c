//! What operators do with groups.
//!
//! `operate` splits and moves by sending `orders` to leaders, and `balance` chooses them. `backup` writes all
//! groups to one file, and `evict` keeps them within `maxmemory`.

mod backup;
mod balance;
mod evict;
mod operate;
mod orders;
mod settings;

pub use operate::GROUPS_MAX;
