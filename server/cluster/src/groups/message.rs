//! The content of [`Request::Groups`].

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use bytes::Bytes;
use holdfast_engine::effects::Audience;
use holdfast_engine::slots::SlotRange;
use holdfast_engine::time::DbIndex;
use holdfast_raft::types::{GroupId, LogId, NodeId};

use super::map::GroupView;
use crate::entry::codec::{Wire, wire_enum, wire_struct};
use crate::groups::stream::Wish;
use crate::remote::{Publication, Request};

/// A request of another node.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Message {
    /// For a leader: run these reads, if the group owns exactly `slots`.
    Query { slots: SlotRange, items: Bytes },
    /// For a leader: take the next step of an order. OK if it is carried out, nil if not yet.
    Order { order: Order },
    /// For any node: how the sender is. OK if both have the same map, else nil.
    News { news: News },
    /// For any node: the sender's map.
    Map { views: Vec<GroupView> },
    /// For any node: hold a replica of a group, whose committed entry `since` names it as a learner.
    Hold { group: GroupId, since: LogId },
    /// For a member: begin a snapshot of a group that the backup `id` has frozen below index `next`.
    Capture { id: u64, group: GroupId, next: u64 },
    /// For the same member: the next bytes of that snapshot. Nil if none are ready, none at the end.
    Fetch { id: u64, group: GroupId },
    /// For any node: drop the snapshots of a backup.
    Cancel { id: u64 },
    /// For any node: messages for its subscribers. Answered with the number of receivers of each. The
    /// first version of the protocol lacks this and the following ones, and answers with an error.
    Publish { delivery: Delivery },
    /// For any node: tell `node` that it has missed messages, the last one `ms` ago.
    Missed { node: NodeId, ms: u64 },
    /// For any node: for how many milliseconds it has been running.
    Uptime {},
    /// For the leader: evict up to this many keys, because the sender is full.
    Evict { keys: u32 },
    /// For any node: whether it is running this program.
    Drives { number: u64 },
    /// For any node: the last entry of its log of a group.
    LogEnd { group: GroupId },
    /// For the survivor with the longest log: go on with these voters alone.
    Revive { group: GroupId, voters: BTreeSet<NodeId> },
    /// For the node that leads a group: the next events of its log.
    Events { group: GroupId, wish: Wish },
    /// For the leader: the answers that its log has for a ticket, from this index on. There will be no more.
    Fate { number: u64, term: u64, from: u64 },
    /// For the leader of group 0: the report of its autopilot.
    Report {},
    /// For any node: which of the groups that it leads should be split.
    Outgrown {},
    /// For a member: whether its replica cannot begin a snapshot now.
    Saves { group: GroupId },
    /// As `Capture`, for a snapshot that entries can follow.
    Copy { id: u64, group: GroupId, next: u64 },
    /// For the node that leads a group: an index above all its committed entries.
    Head { group: GroupId },
    /// For a member: the first of these committed entries. None if they are gone.
    Entries { group: GroupId, from: u64, to: u64 },
    /// For any node: keep the keys that its replicas change. Answered with the number of its recording.
    Record {},
    /// For any node: answer once it has applied the entries of group 0 below this index.
    Applies { next: u64 },
}

/// Messages from one node for the subscribers of another.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Delivery {
    pub(crate) from: NodeId,
    /// Differs after a restart of the sender.
    pub(crate) run: u64,
    /// Grows with each delivery of a run.
    pub(crate) number: u64,
    /// Set if earlier messages were missed: how long ago the last of them was published.
    pub(crate) missed_ms: Option<u64>,
    /// The messages of the entries below these indices come first.
    pub(crate) behind: Vec<(GroupId, u64)>,
    pub(crate) messages: Vec<Publication>,
}

/// What an operator wants of a group. An order can be repeated.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Order {
    /// Make the node a voter.
    Add { node: NodeId },
    /// Remove the node, unless fewer than `voters_min` voters would be left.
    Remove { node: NodeId, voters_min: u32 },
    /// Make the node the leader.
    Lead { node: NodeId },
    /// Skip the entry at which members are held.
    Skip { index: u64 },
}

/// What a node tells the others, periodically and after each change.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct News {
    pub(crate) from: NodeId,
    pub(crate) map_sum: u32,
    /// The groups that it leads with a majority, and the sizes of their databases.
    pub(crate) serves: BTreeMap<GroupId, Vec<Size>>,
}

/// The size of a database in one group.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Size {
    pub(crate) db: DbIndex,
    pub(crate) keys: u64,
    pub(crate) expires: u64,
    pub(crate) avg_ttl_ms: i64,
}

/// A group that is too large.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Outgrown {
    pub(crate) group: GroupId,
    pub(crate) slots: SlotRange,
    /// The slot that halves its bytes; `None` if nearly all are in one slot.
    pub(crate) at: Option<u16>,
}

wire_struct!(Outgrown: group, slots, at);
wire_enum!(Audience: 0 => Channel {}, 1 => Shard {},);
wire_struct!(Publication: audience, channel, payload);
wire_struct!(Delivery: from, run, number, missed_ms, behind, messages);
wire_struct!(Size: db, keys, expires, avg_ttl_ms);
wire_struct!(News: from, map_sum, serves);
wire_enum!(Order:
    1 => Add { node },
    2 => Remove { node, voters_min },
    3 => Lead { node },
    4 => Skip { index },
);
wire_enum!(Message:
    1 => Query { slots, items },
    2 => Order { order },
    3 => News { news },
    4 => Hold { group, since },
    5 => Capture { id, group, next },
    6 => Fetch { id, group },
    7 => Cancel { id },
    // Members of protocol 1 ask for changed keys with 8. At the error they drop their clients' caches.
    9 => Map { views },
    10 => Publish { delivery },
    11 => Missed { node, ms },
    12 => Uptime {},
    13 => Evict { keys },
    14 => Drives { number },
    15 => LogEnd { group },
    16 => Revive { group, voters },
    17 => Events { group, wish },
    18 => Fate { number, term, from },
    19 => Report {},
    20 => Outgrown {},
    21 => Saves { group },
    22 => Copy { id, group, next },
    23 => Head { group },
    24 => Entries { group, from, to },
    25 => Record {},
    26 => Applies { next },
);

impl Message {
    /// How long its answer may take, if that can be large.
    pub(crate) fn timeout(&self) -> Option<Duration> {
        matches!(self, Self::Entries { .. }).then_some(Duration::from_secs(30))
    }

    pub(crate) fn request(&self) -> Request {
        Request::Groups(self.encoded())
    }
}
