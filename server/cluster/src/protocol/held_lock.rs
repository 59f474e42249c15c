//! Which clients of a member hold locks. The leader asks for it, because LOCK.INFO runs there.

use bytes::Bytes;
use holdfast_engine::host::LockHolder;
use holdfast_engine::time::DbIndex;

use crate::entry::codec::{Wire, wire_struct};

/// A lock that a client of the asked member holds.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct HeldLock {
    /// The database of the lock.
    pub db: DbIndex,
    /// Its key.
    pub key: Bytes,
    /// The client's token.
    pub token: u64,
    /// Whether there may be further holders.
    pub is_shared: bool,
    /// The client.
    pub holder: LockHolder,
}

wire_struct!(HeldLock: db, key, token, is_shared, holder);
wire_struct!(LockHolder: addr, name, since);
