//! Turns the keyspace events of a view's commands into entries of change feeds.
//!
//! The entries are appended when the command, transaction or script ends, so nothing of a script that is
//! undone reaches a feed. They are calls of the same record as the changes. Whoever repeats a record makes
//! no entries of its own, and so has exactly those of its writer.
//!
//! Invariant: a view that changes a watched key holds the shards of its feeds, which orders their entries.

use std::sync::Arc;

use smallvec::SmallVec;

use super::pending::{Pending, PendingEntry, Removed, Text};
use super::{Edit, View};
use crate::effects::{Effects, EventClass, KeyChange};
use crate::error::CommandError;
use crate::keyspace::feeds::{Feeds, ListedFeed};
use crate::keyspace::hooks;
use crate::keyspace::place::{Plan, ShardId};
use crate::record::{Record, feed_of};
use crate::reply::Blob;
use crate::time::DbIndex;
use crate::value::Object;
use crate::value::stream::feed::{self, Feed, History, Rule};
use crate::value::stream::{BlockLimits, Stream, StreamId};

/// The events after which a key is gone. Their entries have the old value.
const REMOVALS: [&str; 5] = ["del", "expired", "evicted", "rename_from", "move_from"];

/// The classes of the events that strings have.
const OF_STRINGS: EventClass = EventClass::GENERIC
    .with(EventClass::STRING)
    .with(EventClass::EXPIRED)
    .with(EventClass::EVICTED);

/// The last field of the last entry that a record has for a feed.
const LAST: [&[u8]; 2] = [b"last", b"1"];

impl View<'_> {
    /// The feeds to which this view's changes go, if there are any.
    #[inline]
    pub(crate) fn fed(&self) -> Option<Arc<Feeds>> {
        (self.hooks & hooks::FEEDS != 0).then(|| self.keyspace.feeds())
    }

    /// Makes no entries: the keys are not watched, or a record brings the entries.
    pub(crate) fn ignore_feeds(&mut self) {
        self.hooks &= !hooks::FEEDS;
    }

    /// Makes entries and protects feeds, although there were none when the shards were locked.
    pub(crate) fn heed_feeds(&mut self) {
        self.hooks |= hooks::FEEDS;
    }

    /// Also locks the shards that `needed` names. Returns whether it names any. Nothing may have been read or
    /// changed yet, because the view may let go of its shards for a moment.
    ///
    /// # Errors
    /// As [`View::lock`]. Then nothing is locked.
    pub(crate) fn hold_feeds(
        &mut self,
        needed: impl Fn(&Feeds, &mut SmallVec<ShardId, 16>),
    ) -> Result<bool, CommandError> {
        // Feeds may come and go while no shard is held.
        while let Some(feeds) = self.fed() {
            let mut places = SmallVec::new();
            needed(&feeds, &mut places);
            let mut holds = |place: &ShardId| {
                self.position(*place).is_some()
                    || self.keyspace.turns.admits(*place) && self.widen_to(*place)
            };
            if places.iter().all(&mut holds) {
                return Ok(!places.is_empty());
            }
            places.extend(self.held.shards.iter().map(|held| held.place));
            self.release();
            self.hold(&Plan::Some(places))?;
        }
        Ok(false)
    }

    /// Runs `work`, and makes an entry of each of its events that a feed wants.
    #[inline]
    pub(crate) fn feeding<T>(
        &mut self,
        effects: &mut Effects,
        work: impl FnOnce(&mut Self, &mut Effects) -> T,
    ) -> T {
        let feeds = self.fed();
        if let Some(feeds) = &feeds {
            effects.feed(feeds.classes());
        }
        let result = work(self, effects);
        if let Some(feeds) = &feeds {
            self.make_entries(feeds, effects);
        }
        result
    }

    /// Ends the collection of events, and makes their entries.
    fn make_entries(&mut self, feeds: &Feeds, effects: &mut Effects) {
        for change in effects.take_key_changes() {
            let (db, key) = (change.db, &change.key[..]);
            let mut wanting = feeds
                .watching(db, key)
                .filter(|feed| feed.classes.intersects(change.class))
                .peekable();
            if wanting.peek().is_none() {
                continue;
            }
            let text = if REMOVALS.contains(&change.name) {
                self.pending.as_mut().and_then(|pending| pending.take_removed(db, key))
            } else if change.class.intersects(OF_STRINGS) {
                self.stored(db, key).and_then(|record| Text::of(record, db, feeds))
            } else {
                None
            };
            let pending = self.pending.get_or_insert_default();
            for feed in wanting.cloned() {
                pending.push(PendingEntry { feed, change: change.clone(), text: text.clone() });
            }
        }
        if let Some(pending) = &mut self.pending {
            pending.removed.clear();
        }
    }

    /// Keeps the value of a record that is being removed, for the entry of its event.
    #[cold]
    pub(super) fn note_old_value(&mut self, record: &Record) {
        let (feeds, db) = (self.keyspace.feeds(), self.context.db);
        if feeds.watching(db, record.key()).any(|feed| feed.rule.value_len_max.is_some()) {
            let (key, text) = (Blob::copy_from(record.key()), Text::of(record, db, &feeds));
            self.pending.get_or_insert_default().removed.push_back(Removed { db, key, text });
        }
    }

    /// Ends a command, transaction or script: appends its entries to the feeds, and hands its record to the
    /// journal or the log, and to replicas. The shards are still locked.
    #[inline]
    pub fn finish(&mut self, effects: &mut Effects) {
        self.append_pending(History::Whole, effects);
        self.journal_calls();
        self.tell_replicas();
    }

    #[inline]
    pub(crate) fn append_pending(&mut self, history: History, effects: &mut Effects) {
        if let Some(mut pending) = self.pending.take() {
            self.append_all(&mut pending, history, effects);
        }
    }

    #[inline(never)]
    fn append_all(&mut self, pending: &mut Pending, history: History, effects: &mut Effects) {
        // It would copy each feed, and nothing is undone from here on.
        self.end_undo();
        let selected = self.context.db;
        let entries = &mut pending.entries;
        entries.sort_by(|one, other| {
            one.feed.key.cmp(&other.feed.key).then(one.feed.place.cmp(&other.feed.place))
        });
        for of_feed in entries.chunk_by(|one, other| Arc::ptr_eq(&one.feed, &other.feed)) {
            self.select(of_feed[0].feed.place.db);
            for (nth, entry) in of_feed.iter().enumerate() {
                let last: &[u8] = if nth + 1 == of_feed.len() { LAST[1] } else { b"0" };
                self.append_new(entry, last, history, effects);
                // After each entry, because a feed at its MAXLEN can shrink only now and then.
                self.trim_feed(&entry.feed.key, pending.len_bytes, effects);
            }
        }
        self.select(selected);
    }

    fn append_new(
        &mut self,
        entry: &PendingEntry,
        last: &[u8],
        history: History,
        effects: &mut Effects,
    ) {
        let PendingEntry { feed, change, text } = entry;
        let Some((entries, _)) = self.peek(&feed.key).and_then(feed_of) else { return };
        let id = feed::next_id(entries, self.date_of(self.now()).0.max(0).unsigned_abs(), history)
            .to_bytes();
        let [mut seq, mut len, mut token] = [itoa::Buffer::new(); 3];
        let seq = seq.format(entries.added.wrapping_add(1)).as_bytes();
        let mut args: SmallVec<&[u8], 16> = SmallVec::from([
            &feed.key[..],
            &id,
            b"seq",
            seq,
            b"event",
            change.name.as_bytes(),
            b"key",
            &change.key,
        ]);
        if let (Some(text), Some(len_max)) = (text, feed.rule.value_len_max) {
            match text.bytes.as_ref().filter(|_| text.len <= len_max) {
                Some(bytes) => args.extend([&b"value"[..], bytes]),
                None => args.extend([&b"omitted"[..], len.format(text.len).as_bytes()]),
            }
        }
        if let Some((owner, number)) = &change.holder {
            args.extend([&b"owner"[..], owner, b"token", token.format(*number).as_bytes()]);
        }
        args.extend([LAST[0], last]);
        self.append_entry(&args, effects);
        if self.hooks & hooks::JOURNAL != 0 {
            self.changes.push_entry(self.context.db, &args);
        }
    }

    /// Appends an entry as a record has it: the key of the feed, the bytes of the id, and the fields.
    pub(crate) fn append_entry(&mut self, args: &[&[u8]], effects: &mut Effects) {
        let [key, id, fields @ ..] = args else { return };
        let Ok(id) = (*id).try_into().map(StreamId::from_bytes) else { return };
        let (db, limits) = (self.context.db, BlockLimits::from(self.limits()));
        let len_max = self.edit(key, effects, |record| match record.object_mut() {
            Some(Object::Stream(stream)) if id > stream.entries.last_id => match &mut stream.feed {
                Some(feed) => {
                    feed.append(&mut stream.entries, id, fields, limits);
                    Edit::Made(Some(feed.rule.len_max))
                }
                None => Edit::Declined(None),
            },
            _ => Edit::Declined(None),
        });
        let Some(Some(len_max)) = len_max else { return };
        if self.tells() {
            let (len_max, id) = (len_max.to_string(), id.text());
            let head: [&[u8]; 5] = [b"XADD", key, b"MAXLEN", len_max.as_bytes(), &id];
            self.told.get_or_insert_default().push(db, &[&head, fields].concat());
        }
        if fields.ends_with(&LAST) {
            effects.event(EventClass::STREAM, "xadd", db, key);
            if self.host.has_blocked_clients() {
                effects.ready(db, key);
            }
        }
    }

    /// Makes an entry `reset` for a feed.
    pub(in crate::keyspace) fn reset(&mut self, feed: &Arc<ListedFeed>) {
        if self.hooks & hooks::FEEDS != 0 {
            let (db, key) = (feed.place.db, Blob::copy_from(b""));
            let change =
                KeyChange { class: EventClass::GENERIC, name: "reset", db, key, holder: None };
            let entry = PendingEntry { feed: Arc::clone(feed), change, text: None };
            self.pending.get_or_insert_default().push(entry);
        }
    }

    /// Runs `work`, which empties or exchanges these databases. Their feeds stay, and get a `reset`. So that no
    /// key takes the place of a feed, keys with the name of one stay in their database too.
    pub fn keeping_feeds<T>(&mut self, dbs: &[DbIndex], work: impl FnOnce(&mut Self) -> T) -> T {
        let feeds = self.keyspace.feeds().filtered(|feed| dbs.contains(&feed.place.db));
        let (selected, quiet) = (self.context.db, &mut Effects::new(EventClass::NONE));
        let mut kept = Vec::new();
        for feed in feeds.iter() {
            for db in dbs {
                self.select(*db);
                if self.keyspace.existing(*db).is_some() {
                    kept.extend(self.take(&feed.key, quiet).map(|record| (*db, record)));
                }
            }
            self.reset(feed);
        }
        self.select(selected);
        let result = work(self);
        for (db, record) in kept {
            self.select(db);
            self.put(record, quiet);
        }
        self.select(selected);
        result
    }

    /// Creates a feed at a key that does not exist. All shards must be locked.
    pub fn create_feed(&mut self, key: &[u8], rule: Rule, effects: &mut Effects) {
        self.expire(key, effects);
        self.stop_feeding(effects);
        self.list_feed(key, Some(&rule));
        let entries = feed::no_entries(self.first_position(key));
        let stream = Stream { entries, feed: Some(Feed::new(rule)), ..Stream::default() };
        self.set_object(key, Object::Stream(Box::new(stream)), None, effects);
    }

    /// The position at which a new feed begins: after all ids of dropped feeds, whose readers must get `FEEDGAP`.
    fn first_position(&mut self, key: &[u8]) -> StreamId {
        let by_time = StreamId::new(self.date_of(self.now()).0.max(0).unsigned_abs(), 0);
        let dropped = *self.keyspace.last_dropped_id();
        // No snapshot has that id, so a replay and the other members must learn it from the record.
        if dropped < by_time || !self.host.is_origin() {
            return by_time;
        }
        let position = dropped.next().unwrap_or(dropped);
        let id = position.text();
        let args: [&[u8]; 5] = [b"XSETID", key, &id, b"MAXDELETEDID", &id];
        self.pending.get_or_insert_default().next_call = Some(args.map(<[u8]>::to_vec).into());
        position
    }

    /// Deletes a feed with its entries. All shards must be locked.
    pub fn drop_feed(&mut self, key: &[u8], effects: &mut Effects) {
        self.stop_feeding(effects);
        let db = self.context.db;
        if let Some(pending) = &mut self.pending {
            pending.entries.retain(|entry| !entry.feed.is_at(db, key));
        }
        if let Some((entries, _)) = self.peek(key).and_then(feed_of) {
            let mut dropped = self.keyspace.last_dropped_id();
            *dropped = entries.last_id.max(*dropped);
        }
        self.list_feed(key, None);
        self.remove(key, effects);
    }

    /// Keeps the further events of the current call, which are about a feed, from the other feeds.
    fn stop_feeding(&mut self, effects: &mut Effects) {
        if let Some(feeds) = self.fed() {
            self.make_entries(&feeds, effects);
        }
    }

    fn list_feed(&mut self, key: &[u8], rule: Option<&Rule>) {
        assert!(self.covers_all(), "Invariant: feeds come and go while every shard is held");
        self.written.add_all_keys();
        self.keyspace.list_feed(self.context.db, key, rule);
    }
}
