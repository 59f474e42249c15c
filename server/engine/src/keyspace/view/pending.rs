//! The entries that a view has made for change feeds, and not appended yet.

use std::collections::VecDeque;
use std::sync::Arc;

use smallvec::SmallVec;

use crate::effects::KeyChange;
use crate::keyspace::feeds::{Feeds, ListedFeed};
use crate::record::{Record, Value};
use crate::reply::Blob;
use crate::time::DbIndex;
use crate::value::Object;

/// The value of a string, as far as a feed wants it.
#[derive(Debug, Clone)]
pub(super) struct Text {
    pub(super) len: u64,
    /// `None` if it is too long for every feed.
    pub(super) bytes: Option<Blob>,
}

impl Text {
    /// `None` if the record is no string, or no feed that watches it has values.
    pub(super) fn of(record: &Record, db: DbIndex, feeds: &Feeds) -> Option<Self> {
        let len_max =
            feeds.watching(db, record.key()).filter_map(|feed| feed.rule.value_len_max).max()?;
        let room = &mut itoa::Buffer::new();
        let text = match record.value() {
            Value::Integer(number) => room.format(number).as_bytes(),
            Value::String(text) => text,
            Value::Object(Object::String(text)) => &text[..],
            Value::Object(_) => return None,
        };
        let len = text.len() as u64;
        Some(Self { len, bytes: (len <= len_max).then(|| Blob::copy_from(text)) })
    }
}

/// An entry without its id and its number.
#[derive(Debug)]
pub(super) struct PendingEntry {
    pub(super) feed: Arc<ListedFeed>,
    pub(super) change: KeyChange,
    pub(super) text: Option<Text>,
}

/// A watched key that the current call has removed, until its event comes.
#[derive(Debug)]
pub(super) struct Removed {
    pub(super) db: DbIndex,
    pub(super) key: Blob,
    pub(super) text: Option<Text>,
}

/// What a view has for feeds.
#[derive(Debug, Default)]
pub(super) struct Pending {
    pub(super) entries: SmallVec<PendingEntry, 2>,
    pub(super) removed: VecDeque<Removed>,
    /// A command that the record needs right after the current call.
    pub(super) next_call: Option<Vec<Vec<u8>>>,
    /// About the bytes that `entries` will take in a record.
    pub(super) len_bytes: usize,
}

impl Pending {
    pub(super) fn push(&mut self, entry: PendingEntry) {
        /// The id, the names of the fields, and the short values.
        const FIXED_LEN: usize = 100;
        let text = entry.text.as_ref().and_then(|text| text.bytes.as_ref());
        self.len_bytes += FIXED_LEN + entry.feed.key.len() + entry.change.key.len();
        self.len_bytes += text.map_or(0, |text| text.len());
        self.len_bytes += entry.change.holder.as_ref().map_or(0, |(owner, _)| owner.len());
        self.entries.push(entry);
    }

    /// The value that a removed key had.
    pub(super) fn take_removed(&mut self, db: DbIndex, key: &[u8]) -> Option<Text> {
        let at = self.removed.iter().position(|of| of.db == db && *of.key == *key)?;
        self.removed.remove(at)?.text
    }
}
