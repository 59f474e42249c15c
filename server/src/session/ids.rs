//! The ids of clients, which are unique in a cluster.
//!
//! An id is the id of the client's node, followed by twelve decimal digits that count that node's
//! clients: 3000000000017 is the 17th client of node 3. Outside a cluster the node is 0.

use std::ops::Range;

/// How many ids each node has.
const IDS_PER_NODE: u64 = 1_000_000_000_000;
/// What stands for the id of a node that belongs to no cluster yet. Ids stay below 2^53 with these,
/// so that JavaScript and Lua can hold them.
const PROVISIONAL_OWNERS: Range<u64> = 5000..9000;

/// The id of the client with this serial number on the node `owner`.
#[must_use]
pub const fn client_id(owner: u64, serial: u64) -> u64 {
    owner * IDS_PER_NODE + serial_of(serial)
}

/// The node that has given out an id.
#[must_use]
pub const fn owner_of(id: u64) -> u64 {
    id / IDS_PER_NODE
}

/// The serial number of a client on its node.
#[must_use]
pub const fn serial_of(id: u64) -> u64 {
    id % IDS_PER_NODE
}

/// Chooses what stands for the id of a node until it has one.
#[must_use]
pub const fn provisional_owner(random: u64) -> u64 {
    PROVISIONAL_OWNERS.start + random % (PROVISIONAL_OWNERS.end - PROVISIONAL_OWNERS.start)
}

/// Whether the member `node` may have given out an id.
#[must_use]
pub fn may_belong_to(id: u64, node: u64) -> bool {
    owner_of(id) == node || PROVISIONAL_OWNERS.contains(&owner_of(id))
}
