//! What operators do with groups.
//!
//! `operate` splits and moves by sending `orders` to leaders, and `balance` chooses them. `backup` writes all
//! groups to one file.

mod backup;
mod balance;
mod operate;
mod orders;

pub use operate::GROUPS_MAX;
