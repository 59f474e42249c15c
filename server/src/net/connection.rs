//! One client's connection.
//!
//! [`state`] has its fields and [`serve`] its loop. `lane`, `cluster` and `starting` run commands,
//! `waits` has the commands that wait, `departure` their clients that leave, `feed` serves replicas, and `io` reads and writes.
//! `confirm` holds back the confirmations of subscriptions.

mod cluster;
mod confirm;
mod departure;
mod feed;
mod io;
mod lane;
mod outage;
mod prefetch;
pub mod serve;
mod starting;
pub mod state;
mod waits;

pub use prefetch::prefetch;
pub use state::Connection;
