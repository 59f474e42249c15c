//! Judges the deadlines and tokens of the library's clients.
//!
//! I1: a lock has one holder at a time, by the holders' own deadlines. I2: tokens are unique, and in
//! the order of the grants. I3: a register that checks tokens loses no acknowledged write. I6: no lock
//! outlives its TTL. I7: each lock is taken soon after a fault. I8: a repeated request has one effect.
//! I9 is in [`late`](super::late).

use std::path::Path;
use std::thread::sleep;
use std::time::Duration;

use holdfast_tests::process::Process;
use holdfast_tests::random::Random;

use super::servers::{self, CLIENT_HOSTS, Settings, Storage, node_args};
use super::store::Store;
use super::{Options, schedule, staged};
use crate::conditions::{Conditions, Life};
use crate::faults::Needs;
use crate::machines::Machines;
use crate::timeline::Timeline;

/// What the faults of a run act on.
pub(super) struct Leases<'a> {
    pub(super) options: &'a Options,
    pub(super) timeline: &'a Timeline,
    pub(super) machines: &'a mut Machines,
    pub(super) settings: Vec<Settings>,
    pub(super) store: &'a Store,
    socket: &'a Path,
    pub(super) random: Random,
    /// The clients that take locks all the time.
    pub(super) clients: Vec<Process>,
}

/// Returns the machines, for their logs.
pub(super) fn run(options: &Options, mut random: Random, timeline: &Timeline) -> Machines {
    let mut wanted = vec![Needs::Disks, Needs::WallClocks];
    wanted.extend((options.servers != Storage::Raft).then_some(Needs::UnsyncedWrites));
    let (mut machines, settings) = servers::start(options, &wanted, &mut random);
    for (settings, id) in settings.iter().zip(&machines.ids) {
        timeline.note(&format!("node {id}: {:?}", settings.storage));
    }
    let scratch = Process::new("store");
    let socket = &scratch.dir().join("socket");
    let store = &Store::start(socket, options.mutant);
    timeline.catch(|| {
        let machines = &mut machines;
        let mut run = Leases {
            options,
            timeline,
            machines,
            settings,
            store,
            socket,
            random,
            clients: Vec::new(),
        };
        staged::run(&mut run);
        if options.mutant.is_none() {
            schedule::run(&mut run);
        }
        run.check_expiry();
    });
    store.check(timeline);
    machines
}

impl Leases<'_> {
    /// Starts a client of these locks. Clients take turns with the hosts by their `number`. With
    /// `once_ms` it holds a lock once, for so long.
    pub(super) fn start_client(
        &mut self,
        number: usize,
        resources: &[&str],
        once_ms: Option<u64>,
    ) -> Process {
        let program = std::env::current_exe().expect("the path of this program");
        let mut command = self.machines.client_command(number % CLIENT_HOSTS, &program);
        command.args(["locks", "worker", "--store"]).arg(self.socket);
        command.args(node_args(self.options, self.machines));
        command.arg(format!("--ttl-ms={}", self.options.ttl_ms));
        command.arg(format!("--seed={}", self.random.below(u64::MAX)));
        command.args(once_ms.map(|ms| format!("--once-ms={ms}"))).args(resources);
        let mut client = Process::new(&format!("client {number}"));
        client.spawn(&mut command);
        client
    }

    /// Replaces the faults in force, and waits for the servers that start again.
    pub(super) fn impose(&mut self, inflict: impl FnOnce(&mut Conditions, &mut Random)) {
        for (settings, node) in self.settings.iter().zip(&mut self.machines.cluster.nodes) {
            settings.apply(node);
        }
        let mut conditions = self.machines.healthy();
        inflict(&mut conditions, &mut self.random);
        self.machines.impose(conditions, &mut self.random);
        self.machines.wait_loaded(self.timeline);
    }

    pub(super) fn heal(&mut self) {
        self.impose(|_, _| {});
    }

    pub(super) fn kill(&mut self, nodes: &[usize]) {
        self.impose(|all, _| nodes.iter().for_each(|at| all.nodes[*at].life = Life::Killed));
    }

    /// Restarts servers with their wall clocks set ahead.
    pub(super) fn restart_ahead(&mut self, nodes: &[usize], seconds: i64) {
        self.kill(nodes);
        self.impose(|all, _| nodes.iter().for_each(|at| all.nodes[*at].wall_offset_s = seconds));
    }

    /// Kills independent servers and deletes their files.
    pub(super) fn lose_disks(&mut self, nodes: &[usize]) {
        self.kill(nodes);
        let ttl = Duration::from_millis(self.options.ttl_ms);
        for at in nodes {
            self.settings[*at].lose_disk(
                &self.machines.cluster.nodes[*at],
                ttl,
                self.store.token_max(),
            );
        }
    }

    pub(super) fn cut_connections(&self, node: usize) {
        let killed =
            self.machines.cluster.nodes[node].client().line("CLIENT KILL TYPE normal NODE MYSELF");
        assert!(!killed.is_any_error(), "{killed:?}");
    }

    fn check_expiry(&mut self) {
        self.clients.clear();
        // Their kernels would still retransmit the requests that a fault has delayed, and a server
        // would still grant locks to waiters whose end it has not heard of.
        let servers = usize::from(self.options.nodes);
        self.impose(|all, _| all.cut(|from, _| from >= servers));
        (0..servers).for_each(|node| self.cut_connections(node));
        // Time for the requests that are running.
        sleep(Duration::from_millis(500));
        sleep(Duration::from_millis(self.options.ttl_ms + self.options.ttl_ms / 20 + 1000));
        for node in &self.machines.cluster.nodes {
            let left = node.client().line("LOCK.LIST 0 COUNT 1000");
            let keys = node.client().line("DBSIZE").int();
            assert!(
                keys == 0,
                "I6: a second after every TTL, {} has {keys} keys: {left:?}",
                node.addr()
            );
        }
    }
}
