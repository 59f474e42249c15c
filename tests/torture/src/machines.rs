//! The nodes of a run, and how conditions are imposed on their processes, disks, clocks and links.

use std::fs::{self, OpenOptions};
use std::io::{self, Write as _};
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::{Duration, Instant};

use holdfast_tests::client::{Client, Received};
use holdfast_tests::clock_rate::{self, Clock};
use holdfast_tests::cluster::{Cluster, Node, Place};
use holdfast_tests::netns::Net;
use holdfast_tests::random::Random;
use holdfast_tests::wait::{TIME_LIMIT, wait_until};
use holdfast_tests::wire::Reply;
use holdfast_tests::{firewall, skip, slow_disk, slow_names, wall_clock};

use super::conditions::{Conditions, Life, NodeFaults};
use super::faults::Needs;
use super::timeline::Timeline;

/// The logs of all earlier starts of a node, in its directory.
const EARLIER_LOGS: &str = "earlier-logs";
/// How long a node may take to load, while it runs and its disk works.
const START_LIMIT: Duration = TIME_LIMIT.saturating_mul(2);

/// What the run knows of a node beyond its faults.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Status {
    /// Since when it has been loading without hindrance; `None` once it answers.
    loads_since: Option<Instant>,
    /// Whether there is an older copy of its data.
    pub(super) has_copy: bool,
}

pub(super) struct Machines {
    /// Declared before `net`, so that the nodes end before their namespaces.
    pub(super) cluster: Cluster,
    /// Nodes that never start. Clients run with their links and their wall clocks.
    client_hosts: Vec<Node>,
    net: Option<Net>,
    /// The place of each host.
    pub(super) places: Vec<Place>,
    /// The kinds of fault that this machine allows.
    pub(super) allows: Vec<Needs>,
    /// The nodes' ids in the cluster.
    pub(super) ids: Vec<i64>,
    pub(super) status: Vec<Status>,
    pub(super) conditions: Conditions,
}

/// Sends a command. `None` if no reply comes within `wait`.
pub(super) fn ask(node: &Node, line: &str, wait: Duration) -> Option<Reply> {
    let mut client = Client::connect(node.addr()).ok()?;
    client.send(&line.split(' ').collect::<Vec<_>>()).ok()?;
    match client.receive(wait) {
        Received::Reply(reply) => Some(reply),
        Received::Nothing | Received::Closed => None,
    }
}

impl Machines {
    /// Prepares hosts for the `wanted` faults and for those of links, and lets `launch` start the
    /// servers. Reports the faults that this machine does not allow.
    pub(super) fn start(
        servers: usize,
        client_hosts: usize,
        wanted: &[Needs],
        launch: impl FnOnce(&[Place]) -> Cluster,
    ) -> Self {
        let hosts = servers + client_hosts;
        type Enable = fn(&mut Place);
        let options: [(Needs, Enable); 5] = [
            (Needs::UnsyncedWrites, |place| place.loses_unsynced_writes = true),
            (Needs::Disks, |place| place.slow_disk = true),
            (Needs::Names, |place| place.slow_names = true),
            (Needs::WallClocks, |place| place.own_wall_clock = true),
            (Needs::ClockRates, |place| place.own_clock_rates = true),
        ];
        let (mut place, mut allows) = (Place::default(), vec![Needs::Nothing]);
        for (needs, enable) in options {
            let mut alone = Place::default();
            enable(&mut alone);
            if wanted.contains(&needs) && alone.is_possible() {
                enable(&mut place);
                allows.push(needs);
            }
        }
        let net =
            Net::new(hosts).map_err(|why| skip::unsupported(&format!("faults of links: {why}")));
        let net = net.ok();
        allows.extend(net.as_ref().map(|_| Needs::Links));
        let places =
            net.as_ref().map_or_else(|| vec![place.clone(); hosts], |net| net.places(&place));
        let client_host = |place: &Place| {
            let place = Place {
                prefix: place.prefix.clone(),
                own_wall_clock: place.own_wall_clock,
                ..Place::default()
            };
            Node::unstarted(&place, &Vec::new())
        };
        Self {
            cluster: launch(&places[..servers]),
            client_hosts: places[servers..].iter().map(client_host).collect(),
            net,
            places,
            allows,
            ids: (1..=servers as i64).collect(),
            status: vec![Status::default(); servers],
            conditions: Conditions::healthy(hosts),
        }
    }

    /// The conditions without any fault.
    pub(super) fn healthy(&self) -> Conditions {
        Conditions::healthy(self.conditions.nodes.len())
    }

    /// A command that runs `program` on a host of clients.
    pub(super) fn client_command(&self, host: usize, program: &Path) -> Command {
        self.client_hosts[host].command(program)
    }

    /// Changes the conditions. Does not wait for nodes that start or end.
    pub(super) fn impose(&mut self, new: Conditions, random: &mut Random) {
        if let Some(net) = &mut self.net {
            net.set_links(|from, to| new.links[from][to]);
            for (at, filters) in new.filters.iter().enumerate() {
                if *filters != self.conditions.filters[at] {
                    firewall::set(net, at, filters).expect("setting a firewall");
                }
            }
        }
        let old = std::mem::replace(&mut self.conditions, new);
        for (at, old) in old.nodes.into_iter().enumerate() {
            let new = self.conditions.nodes[at];
            let host = self.cluster.nodes.iter().chain(&self.client_hosts).nth(at);
            impose_surroundings(host.expect("a host").dir(), old, new);
            if let Some(net) = self.net.as_ref().filter(|_| new.is_powerless && !old.is_powerless) {
                net.forget_connections(at);
            }
            if old.life != new.life {
                self.change_life(at, (old.life, new.life), random);
            }
        }
    }

    fn change_life(&mut self, at: usize, (old, new): (Life, Life), random: &mut Random) {
        if old >= Life::Terminated && new < Life::Terminated {
            self.cluster.nodes[at].kill();
            // A node that was wiped may have been killed before it has joined.
            let has_data = self.cluster.nodes[at].dir().join("raft").exists();
            if has_data && (!self.status[at].has_copy || random.below(3) == 0) {
                self.cluster.nodes[at].copy_data();
                self.status[at].has_copy = true;
            }
            self.restart(at);
        }
        let node = &mut self.cluster.nodes[at];
        if old == Life::Paused && new != Life::Killed {
            node.signal("CONT");
        }
        match new {
            Life::Paused => node.signal("STOP"),
            Life::Terminated if old != Life::Killed => node.signal("TERM"),
            Life::Killed => node.kill(),
            Life::Running | Life::Terminated => {}
        }
    }

    /// Kills a node if it runs, and starts it without waiting for it.
    pub(super) fn restart(&mut self, at: usize) {
        let node = &mut self.cluster.nodes[at];
        node.kill();
        let logs = OpenOptions::new().create(true).append(true).open(node.dir().join(EARLIER_LOGS));
        let ended = format!("{}---- started again as node {}\n", node.log(), self.ids[at]);
        logs.and_then(|mut logs| logs.write_all(ended.as_bytes())).expect("keeping the node's log");
        node.spawn();
        self.status[at].loads_since = Some(Instant::now());
    }

    /// Notes which nodes have loaded. A node that has ended by itself or does not load is a failure.
    pub(super) fn watch(&mut self, timeline: &Timeline) {
        for at in 0..self.ids.len() {
            let (faults, id) = (self.conditions.nodes[at], self.ids[at]);
            let node = &mut self.cluster.nodes[at];
            if faults.life == Life::Running && !node.is_alive() {
                let last = node.log().lines().last().unwrap_or_default().to_owned();
                timeline.fail(&format!("node {id} has ended by itself: {last}"));
                self.restart(at);
            } else if let Some(since) = &mut self.status[at].loads_since {
                if !faults.works() {
                    *since = Instant::now();
                } else if ask(node, "PING", Duration::from_millis(100))
                    .is_some_and(|reply| !reply.is_any_error())
                {
                    self.status[at].loads_since = None;
                } else if since.elapsed() > START_LIMIT {
                    timeline.fail(&format!("node {id} has not loaded within {START_LIMIT:?}"));
                    self.restart(at);
                }
            }
        }
    }

    /// The nodes that run, have loaded, and whose disks work.
    pub(super) fn working(&self) -> Vec<usize> {
        let works = |at: &usize| {
            self.conditions.nodes[*at].works() && self.status[*at].loads_since.is_none()
        };
        (0..self.ids.len()).filter(works).collect()
    }

    /// Waits for the nodes that are starting.
    pub(super) fn wait_loaded(&mut self, timeline: &Timeline) {
        let failures = timeline.failures().len();
        wait_until("the nodes have loaded", || {
            self.watch(timeline);
            assert!(
                timeline.failures().len() == failures,
                "the run cannot go on without that node"
            );
            self.status.iter().all(|status| status.loads_since.is_none())
        });
    }

    /// If the run has failed, saves its timeline and the logs, and returns their directory.
    pub(super) fn save_evidence(&self, seed: u64, timeline: &Timeline) -> Option<PathBuf> {
        if timeline.failures().is_empty() {
            return None;
        }
        let name = format!("holdfast-torture-{}-seed-{seed}", std::process::id());
        let dir = std::env::temp_dir().join(name);
        timeline.catch(|| self.save_logs(&dir, timeline).expect("saving the logs"))?;
        Some(dir)
    }

    /// Each node's log is named by the last number of its address.
    fn save_logs(&self, dir: &Path, timeline: &Timeline) -> io::Result<()> {
        fs::create_dir_all(dir)?;
        fs::write(dir.join("timeline.txt"), timeline.text())?;
        self.cluster.nodes.iter().enumerate().try_for_each(|(at, node)| {
            fs::write(dir.join(format!("host-{}.log", at + 1)), whole_log(node))
        })
    }
}

/// What a node has logged in all its starts.
pub(super) fn whole_log(node: &Node) -> String {
    fs::read_to_string(node.dir().join(EARLIER_LOGS)).unwrap_or_default() + &node.log()
}

fn impose_surroundings(dir: &Path, old: NodeFaults, new: NodeFaults) {
    if (old.is_stalled, old.sync_ms) != (new.is_stalled, new.sync_ms) {
        match new.is_stalled {
            true => slow_disk::stall(dir),
            false => slow_disk::set_delay(dir, new.sync_ms),
        }
    }
    match (old.is_frozen, new.is_frozen) {
        (false, true) => slow_disk::freeze(dir),
        (true, false) => slow_disk::thaw(dir),
        _ => {}
    }
    if old.look_up_ms != new.look_up_ms {
        slow_names::set_delay(dir, new.look_up_ms);
    }
    if old.wall_offset_s != new.wall_offset_s {
        wall_clock::set(dir, new.wall_offset_s);
    }
    if old.wall_ppm != new.wall_ppm {
        clock_rate::set(dir, Clock::Wall, new.wall_ppm);
    }
    if old.monotonic_ppm != new.monotonic_ppm {
        clock_rate::set(dir, Clock::Monotonic, new.monotonic_ppm);
    }
}
