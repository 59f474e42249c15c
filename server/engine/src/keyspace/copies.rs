//! Copies of the records that a script changes, by which it can be undone.

use super::capture::{each_of_hash, has_many_parts};
use super::databases::Keyspace;
use super::deletions::SavedMarks;
use super::lock::HeldShard;
use crate::collections::FixedMap;
use crate::effects::Effects;
use crate::record::{Record, Value};
use crate::time::DbIndex;
use crate::value::Object;

/// Which values are copied before their first change.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Copies {
    /// Those whose copy costs little.
    Small,
    /// All.
    All,
}

/// The records of one hash before their first change, and the deletion marks that WATCH compares.
pub(super) struct Before {
    pub(super) db: DbIndex,
    pub(super) hash: u64,
    pub(super) records: Vec<Record>,
    pub(super) marks: SavedMarks,
}

/// What a view needs to take its changes back.
pub(super) struct Undo {
    copies: Copies,
    seen: FixedMap<(DbIndex, u64), ()>,
    /// `None` once a value has changed that was not copied.
    pub(super) before: Option<Vec<Before>>,
    /// The numbers of notices, changes, expired keys and expired fields in the effects at the beginning.
    pub(super) effects: (usize, u64, u64, u64),
}

impl Undo {
    pub(super) fn new(copies: Copies, effects: &Effects) -> Self {
        let effects =
            (effects.notices.len(), effects.changes, effects.expired_keys, effects.expired_fields);
        Self { copies, seen: FixedMap::default(), before: Some(Vec::new()), effects }
    }

    pub(super) fn save(&mut self, keyspace: &Keyspace, held: &HeldShard<'_>, hash: u64) {
        let db = held.place.db;
        let Some(before) = &mut self.before else { return };
        if self.seen.insert((db, hash), ()).is_some() {
            return;
        }
        let (mut records, mut is_whole) = (Vec::new(), true);
        each_of_hash(&|key| keyspace.hash(key), held.guard.table(), hash, |record| {
            is_whole &= self.copies == Copies::All || is_small(record);
            records.extend(is_whole.then(|| record.copy_under(record.key())));
        });
        let marks = held.db.sides[usize::from(held.place.shard)].deletions.save(hash);
        before.push(Before { db, hash, records, marks });
        self.before.take_if(|_| !is_whole);
    }
}

fn is_small(record: &Record) -> bool {
    /// A copy shares the bytes of a string, but a change of the original must then copy them.
    const STRING_LEN_MAX: usize = 128 << 10;
    match record.value() {
        Value::Object(Object::String(text)) => text.len() <= STRING_LEN_MAX,
        _ => !has_many_parts(record),
    }
}
