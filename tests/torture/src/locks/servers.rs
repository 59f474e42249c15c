//! The servers of the lock workload, and what their operator does after the loss of a disk.

use std::fs;
use std::time::{Duration, Instant};

use clap::ValueEnum;
use holdfast_tests::cluster::{Cluster, Node, Place};
use holdfast_tests::random::Random;

use super::{Mutant, Options};
use crate::faults::Needs;
use crate::machines::Machines;

/// Clients run on two hosts, so that some reach a server that the others do not.
pub(super) const CLIENT_HOSTS: usize = 2;
/// The `dir` of an independent server, apart from its log and the files that control its faults.
const DATA: &str = "data";

/// How servers store their locks.
#[derive(ValueEnum, Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Storage {
    /// Independent servers, each of one of the next three kinds
    Mixed,
    /// Independent servers without a journal
    Memory,
    /// Independent servers whose journal is synced every second
    Everysec,
    /// Independent servers whose journal is synced before each reply
    Always,
    /// The members of one Raft cluster
    Raft,
}

/// The directives of one independent server.
#[derive(Debug)]
pub(super) struct Settings {
    pub(super) storage: Storage,
    mutant: Option<Mutant>,
    quarantine_until: Instant,
    token_floor: Option<u64>,
}

impl Settings {
    fn new(options: &Options, random: &mut Random) -> Self {
        const MIXED: [Storage; 3] = [Storage::Memory, Storage::Everysec, Storage::Always];
        let storage = match (options.mutant, options.servers) {
            // These mutants need servers that lose everything in a crash.
            (Some(Mutant::NoQuarantine | Mutant::VolatileCounter), _) => Storage::Memory,
            (_, Storage::Mixed) => MIXED[random.index(MIXED.len())],
            (_, storage) => storage,
        };
        Self {
            storage,
            mutant: options.mutant,
            quarantine_until: Instant::now(),
            token_floor: None,
        }
    }

    /// Prepares the next start of the server.
    pub(super) fn apply(&self, node: &mut Node) {
        let dir = node.dir().join(DATA).display().to_string();
        fs::create_dir_all(&dir).expect("a directory for the server");
        let mut args = vec!["--raft", "no", "--dir", &dir];
        match self.storage {
            Storage::Everysec => args.extend(["--appendonly", "yes", "--appendfsync", "everysec"]),
            Storage::Always => args.extend(["--appendonly", "yes", "--appendfsync", "always"]),
            _ => {}
        }
        let left = self.quarantine_until.saturating_duration_since(Instant::now());
        let left_ms = left.as_micros().div_ceil(1000).to_string();
        if self.mutant == Some(Mutant::NoQuarantine) {
            args.extend(["--lock-quarantine", "no"]);
        } else if !left.is_zero() {
            args.extend(["--lock-quarantine", &left_ms]);
        }
        let floor = self.token_floor.map(|floor| floor.to_string());
        args.extend(floor.iter().flat_map(|floor| ["--lock-token-floor", floor]));
        node.set_args(&args);
    }

    /// Deletes the files of a dead server. Its operator then sets a quarantine that outlasts every
    /// lock, and a floor above the tokens of all clients.
    pub(super) fn lose_disk(&mut self, node: &Node, ttl: Duration, token_max: u64) {
        /// More than were granted but not seen by a client. A server reserves a million at each start.
        const UNSEEN_TOKENS_MAX: u64 = 1 << 23;
        fs::remove_dir_all(node.dir().join(DATA)).expect("deleting the server's data");
        self.quarantine_until = Instant::now() + ttl + ttl / 10;
        if self.mutant != Some(Mutant::VolatileCounter) {
            self.token_floor = Some(token_max + UNSEEN_TOKENS_MAX);
        }
    }

    /// Lets the server grant at once after the loss of its disk, as it does if no operator is there.
    pub(super) fn skip_quarantine(&mut self) {
        self.quarantine_until = Instant::now();
    }
}

/// Starts the servers. Members of a cluster have no [`Settings`].
pub(super) fn start(
    options: &Options,
    wanted: &[Needs],
    random: &mut Random,
) -> (Machines, Vec<Settings>) {
    let mut all = Vec::new();
    let independent = |place: &Place| {
        let settings = Settings::new(options, random);
        let mut node = Node::unstarted(place, &Vec::new());
        settings.apply(&mut node);
        node.start();
        all.push(settings);
        node
    };
    let machines = Machines::start(options.nodes.into(), CLIENT_HOSTS, wanted, |places| {
        match options.servers {
            Storage::Raft => Cluster::at(places, &[]),
            _ => Cluster { nodes: places.iter().map(independent).collect() },
        }
    });
    (machines, all)
}

/// The options that name the servers to `holdfast-lock` and to the clients of this program.
pub(super) fn node_args(options: &Options, machines: &Machines) -> Vec<String> {
    let url = |node: &Node| format!("--nodes=redis://{}", node.addr());
    let cluster = (options.servers == Storage::Raft).then(|| "--cluster".to_owned());
    machines.cluster.nodes.iter().map(url).chain(cluster).collect()
}
