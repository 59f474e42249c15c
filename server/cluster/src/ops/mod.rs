//! What operators do with groups.
//!
//! `operate` splits and moves by sending `orders` to leaders, and `balance` chooses them. `backup` writes all
//! groups to one file, and `evict` keeps them within `maxmemory`. `relocate` merges groups and colocates keys,
//! and `recover` revives a group that has lost its majority.

pub(crate) mod backup;
pub(crate) mod balance;
mod evict;
mod operate;
mod orders;
mod recover;
mod relocate;
mod settings;

pub use operate::GROUPS_MAX;
pub use relocate::colocate_at_founding;
