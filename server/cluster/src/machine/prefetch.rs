//! Loads the keys of the next proposals of an entry into the processor's cache, so that the cache
//! misses overlap instead of adding up.

use holdfast_engine::keyspace::Keyspace;
use smallvec::SmallVec;

use crate::entry::batch::{Decoder, Item, Proposal};

/// How many proposals are looked at together.
pub(crate) const PREFETCHED: usize = 48;
/// A longer argument is rather a script than a key.
const KEY_LEN_MAX: usize = 128;

/// Assumes that the first argument of each command is a key. A wrong guess only costs time.
pub(crate) fn prefetch(keyspace: &Keyspace, proposals: &[u8]) {
    /// Fewer bytes hold hardly more than one command.
    const LEN_MIN: usize = 128;

    if proposals.len() < LEN_MIN {
        return;
    }
    let (mut decoder, mut hashes) = (Decoder::over(proposals), SmallVec::<[_; PREFETCHED]>::new());
    let mut db = None;
    for _ in 0..PREFETCHED {
        match decoder.next() {
            Ok(Some(Proposal::Ticket(..))) => {}
            Ok(Some(Proposal::Command)) if *db.get_or_insert(decoder.db) == decoder.db => {
                let key = decoder.args.get(1).filter(|key| key.len() <= KEY_LEN_MAX);
                hashes.extend(key.map(|key| keyspace.hash(key)));
            }
            _ => break,
        }
    }
    if let Some(db) = db.filter(|db| db.0 < keyspace.databases()) {
        keyspace.prefetch(db, &hashes);
    }
}

/// As [`prefetch`], for proposals that are decoded.
pub(crate) fn prefetch_items(keyspace: &Keyspace, items: &[Item<'_>]) {
    let [Item { db, .. }, _, ..] = *items else { return };
    let commands = items
        .iter()
        .take(PREFETCHED)
        .take_while(|item| item.proposal == Proposal::Command && item.db == db);
    let keys = commands.filter_map(|item| item.args.get(1).filter(|key| key.len() <= KEY_LEN_MAX));
    if db.0 < keyspace.databases() {
        keyspace.prefetch(
            db,
            &keys.map(|key| keyspace.hash(key)).collect::<SmallVec<[_; PREFETCHED]>>(),
        );
    }
}
