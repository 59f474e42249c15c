//! Commands about sessions and the server rather than about keys.

/// Writes `name:value` lines of INFO.
macro_rules! lines {
    ($out:expr, $($name:literal: $value:expr),* $(,)?) => {
        $(let _ = write!($out, concat!($name, ":{}\r\n"), $value);)*
    };
}

pub mod acl;
pub mod autopilot;
pub mod client;
mod client_filter;
pub mod cluster;
mod cluster_groups;
mod cluster_keys;
pub mod command;
pub mod config;
pub mod connection;
mod current;
pub mod debug;
pub mod groups;
mod help_texts;
pub mod hot_keys;
pub mod info;
pub mod jobs;
mod key_sizes;
pub mod memory;
pub mod migrate;
pub mod persistence;
pub mod raft;
pub mod raft_status;
mod remote_clients;
pub mod replication;
pub mod reports;
pub mod script;
pub mod sentinel;
pub mod server;
mod sizes;
pub mod subscribe;
pub mod sync;
mod tracking;

use holdfast_engine::Reply;

use crate::route::Answer;

/// The reply of a HELP subcommand.
fn help_reply(lines: &'static [&'static str]) -> Answer {
    Reply::Array(lines.iter().map(|line| Reply::simple(line)).collect()).into()
}
