//! The configuration: read from a file and the command line at the start, changed by CONFIG SET,
//! saved by CONFIG REWRITE.
//!
//! - [`table`]: every directive, one row each; [`directive`]: the type of a row.
//! - [`value`] and [`types`]: their values; `form` and [`special`]: reading and printing them.
//! - [`settings`]: the typed getters the rest of the server reads while serving.
//! - [`words`] (text and quoting); `load` (files), `args` (the command line), `backup` (its options for backups), [`plan`] (that of `--new-cluster`), [`migration`], `help`.
//! - [`secrets`]: which arguments must not be shown.
//! - [`commands`]: CONFIG GET and SET as pure functions; [`rewrite`]: CONFIG REWRITE.
//!
//! Invariant: [`Settings`] and the values CONFIG GET prints change together, under one lock.

pub mod agreement;
mod args;
mod backup;
pub mod commands;
mod config;
pub mod directive;
mod durability;
pub mod duration;
mod error;
mod form;
pub mod help;
mod host_port;
mod implied;
mod load;
pub mod migration;
mod options;
pub mod plan;
mod ports;
pub mod rewrite;
pub mod secrets;
pub mod settings;
pub mod special;
pub mod table;
#[cfg(test)]
mod tests;
pub mod types;
pub mod value;
pub mod words;

pub use args::Request;
pub use backup::{BackupTask, ChangeListing, KeyRestore, Moment, Target};
pub use config::Config;
pub use error::{ConfigError, Origin};
pub use holdfast_engine::script::REDIS_VERSION;
pub use host_port::HostPort;
pub use load::{Renaming, UserLine, standard_input};
pub use settings::Settings;

/// The version of Redis that the server reports with this `compat-version`.
#[must_use]
pub const fn redis_version(compat_version: u32) -> &'static str {
    if compat_version >= 8 { "8.0.0" } else { REDIS_VERSION }
}
