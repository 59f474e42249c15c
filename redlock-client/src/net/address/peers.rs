//! Finds servers that are named twice.
//!
//! If one server counted twice, two clients could each have a majority. URLs do not always show
//! that two names mean one server, as `localhost` and `127.0.0.1` do. So each server says in the
//! handshake which process it is, and to which Raft cluster it belongs.

use std::hash::{DefaultHasher, Hash, Hasher};
use std::sync::Mutex;
use std::sync::atomic::{AtomicBool, Ordering};

use tokio::sync::Notify;

use crate::base::locked;

/// Identifies a server process or a cluster. Hashed, and compared only within this process.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct ServerId(u64);

/// How a node stands towards its cluster, by RAFT.CLUSTER IDENTIFY.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum RaftState {
    Off,
    /// It runs Raft, but belongs to no cluster yet.
    Unjoined,
    /// It is a member, but behind the others or without a majority.
    Waiting,
    Serving,
}

/// Who answers at an address. A part is `None` if the server does not say it.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub(crate) struct Identity {
    pub(crate) server: Option<ServerId>,
    pub(crate) cluster: Option<ServerId>,
    pub(crate) state: Option<RaftState>,
}

impl Identity {
    /// Whether it is a member of a Raft cluster.
    pub(crate) fn is_raft(&self) -> bool {
        self.cluster.is_some() && self.state != Some(RaftState::Off)
    }

    /// Reads the id of the cluster, which may be empty.
    pub(crate) fn read_cluster(&mut self, id: &str) {
        self.cluster = id_of(id).or(self.cluster);
    }

    /// Reads further lines of INFO, such as `run_id:<hex>`.
    pub(crate) fn read(&mut self, info: &str) {
        for line in info.lines() {
            match line.split_once(':') {
                Some(("run_id", id)) => self.server = id_of(id),
                Some(("raft_cluster_id", id)) => self.read_cluster(id),
                Some(("raft_state", "off")) => self.state = Some(RaftState::Off),
                Some(("raft_state", "unjoined")) => self.state = Some(RaftState::Unjoined),
                Some(("raft_state", "waiting")) => self.state = Some(RaftState::Waiting),
                Some(("raft_state", "serving")) => self.state = Some(RaftState::Serving),
                _ => {}
            }
        }
    }
}

/// `None` for an id that is empty or consists of zeros: the server has none.
fn id_of(text: &str) -> Option<ServerId> {
    let text = text.trim();
    if text.trim_start_matches('0').is_empty() {
        return None;
    }
    let mut hasher = DefaultHasher::new();
    text.hash(&mut hasher);
    Some(ServerId(hasher.finish()))
}

/// The nodes of one client, and who answered at each address when it was last connected.
///
/// Invariant: no two admitted nodes are the same server.
pub(crate) struct Peers {
    nodes: Mutex<Vec<Peer>>,
    /// Tells an admitted node that another name leads to its server. Either name may be wrong.
    challenges: Vec<Notify>,
    /// Whether a node is refused. Saves the comparison for each acquisition.
    doubled: AtomicBool,
}

#[derive(Default)]
struct Peer {
    label: String,
    identity: Identity,
    is_refused: bool,
}

impl Peers {
    pub(crate) fn new(labels: impl IntoIterator<Item = String>) -> Self {
        let nodes: Vec<_> =
            labels.into_iter().map(|label| Peer { label, ..Peer::default() }).collect();
        let challenges = nodes.iter().map(|_| Notify::new()).collect();
        Self { nodes: Mutex::new(nodes), challenges, doubled: AtomicBool::new(false) }
    }

    /// Records who answers the main connection of node `place`.
    ///
    /// # Errors
    /// A text that names both nodes, if another node is the same server or a member of the same
    /// cluster.
    pub(crate) fn meet(&self, place: usize, identity: Identity) -> Result<(), String> {
        let mut nodes = locked(&self.nodes);
        let rival = rival_of(&nodes, place, identity);
        nodes[place].identity = identity;
        nodes[place].is_refused = rival.is_some();
        self.doubled.store(nodes.iter().any(|node| node.is_refused), Ordering::SeqCst);
        let Some((rival, why)) = rival else { return Ok(()) };
        self.challenge(rival);
        Err(why)
    }

    /// As [`meet`](Self::meet) for a further connection of the node. Records nothing.
    pub(crate) fn check(&self, place: usize, identity: Identity) -> Result<(), String> {
        rival_of(&locked(&self.nodes), place, identity).map_or(Ok(()), |(_, why)| Err(why))
    }

    /// Records that nobody answers as node `place`, which therefore doubles no other.
    pub(crate) fn miss(&self, place: usize) {
        if self.doubled.load(Ordering::SeqCst) {
            // An unknown identity clashes with none.
            let _ = self.meet(place, Identity::default());
        }
    }

    /// Whether `identity` is known to be the single server that counts as node `place`.
    pub(crate) fn is_admitted_server(&self, place: usize, identity: Identity) -> bool {
        let node = &locked(&self.nodes)[place];
        let is_single = identity.server.is_some() && identity.cluster.is_none();
        is_single && !node.is_refused && node.identity == identity
    }

    pub(crate) fn is_refused(&self, place: usize) -> bool {
        locked(&self.nodes)[place].is_refused
    }

    /// Makes node `place` connect anew once it is idle.
    pub(crate) fn challenge(&self, place: usize) {
        self.challenges[place].notify_one();
    }

    /// Waits until node `place` should connect anew, to see where its name leads now.
    pub(crate) async fn challenged(&self, place: usize) {
        self.challenges[place].notified().await;
    }

    /// Why these nodes cannot be used together, if that is so.
    pub(crate) fn conflict(&self) -> Option<String> {
        if !self.doubled.load(Ordering::SeqCst) {
            return None;
        }
        let nodes = locked(&self.nodes);
        let mut refused = nodes.iter().enumerate().filter(|(_, node)| node.is_refused);
        refused.find_map(|(place, node)| rival_of(&nodes, place, node.identity)).map(|(_, why)| why)
    }
}

/// The other admitted node with this identity, and what is wrong with that.
fn rival_of(nodes: &[Peer], place: usize, identity: Identity) -> Option<(usize, String)> {
    let mut others = nodes.iter().enumerate().filter(|(at, node)| *at != place && !node.is_refused);
    others.find_map(|(at, node)| Some((at, clash(node, &nodes[place].label, identity)?)))
}

fn clash(admitted: &Peer, other: &str, second: Identity) -> Option<String> {
    let Peer { label: one, identity: first, .. } = admitted;
    if first.server.is_some() && first.server == second.server {
        return Some(format!(
            "{one} and {other} are the same server, which counts only once towards a majority: \
             name each server once"
        ));
    }
    if first.cluster.is_some() && first.cluster == second.cluster {
        return Some(format!(
            "{one} and {other} are members of one Raft cluster, which counts only once towards a \
             majority: use `cluster()`, or name one member of each cluster"
        ));
    }
    None
}

#[cfg(test)]
mod tests {
    use super::*;

    fn identity(info: &str) -> Identity {
        let mut identity = Identity::default();
        identity.read(info);
        identity
    }

    #[test]
    fn a_server_with_two_names_is_found_and_forgiven_once_it_has_gone() {
        let peers = Peers::new(["a", "b", "c"].map(str::to_owned));
        let one = identity("# Server\r\nrun_id:0123ab\r\ntcp_port:1\r\n");
        assert_eq!(peers.meet(0, one), Ok(()));
        assert_eq!(peers.meet(1, identity("run_id:ffff\r\n")), Ok(()));
        assert_eq!(peers.conflict(), None);
        let error = peers.meet(2, one).unwrap_err();
        assert!(error.contains("a and c"), "{error}");
        assert_eq!(peers.conflict(), Some(error));
        // The address now leads to another server.
        assert_eq!(peers.meet(2, identity("run_id:0123ac\r\n")), Ok(()));
        assert_eq!(peers.conflict(), None);
    }

    #[test]
    fn members_of_one_cluster_are_found() {
        let peers = Peers::new(["a", "b"].map(str::to_owned));
        assert_eq!(peers.meet(0, identity("run_id:1\r\nraft_cluster_id:00ab\r\n")), Ok(()));
        let error = peers.meet(1, identity("run_id:2\r\nraft_cluster_id:00ab\r\n")).unwrap_err();
        assert!(error.contains("cluster") && error.contains("a and b"), "{error}");
    }

    #[test]
    fn servers_that_do_not_say_who_they_are_are_believed() {
        let peers = Peers::new(["a", "b"].map(str::to_owned));
        for place in 0..2 {
            assert_eq!(peers.meet(place, identity("raft_cluster_id:0000\r\nrun_id:\r\n")), Ok(()));
        }
    }
}
