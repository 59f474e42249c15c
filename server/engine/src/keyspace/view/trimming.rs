//! Trims change feeds while memory is short, so that they do not displace the keys.
//!
//! The limit is a node's own, so the record has each trim, as ordinary commands on the stream.

use super::{Edit, View};
use crate::context::Context;
use crate::effects::{Effects, EventClass};
use crate::host::Host;
use crate::keyspace::databases::Keyspace;
use crate::keyspace::feeds::{Feeds, ListedFeed};
use crate::keyspace::place::{LockMode, Plan};
use crate::record::feed_of;
use crate::slots::SLOTS;
use crate::value::Object;
use crate::value::stream::feed;

/// How much one trim removes beyond what was just appended. Its shard is locked meanwhile.
const STEP_LEN: usize = 256 << 10;

impl Keyspace {
    /// The bytes that each feed may keep now; `None` if there is no limit.
    fn feed_len_max(&self, feeds_len_max: Option<usize>) -> Option<usize> {
        // The Raft groups of a node share its memory.
        let slots = self.slots();
        let of_group = feeds_len_max? / usize::from(SLOTS) * usize::from(slots.end - slots.first);
        of_group.checked_div(self.feeds().iter().len())
    }

    /// The feeds that [`Keyspace::trim_feed`] would trim under [`Host::feeds_len_max`], except those that are locked.
    #[must_use]
    pub fn oversized_feeds(&self, feeds_len_max: Option<usize>) -> Feeds {
        let Some(len_max) = self.has_feeds().then(|| self.feed_len_max(feeds_len_max)).flatten()
        else {
            return Feeds::default();
        };
        let is_oversized = |listed: &ListedFeed| {
            let shards = self.existing(listed.place.db)?.map.shards();
            let table = shards[usize::from(listed.place.shard)].try_read()?;
            let (record, _) =
                table.get(self.hash(&listed.key), |(record, _)| *record.key() == *listed.key)?;
            Some(feed::can_shrink(feed_of(record)?.0, len_max))
        };
        self.feeds().filtered(|listed| is_oversized(listed) == Some(true))
    }

    /// Removes some of the oldest entries of an oversized feed. Returns whether it has.
    pub fn trim_feed(
        &self,
        feed: &ListedFeed,
        context: Context,
        host: &dyn Host,
        effects: &mut Effects,
    ) -> bool {
        let context = Context { db: feed.place.db, ..context };
        let Ok(mut view) = View::lock(self, &Plan::One(feed.place), LockMode::Write, context, host)
        else {
            return false;
        };
        if view.refusal().is_none() {
            view.trim_feed(&feed.key, 0, effects);
            view.journal_calls();
            view.tell_replicas();
        }
        view.wrote
    }
}

impl View<'_> {
    /// Trims a feed if it is oversized, after it has grown by at most `appended_len` bytes.
    pub(super) fn trim_feed(&mut self, key: &[u8], appended_len: usize, effects: &mut Effects) {
        let Some(len_max) = self.keyspace.feed_len_max(self.host.feeds_len_max()) else { return };
        if !self
            .peek(key)
            .and_then(feed_of)
            .is_some_and(|(entries, _)| feed::can_shrink(entries, len_max))
        {
            return;
        }
        let trimmed = self.edit(key, effects, |record| {
            let Some(Object::Stream(stream)) = record.object_mut() else {
                unreachable!("Invariant: a feed is a stream");
            };
            let entries = &mut stream.entries;
            feed::shrink(
                entries,
                len_max.max(entries.len_bytes().saturating_sub(appended_len + STEP_LEN)),
            );
            Edit::Made((
                entries.len().to_string(),
                entries.last_id.text(),
                entries.max_deleted_id.text(),
            ))
        });
        let (len, last_id, deleted_id) = trimmed.expect("Invariant: a feed does not expire");
        let db = self.context.db;
        let calls: [&[&[u8]]; 2] = [
            &[b"XTRIM", key, b"MAXLEN", len.as_bytes()],
            &[b"XSETID", key, &last_id, b"MAXDELETEDID", &deleted_id],
        ];
        for args in calls {
            self.record_call(args);
            if self.tells() {
                self.told.get_or_insert_default().push(db, args);
            }
        }
        effects.event(EventClass::STREAM, "xtrim", db, key);
        effects.bookkeeping_event(EventClass::STREAM, "xsetid", db, key);
    }
}
