//! What a keyspace and its shards keep for the listings of KEYS that are running.

use crate::collections::FixedMap;
use crate::time::ClockMillis;

/// The listings of a keyspace.
#[derive(Debug, Default)]
pub(super) struct Listings {
    pub(super) running: usize,
    pub(super) last_id: u64,
}

/// What has changed in a shard that a listing has yet to visit. A flush or a swap drops it.
#[derive(Debug)]
pub(super) struct Changed {
    pub(super) listing: u64,
    pub(super) now: ClockMillis,
    pub(super) hashes: FixedMap<u64, ()>,
    /// The live keys that had these hashes when the listing began.
    pub(super) keys: Vec<Box<[u8]>>,
}
