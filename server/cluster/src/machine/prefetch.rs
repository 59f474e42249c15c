//! Loads the keys of the next proposals or records into the processor's cache, so that the cache
//! misses overlap instead of adding up.

use holdfast_engine::command::Args;
use holdfast_engine::dump::journal::Reader;
use holdfast_engine::keyspace::Keyspace;
use holdfast_engine::time::DbIndex;
use smallvec::SmallVec;

use crate::entry::batch::{Decoder, Item, Proposal};
use crate::entry::record::{Kind, Record};

/// How many proposals or records are looked at together.
pub(crate) const PREFETCHED: usize = 48;
/// A longer argument is rather a script than a key.
const KEY_LEN_MAX: usize = 128;

/// The keys of some commands, as far as they are in the database of the first.
struct Keys<'a> {
    keyspace: &'a Keyspace,
    db: Option<DbIndex>,
    hashes: SmallVec<u64, PREFETCHED>,
}

impl<'a> Keys<'a> {
    fn new(keyspace: &'a Keyspace) -> Self {
        Self { keyspace, db: None, hashes: SmallVec::new() }
    }

    /// Assumes that the first argument is a key. A wrong guess only costs time.
    #[inline]
    fn add(&mut self, db: DbIndex, args: Args<'_>) {
        if *self.db.get_or_insert(db) == db
            && let Some(key) = args.get(1).filter(|key| key.len() <= KEY_LEN_MAX)
        {
            self.hashes.push(self.keyspace.hash(key));
        }
    }

    fn prefetch(&self) {
        if let Some(db) = self.db.filter(|db| db.0 < self.keyspace.databases()) {
            self.keyspace.prefetch(db, &self.hashes);
        }
    }
}

/// Prefetches for the first of these encoded proposals.
pub(crate) fn prefetch(keyspace: &Keyspace, proposals: &[u8]) {
    /// Fewer bytes hold hardly more than one command.
    const LEN_MIN: usize = 128;

    if proposals.len() < LEN_MIN {
        return;
    }
    let mut decoder = Decoder::over(proposals);
    let mut keys = Keys::new(keyspace);
    for _ in 0..PREFETCHED {
        match decoder.next() {
            Ok(Some(Proposal::Ticket(..))) => {}
            Ok(Some(Proposal::Command)) => keys.add(decoder.db, &decoder.args),
            _ => break,
        }
    }
    keys.prefetch();
}

/// As [`prefetch`], for proposals that are decoded.
pub(crate) fn prefetch_items(keyspace: &Keyspace, items: &[Item<'_>]) {
    if items.len() < 2 {
        return;
    }
    let mut keys = Keys::new(keyspace);
    for item in items.iter().take(PREFETCHED) {
        keys.add(item.db, &item.args);
    }
    keys.prefetch();
}

/// As [`prefetch`], for the first call of each record.
pub(crate) fn prefetch_records(keyspace: &Keyspace, records: &[Record<'_>]) {
    if records.len() < 2 {
        return;
    }
    let mut keys = Keys::new(keyspace);
    let mut args = Vec::new();
    for record in records.iter().take(PREFETCHED).filter(|record| record.kind == Kind::Calls) {
        if let Some(mut reader) = Reader::new(record.body)
            && let Ok(Some(facts)) = reader.next_call(&mut args)
        {
            keys.add(facts.db, &args);
        }
    }
    keys.prefetch();
}
