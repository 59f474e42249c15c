//! Another member, and the connections to it.

use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU8, AtomicU64, Ordering::Relaxed};
use std::time::Duration;

use openraft::errors::{NetworkError, RPCError, Unreachable};

use super::frame::Connection;
use super::handshake::{Hello, Purpose};
use super::message as msg;
use super::trunks::{Traffic, Trunks};
use super::watch::{self, StallLog};
use crate::log::OwnSyncs;
use crate::peers::addresses::{Addresses, RoundTrips};
use crate::peers::promises::Promises;
use crate::peers::reach::Reach;
use crate::peers::stalls::Flow;
use crate::peers::versions::{OURS, Spoken};
use crate::types::Types;
use crate::types::{GroupId, Member, NodeId};
use crate::wire;

/// Creates the connections to members.
#[derive(Debug, Clone)]
pub struct Network {
    /// Set when a member has found this replica's snapshot damaged.
    pub has_bad_snapshot: Arc<AtomicBool>,
    /// Opens them.
    pub trunks: Arc<Trunks>,
    /// The cluster's id.
    pub cluster: u64,
    /// The Raft group.
    pub group: GroupId,
    /// This node's id.
    pub id: NodeId,
    /// Where the members are now.
    pub addresses: Addresses,
    /// Learns of members that have forgotten entries.
    pub reach: Arc<Reach>,
    /// Counts how long answers of members take.
    pub round_trips: RoundTrips,
    /// Learns the version in which this node talks with each member.
    pub spoken: Spoken,
    /// The version of the log's entries.
    pub protocol: Arc<AtomicU8>,
    /// Set while writes wait for the next entry.
    pub has_backlog: Arc<AtomicBool>,
    /// Set while the latest entries concern even a follower without clients, so that their commit is not withheld.
    pub is_commit_urgent: Arc<AtomicBool>,
    /// Learns of each answer to an append.
    pub own_syncs: Arc<OwnSyncs>,
    /// Hold back this replica's candidacies, and learn of its transfers.
    pub promises: Arc<Promises>,
    /// The index after the last entry that an append of this replica has called committed.
    pub announced: Arc<AtomicU64>,
}

impl Network {
    /// A member, which is at `known` unless group 0 has another address for it.
    pub fn peer(&self, target: NodeId, known: Option<&Member>) -> Peer {
        Peer {
            network: Arc::new(self.clone()),
            target,
            addr: known.map(|member| member.raft_addr.clone()).unwrap_or_default(),
            traffic: Traffic::Entries,
            append: None,
        }
    }
}

/// A member, as used by one of openraft's tasks.
#[derive(Debug)]
pub struct Peer {
    pub(super) network: Arc<Network>,
    pub(super) target: NodeId,
    pub(super) addr: String,
    /// What its appends are: entries, or heartbeats.
    pub(super) traffic: Traffic,
    pub(super) append: Option<Connection>,
}

pub(super) fn unreachable<C: Types>(error: &io::Error) -> RPCError<C> {
    RPCError::Unreachable(Unreachable::new(error))
}

pub(super) fn broken<C: Types>(error: &io::Error) -> RPCError<C> {
    RPCError::Network(NetworkError::new(error))
}

pub(super) fn unexpected(kind: u8) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, format!("an answer of kind {kind}"))
}

impl Peer {
    pub(super) fn stall_log(&self) -> StallLog<'_> {
        let flow = Flow { to: self.target, group: self.network.group };
        StallLog { stalls: &self.network.reach.stalls, flow }
    }

    pub(super) async fn open(&self, purpose: Purpose) -> io::Result<Connection> {
        let hello = Hello {
            purpose,
            cluster: self.network.cluster,
            group: self.network.group,
            from: self.network.id,
            to: self.target,
            versions: OURS.since(self.network.protocol.load(Relaxed)),
        };
        let Network { trunks, spoken, .. } = &*self.network;
        let traffic = if purpose == Purpose::Append { self.traffic } else { Traffic::Urgent };
        // openraft keeps a peer when only its address changes.
        let moved = self.network.addresses.of(self.target);
        let addr = moved.as_deref().unwrap_or(&self.addr);
        let open = Box::pin(trunks.open(addr, &hello, traffic));
        let connection = if traffic == Traffic::Entries || purpose == Purpose::Snapshot {
            watch::opening(self.stall_log(), || trunks.gauge_of_entries(self.target), open).await?
        } else {
            open.await?
        };
        spoken.note(self.target, connection.version);
        Ok(connection)
    }

    /// Returns an idle connection for appends, or opens one. One from the time when there was only
    /// one group is replaced by a channel.
    pub(super) async fn reuse<C: Types>(
        &self,
        idle: Option<Connection>,
    ) -> Result<Connection, RPCError<C>> {
        match idle.filter(|idle| idle.is_channel() == self.network.trunks.are_used()) {
            Some(connection) => Ok(connection),
            None => self.open(Purpose::Append).await.map_err(|error| unreachable(&error)),
        }
    }

    /// Sends a request over a channel of its own and waits for the answer.
    pub async fn ask<T>(
        &mut self,
        kind: u8,
        answer_kind: u8,
        within: Duration,
        body: impl FnOnce(&mut Vec<u8>),
        read: impl FnOnce(&[u8]) -> Result<T, wire::Malformed>,
    ) -> io::Result<T> {
        let talk = async {
            let mut connection = self.open(Purpose::Control).await?;
            let answer = msg::expect(connection.ask(kind, body).await, answer_kind)?;
            Ok(read(&answer)?)
        };
        tokio::time::timeout(within, talk).await?
    }
}
