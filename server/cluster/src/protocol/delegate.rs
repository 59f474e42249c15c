//! A blocking command that a member leaves to the leader to run, as bytes.

use bytes::Bytes;
use holdfast_engine::context::Touch;
use holdfast_engine::time::DbIndex;
use holdfast_raft::types::NodeId;

use crate::entry::codec::{Wire, wire_enum, wire_struct};

/// A blocking command that the leader runs when its key is ready.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Delegate {
    /// The number of its ticket.
    pub ticket: u64,
    /// The term in which it may run.
    pub term: u64,
    /// The node of its client.
    pub node: NodeId,
    /// The id of that client, if it uses CLIENT TRACKING.
    pub tracking_id: Option<u64>,
    /// The name of its user.
    pub user: Bytes,
    /// The database it runs in.
    pub db: DbIndex,
    /// Whether it counts as a use of its keys.
    pub touch: Touch,
    /// The command.
    pub args: Vec<Bytes>,
}

wire_enum!(Touch: 0 => No {}, 1 => Counts {},);
wire_struct!(Delegate: ticket, term, node, tracking_id, user, db, touch, args);
