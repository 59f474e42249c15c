//! Servers and two clients' hosts, each in a network namespace, with delayed links and syncs.

use std::path::Path;
use std::process::Command;

use holdfast_tests::cluster::{Cluster, Node, Place};
use holdfast_tests::netns::{Link, Net};
use holdfast_tests::slow_disk;
use holdfast_tests::wait::wait_until;

use crate::Plan;
use crate::clock::Draw;
use crate::host::{Keeping, Servers};

/// A client's host. These come first among the namespaces.
#[derive(Clone, Copy)]
pub(super) enum Client {
    Holder,
    Successor,
}

const CLIENTS: usize = 2;
/// A net has nine namespaces at most.
const SERVERS_MAX: usize = 7;
/// What a network disk adds to a sync.
const SYNC_DELAY_MS: u64 = 1;

pub(super) struct Zones {
    pub(super) plan: Plan,
    /// Declared before `net`, so that they end before their namespaces.
    servers: Cluster,
    net: Net,
}

impl Zones {
    /// # Errors
    /// Why this machine cannot do it.
    pub(super) fn start(plan: &Plan, draw: &mut Draw) -> Result<Self, String> {
        let net = Net::new(CLIENTS + plan.nodes.min(SERVERS_MAX))?;
        let places = &net.places(&Place { slow_disk: true, ..Place::default() })[CLIENTS..];
        let independent = |place| {
            Node::at(place, &[&["--raft", "no"], Keeping::of(plan.servers, draw).args()].concat())
        };
        let servers = match plan.servers {
            Servers::Raft => Cluster::at(places, &[]),
            _ => Cluster { nodes: places.iter().map(independent).collect() },
        };
        servers.nodes.iter().for_each(|node| slow_disk::set_delay(node.dir(), SYNC_DELAY_MS));
        let mut zones = Self { plan: plan.clone(), servers, net };
        zones.heal();
        Ok(zones)
    }

    fn link(&self) -> Link {
        Link { delay_ms: self.plan.delay_ms, ..Link::UP }
    }

    /// Restores all links and servers.
    pub(super) fn heal(&mut self) {
        let link = self.link();
        self.net.set_links(|_, _| link);
        self.servers.start_all();
        self.servers.nodes.iter().for_each(|node| node.signal("CONT"));
        if self.plan.servers == Servers::Raft {
            return self.servers.catch_up();
        }
        // No job runs between two rounds, and the next one needs every server.
        for node in &self.servers.nodes {
            wait_until("the quarantine is ended", || {
                let mut client = node.client();
                client.line("FLUSHALL").is_ok()
                    && client.line("CONFIG SET lock-quarantine no").is_ok()
            });
        }
    }

    pub(super) fn cut_off(&mut self, client: Client) {
        let (link, host) = (self.link(), client as usize);
        self.net.set_links(|from, to| if from == host || to == host { Link::CUT } else { link });
    }

    /// The leader, or the first independent server, and another. `None` if no majority would remain.
    pub(super) fn victim_and_survivor(&mut self) -> Option<(&Node, &Node)> {
        let victim = if self.plan.servers == Servers::Raft { self.servers.leader() } else { 0 };
        let nodes = &self.servers.nodes;
        (nodes.len() > 2).then(|| (&nodes[victim], &nodes[(victim + 1) % nodes.len()]))
    }

    /// A command that runs `program` on a client's host.
    pub(super) fn command(&self, client: Client, program: &Path) -> Command {
        let prefix = self.net.prefix(client as usize);
        let mut command = Command::new(&prefix[0]);
        command.args(&prefix[1..]).arg(program);
        command
    }

    /// The options that name the servers.
    pub(super) fn node_args(&self) -> Vec<String> {
        let url = |node: &Node| format!("--nodes=redis://{}", node.addr());
        let cluster = (self.plan.servers == Servers::Raft).then(|| "--cluster".to_owned());
        self.servers.nodes.iter().map(url).chain(cluster).collect()
    }
}
