//! The reference counts and overwritten bytes of the blocks that snapshots share, by address.
//!
//! They are kept apart from the blocks, so that data needs no memory for them between snapshots.

use std::collections::btree_map::{BTreeMap, Entry};
use std::sync::atomic::AtomicUsize;
use std::sync::atomic::Ordering::{AcqRel, Acquire};

use parking_lot::{Mutex, MutexGuard};

use super::scope::is_for_snapshot;
use super::undo::Undo;
use crate::block_len;
use crate::buffers::{Buffer, Charge};

/// Enough that workers rarely wait for one another. It is a prime, because addresses are aligned.
const SHARD_COUNT: usize = 61;

type Shard = BTreeMap<usize, SharedBlock>;

static SHARDS: [Mutex<Shard>; SHARD_COUNT] = [const { Mutex::new(BTreeMap::new()) }; SHARD_COUNT];
static BLOCK_COUNT: AtomicUsize = AtomicUsize::new(0);

struct SharedBlock {
    handles: usize,
    /// Set once the live value has let go of the block.
    charge: Option<Charge>,
    /// Set if the snapshot's handle is an image.
    undo: Option<Box<Undo>>,
}

fn shard_of(address: usize) -> MutexGuard<'static, Shard> {
    SHARDS[address % SHARD_COUNT].lock()
}

#[inline]
pub(super) fn is_empty() -> bool {
    BLOCK_COUNT.load(Acquire) == 0
}

pub(super) fn contains(address: usize) -> bool {
    shard_of(address).contains_key(&address)
}

/// Registers a second handle, unless the block is shared already. Returns whether it has.
pub(super) fn add_handle(address: usize, undo: Option<Box<Undo>>) -> bool {
    let mut shard = shard_of(address);
    let Entry::Vacant(place) = shard.entry(address) else { return false };
    BLOCK_COUNT.fetch_add(1, AcqRel);
    place.insert(SharedBlock { handles: 2, charge: None, undo });
    true
}

/// Runs `work` under the block's lock, with its overwritten bytes if it has an image.
pub(super) fn with_undo<T>(address: usize, work: impl FnOnce(Option<&mut Undo>) -> T) -> T {
    work(shard_of(address).get_mut(&address).and_then(|block| block.undo.as_deref_mut()))
}

/// Gives up a handle on a block of `len` bytes, and returns how many are left.
#[cold]
pub(super) fn remove_handle(address: usize, len: usize) -> usize {
    let mut shard = shard_of(address);
    let Some(block) = shard.get_mut(&address) else { return 0 };
    block.handles -= 1;
    let left = block.handles;
    if !is_for_snapshot() {
        block.charge = Some(Buffer::Snapshot.charge(block_len(len)));
    }
    if left == 0 || (left == 1 && block.charge.is_none()) {
        shard.remove(&address);
        BLOCK_COUNT.fetch_sub(1, AcqRel);
    }
    left
}
