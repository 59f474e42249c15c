//! What a node that is no member makes of its peers' cards.
//!
//! Invariant: it founds a cluster only if every node answers, and no other one has or has had a cluster, or is about
//! to found one. So empty nodes never outvote one that has data.

use std::collections::BTreeMap;

use super::card::{Card, Majority, Peer, Standing};

#[derive(Debug, PartialEq, Eq)]
pub(super) enum Verdict<'a> {
    /// This node is the one to found a cluster of the processes with these runs.
    Found(Vec<u64>),
    /// The node at this address is.
    Await(&'a str),
    /// The cluster with this id is to be joined.
    Join(u64, &'a Majority),
}

fn cards(peers: &[Peer]) -> impl Iterator<Item = (&str, &Card)> + Clone {
    peers.iter().filter_map(|peer| Some((&*peer.addr, peer.card.as_ref().ok()?)))
}

/// The address at which this node has found itself.
pub(super) fn own_addr<'a>(own: &Card, peers: &'a [Peer]) -> Option<&'a str> {
    cards(peers).find(|(_, card)| card.run == own.run).map(|(addr, _)| addr)
}

fn list(card: &Card) -> String {
    let peers =
        card.peers.iter().map(|peer| peer.escape_debug().to_string()).collect::<Vec<_>>().join(" ");
    format!("'{peers}' with raft-expect {}", card.expect)
}

/// The cluster among the other peers, with the latest news of its majority. The error says what to wait for.
pub(super) fn existing<'a>(
    own: &Card,
    peers: &'a [Peer],
) -> Result<Option<(u64, &'a Majority)>, String> {
    let members =
        cards(peers).filter(|(_, card)| card.run != own.run).filter_map(|(addr, card)| match &card
            .standing
        {
            Standing::Member { cluster, majority } => {
                Some((addr, card, *cluster, majority.as_ref()))
            }
            _ => None,
        });
    let Some((addr, card, cluster, majority)) =
        members.clone().max_by_key(|of| of.3.map(|of| of.members_at))
    else {
        return Ok(None);
    };
    if let Some((other, _, id, _)) = members.clone().find(|of| of.2 != cluster) {
        return Err(format!(
            "one cluster among raft-peers: {addr} belongs to {cluster:016x}, and {other} to {id:016x}"
        ));
    }
    if matches!(own.standing, Standing::Member { cluster: ours, .. } if ours != cluster) {
        return Err(format!("its own cluster: {addr} belongs to another one, {cluster:016x}"));
    }
    // Lists change when a cluster grows or a machine is replaced, but not in most of their entries at once.
    let is_related = |card: &Card| {
        card.peers.is_empty()
            || 2 * card.peers.intersection(&own.peers).count()
                > card.peers.len().min(own.peers.len())
    };
    if !members.clone().any(|of| is_related(of.1)) {
        return Err(format!(
            "corrected raft-peers: {addr} belongs to another cluster, whose peers are {}",
            list(card)
        ));
    }
    let lost = || {
        format!(
            "a majority in cluster {cluster:016x}, to which {addr} belongs. If that is lost for good, see docs/operating/recovery.md"
        )
    };
    majority.map(|majority| Some((cluster, majority))).ok_or_else(lost)
}

/// Whether a peer would bring data to a new cluster.
pub(super) fn any_has_data(peers: &[Peer]) -> bool {
    cards(peers).any(|(_, card)| card.standing == Standing::HasData)
}

/// The peers without an answer, with the reasons.
pub(crate) fn silent(peers: &[Peer]) -> Option<String> {
    let silent = peers
        .iter()
        .filter_map(|peer| Some(format!("{}: {}", peer.addr, peer.card.as_ref().err()?)));
    Some(silent.collect::<Vec<_>>().join("; and for ")).filter(|text| !text.is_empty())
}

/// What to correct, if a peer refuses this node.
pub(super) fn refusal(peers: &[Peer]) -> Option<String> {
    silent(std::slice::from_ref(peers.iter().find(|peer| peer.has_refused)?))
}

/// The error says what to wait for.
pub(super) fn of<'a>(own: &Card, peers: &'a [Peer]) -> Result<Verdict<'a>, String> {
    match existing(own, peers)? {
        Some((cluster, _)) if own.standing == Standing::HasData => {
            return Err(format!(
                "an operator: it has data of its own, which joining cluster {cluster:016x} would replace. To join, \
                 restart it with an empty directory. To found a cluster with its data, as after a restore, stop \
                 all other nodes and start them with empty directories"
            ));
        }
        Some((cluster, majority)) => return Ok(Verdict::Join(cluster, majority)),
        None => silent(peers).map_or(Ok(()), Err)?,
    }
    let mut nodes = BTreeMap::new();
    for (addr, card) in
        cards(peers).map(|(addr, card)| (addr, if card.run == own.run { own } else { card }))
    {
        match card.standing {
            _ if (&card.peers, card.expect) != (&own.peers, own.expect) => {
                return Err(format!(
                    "equal raft-peers: {addr} has {}, and this node {}",
                    list(card),
                    list(own)
                ));
            }
            Standing::Empty | Standing::HasData => {
                _ = nodes.insert(card.run, (addr, card.standing == Standing::HasData))
            }
            Standing::Starting | Standing::Founding => {
                return Err(format!("{addr}, which is starting"));
            }
            Standing::Returning | Standing::Member { .. } => {
                return Err(format!(
                    "a member of the cluster to which {addr} has belonged. If there is none, see docs/operating/recovery.md"
                ));
            }
        }
    }
    if nodes.len() != own.expect as usize {
        let addrs = nodes.values().map(|of| of.0).collect::<Vec<_>>().join(", ");
        return Err(format!(
            "exactly {} nodes (raft-expect), and raft-peers leads to {}: {addrs}",
            own.expect,
            nodes.len()
        ));
    }
    let with_data: Vec<_> = nodes.values().filter(|of| of.1).map(|of| of.0).collect();
    if with_data.len() > 1 {
        return Err(format!(
            "an operator: {} have data, and only one node may bring any",
            with_data.join(" and ")
        ));
    }
    match nodes.iter().min_by_key(|(run, (addr, has_data))| (!has_data, *addr, **run)) {
        Some((run, _)) if *run == own.run => Ok(Verdict::Found(nodes.into_keys().collect())),
        founder => Ok(Verdict::Await(founder.map_or("", |(_, of)| of.0))),
    }
}
