//! The command line of `holdfast-lock`.

use std::ffi::OsString;
use std::time::Duration;

use clap::Parser;
use clap::builder::NonEmptyStringValueParser;

use crate::tls::TlsOptions;

const NODES_VARIABLE: &str = "HOLDFAST_NODES";

const AFTER_HELP: &str = "\
The environment of the command has HOLDFAST_LOCK, the name of the lock, and HOLDFAST_TOKEN, the
fencing token. Redis, Valkey and --classic give no token. A lock is a lease: a machine that was
suspended may wake up when somebody else holds it. Where that would do harm, send the token with
every read and write, and let the resource refuse tokens smaller than the greatest it has seen.

The lock is renewed until the command and all its processes have ended, except daemons: those that
have called setsid and lost their parent. If it cannot be renewed, or this program gets SIGSTOP, all
of them get SIGTERM, and SIGKILL after --grace, both before the lock expires. If this program is
killed, all but the daemons get SIGKILL at once.

Exit status: that of the command, 128 + n if signal n ended it, or
   64  the command line is invalid
   69  too few servers could be reached or accept this client, or they are in quarantine
   74  the lock was lost, or about to be, while the command ran
   75  somebody else holds the lock, and the time to wait is over
  126  the command cannot be run
  127  the command was not found

Examples:
  holdfast-lock --nodes redis://a,redis://b,redis://c nightly -- ./backup.sh
  HOLDFAST_NODES=rediss://:PASSWORD@host holdfast-lock --cluster --cacert ca.pem job -- ./job.sh
  holdfast-lock --nodes redis://a --at-least 30s cron-report -- ./report.sh
  holdfast-lock --nodes redis://a import -- sh -c 'import --token $HOLDFAST_TOKEN'
  holdfast-lock --nodes redis://a --permits 4 builds -- make";

/// Runs a command while holding a lock on Holdfast, Redis or Valkey servers.
#[derive(Parser, Debug)]
#[command(name = "holdfast-lock", version, after_help = AFTER_HELP)]
pub(crate) struct Options {
    /// URLs of the servers, separated by commas: redis://host:port, rediss://… or unix:///path,
    /// with user:password@ before the host and /db after the port if needed. All users of a lock
    /// must name the same servers. Default: HOLDFAST_NODES
    #[arg(long, value_name = "URL,…")]
    pub(crate) nodes: Vec<String>,

    /// The servers are members of one Raft cluster, not independent ones
    #[arg(long)]
    pub(crate) cluster: bool,

    /// Take the key with SET NX PX on Holdfast too, for names that other libraries also lock.
    /// There is no fencing token then
    #[arg(long, conflicts_with_all = ["shared", "permits", "require_token"])]
    pub(crate) classic: bool,

    /// Accept a lock that the servers can drop while it is held: in a failover behind Sentinel or
    /// Redis Cluster, by eviction, or in a restart
    #[arg(long, conflicts_with = "require_token")]
    pub(crate) best_effort: bool,

    /// How long the lock stays if this program dies: 500ms, 10s, 2m
    #[arg(long, value_name = "TIME", default_value = "10s", value_parser = duration)]
    pub(crate) ttl: Duration,

    /// How long to wait for the lock; 0 tries once. Without this option or --at-least there is no
    /// limit, also if the servers do not answer
    #[arg(long, value_name = "TIME", value_parser = duration)]
    pub(crate) wait: Option<Duration>,

    /// Leave the lock taken until this long after its grant, if the command ends earlier. This
    /// program does not wait for that. Without --wait, the others give up after a quarter of this
    /// time, 1s at most, so a cron job on several machines runs once
    #[arg(long, value_name = "TIME", value_parser = duration)]
    pub(crate) at_least: Option<Duration>,

    /// Time from SIGTERM to SIGKILL when the lock cannot be renewed. It is shortened if it does
    /// not fit the TTL [default: 3s with the default TTL, at most 5s]
    #[arg(long, value_name = "TIME", value_parser = duration)]
    pub(crate) grace: Option<Duration>,

    /// Release the lock when the command itself ends, even if processes that it started go on
    #[arg(long)]
    pub(crate) no_wait_for_children: bool,

    /// Time limit for the answer of one server [default: follows the TTL and the round trips; 2s
    /// for a cluster]
    #[arg(long, value_name = "TIME", value_parser = duration)]
    pub(crate) node_timeout: Option<Duration>,

    /// Hold the lock together with other readers. Holdfast servers only
    #[arg(long, conflicts_with = "permits")]
    pub(crate) shared: bool,

    /// Let up to LIMIT owners hold the lock at a time. Holdfast servers only
    #[arg(long, value_name = "LIMIT")]
    pub(crate) permits: Option<u32>,

    /// Fail if the lock would have no fencing token
    #[arg(long)]
    pub(crate) require_token: bool,

    /// Print the fencing token and the guarantee when the lock is acquired
    #[arg(short, long)]
    pub(crate) verbose: bool,

    /// Name of the lock
    #[arg(value_parser = NonEmptyStringValueParser::new())]
    pub(crate) name: String,

    /// The command and its arguments
    #[arg(last = true, required = true)]
    pub(crate) command: Vec<OsString>,

    #[command(flatten)]
    pub(crate) tls: TlsOptions,
}

impl Options {
    /// The nodes from the command line, or else from the environment.
    pub(crate) fn node_urls(&self) -> Vec<String> {
        if self.nodes.is_empty() {
            split_urls(&std::env::var(NODES_VARIABLE).unwrap_or_default())
        } else {
            self.nodes.iter().flat_map(|list| split_urls(list)).collect()
        }
    }

    /// Whether the shell has split a list of nodes at a space, so that its last URL became the name.
    pub(crate) fn has_url_for_name(&self) -> bool {
        self.nodes.iter().any(|list| list.ends_with(',')) && begins_url(&self.name)
    }

    pub(crate) fn has_shortest_hold(&self) -> bool {
        self.at_least.is_some_and(|time| !time.is_zero())
    }

    /// Whether nobody else can hold the lock at the same time.
    pub(crate) fn is_exclusive(&self) -> bool {
        !self.shared && self.permits.is_none()
    }

    /// The description that operators see beside the lock: host, process id and command.
    pub(crate) fn description(&self) -> String {
        let host = rustix::system::uname();
        let command = self.command[0].to_string_lossy();
        let text =
            format!("{}:{} {command}", host.nodename().to_string_lossy(), std::process::id());
        text.chars().take(DESCRIPTION_CHARS_MAX).collect()
    }
}

/// Splits a list at the commas between its URLs. Other commas belong to a password, or separate the
/// hosts of Sentinels.
fn split_urls(list: &str) -> Vec<String> {
    let mut urls: Vec<String> = Vec::new();
    for piece in list.split(',') {
        match urls.last_mut() {
            Some(url) if !begins_url(piece) => *url = format!("{url},{piece}"),
            _ => urls.push(piece.to_owned()),
        }
    }
    let trimmed = urls.iter().map(|url| url.trim_matches(|c: char| c == ',' || c.is_whitespace()));
    trimmed.filter(|url| !url.is_empty()).map(str::to_owned).collect()
}

fn begins_url(text: &str) -> bool {
    let scheme = text.trim_start().split_once("://").map(|(scheme, _)| scheme);
    scheme.is_some_and(|scheme| scheme.chars().all(|c| c.is_ascii_alphabetic() || c == '+'))
}

/// Far below the servers' limit of 4096 bytes. A path may be long.
const DESCRIPTION_CHARS_MAX: usize = 256;

/// Parses a number with a unit: ms, s, m or h. 0 needs no unit.
fn duration(text: &str) -> Result<Duration, String> {
    let time = match text.trim_start_matches(|c: char| c.is_ascii_digit()) {
        // The library knows more units, and would read `1M` as a month.
        "ms" | "s" | "m" | "h" => humantime::parse_duration(text).ok(),
        "" if text.parse() == Ok(0) => Some(Duration::ZERO),
        _ => None,
    };
    time.filter(|time| u64::try_from(time.as_millis()).is_ok())
        .ok_or_else(|| "write a number and a unit: 500ms, 10s, 2m or 1h".to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn times_have_units() {
        assert_eq!(duration("500ms"), Ok(Duration::from_millis(500)));
        assert_eq!(duration("2m"), Ok(Duration::from_secs(120)));
        assert_eq!(duration("0"), Ok(Duration::ZERO));
        for bad in [
            "",
            "5",
            "s",
            "-1s",
            "1.5s",
            "1d",
            "1M",
            "18446744073709551615s",
            "99999999999999999999s",
        ] {
            assert!(duration(bad).is_err(), "{bad}");
        }
    }

    #[test]
    fn lists_are_split_between_urls_only() {
        assert_eq!(split_urls(" redis://a , redis://b"), ["redis://a", "redis://b"]);
        let urls = ["redis://:x,,y@a", "redis+sentinel://b, c/main", "unix:///s"];
        assert_eq!(split_urls(&urls.join(",")), urls);
        assert_eq!(split_urls(",redis://a,, redis://b,\n"), ["redis://a", "redis://b"]);
    }

    #[test]
    fn the_command_line_holds_together() {
        use clap::CommandFactory as _;
        Options::command().debug_assert();
        let options = Options::try_parse_from(
            "holdfast-lock --nodes redis://a,redis://b name -- sh -c true".split(' '),
        )
        .unwrap();
        assert_eq!(options.node_urls().len(), 2);
        assert_eq!(options.command.len(), 3);
    }
}
