//! Inflicts faults on a cluster, one at a time.

use std::time::Duration;

use super::Random;
use crate::cluster::Cluster;
use crate::netns::{Link, Net};
use crate::slow_disk::set_delay;
use crate::wait::{TIME_LIMIT, is_true_within};

/// The faults that are possible on this cluster.
pub(super) struct Faults {
    /// The links between its nodes, if they can be cut.
    pub(super) net: Option<Cuts>,
    /// Whether its disks can be slowed down.
    pub(super) set_delay: bool,
}

/// The ways to cut links.
const PARTITIONS: &[(&str, Cut)] = &[
    ("the leader alone", leader_alone),
    ("any node alone", node_alone),
    ("one way: the leader is not heard", leader_unheard),
    ("one way: any node is not heard", node_unheard),
    ("two halves", halves),
    ("two halves and a bridge", bridged),
];

type Cut = fn(&mut Cluster, &Cuts, &mut Random);

impl Faults {
    /// Inflicts one fault and heals it, but leaves killed nodes dead until the next call. Returns
    /// its name.
    pub(super) fn disturb(&self, cluster: &mut Cluster, random: &mut Random) -> &'static str {
        let count = cluster.nodes.len();
        if let Some(dead) = (0..count).find(|place| !cluster.nodes[*place].is_alive()) {
            cluster.nodes[dead].start();
            return "restart";
        }
        let place = below(random, count);
        match random.below(12) {
            0 => {
                cluster.nodes[place].kill();
                "kill -9 of any node"
            }
            1 => {
                let leader = cluster.leader();
                cluster.nodes[leader].kill();
                "kill -9 of the leader"
            }
            2 => {
                let leader = cluster.leader();
                pause(cluster, leader, random);
                "SIGSTOP of the leader"
            }
            3 => {
                pause(cluster, place, random);
                "SIGSTOP of any node"
            }
            4 => {
                cluster.nodes[place].stop();
                "SIGTERM"
            }
            5 if self.set_delay => {
                set_delay(cluster.nodes[place].dir(), 20 + random.below(400));
                sleep(random, 300, 1_500);
                set_delay(cluster.nodes[place].dir(), 0);
                "slow disk"
            }
            6 if self.set_delay => {
                let leader = cluster.leader();
                set_delay(cluster.nodes[leader].dir(), 20 + random.below(400));
                sleep(random, 300, 1_500);
                set_delay(cluster.nodes[leader].dir(), 0);
                "slow disk of the leader"
            }
            7..=10 if self.net.is_some() => self.partition(cluster, random),
            _ => {
                let _ = cluster.client().line("RAFT.TRANSFER_LEADER");
                "leadership moved"
            }
        }
    }
}

impl Faults {
    /// Removes a node, and lets it join again with an empty disk. A fault meets each of the two.
    pub(super) fn replace(&self, cluster: &mut Cluster, random: &mut Random) -> &'static str {
        cluster.start_all();
        let count = cluster.nodes.len();
        let place = below(random, count);
        let other = (place + 1 + below(random, count - 1)) % count;
        let mut insist = |cluster: &mut Cluster, at: usize, line: &str, if_done: &str| {
            let mut first = cluster.nodes[at].client();
            let _ = first.send(&line.split(' ').collect::<Vec<_>>());
            sleep(random, 0, 150);
            let victim = below(random, count);
            match &self.net {
                Some(net) if random.below(2) == 0 => {
                    isolate(cluster, net, victim);
                    sleep(random, 300, 2_000);
                    net.heal();
                }
                _ => {
                    cluster.nodes[victim].kill();
                    cluster.nodes[victim].start();
                }
            }
            let mut last = String::new();
            let is_done = is_true_within(6 * TIME_LIMIT, || {
                sleep(random, 100, 300);
                last = cluster.nodes[at].operate(line).text();
                last.starts_with("OK") || last.contains(if_done)
            });
            assert!(is_done, "{line}: {last}");
        };
        let id = cluster.nodes[place].id();
        insist(
            cluster,
            other,
            &format!("RAFT.NODE REMOVE {id}"),
            &format!("there is no node {id}"),
        );
        let node = &mut cluster.nodes[place];
        node.kill();
        std::fs::remove_dir_all(node.dir().join("raft")).expect("removing its files");
        node.start();
        let join = format!("RAFT.CLUSTER JOIN {}", cluster.nodes[other].addr());
        insist(cluster, place, &join, "belongs to a cluster already");
        let _ = cluster.nodes[other].operate("RAFT.CLUSTER REBALANCE");
        "node removed and joined"
    }

    fn partition(&self, cluster: &mut Cluster, random: &mut Random) -> &'static str {
        let (name, cut) = PARTITIONS[below(random, PARTITIONS.len())];
        if let Some(net) = &self.net {
            cut(cluster, net, random);
            sleep(random, 300, 2_000);
            net.heal();
        }
        name
    }
}

/// Begins to split or move a group, and does not wait for the end. Returns which it was.
pub(super) fn regroup(
    cluster: &mut Cluster,
    random: &mut Random,
    groups_max: usize,
) -> &'static str {
    let nodes = cluster.alive();
    let (node, to) = (nodes[below(random, nodes.len())], nodes[below(random, nodes.len())].id());
    let groups = node.groups();
    let Some(group) = groups.get(below(random, groups.len().max(1))) else { return "no map yet" };
    let (id, from) = (group.id, group.voters[below(random, group.voters.len())]);
    let (name, line) = if groups.len() < groups_max && random.below(3) == 0 {
        ("split", format!("RAFT.GROUP SPLIT {id}"))
    } else if group.voters.contains(&to) {
        ("transfer", format!("RAFT.GROUP TRANSFER {id} {to}"))
    } else {
        ("move", format!("RAFT.GROUP MOVE {id} FROM {from} TO {to}"))
    };
    let mut client = node.client();
    let _ = client.send(&line.split(' ').collect::<Vec<_>>());
    let _ = client.receive(Duration::from_millis(5 + random.below(100)));
    name
}

fn below(random: &mut Random, bound: usize) -> usize {
    random.below(bound as u64) as usize
}

fn sleep(random: &mut Random, least_ms: u64, most_ms: u64) {
    std::thread::sleep(Duration::from_millis(least_ms + random.below(most_ms - least_ms)));
}

fn pause(cluster: &Cluster, place: usize, random: &mut Random) {
    cluster.nodes[place].signal("STOP");
    sleep(random, 100, 1_300);
    cluster.nodes[place].signal("CONT");
}

fn isolate(cluster: &Cluster, net: &Cuts, place: usize) {
    for other in (0..cluster.nodes.len()).filter(|other| *other != place) {
        net.cut(place, other);
        net.cut(other, place);
    }
}

fn silence(cluster: &Cluster, net: &Cuts, place: usize) {
    for other in (0..cluster.nodes.len()).filter(|other| *other != place) {
        net.cut(place, other);
    }
}

fn leader_alone(cluster: &mut Cluster, net: &Cuts, _: &mut Random) {
    let leader = cluster.leader();
    isolate(cluster, net, leader);
}

fn node_alone(cluster: &mut Cluster, net: &Cuts, random: &mut Random) {
    isolate(cluster, net, below(random, cluster.nodes.len()));
}

fn leader_unheard(cluster: &mut Cluster, net: &Cuts, _: &mut Random) {
    let leader = cluster.leader();
    silence(cluster, net, leader);
}

fn node_unheard(cluster: &mut Cluster, net: &Cuts, random: &mut Random) {
    silence(cluster, net, below(random, cluster.nodes.len()));
}

fn halves(cluster: &mut Cluster, net: &Cuts, random: &mut Random) {
    split(cluster, net, usize::MAX, random);
}

fn bridged(cluster: &mut Cluster, net: &Cuts, random: &mut Random) {
    let bridge = below(random, cluster.nodes.len());
    split(cluster, net, bridge, random);
}

/// Cuts all links between two halves of the nodes, except those of the node `bridge`.
fn split(cluster: &Cluster, net: &Cuts, bridge: usize, random: &mut Random) {
    let count = cluster.nodes.len();
    let (first, len) = (below(random, count), count.div_ceil(2));
    let is_here = |place: usize| (place + count - first) % count < len;
    for from in (0..count).filter(|from| *from != bridge) {
        for to in (0..count).filter(|to| *to != bridge && is_here(*to) != is_here(from)) {
            net.cut(from, to);
        }
    }
}

/// A net, and which of its links are cut.
pub(super) struct Cuts(pub(super) std::cell::RefCell<(Net, Vec<(usize, usize)>)>);

impl Cuts {
    fn cut(&self, from: usize, to: usize) {
        let (net, cut) = &mut *self.0.borrow_mut();
        cut.push((from, to));
        net.set_links(|from, to| if cut.contains(&(from, to)) { Link::CUT } else { Link::UP });
    }

    fn heal(&self) {
        let (net, cut) = &mut *self.0.borrow_mut();
        cut.clear();
        net.heal();
    }
}
