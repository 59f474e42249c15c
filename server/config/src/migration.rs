//! The options of `--migrate` and `--migrate-back`.

use std::time::Duration;

use super::secrets::without_values;

const IN: &str = "--migrate";
const BACK: &str = "--migrate-back";
/// The pause must cover the cut-over itself.
pub const PAUSE_MIN: Duration = Duration::from_secs(60);
/// A source that takes writes again loses them, so the operator gets a day to stop it.
const PAUSE_DEFAULT: Duration = Duration::from_secs(86_400);

/// Which side is Holdfast.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Direction {
    /// `--migrate`: the target.
    In,
    /// `--migrate-back`: the source.
    Back,
}

/// A move of all data from one running server to another.
#[derive(Debug)]
pub struct Migration {
    /// Which side is Holdfast.
    pub direction: Direction,
    /// The address of the server that has the data.
    pub source: String,
    /// The address of the server that gets it.
    pub target: String,
    /// `--cut-over`
    pub cuts_over: bool,
    /// `--replace`
    pub replaces: bool,
    /// `--one-shard`
    pub takes_one_shard: bool,
    /// `--pause`
    pub pause: Duration,
}

/// Reads the whole command line, if it begins with one of the two options.
pub(super) fn read(args: &[Vec<u8>]) -> Option<Result<Migration, String>> {
    let mut args = args.iter().map(|arg| String::from_utf8_lossy(arg).into_owned());
    let command = args.next()?;
    let direction = match command.as_str() {
        IN => Direction::In,
        BACK => Direction::Back,
        _ => return None,
    };
    Some(parse(direction, args).map_err(|why| {
        format!(
            "{why}. Usage: holdfast-server {command} SOURCE TARGET [--cut-over] [--replace] [--one-shard] [--pause SECONDS]"
        )
    }))
}

fn parse(
    direction: Direction,
    mut args: impl Iterator<Item = String>,
) -> Result<Migration, String> {
    let mut servers = Vec::new();
    let (mut cuts_over, mut replaces) = (false, false);
    let mut takes_one_shard = false;
    let mut pause = PAUSE_DEFAULT;
    while let Some(arg) = args.next() {
        match arg.as_str() {
            "--cut-over" => cuts_over = true,
            "--replace" => replaces = true,
            "--one-shard" => takes_one_shard = true,
            "--pause" => {
                let seconds: u32 = args.next().and_then(|text| text.parse().ok()).unwrap_or(0);
                pause = Duration::from_secs(seconds.into());
                if pause < PAUSE_MIN {
                    return Err(format!("--pause takes at least {} seconds", PAUSE_MIN.as_secs()));
                }
            }
            _ if arg.starts_with('-') => {
                return Err(format!(
                    "{} is no option here. Logins and TLS go into the variables that --help names",
                    without_values(&arg)
                ));
            }
            _ => servers.push(arg),
        }
    }
    let [source, target] = servers.try_into().map_err(|_| "name two servers, as HOST[:PORT]")?;
    Ok(Migration { direction, source, target, cuts_over, replaces, takes_one_shard, pause })
}
