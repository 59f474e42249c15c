//! What a node tells those that have it in `raft-peers`. Frozen: a later release only appends.

use std::collections::BTreeSet;

use bytes::Bytes;
use holdfast_raft::runtime::tasks;
use holdfast_raft::types::{LogId, NodeId};
use holdfast_raft::wire::Reader;
use parking_lot::Mutex;

use crate::entry::codec::{Wire, wire_enum, wire_struct};
use crate::groups::gossip::Gossip;
use crate::groups::map::Route;

/// One node's account of itself.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Card {
    /// Differs between any two processes.
    pub(super) run: u64,
    /// `raft-peers`
    pub(super) peers: BTreeSet<String>,
    pub(super) expect: u32,
    pub(super) standing: Standing,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum Standing {
    /// It does not know yet, or has damaged files.
    Starting,
    Empty,
    HasData,
    /// It is about to found a cluster, or is doing so.
    Founding,
    /// It is empty, and has been a member.
    Returning,
    Member {
        cluster: u64,
        majority: Option<Majority>,
    },
}

/// What a member knows whose group 0 has a leader with a majority.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Majority {
    /// Where that listens for members.
    pub(super) leader: String,
    pub(super) members: BTreeSet<NodeId>,
    /// The committed entry that names them.
    pub(super) members_at: LogId,
    /// Whether a majority of every group answers.
    pub(super) is_everywhere: bool,
    pub(super) protocol: u8,
}

wire_struct!(Card: run, peers, expect, standing);
wire_struct!(Majority: leader, members, members_at, is_everywhere, protocol);
wire_enum!(Standing:
    0 => Starting {},
    1 => Empty {},
    2 => HasData {},
    3 => Founding {},
    4 => Returning {},
    5 => Member { cluster, majority },
);

impl Card {
    /// The id of the node's cluster, if it is a member.
    #[must_use]
    pub fn cluster(&self) -> Option<u64> {
        match self.standing {
            Standing::Member { cluster, .. } => Some(cluster),
            _ => None,
        }
    }

    /// Encodes it.
    #[must_use]
    pub fn to_bytes(&self) -> Bytes {
        self.encoded()
    }

    /// `None` if the bytes are no card.
    #[must_use]
    pub fn from_bytes(bytes: &[u8]) -> Option<Self> {
        Self::read(&mut Reader::new(bytes)).ok()
    }
}

/// An address of `raft-peers`, and its answer or why there is none.
#[derive(Debug, Clone)]
pub struct Peer {
    /// `host:port` for clients.
    pub addr: String,
    /// An error completes the sentence "… waits for ADDRESS: ".
    pub card: Result<Card, String>,
    /// Whether the error is about the secret or the password of the node that has asked.
    pub has_refused: bool,
}

/// This node's card, and what keeps it from being a member.
#[derive(Debug)]
pub struct Presence {
    card: Mutex<Card>,
    waits_for: Mutex<Option<String>>,
}

impl Presence {
    /// That of a node that is starting.
    #[must_use]
    pub fn new(peers: &[String], expect: usize) -> Self {
        let peers = peers.iter().map(|peer| peer.to_ascii_lowercase()).collect();
        let card = Card {
            run: tasks::random(),
            peers,
            expect: expect as u32,
            standing: Standing::Starting,
        };
        Self { card: card.into(), waits_for: Mutex::default() }
    }

    /// The card of this node, whose groups are `cluster`.
    pub fn card(&self, cluster: Option<&Gossip>) -> Card {
        // In this order, so that a cluster is not seen while it is being founded.
        let member = cluster.and_then(|of| {
            Some(Standing::Member {
                cluster: of.groups().home().running()?.cluster,
                majority: majority(of),
            })
        });
        let card = self.card.lock().clone();
        match member {
            Some(standing) if card.standing != Standing::Founding => Card { standing, ..card },
            _ => card,
        }
    }

    /// Why this node is no working member, if it waits for its peers.
    pub fn waits_for(&self) -> Option<String> {
        self.waits_for.lock().clone()
    }

    pub(super) fn set(&self, standing: Standing) {
        self.card.lock().standing = standing;
    }

    /// Sets what this node waits for, and logs it if it is new.
    pub fn note(&self, waits_for: Option<String>) {
        if let Some(text) = &waits_for {
            holdfast_raft::runtime::notices::warn(format!("this node waits for {text}"));
        }
        *self.waits_for.lock() = waits_for;
    }
}

fn majority(gossip: &Gossip) -> Option<Majority> {
    let (home, map) = (gossip.groups().home(), gossip.groups().map());
    let (leader, members) = (
        home.known().leadership().leader.filter(|_| home.monitor.sees_quorum())?,
        home.applied().position().membership,
    );
    let serves = |route: &Route| {
        let answering = route
            .view
            .voters
            .iter()
            .filter(|id| **id == gossip.groups().id() || home.peers().answers_probes(**id));
        gossip.is_up(route) && answering.count() > route.view.voters.len() / 2
    };
    Some(Majority {
        leader: leader.1.raft_addr,
        members: members.nodes().map(|(id, _)| *id).collect(),
        members_at: (*members.log_id())?,
        is_everywhere: map.is_complete() && map.routes().iter().all(serves),
        protocol: home.applied().protocol(),
    })
}
