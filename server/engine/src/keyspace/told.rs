//! Changes as commands of Redis, for replicas that speak Redis's protocol.
//!
//! While there is such a replica, each view collects what its commands have changed ([`Told`]) and
//! appends it to their sink before it unlocks its shards. So the commands about a key have the order
//! of its changes.

use super::newer::Newer;
use crate::command::Args;
use crate::dump::payload::dump_value;
use crate::effects::Audience;
use crate::record::{Record, Value, is_lock};
use crate::time::{DateOffset, DbIndex};
use crate::value::Object;

/// Receives the changes.
pub trait ReplicaSink: Send + Sync {
    /// Appends commands that replicas must run together. Shards are locked meanwhile, so this must
    /// not wait.
    fn append(&self, told: &Told);

    /// All data was replaced, and no commands say so: replicas need a new snapshot.
    fn replaced(&self);
}

/// The commands that repeat one change at a replica, encoded as clients send them.
#[derive(Debug, Default, Clone, PartialEq, Eq)]
pub struct Told {
    bytes: Vec<u8>,
    /// The database of each command, and where it ends in `bytes`.
    commands: Vec<(DbIndex, usize)>,
}

impl Told {
    /// Appends a command, whose name is the first argument.
    pub fn push(&mut self, db: DbIndex, args: Args<'_>) {
        let room = &mut itoa::Buffer::new();
        self.bytes.push(b'*');
        self.bytes.extend_from_slice(room.format(args.len()).as_bytes());
        self.bytes.extend_from_slice(b"\r\n");
        for arg in args {
            self.bytes.push(b'$');
            self.bytes.extend_from_slice(room.format(arg.len()).as_bytes());
            self.bytes.extend_from_slice(b"\r\n");
            self.bytes.extend_from_slice(arg);
            self.bytes.extend_from_slice(b"\r\n");
        }
        self.commands.push((db, self.bytes.len()));
    }

    /// Appends the command that publishes a message.
    pub(super) fn message(&mut self, audience: Audience, channel: &[u8], payload: &[u8]) {
        let command: &[u8] = match audience {
            Audience::Channel => b"PUBLISH",
            Audience::Shard => b"SPUBLISH",
        };
        self.push(DbIndex(0), &[command, channel, payload]);
    }

    /// Appends the command that removes a key.
    pub fn removal(&mut self, db: DbIndex, key: &[u8]) {
        self.push(db, &[b"UNLINK", key]);
    }

    /// Appends the command that sets a key to the value of `record`. Without one, or if it is a
    /// lock, which Redis does not have, the key is removed.
    pub fn value(&mut self, db: DbIndex, key: &[u8], record: Option<&Record>, offset: DateOffset) {
        let Some(record) = record.filter(|record| !is_lock(record)) else {
            return self.removal(db, key);
        };
        let expires_at = record.own_expiry().map(|at| offset.date(at).0.to_string());
        let room = &mut itoa::Buffer::new();
        let text = match record.value() {
            Value::Integer(number) => Some(room.format(number).as_bytes()),
            Value::String(text) => Some(text),
            Value::Object(Object::String(text)) => Some(&text[..]),
            Value::Object(_) => None,
        };
        match (text, &expires_at) {
            (Some(text), None) => self.push(db, &[b"SET", key, text]),
            (Some(text), Some(at)) => {
                self.push(db, &[b"SET", key, text, b"PXAT", at.as_bytes()]);
            }
            (None, at) => {
                let at = at.as_deref().unwrap_or("0").as_bytes();
                let payload = dump_value(record, offset);
                self.push(db, &[b"RESTORE", key, at, &payload, b"REPLACE", b"ABSTTL"]);
                self.newer(db, &Newer::of(record, offset));
            }
        }
    }

    /// Appends a command such as SREM for these members of a key, unless there are none.
    pub fn members<'a>(
        &mut self,
        db: DbIndex,
        command: &'a [u8],
        key: &'a [u8],
        members: impl Iterator<Item = &'a [u8]>,
    ) {
        let args = Vec::from_iter([command, key].into_iter().chain(members));
        if args.len() > 2 {
            self.push(db, &args);
        }
    }

    /// Appends commands that a replica may lack.
    pub fn newer(&mut self, db: DbIndex, newer: &Newer<'_>) {
        newer.each(|args| self.push(db, args));
    }

    /// Appends the commands of `other`.
    pub(super) fn append(&mut self, other: &Self) {
        let begin = self.bytes.len();
        self.bytes.extend_from_slice(&other.bytes);
        self.commands.extend(other.commands.iter().map(|(db, end)| (*db, begin + end)));
    }

    pub(super) fn len_bytes(&self) -> usize {
        self.bytes.len()
    }

    /// Number of commands.
    #[must_use]
    pub fn len(&self) -> usize {
        self.commands.len()
    }

    /// Whether there are no commands.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.commands.is_empty()
    }

    /// The commands in order, each with its database.
    pub fn each(&self) -> impl Iterator<Item = (DbIndex, &[u8])> {
        let mut begin = 0;
        self.commands.iter().map(move |(db, end)| {
            let command = &self.bytes[begin..*end];
            begin = *end;
            (*db, command)
        })
    }
}
