//! What the server asks about single keys outside of commands: encodings, sizes, types.

use crate::command::Group;
use crate::context::{Context, Touch};
use crate::engine::Engine;
use crate::host::Alone;
use crate::keyspace::{LockMode, Plan, View};
use crate::record::digest::value_digest;
use crate::record::{Record, Value, memory_len};
use crate::time::{ClockMillis, DbIndex};

/// Longest string that Redis stores together with its header, as `embstr`.
const EMBSTR_LEN_MAX: usize = 44;

/// The name OBJECT ENCODING gives a record's value.
#[must_use]
pub fn encoding_of(record: &Record) -> &'static str {
    match record.value() {
        Value::Integer(_) => "int",
        Value::String(bytes) if record.is_raw() || bytes.len() > EMBSTR_LEN_MAX => "raw",
        Value::String(_) => "embstr",
        Value::Object(object) => object.encoding(),
    }
}

/// What DEBUG OBJECT shows about a key.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Description {
    /// Its encoding, as in OBJECT ENCODING.
    pub encoding: &'static str,
    /// Approximate size in bytes.
    pub memory_len: usize,
    /// Its access value: the time of the last use or, under an LFU policy, the frequency of use.
    pub access: u32,
    /// Seconds since the last use. Not valid under an LFU policy.
    pub idle_s: u64,
    /// A digest of its value.
    pub digest: u64,
}

impl Engine {
    /// Calls `look` with the record of a live key; `None` if there is no such key. This does not
    /// count as a use.
    pub fn look_at<T>(
        &self,
        db: DbIndex,
        key: &[u8],
        now: ClockMillis,
        look: impl FnOnce(&Record) -> T,
    ) -> Option<T> {
        let context = Context { touch: Touch::No, ..Context::in_db(db, now) };
        let plan = Plan::One(self.place(db, key));
        let view = View::lock(self.keyspace(), &plan, LockMode::Read, context, &Alone).ok()?;
        view.peek(key).map(look)
    }

    /// What DEBUG OBJECT shows about a key, even if the key has expired but is still stored.
    #[must_use]
    pub fn describe(&self, db: DbIndex, key: &[u8], now: ClockMillis) -> Option<Description> {
        let clock = Context::at(now, 0).access_clock();
        let never = ClockMillis(i64::MIN);
        self.look_at(db, key, never, |record| Description {
            encoding: encoding_of(record),
            memory_len: memory_len(record),
            access: record.access(),
            idle_s: u64::from(clock.wrapping_sub(record.access()) & 0x00ff_ffff),
            digest: value_digest(record),
        })
    }

    /// The command group for the type of `key` at `now`; `None` if the key does not exist.
    #[must_use]
    pub fn group_of(&self, db: DbIndex, key: &[u8], now: ClockMillis) -> Option<Group> {
        let context = Context { touch: Touch::No, ..Context::in_db(db, now) };
        let plan = Plan::One(self.place(db, key));
        let view = View::lock(self.keyspace(), &plan, LockMode::Read, context, &Alone).ok()?;
        let record = view.peek(key)?;
        Some(match record.value() {
            Value::Integer(_) | Value::String(_) => Group::String,
            Value::Object(object) => object.group(),
        })
    }
}
