//! A cluster on simulated machines, whose links, disks, names and clocks a test controls.

use std::net::SocketAddr;
use std::time::Duration;

use crate::cluster::{Cluster, Node, Place};
use crate::groups::Group;
use crate::netns::Net;
use crate::progress::{keys_in, time_to_serve};
use crate::skip;

/// How long a cluster may take to serve while a fault lasts. Many times what it needs, because CI
/// machines stall.
const SERVE_LIMIT: Duration = Duration::from_secs(20);

/// A cluster with default settings.
pub struct Rig {
    /// Its nodes. Declared before `net`, so that they end before their namespaces.
    pub cluster: Cluster,
    net: Option<Net>,
    /// Its groups, as they were at the start.
    pub groups: Vec<Group>,
    /// A key of each group.
    pub keys: Vec<String>,
}

impl Rig {
    /// Forms a cluster whose nodes all run at `place`. `None`, reported loudly, if this machine does
    /// not allow it.
    ///
    /// # Panics
    /// When the cluster cannot be formed.
    #[must_use]
    pub fn on_loopback(nodes: usize, groups: usize, place: &Place) -> Option<Self> {
        place.is_possible().then(|| Self::form(&vec![place.clone(); nodes], groups, None))
    }

    /// Like [`Rig::on_loopback`], with a network namespace for each node.
    ///
    /// # Panics
    /// When the cluster cannot be formed.
    #[must_use]
    pub fn in_namespaces(nodes: usize, groups: usize, place: &Place) -> Option<Self> {
        if !place.is_possible() {
            return None;
        }
        let net =
            Net::new(nodes).map_err(|why| skip::unsupported(&format!("faults of links: {why}")));
        net.ok().map(|net| Self::form(&net.places(place), groups, Some(net)))
    }

    fn form(places: &[Place], groups: usize, net: Option<Net>) -> Self {
        let mut cluster = Cluster::with_groups(places, groups, &[]);
        let groups = if groups > 1 { cluster.rebalance() } else { cluster.groups() };
        Self { cluster, net, keys: keys_in(&groups), groups }
    }

    /// The links between its nodes; `None` on loopback.
    pub fn net(&mut self) -> Option<&mut Net> {
        self.net.as_mut()
    }

    /// The addresses for clients.
    #[must_use]
    pub fn addrs(&self) -> Vec<SocketAddr> {
        self.cluster.nodes.iter().map(Node::addr).collect()
    }

    /// Waits until a node has served a write and a read in each group. Returns how long that took.
    ///
    /// # Panics
    /// When it does not.
    #[track_caller]
    pub fn wait_served(&self, node: usize) -> Duration {
        match time_to_serve(self.cluster.nodes[node].addr(), &self.keys, SERVE_LIMIT) {
            Ok(time) => time,
            Err(why) => panic!("through node {} of {} groups: {why}", node + 1, self.groups.len()),
        }
    }
}
