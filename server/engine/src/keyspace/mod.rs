//! Keys: databases of sharded tables, their expiry and their versions.
//!
//! A database is a `DashMap` used through its raw shards. A command locks the shards that it needs
//! once, in ascending order, and works on them through a [`View`]. While shards are locked, no
//! method of `DashMap` itself is called, and no lock outlives its command. Each shard has a `Side`
//! for data that belongs to no single key: the index of expiries, deletion marks, recent changes and
//! the index of a SCAN.

mod capture;
mod census;
mod copies;
mod databases;
mod deadlines;
mod defrag;
mod deletions;
mod digest;
mod evict;
mod evictable;
mod expiry;
mod expiry_index;
pub mod feeds;
mod fields;
pub(crate) mod hooks;
mod libraries;
mod listing;
mod listing_state;
mod load;
mod lock;
pub mod locks;
mod newer;
mod place;
mod priority;
mod recent;
mod recent_pops;
mod scan;
mod scan_index;
mod side;
mod snapshot;
mod split;
pub mod stalls;
mod told;
mod turns;
mod unconfirmed;
mod view;
mod walk;
mod withheld;

pub use copies::Copies;
pub use databases::{DbSize, Keyspace};
pub use defrag::DefragCursor;
pub(crate) use deletions::OwnMark;
pub use evict::{Among, Candidate, First, Pool};
pub use evictable::Evictable;
pub(crate) use expiry::PER_LOCK;
pub use feeds::Feeds;
pub use libraries::{Function, Libraries, Library};
pub use locks::Locks;
pub use newer::Newer;
pub use place::{LockMode, Plan, ShardId};
pub use priority::Priority;
pub use scan_index::{SCAN_CURSOR_BITS, ScanCursor};
pub use snapshot::{KeyRun, Marks, SizeAtCut, Snapshot, SnapshotError};
pub use told::{ReplicaSink, Told};
pub use unconfirmed::{DeliveryId, Jobs, Unconfirmed};
pub use view::{ANY_RECORD, Edit, LONG_STEPS, Lookups, View};
pub use walk::Walk;
pub use withheld::Withheld;
