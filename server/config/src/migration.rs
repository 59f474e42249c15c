//! The options of `--migrate` and `--migrate-back`.

use std::time::Duration;

use clap::Parser;

use super::options;

/// The pause must cover the cut-over itself.
pub const PAUSE_MIN: Duration = Duration::from_secs(60);
/// A source that takes writes again loses them, so the operator gets a day to stop it.
const PAUSE_DEFAULT_S: &str = "86400";
const USAGE: &str = "holdfast-server --migrate[-back] SOURCE TARGET [--cut-over] [--replace] [--one-shard] [--pause SECONDS]
Logins and TLS go into the variables that --help names";

/// Which side is Holdfast.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Direction {
    /// `--migrate`: the target.
    In,
    /// `--migrate-back`: the source.
    Back,
}

/// A move of all data from one running server to another.
#[derive(Debug, Parser)]
#[command(override_usage = USAGE, disable_help_flag = true, args_override_self = true)]
pub struct Migration {
    /// Which side is Holdfast.
    #[arg(skip = Direction::In)]
    pub direction: Direction,
    /// The address of the server that has the data.
    pub source: String,
    /// The address of the server that gets it.
    pub target: String,
    /// `--cut-over`
    #[arg(long = "cut-over")]
    pub cuts_over: bool,
    /// `--replace`
    #[arg(long = "replace")]
    pub replaces: bool,
    /// `--one-shard`
    #[arg(long = "one-shard")]
    pub takes_one_shard: bool,
    /// `--pause`
    #[arg(long, value_name = "SECONDS", default_value = PAUSE_DEFAULT_S, value_parser = pause)]
    pub pause: Duration,
}

/// Reads the whole command line, if it begins with one of the two options.
pub(super) fn read(args: &[Vec<u8>]) -> Option<Result<Migration, String>> {
    let mut args = args.iter().map(|arg| String::from_utf8_lossy(arg).into_owned());
    let direction = match args.next()?.as_str() {
        "--migrate" => Direction::In,
        "--migrate-back" => Direction::Back,
        _ => return None,
    };
    Some(options::parse(args).map(|migration| Migration { direction, ..migration }))
}

fn pause(seconds: &str) -> Result<Duration, String> {
    match seconds.parse::<u32>().map(|seconds| Duration::from_secs(seconds.into())) {
        Ok(pause) if pause >= PAUSE_MIN => Ok(pause),
        _ => Err(format!("it takes at least {} seconds", PAUSE_MIN.as_secs())),
    }
}
