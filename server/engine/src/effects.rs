//! The effects of a write besides its reply: events, messages and wake-ups.
//!
//! Handlers only record effects. The server delivers them after it has unlocked the shards. Each
//! worker reuses one `Effects`, so an ordinary SET records nothing and allocates nothing.

use crate::record::Garbage;
use crate::reply::Blob;
use crate::time::{ClockMillis, DbIndex};

/// The classes of keyspace events, as the letters of `notify-keyspace-events`.
///
/// Source: <https://redis.io/docs/latest/develop/pubsub/keyspace-notifications/>
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct EventClass(pub u32);

impl EventClass {
    /// `K`: published as `__keyspace@db__:key`.
    pub const KEYSPACE: Self = Self(1 << 0);
    /// `E`: published as `__keyevent@db__:event`.
    pub const KEYEVENT: Self = Self(1 << 1);
    /// `g`: DEL, EXPIRE, RENAME, …
    pub const GENERIC: Self = Self(1 << 2);
    /// `$`
    pub const STRING: Self = Self(1 << 3);
    /// `l`
    pub const LIST: Self = Self(1 << 4);
    /// `s`
    pub const SET: Self = Self(1 << 5);
    /// `h`
    pub const HASH: Self = Self(1 << 6);
    /// `z`
    pub const SORTED_SET: Self = Self(1 << 7);
    /// `x`
    pub const EXPIRED: Self = Self(1 << 8);
    /// `e`
    pub const EVICTED: Self = Self(1 << 9);
    /// `t`
    pub const STREAM: Self = Self(1 << 10);
    /// `m`: a read found no key; not part of `A`.
    pub const KEY_MISS: Self = Self(1 << 12);
    /// `d`
    pub const MODULE: Self = Self(1 << 11);
    /// `n`: a new key; not part of `A`.
    pub const NEW: Self = Self(1 << 13);
    /// `k`: lock events; Holdfast's own, not part of `A`.
    pub const LOCK: Self = Self(1 << 14);
    /// `o`: the value of a key was replaced as a whole; not part of `A`.
    pub const OVERWRITTEN: Self = Self(1 << 15);
    /// `c`: the value of a key was replaced by one of another type; not part of `A`.
    pub const TYPE_CHANGED: Self = Self(1 << 16);
    /// No class.
    pub const NONE: Self = Self(0);

    /// The classes with these letters of `notify-keyspace-events`; `None` if one stands for no change of a key.
    #[must_use]
    pub fn of_letters(letters: &[u8]) -> Option<Self> {
        letters.iter().try_fold(Self::NONE, |all, letter| {
            Some(all.with(match letter {
                b'A' => Self::of_letters(b"g$lshzxet")?,
                b'g' => Self::GENERIC,
                b'$' => Self::STRING,
                b'l' => Self::LIST,
                b's' => Self::SET,
                b'h' => Self::HASH,
                b'z' => Self::SORTED_SET,
                b'x' => Self::EXPIRED,
                b'e' => Self::EVICTED,
                b't' => Self::STREAM,
                b'k' => Self::LOCK,
                b'n' => Self::NEW,
                b'o' => Self::OVERWRITTEN,
                b'c' => Self::TYPE_CHANGED,
                _ => return None,
            }))
        })
    }

    /// Whether any class of `other` is among these.
    #[inline]
    #[must_use]
    pub const fn intersects(self, other: Self) -> bool {
        self.0 & other.0 != 0
    }

    /// The union of both sets.
    #[must_use]
    pub const fn with(self, other: Self) -> Self {
        Self(self.0 | other.0)
    }
}

/// One keyspace event.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct KeyEvent {
    /// Its class.
    pub class: EventClass,
    /// The event's name: `set`, `del`, `expired`.
    pub name: &'static str,
    /// The database of the key.
    pub db: DbIndex,
    /// The key.
    pub key: Blob,
    /// Whether the key's content has changed.
    pub change: Change,
    /// The owner and the token, for the event of a lock. In a box, because most events have none.
    pub holder: Option<Box<(Blob, u64)>>,
}

/// A keyspace event as change feeds get it.
#[derive(Debug, Clone)]
pub(crate) struct KeyChange {
    pub(crate) class: EventClass,
    pub(crate) name: &'static str,
    pub(crate) db: DbIndex,
    pub(crate) key: Blob,
    /// The owner and the token, for the event of a lock.
    pub(crate) holder: Option<(Blob, u64)>,
}

/// Whether an event means that client-side caches of its key are out of date.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Change {
    /// The content has changed: client-side caches are invalidated.
    Content,
    /// Only data has changed that Redis does not count as content: a stream's groups or its last
    /// id.
    Bookkeeping,
}

/// The receivers of a message.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Audience {
    /// Subscribers of a channel and of patterns.
    Channel,
    /// Subscribers of a shard channel.
    Shard,
}

/// A message published from within a transaction or a script.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Message {
    /// The receivers.
    pub audience: Audience,
    /// The channel.
    pub channel: Blob,
    /// The payload.
    pub payload: Blob,
}

/// Something to deliver. The order is that in which it happened.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Notice {
    /// A keyspace event.
    Event(KeyEvent),
    /// A message of PUBLISH or SPUBLISH.
    Message(Message),
    /// A key has appeared for which blocked clients may be waiting.
    Ready(DbIndex, Blob),
    /// A stream expired: wake its blocked XREADGROUP clients, which answer NOGROUP.
    StreamExpired(DbIndex, Blob),
    /// SWAPDB has replaced the content of a database, so blocked clients may wait for any of its
    /// keys.
    ReadyDb(DbIndex),
    /// Keys were removed without an event for each: by this command, or else by loading other data.
    Flushed(Option<Flush>),
}

/// A FLUSHDB or FLUSHALL.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Flush {
    /// The time of its record.
    pub at: ClockMillis,
    /// `None` for all databases.
    pub db: Option<DbIndex>,
}

/// A blocking command found nothing and would wait for one of its keys.
///
/// The server parks the session and runs the command again when one of its keys becomes ready.
/// Inside MULTI or a script a client may not wait; it then gets the handler's reply. After the
/// timeout it gets the null array, whatever the command.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Wait {
    /// Longest wait; `None` means forever.
    pub timeout_ms: Option<u64>,
    /// Retry at this time even if the key is not touched, because a hold or a lock-delay ends then,
    /// or an entry of a stream may be claimed.
    pub retry_at: Option<ClockMillis>,
}

impl Wait {
    /// A wait until a key appears.
    #[must_use]
    pub const fn for_key(timeout_ms: Option<u64>) -> Self {
        Self { timeout_ms, retry_at: None }
    }
}

/// What happens to a script in one of several Raft groups that *strays*: it needs another slot than those
/// of its declared keys.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum Straying {
    /// That call fails.
    #[default]
    Refused,
    /// The script ends, and its command or transaction is undone.
    Allowed,
    /// That has happened.
    Happened,
    /// It is a step of a program, which has locked or borrowed all that it reaches.
    Provided,
}

/// The effects of the commands of one proposal, besides their replies.
#[derive(Debug)]
pub struct Effects {
    /// `published` and `fed` together, so that an event that nobody wants takes one check.
    wanted: EventClass,
    /// The classes of the events that become notices.
    published: EventClass,
    /// The classes of those that become `key_changes`.
    fed: EventClass,
    key_changes: Vec<KeyChange>,
    /// What to deliver, in order.
    pub notices: Vec<Notice>,
    /// Number of changes to the data set, as in INFO `rdb_changes_since_last_save`.
    pub changes: u64,
    /// The time of those steps of a transaction, and calls of a script, that have changed data. A replay runs no others.
    pub replay_ns: u64,
    /// Number of expired keys that were removed.
    pub expired_keys: u64,
    /// Number of expired fields of hashes that were removed.
    pub expired_fields: u64,
    /// Set by a blocking command that found nothing.
    pub wait: Option<Wait>,
    /// Set by the caller before a command, and by a script that strays.
    pub straying: Straying,
    /// Large values, to be freed after the command.
    pub garbage: Vec<Garbage>,
}

impl Effects {
    /// An `Effects` with nothing to deliver. It will record only events of the `wanted` classes.
    #[must_use]
    pub const fn new(wanted: EventClass) -> Self {
        Self {
            wanted,
            published: wanted,
            fed: EventClass::NONE,
            key_changes: Vec::new(),
            notices: Vec::new(),
            changes: 0,
            replay_ns: 0,
            expired_keys: 0,
            expired_fields: 0,
            wait: None,
            straying: Straying::Refused,
            garbage: Vec::new(),
        }
    }

    /// Sets the classes of events that are recorded from now on.
    #[inline]
    pub fn want(&mut self, wanted: EventClass) {
        (self.wanted, self.published) = (wanted, wanted);
    }

    /// Also collects the events of these classes for change feeds, until [`Effects::take_key_changes`].
    pub(crate) fn feed(&mut self, classes: EventClass) {
        (self.wanted, self.fed) = (self.published.with(classes), classes);
    }

    /// Whether events are collected for change feeds.
    #[inline]
    pub(crate) fn is_feeding(&self) -> bool {
        self.fed != EventClass::NONE
    }

    /// Ends the collection for change feeds, and returns its events.
    pub(crate) fn take_key_changes(&mut self) -> impl Iterator<Item = KeyChange> {
        self.feed(EventClass::NONE);
        self.key_changes.drain(..)
    }

    /// Drops the effects. Those of most reads own nothing; this saves the calls that would find that out.
    #[inline(always)]
    pub fn end(self) {
        let Self { key_changes, notices, garbage, .. } = self;
        if key_changes.capacity() | notices.capacity() | garbage.capacity() == 0 {
            std::mem::forget((key_changes, notices, garbage));
        }
    }

    /// Whether there is nothing to deliver or free.
    #[inline]
    #[must_use]
    pub fn is_quiet(&self) -> bool {
        self.notices.is_empty() && self.garbage.is_empty()
    }

    /// Records a keyspace event if its class is wanted.
    #[inline]
    pub fn event(&mut self, class: EventClass, name: &'static str, db: DbIndex, key: &[u8]) {
        if self.wanted.intersects(class) {
            self.push_event(class, name, (db, key), Change::Content);
        }
    }

    /// Records an event of a lock, with the holder that it is about.
    #[inline]
    pub fn lock_event(
        &mut self,
        name: &'static str,
        db: DbIndex,
        key: &[u8],
        (owner, token): (&[u8], u64),
    ) {
        self.event(EventClass::LOCK, name, db, key);
        if self.fed.intersects(EventClass::LOCK)
            && let Some(change) = self.key_changes.last_mut()
        {
            change.holder = Some((Blob::copy_from(owner), token));
        }
        if self.published.intersects(EventClass::LOCK)
            && let Some(Notice::Event(event)) = self.notices.last_mut()
        {
            event.holder = Some(Box::new((Blob::copy_from(owner), token)));
        }
    }

    /// Records a keyspace event of a change that invalidates neither WATCH nor client-side caches.
    pub fn bookkeeping_event(
        &mut self,
        class: EventClass,
        name: &'static str,
        db: DbIndex,
        key: &[u8],
    ) {
        if self.wanted.intersects(class) {
            self.push_event(class, name, (db, key), Change::Bookkeeping);
        }
    }

    /// Whether [`Effects::overwritten`] would record anything.
    #[inline]
    #[must_use]
    pub fn wants_overwrites(&self) -> bool {
        self.wanted.intersects(EventClass::OVERWRITTEN.with(EventClass::TYPE_CHANGED))
    }

    /// Records that a value of the type `before` was replaced by one of the type `after`. The
    /// command's own event invalidates client-side caches.
    #[cold]
    pub fn overwritten(&mut self, db: DbIndex, key: &[u8], (before, after): (&str, &str)) {
        self.bookkeeping_event(EventClass::OVERWRITTEN, "overwritten", db, key);
        if before != after {
            self.bookkeeping_event(EventClass::TYPE_CHANGED, "type_changed", db, key);
        }
    }

    fn push_event(
        &mut self,
        class: EventClass,
        name: &'static str,
        (db, key): (DbIndex, &[u8]),
        change: Change,
    ) {
        let key = Blob::copy_from(key);
        if self.fed.intersects(class) {
            self.key_changes.push(KeyChange { class, name, db, key: key.clone(), holder: None });
        }
        if self.published.intersects(class) {
            self.notices.push(Notice::Event(KeyEvent {
                class,
                name,
                db,
                key,
                change,
                holder: None,
            }));
        }
    }

    /// Records that `key` may now satisfy a blocked client.
    pub fn ready(&mut self, db: DbIndex, key: &[u8]) {
        self.notices.push(Notice::Ready(db, Blob::copy_from(key)));
    }

    /// Records a published message.
    pub fn message(&mut self, audience: Audience, channel: &[u8], payload: &[u8]) {
        self.notices.push(Notice::Message(Message {
            audience,
            channel: channel.into(),
            payload: payload.into(),
        }));
    }

    /// Counts `n` changes of the data set.
    #[inline]
    pub fn changed(&mut self, n: u64) {
        self.changes += n;
    }
}
