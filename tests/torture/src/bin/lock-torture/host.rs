//! A server of the rig: independent or a cluster member, how it stores its locks, and the options
//! that its operator sets for the next start.

use std::fs;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use clap::ValueEnum;
use holdfast_tests::client::Client;
use holdfast_tests::cluster::{Cluster, Node};
use holdfast_tests::preload::{Environment, together};
use holdfast_tests::server::{Kind, Server};
use holdfast_tests::{lossy_disk, slow_disk, wall_clock};

use crate::clock::Draw;

/// Which servers a run uses.
#[derive(ValueEnum, Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Servers {
    /// Independent servers, each with a random kind of storage: memory, or a journal synced every
    /// second or always.
    Mixed,
    /// Independent servers without a journal.
    Memory,
    /// Independent servers whose journal is synced every second.
    Everysec,
    /// Independent servers whose journal is synced before each reply.
    Always,
    /// The members of one Raft cluster.
    Raft,
}

/// How a server stores its data.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Keeping {
    /// In memory: a crash loses all locks, and the next start begins with a quarantine.
    Memory,
    /// In a journal that is synced every second.
    EverySecond,
    /// In a journal that is synced before each reply.
    Always,
    /// In the log of a cluster.
    Raft,
}

impl Keeping {
    /// Picks the storage of one server.
    pub(crate) fn of(servers: Servers, draw: &mut Draw) -> Self {
        const WAYS: [Keeping; 3] = [Keeping::Memory, Keeping::EverySecond, Keeping::Always];
        match servers {
            Servers::Mixed => WAYS[draw.below(WAYS.len() as u64) as usize],
            Servers::Memory => Self::Memory,
            Servers::Everysec => Self::EverySecond,
            Servers::Always => Self::Always,
            Servers::Raft => Self::Raft,
        }
    }

    pub(crate) const fn args(self) -> &'static [&'static str] {
        match self {
            Self::Memory | Self::Raft => &[],
            Self::EverySecond => &["--appendonly", "yes", "--appendfsync", "everysec"],
            Self::Always => &["--appendonly", "yes", "--appendfsync", "always"],
        }
    }

    /// Whether it has a journal, of which a power failure may remove the unsynced part.
    pub(crate) const fn is_journal(self) -> bool {
        matches!(self, Self::EverySecond | Self::Always)
    }
}

enum Process {
    Alone(Server),
    Member(Node),
}

/// A server and the settings of its operator.
pub(crate) struct Host {
    process: Process,
    pub(crate) keeping: Keeping,
    /// Directory of the files that control the preloaded libraries; `None` without them.
    control: Option<PathBuf>,
    /// Whether to start without a quarantine, for the mutant `no-quarantine`.
    no_quarantine: bool,
    /// The operator starts the server with a quarantine until this time.
    quarantine_until: Option<Instant>,
    /// The operator has set the server to grant only tokens above this one.
    token_floor: Option<u64>,
}

/// Returns an environment in which files in `dir` control the server's disk and clock.
pub(crate) fn disturbed(dir: &Path) -> Result<Environment, String> {
    fs::create_dir_all(dir).map_err(|error| error.to_string())?;
    Ok(together([
        slow_disk::environment(dir)?,
        lossy_disk::environment(dir)?,
        wall_clock::environment(dir)?,
    ]))
}

impl Host {
    /// Starts an independent server.
    pub(crate) fn alone(
        keeping: Keeping,
        control: Option<(PathBuf, Environment)>,
        no_quarantine: bool,
    ) -> Self {
        let (control, environment) = control.unzip();
        let mut args = keeping.args().to_vec();
        args.extend(no_quarantine.then_some(["--lock-quarantine", "no"]).iter().flatten());
        let server = Server::start_in(Kind::Ours, &args, &environment.unwrap_or_default());
        Self::new(Process::Alone(server), keeping, control, no_quarantine)
    }

    /// Starts the members of a new cluster.
    pub(crate) fn members(controls: Vec<Option<(PathBuf, Environment)>>) -> Vec<Self> {
        let (controls, environments): (Vec<_>, Vec<_>) =
            controls.into_iter().map(Option::unzip).unzip();
        let nodes = environments
            .into_iter()
            .map(|environment| Node::within(&environment.unwrap_or_default(), &[]));
        let nodes = Cluster::form(nodes).nodes.into_iter().zip(controls);
        nodes
            .map(|(node, control)| Self::new(Process::Member(node), Keeping::Raft, control, false))
            .collect()
    }

    fn new(
        process: Process,
        keeping: Keeping,
        control: Option<PathBuf>,
        no_quarantine: bool,
    ) -> Self {
        let (quarantine_until, token_floor) = (None, None);
        Self { process, keeping, control, no_quarantine, quarantine_until, token_floor }
    }

    /// The address for clients.
    pub(crate) fn addr(&self) -> SocketAddr {
        match &self.process {
            Process::Alone(server) => server.addr(),
            Process::Member(node) => node.addr(),
        }
    }

    /// Connects directly, not through a link.
    pub(crate) fn client(&self) -> Result<Client, String> {
        Client::connect(self.addr()).map_err(|error| format!("{}: {error}", self.addr()))
    }

    /// Returns a field of INFO as a number.
    pub(crate) fn info(&self, section: &str, field: &str) -> Result<i64, String> {
        let text = self.client()?.cmd(&["INFO", section]).text();
        let line = text.lines().find_map(|line| line.strip_prefix(field)?.strip_prefix(':'));
        line.and_then(|number| number.trim().parse().ok())
            .ok_or_else(|| format!("no {field}: {text}"))
    }

    /// Sends a signal to its process.
    pub(crate) fn signal(&self, name: &str) {
        match &self.process {
            Process::Alone(server) => server.signal(name),
            Process::Member(node) => node.signal(name),
        }
    }

    /// Kills its process, as a crash would.
    pub(crate) fn crash(&mut self) {
        match &mut self.process {
            Process::Alone(server) => server.crash(),
            Process::Member(node) => node.kill(),
        }
    }

    /// Simulates a power failure: kills the server, removes part of the unsynced data and restarts
    /// it. Checks that it is in quarantine if it must be. Returns the number of lost bytes.
    pub(crate) fn cut_power(&mut self, draw: &mut Draw) -> Result<u64, String> {
        let held = self.info("locks", "locks_held")?;
        self.crash();
        let lost = match (&self.process, &self.control) {
            (Process::Alone(server), Some(control)) => {
                let mut up_to = |most: u64| draw.between(0, most);
                lossy_disk::lose_unsynced(control, server.dir(), &mut up_to)
                    .map_err(|error| error.to_string())?
            }
            _ => 0,
        };
        self.start_again()?;
        let left_ms = self.info("locks", "locks_quarantine_left_ms")?;
        let told = self.quarantine_until.is_some_and(|until| Instant::now() < until);
        match self.keeping {
            Keeping::EverySecond if held > 0 && left_ms == 0 => Err(format!(
                "{held} lock(s) were held, the journal lost its end ({lost} bytes), no quarantine"
            )),
            Keeping::Always if lost == 0 && !told && left_ms > 0 => {
                Err(format!("a quarantine of {left_ms} ms, though all was synced"))
            }
            _ => Ok(lost),
        }
    }

    /// Deletes all files of a crashed server, as the loss of its disk would. The operator knows of
    /// the loss, so the server starts with a quarantine and with tokens above `token_floor`.
    pub(crate) fn lose_disk(&mut self, quarantine: Duration, token_floor: Option<u64>) {
        let Process::Alone(server) = &self.process else { return };
        for entry in fs::read_dir(server.dir()).into_iter().flatten().flatten() {
            let path = entry.path();
            let _ = match path.is_dir() {
                true => fs::remove_dir_all(&path),
                false => fs::remove_file(&path),
            };
        }
        self.quarantine_until = Some(Instant::now() + quarantine);
        self.token_floor = token_floor.or(self.token_floor);
    }

    /// Starts the server again after a crash, with the options that its operator would use.
    pub(crate) fn start_again(&mut self) -> Result<(), String> {
        let server = match &mut self.process {
            Process::Alone(server) => server,
            Process::Member(node) => {
                node.start();
                return Ok(());
            }
        };
        let left =
            self.quarantine_until.map(|until| until.saturating_duration_since(Instant::now()));
        let quarantine = match (self.no_quarantine, left) {
            (true, _) => Some("no".to_owned()),
            // 1 ms more, in case a clock runs slightly fast.
            (false, Some(left)) if !left.is_zero() => Some((left.as_millis() + 1).to_string()),
            _ => None,
        };
        let floor = self.token_floor.map(|floor| floor.to_string());
        let mut args = self.keeping.args().to_vec();
        if let Some(quarantine) = &quarantine {
            args.extend(["--lock-quarantine", quarantine]);
        }
        if let Some(floor) = &floor {
            args.extend(["--lock-token-floor", floor]);
        }
        server.start_again(&args)
    }

    /// Sets its wall clock `seconds` ahead of the machine's.
    pub(crate) fn set_wall_clock(&self, seconds: i64) {
        if let Some(control) = &self.control {
            wall_clock::set(control, seconds);
        }
    }

    /// Makes each of its syncs `ms` milliseconds slower.
    pub(crate) fn set_delay(&self, ms: u64) {
        if let Some(control) = &self.control {
            slow_disk::set_delay(control, ms);
        }
    }
}
