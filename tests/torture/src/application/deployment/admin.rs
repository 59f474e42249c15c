//! The operator's redis-cli. It runs on this machine, which reaches every node whatever the faults.

use std::net::IpAddr;
use std::path::PathBuf;
use std::process::Command;

/// How long a command may take, in the words of `timeout`.
const TIME_LIMIT: &str = "30s";

/// The way to one node.
pub(in crate::application) struct Admin {
    pub(super) host: IpAddr,
    pub(super) authority: PathBuf,
    pub(super) password: String,
}

impl Admin {
    /// Runs redis-cli with the words of `line`. Returns the reply, or what redis-cli says of its failure.
    pub(in crate::application) fn ask(&self, line: &str) -> Result<String, String> {
        let mut command = Command::new("timeout");
        command.args([TIME_LIMIT, "redis-cli", "-e", "-h", &self.host.to_string()]);
        command.args(["--tls", "--cacert"]).arg(&self.authority).args(line.split(' '));
        let output = command.env("REDISCLI_AUTH", &self.password).output();
        let output = output.expect("running redis-cli");
        let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).trim().to_owned();
        match output.status.success() {
            true => Ok(text(&output.stdout)),
            false => Err(format!("{} ({})", text(&output.stderr), output.status)),
        }
    }

    /// A field of INFO; `None` if the node lacks it or does not answer.
    pub(in crate::application) fn number(&self, field: &str) -> Option<u64> {
        let info = self.ask("INFO").ok()?;
        info.lines().find_map(|line| line.strip_prefix(field)?.strip_prefix(':')?.parse().ok())
    }

    /// Whether the node has loaded its data and, if it is a member, has caught up.
    pub(in crate::application) fn is_serving(&self) -> bool {
        let has_caught_up = |info: String| !info.contains("raft_caught_up:no");
        self.ask("INFO").is_ok_and(has_caught_up) && self.ask("DBSIZE").is_ok()
    }
}
