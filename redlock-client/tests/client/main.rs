//! The crate against fake nodes and real servers. One program, because each would link the same.
#![allow(
    clippy::unwrap_used,
    clippy::print_stdout,
    reason = "clippy does not recognise the helpers as test code"
)]

mod common;

mod access;
mod acquire;
mod application;
#[cfg(feature = "blocking")]
mod blocking;
mod breaking;
mod bursts;
mod cancellation;
mod classic;
#[cfg(feature = "cli")]
mod cli;
mod cluster;
mod connection;
mod crowd;
mod defects;
mod distance;
mod documents;
mod edges;
mod exit;
#[cfg(unix)]
mod failover;
mod fence;
mod fenced;
mod forgetting;
mod groups;
mod hand_over;
mod languages;
mod latches;
mod late;
mod memory;
mod native_servers;
mod overtaking;
mod proxies;
mod real_servers;
mod refusals;
mod replicated;
mod run;
mod sessions;
mod several;
mod shortest_hold;
#[cfg(feature = "tls")]
mod tls;
mod traces;
