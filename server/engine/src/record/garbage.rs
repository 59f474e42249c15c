//! Values that are freed after the command, because freeing them takes long.

use std::sync::{Arc, OnceLock};

use holdfast_alloc::buffers::{Buffer, Charge};

use super::layout::{Record, Value};
use super::table::{Table, iterate, memory_len};
use crate::value::Object;
use crate::value::stream::Entries;
use crate::value::stream::feed::Rule;

/// Something that takes long to free, and is therefore freed after the command.
#[derive(Debug)]
pub enum Garbage {
    /// One record, and what keeps it from counting towards `maxmemory`.
    Record(Record, Charge),
    /// All records of a shard.
    Table(GarbageTable),
}

impl Garbage {
    /// Takes a record that was removed. No key is evicted, and no write refused, for the memory that it still has.
    #[cold]
    pub(crate) fn of(record: Record) -> Self {
        let len = if let Value::Object(object) = record.value() { object.memory_len() } else { 0 };
        Self::Record(record, Buffer::Garbage.charge(len))
    }

    /// Number of values.
    #[must_use]
    pub fn objects(&self) -> usize {
        match self {
            Self::Record(..) => 1,
            Self::Table(table) => table.0.table.len(),
        }
    }
}

/// The table of a flushed shard, which a snapshot may still need.
pub(crate) struct FlushedTable {
    pub(crate) table: Table,
    /// Set if the table outlives its [`GarbageTable`], so that it does not count toward `maxmemory`.
    charge: OnceLock<Charge>,
}

impl FlushedTable {
    pub(crate) fn new(table: Table) -> Arc<Self> {
        Arc::new(Self { table, charge: OnceLock::new() })
    }
}

/// Dropping it makes room: the table is freed, or becomes a buffer of the snapshot that needs it.
pub struct GarbageTable(pub(crate) Arc<FlushedTable>);

impl Drop for GarbageTable {
    fn drop(&mut self) {
        // The table is measured here, because the flush itself must not visit every record.
        if Arc::strong_count(&self.0) > 1 {
            let FlushedTable { table, charge } = &*self.0;
            let len: usize = iterate(table).map(memory_len).sum();
            // Keys may share a value. Too large a charge would also cover the writes that follow.
            let len_max = holdfast_alloc::counted_memory() as usize;
            charge.get_or_init(|| Buffer::Snapshot.charge(len.min(len_max)));
        }
    }
}

impl std::fmt::Debug for GarbageTable {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("GarbageTable")
    }
}

/// Whether a record is a lock.
pub fn is_lock(record: &Record) -> bool {
    matches!(record.value(), Value::Object(Object::ShortLock(_) | Object::Lock(_)))
}

/// Whether a record is a stream.
pub fn is_stream(record: &Record) -> bool {
    matches!(record.value(), Value::Object(Object::Stream(_)))
}

/// The entries and the rule of a record that is a change feed.
#[must_use]
pub fn feed_of(record: &Record) -> Option<(&Entries, &Rule)> {
    let Value::Object(Object::Stream(stream)) = record.value() else { return None };
    Some((&stream.entries, &stream.feed.as_ref()?.rule))
}

/// Whether a record is never evicted, because clients rely on it: a lock or a change feed.
#[must_use]
pub fn is_pinned(record: &Record) -> bool {
    is_lock(record) || feed_of(record).is_some()
}
