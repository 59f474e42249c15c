//! The commands on sessions and on the server. Those on keys are in `holdfast_commands`.
//!
//! A file has the rows and the handlers of one family, and `table` lists the families. A handler must never touch the
//! socket or block its worker: it returns its reply, or what the connection is to wait for.

/// Writes `name:value` lines of INFO.
macro_rules! lines {
    ($out:expr, $($name:literal: $value:expr),* $(,)?) => {
        $(let _ = write!($out, concat!($name, ":{}\r\n"), $value);)*
    };
}

pub mod acl;
pub mod client;
pub mod cluster;
pub mod command;
pub mod config;
mod current;
pub mod debug;
mod help_texts;
pub mod info;
pub mod migrate;
pub mod persistence;
pub mod raft;
pub mod replication;
pub mod script;
pub mod server;
pub mod subscribe;
pub mod table;
pub mod transaction;

use holdfast_engine::Reply;

use crate::route::Answer;

/// The reply of a HELP subcommand.
fn help_reply(lines: &'static [&'static str]) -> Answer {
    Reply::Array(lines.iter().map(|line| Reply::simple(line)).collect()).into()
}
