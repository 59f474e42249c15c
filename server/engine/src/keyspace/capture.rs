//! What a shard has yet to contribute to a snapshot.

use std::sync::Arc;

use holdfast_alloc::buffers::{Buffer, Charge};

use crate::access::Uses;
use crate::collections::FixedMap;
use crate::dump::Sink;
use crate::dump::image::Image;
use crate::dump::record::{Chunk, Detail};
use crate::record::{FlushedTable, Record, Table, Value};
use crate::time::{DateOffset, DbIndex};
use crate::value::Object;

/// What a shard has yet to contribute to the snapshot.
pub(super) struct Capture {
    /// The database that the shard belonged to at the cut.
    pub(super) origin: DbIndex,
    /// Hashes of the keys that are written, saved or newer than the cut.
    pub(super) seen: FixedMap<u64, ()>,
    /// Old records of keys that have changed since the cut.
    pub(super) saved: Chunk,
    pub(super) large: Vec<Copied>,
    /// Hashes of the keys that the walk has yet to visit; `None` before it reaches this shard.
    pub(super) left: Option<Vec<u64>>,
    /// For `saved`.
    charge: Charge,
}

/// A large record as it was at the cut, and the charge for the memory that keeping it takes.
pub(super) struct Copied {
    pub(super) image: Image,
    _charge: Charge,
}

impl Copied {
    pub(super) fn of(record: &Record, offset: DateOffset) -> Self {
        holdfast_alloc::settle();
        let growing = Buffer::Snapshot.growing();
        let image = Image::of(record, offset);
        holdfast_alloc::settle();
        // A string does not notice when its key lets go of it, so it is paid for in advance.
        let shared_len = match record.value() {
            Value::Object(string @ Object::String(_)) => string.memory_len(),
            _ => 0,
        };
        Self { image, _charge: Buffer::Snapshot.charge(shared_len + growing.bytes()) }
    }
}

/// The table of a shard that was flushed before the walk had finished it.
pub(super) struct Orphan {
    pub(super) capture: Box<Capture>,
    pub(super) flushed: Arc<FlushedTable>,
}

/// Whether a record is kept as a [`Copied`] under the lock, and written after it is released.
pub(super) fn is_large(record: &Record) -> bool {
    /// One write copies at most this much. It is two nodes of a list, below which an image saves little.
    const LEN_MAX: usize = 16 << 10;
    has_many_parts(record)
        || matches!(record.value(), Value::Object(object) if object.memory_len() > LEN_MAX)
}

/// Whether a record is a long string, or a collection of many allocations.
pub(super) fn has_many_parts(record: &Record) -> bool {
    const STEPS: usize = 512;
    const NODES: usize = 16;
    match record.value() {
        Value::Object(Object::String(_)) => true,
        Value::Object(Object::List(list)) => list.free_effort() > NODES,
        Value::Object(object) => object.free_effort() > STEPS,
        Value::Integer(_) | Value::String(_) => false,
    }
}

impl Capture {
    pub(super) fn new(
        origin: DbIndex,
        detail: Detail,
        offset: DateOffset,
        uses: Option<Uses>,
    ) -> Box<Self> {
        let mut saved = Chunk::new(origin, detail, Sink::plain().with_dates(offset));
        saved.uses = uses;
        Box::new(Self {
            origin,
            seen: FixedMap::default(),
            saved,
            large: Vec::new(),
            left: None,
            charge: Charge::default(),
        })
    }

    /// Saves the records with this hash, one of which is about to change for the first time.
    /// Returns whether some are large. The caller must add those to [`Capture::large`].
    pub(super) fn save(
        &mut self,
        hash_of: &dyn Fn(&[u8]) -> u64,
        table: &Table,
        hash: u64,
    ) -> bool {
        if self.seen.insert(hash, ()).is_some() {
            return false;
        }
        let mut has_large = false;
        each_of_hash(hash_of, table, hash, |record| {
            if is_large(record) {
                has_large = true;
            } else {
                self.saved.push(record);
                self.charge.set(Buffer::Snapshot, self.saved.memory_len());
            }
        });
        has_large
    }
}

/// Calls `found` with every record that has this hash.
pub(super) fn each_of_hash(
    hash_of: &dyn Fn(&[u8]) -> u64,
    table: &Table,
    hash: u64,
    mut found: impl FnMut(&Record),
) {
    // The comparison always fails, so the search visits all candidates.
    let _ = table.find(hash, |(record, _)| {
        if hash_of(record.key()) == hash {
            found(record);
        }
        false
    });
}

impl std::fmt::Debug for Capture {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Capture").field("origin", &self.origin).finish_non_exhaustive()
    }
}
