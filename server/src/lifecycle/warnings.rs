//! Warnings at the start about settings that an operator may regret.

use std::path::Path;

use holdfast_config::Settings;

use crate::acl::Users;
use crate::node::Node;

/// What the settings are compared with.
#[derive(Debug, Clone, Copy, Default)]
struct Surroundings {
    /// The machine's memory in bytes; 0 if it is unknown.
    machine: u64,
    /// The limit of the process's control group in bytes, as a container or a systemd unit has one.
    group: Option<u64>,
    /// Whether clients of the default user need no password.
    is_open: bool,
    /// Whether the machine's time service runs and has not set the clock yet.
    is_clock_unset: bool,
}

/// Logs the warnings. Call it once, after the data is loaded.
pub fn log_all(node: &Node) {
    for text in of_start(&node.settings, &node.acl) {
        tracing::warn!("WARNING {text}");
    }
}

/// The warnings of a start on this machine with these settings and users.
#[must_use]
pub fn of_start(settings: &Settings, users: &Users) -> Vec<String> {
    let around = Surroundings {
        machine: holdfast_os::total_memory().unwrap_or(0),
        group: holdfast_os::memory_limit(),
        is_open: users.default_takes_any_password(),
        is_clock_unset: is_clock_unset(Path::new("/run/systemd/timesync")),
    };
    let (mut found, password) = (warnings(settings, around), settings.requirepass());
    if !password.is_empty() && !users.default_user().has_password(&password) {
        let state = if around.is_open { "needs no password" } else { "has other passwords" };
        found.push(format!(
            "'requirepass' has no effect: the user 'default' {state} by its own rules, as in the aclfile or a \
             'user' line. Set the password there"
        ));
    }
    found
}

fn warnings(settings: &Settings, around: Surroundings) -> Vec<String> {
    let mut found = Vec::new();
    let saves = !settings.save_points().is_empty();
    match (settings.raft(), settings.appendonly()) {
        (true, true) => found.push(
            "'appendonly yes' has no effect on a member of a cluster: its Raft log keeps every write"
                .to_owned(),
        ),
        (false, false) if !saves => found.push(
            "the data is lost when this server ends: set 'appendonly yes' or 'save 3600 1' to keep it. \
             The save rules that Redis has by default do not apply here"
                .to_owned(),
        ),
        _ => {}
    }
    let is_reachable = settings.bind().iter().any(|address| is_remote(address));
    if around.is_open && !settings.protected_mode() && is_reachable {
        found.push(
            "anybody who reaches this machine can read and change all data: set 'requirepass', or \
             'bind 127.0.0.1'"
                .to_owned(),
        );
    }
    let (most, whose) = match around.group {
        Some(limit) if limit < around.machine => (limit, "this container or service may use"),
        _ => (around.machine, "this machine has"),
    };
    let max = settings.maxmemory();
    if most > 0 && max > most {
        found.push(format!(
            "'maxmemory' is {max} bytes, and {whose} only {most}: the kernel ends the server before it \
             refuses writes"
        ));
    } else if max == 0 && most < around.machine {
        found.push(format!(
            "{whose} {most} bytes of memory, and 'maxmemory' is 0: the kernel ends the server when it \
             needs more. Set 'maxmemory {}'",
            most / 4 * 3
        ));
    }
    if around.is_clock_unset && settings.raft() {
        found.push(
            "the time service has not set this machine's clock yet: members whose clocks differ by \
             more than 10 s cannot join"
                .to_owned(),
        );
    }
    found
}

/// Whether clients of other machines can reach an address of `bind`.
fn is_remote(address: &str) -> bool {
    let address = address.strip_prefix('-').unwrap_or(address);
    let ip = address.parse::<std::net::IpAddr>();
    address != "localhost" && !ip.is_ok_and(|ip| ip.is_loopback())
}

/// Whether systemd's time service runs and has not set the clock since the machine booted. `dir` is
/// its directory, in which it then creates a file.
fn is_clock_unset(dir: &Path) -> bool {
    dir.is_dir() && !dir.join("synchronized").exists()
}

#[cfg(test)]
mod tests {
    use holdfast_config::{Config, Request};

    use super::*;

    fn told(args: &[&str], around: Surroundings) -> String {
        let args = std::iter::once("holdfast-server").chain(args.iter().copied());
        match Config::from_args(args) {
            Ok(Request::Serve(config)) => warnings(config.settings(), around).join("\n"),
            other => panic!("{other:?}"),
        }
    }

    #[test]
    fn each_risk_has_its_warning() {
        const GB: u64 = 1 << 30;
        let machine = Surroundings { machine: 8 * GB, ..Surroundings::default() };
        let container = Surroundings { group: Some(GB), ..machine };
        let open = Surroundings { is_open: true, ..machine };
        let unset = Surroundings { is_clock_unset: true, ..machine };
        let exposed = ["--save", "1 1", "--protected-mode", "no"];
        let cases: [(&[&str], Surroundings, &str); 11] = [
            (&["--appendonly", "yes"], machine, ""),
            (&[], machine, "is lost when this server ends"),
            (&["--raft", "yes", "--appendonly", "yes"], machine, "no effect on a member"),
            (&exposed, open, "anybody who reaches"),
            (&exposed, machine, ""),
            (&["--save", "1 1"], open, ""),
            (&["--save", "1 1", "--maxmemory", "9gb"], machine, "this machine has only"),
            (&["--save", "1 1", "--maxmemory", "2gb"], container, "this container or service"),
            (&["--save", "1 1"], container, "Set 'maxmemory 805306368'"),
            (&["--save", "1 1", "--maxmemory", "500mb"], container, ""),
            (&["--raft", "yes"], unset, "has not set this machine's clock"),
        ];
        for (args, around, expected) in cases {
            let text = told(args, around);
            assert!(text.contains(expected), "{args:?}: {text}");
            assert_eq!(text.is_empty(), expected.is_empty(), "{args:?}: {text}");
        }
    }

    #[test]
    fn addresses_of_this_machine_are_not_remote() {
        for address in ["127.0.0.1", "-::1", "localhost"] {
            assert!(!is_remote(address), "{address}");
        }
        for address in ["*", "-::*", "10.0.0.1"] {
            assert!(is_remote(address), "{address}");
        }
    }
}
