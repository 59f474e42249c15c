//! Exactly once on request (RAFT.ONCE): the first reply to each client's latest tagged command.
//!
//! A client tags a command with its own name and a number that grows. Whether the command ran is
//! then part of the replicated state. If the client sends it again because the outcome was unknown,
//! it gets the first reply, and the command does not run again. Snapshots contain this table.
//!
//! Invariant: a command that may have been forgotten is refused, never run (Raft dissertation,
//! section 6.3). A client is forgotten after an hour without a command, by the log's time. An
//! unknown client must begin with number 1. So if a client's first command only reads, no change is
//! ever made twice, however late the client retries.

use std::borrow::Cow;
use std::collections::BTreeMap;

use holdfast_alloc::block_len;
use holdfast_alloc::buffers::{Buffer, Charge};
use holdfast_engine::time::ClockMillis;
use holdfast_engine::{CommandError, Reply};
use holdfast_raft::wire::{self, Malformed, Reader};

use crate::entry::reply::{put_reply, reply};
use crate::host::Environment;

/// A client is remembered for this long after its last tagged command.
const REMEMBERED_MS: i64 = 3_600_000;
/// Maximum number of remembered clients. While all of them are recent, new ones are refused.
const CLIENTS_MAX: usize = 200_000;
/// A reply is remembered up to this length.
const REPLY_LEN_MAX: usize = 64 << 10;
/// Maximum number of bytes of all names and replies. Beyond it, replies are not kept.
const LEN_MAX: usize = 64 << 20;
/// How the names of the default user's clients begin.
const DEFAULT_USER: &[u8] = b"default\0";
/// The user in the tags of `request::give_back`. No real user has a space in its name.
pub(crate) const GIVE_BACK_USER: &[u8] = b" ";

#[derive(Debug, Clone)]
struct Answered {
    number: u64,
    reply: Vec<u8>,
    /// The sequence number of the last proposal that used it, and the time of that proposal.
    used: u64,
    used_at: ClockMillis,
}

impl Answered {
    fn memory_len(&self, client: &[u8]) -> usize {
        /// A client's share of the nodes of both trees, which are a little over half full.
        const NODES_LEN: usize = 200;
        NODES_LEN + 2 * block_len(client.len()) + block_len(self.reply.len())
    }
}

/// The remembered replies.
#[derive(Debug, Clone, Default)]
pub(crate) struct Once {
    /// By the name that [`crate::entry::batch::Items::once`] builds from user and client.
    by_client: BTreeMap<Vec<u8>, Answered>,
    /// The same clients by last use, so that the longest silent one comes first.
    by_use: BTreeMap<u64, Vec<u8>>,
    len: usize,
    /// The bytes that the table takes in memory.
    memory_len: usize,
    charge: Charge,
}

/// The numbers with which an unknown client may begin.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum First {
    One,
    /// Its first commands may have gone to other groups. So a retry is safe only within the hour.
    Any,
}

impl First {
    pub(crate) fn of(node: &Environment) -> Self {
        if node.engine().keyspace().was_divided() { Self::Any } else { Self::One }
    }
}

/// What happens to a tagged command.
pub(crate) enum Seen {
    /// It is new and must run.
    New,
    /// It must not run: this is its first reply, or an error that says why the reply is unknown.
    Answered(Reply),
}

fn refused(text: String) -> Seen {
    Seen::Answered(Reply::error(CommandError::new(text)))
}

/// The name of a client in the table. Log entries of release 8a8cce52 name no user, and their clients
/// belong to the default user, as those of its snapshots do.
fn with_user(client: &[u8]) -> Cow<'_, [u8]> {
    if client.contains(&0) { client.into() } else { [DEFAULT_USER, client].concat().into() }
}

/// The error for a new client while the table has no room.
pub(crate) fn table_full() -> CommandError {
    CommandError::new(format!(
        "ERR not run: {CLIENTS_MAX} other clients used RAFT.ONCE within the last hour"
    ))
}

impl Once {
    /// Whether a client's command may run. `used` is the sequence number of the proposal, and `now`
    /// the time of the log.
    pub(crate) fn look(
        &mut self,
        first: First,
        client: &[u8],
        number: u64,
        (used, now): (u64, ClockMillis),
    ) -> Seen {
        let client = &*with_user(client);
        self.forget_silent(now);
        let Some(found) = self.by_client.get_mut(client) else {
            if number != 1 && first == First::One {
                return refused(format!(
                    "ERR not run: this client is not known, or was silent for over an hour, so \
                     whether number {number} ran before cannot be told; begin with number 1 under \
                     a new name"
                ));
            }
            if self.by_client.len() >= CLIENTS_MAX {
                return Seen::Answered(Reply::error(table_full()));
            }
            return Seen::New;
        };
        if number > found.number {
            return Seen::New;
        }
        if number < found.number {
            return refused(format!(
                "ERR not run: this client has sent number {} since, and the reply to {number} is \
                 forgotten",
                found.number
            ));
        }
        self.by_use.remove(&found.used);
        (found.used, found.used_at) = (used, now);
        self.by_use.insert(used, client.to_vec());
        let reply = reply(&mut Reader::new(&found.reply), 0);
        Seen::Answered(reply.unwrap_or_else(|_| too_large()))
    }

    /// Remembers the reply to a client's command.
    pub(crate) fn note(
        &mut self,
        client: &[u8],
        number: u64,
        told: &Reply,
        (used, used_at): (u64, ClockMillis),
    ) {
        let client = &*with_user(client);
        let mut reply = Vec::new();
        put_reply(&mut reply, told);
        self.forget(client);
        if reply.len() > REPLY_LEN_MAX || self.len + client.len() + reply.len() > LEN_MAX {
            reply.clear();
            put_reply(&mut reply, &too_large());
        }
        self.insert(client.to_vec(), Answered { number, reply, used, used_at });
    }

    /// Takes over the later replies of another group, as if proposals after `sequence` had used them. Returns
    /// the last of those numbers.
    pub(crate) fn absorb(&mut self, other: Self, mut sequence: u64) -> u64 {
        for (client, answered) in other.by_client {
            if self.by_client.get(&client).is_none_or(|own| own.number < answered.number) {
                sequence += 1;
                self.forget(&client);
                self.insert(client, Answered { used: sequence, ..answered });
            }
        }
        sequence
    }

    fn insert(&mut self, client: Vec<u8>, answered: Answered) {
        self.len += client.len() + answered.reply.len();
        self.memory_len += answered.memory_len(&client);
        self.charge.set_roughly(Buffer::RaftLog, self.memory_len);
        self.by_use.insert(answered.used, client.clone());
        self.by_client.insert(client, answered);
    }

    fn forget_silent(&mut self, now: ClockMillis) {
        while let Some((_, silent)) = self.by_use.first_key_value() {
            let used_at = self.by_client.get(silent).map_or(now, |answered| answered.used_at);
            if now.ms_since(used_at) <= REMEMBERED_MS {
                return;
            }
            let silent = silent.clone();
            self.forget(&silent);
        }
    }

    fn forget(&mut self, client: &[u8]) {
        if let Some(gone) = self.by_client.remove(client) {
            self.len -= client.len() + gone.reply.len();
            self.memory_len -= gone.memory_len(client);
            self.charge.set_roughly(Buffer::RaftLog, self.memory_len);
            self.by_use.remove(&gone.used);
        }
    }

    pub(crate) fn put(&self, out: &mut Vec<u8>) {
        wire::put_u32(out, self.by_client.len() as u32);
        for (client, answered) in &self.by_client {
            wire::put_bytes(out, client);
            wire::put_u64(out, answered.number);
            wire::put_u64(out, answered.used);
            wire::put_u64(out, answered.used_at.0 as u64);
            wire::put_bytes(out, &answered.reply);
        }
    }

    /// Reads what [`Once::put`] wrote. Version 1 of snapshots has neither users nor times: its
    /// clients belong to the default user, and count as last used at `before`.
    pub(crate) fn read(
        from: &mut Reader<'_>,
        before: Option<ClockMillis>,
    ) -> Result<Self, Malformed> {
        let mut once = Self::default();
        for _ in 0..from.u32("clients")? {
            let mut client = from.bytes("client")?.to_vec();
            let (number, used) = (from.u64("number")?, from.u64("use")?);
            let used_at = match before {
                None => ClockMillis(from.u64("time")? as i64),
                Some(before) => {
                    client = [DEFAULT_USER, &client[..]].concat();
                    before
                }
            };
            let reply = from.bytes("reply")?.to_vec();
            // Release 9840ad2b remembers a client of such an entry under both names. The later use counts.
            let client = with_user(&client);
            if once.by_client.get(&*client).is_none_or(|other| other.used < used) {
                once.forget(&client);
                once.insert(client.into_owned(), Answered { number, reply, used, used_at });
            }
        }
        Ok(once)
    }
}

fn too_large() -> Reply {
    Reply::error(CommandError::known(
        "ERR the command was done; its reply was too large to be remembered",
    ))
}

// Stored in snapshots: append only.
#[cfg(test)]
mod tests {
    use holdfast_engine::reply::BulkList;

    use super::*;
    use crate::entry::reply::OK;

    #[test]
    fn replies_are_remembered_as_they_were() {
        let mut list = BulkList::with_capacity(0, 0);
        list.push(b"a");
        list.push_nil();
        let first = Reply::Array(vec![
            Reply::Ok,
            Reply::Integer(-7),
            Reply::bulk(b"\xff\x00"),
            Reply::Bulks(list),
            Reply::Double(1.5),
            Reply::Map(vec![(Reply::Nil, Reply::Bool(true))]),
            Reply::Decimal("1.50".to_owned().into()),
            Reply::PairMap(vec![(Reply::bulk(b"s"), Reply::Array(Vec::new()))]),
            Reply::Record(vec![("token", Reply::Integer(7)), ("pttl", Reply::Integer(9))]),
            Reply::error(CommandError::new("ERR no".to_owned())),
        ]);
        let mut once = Once::default();
        let now = ClockMillis(1_000);
        assert!(matches!(once.look(First::One, b"c", 1, (10, now)), Seen::New));
        once.note(b"c", 1, &first, (10, now));
        let mut bytes = Vec::new();
        once.put(&mut bytes);
        let mut again = Once::read(&mut Reader::new(&bytes), None).expect("what was written");
        let Seen::Answered(reply) = again.look(First::One, b"c", 1, (11, now)) else {
            panic!("it is known")
        };
        assert_eq!(reply, first);
        assert!(matches!(again.look(First::One, b"c", 2, (12, now)), Seen::New));
        assert!(matches!(
            again.look(First::One, b"c", 0, (13, now)),
            Seen::Answered(Reply::Error(_))
        ));
        assert!(matches!(again.look(First::One, b"d", 1, (14, now)), Seen::New));
    }

    #[test]
    fn a_client_without_a_user_is_the_default_users() {
        let (mut once, now) = (Once::default(), ClockMillis(1_000));
        once.note(b"c", 1, &Reply::Ok, (1, now));
        assert!(matches!(
            once.look(First::One, b"default\0c", 1, (2, now)),
            Seen::Answered(Reply::Ok)
        ));
        assert!(matches!(once.look(First::One, b"other\0c", 1, (3, now)), Seen::New));

        // As release 9840ad2b stores it.
        let earlier = Answered { number: 7, reply: vec![OK], used: 0, used_at: now };
        once.insert(b"c".to_vec(), earlier);
        let mut bytes = Vec::new();
        once.put(&mut bytes);
        let again = Once::read(&mut Reader::new(&bytes), None).expect("what was written");
        assert_eq!((again.by_client.len(), again.by_use.len()), (1, 1));
        assert_eq!(again.by_client[&b"default\0c"[..]].number, 1);
    }

    fn is_refused(seen: &Seen) -> bool {
        matches!(seen, Seen::Answered(Reply::Error(error)) if error.text().contains("not run"))
    }

    #[test]
    fn what_is_forgotten_is_refused_and_never_run() {
        let mut once = Once::default();
        let at = |ms| ClockMillis(1_000 + ms);
        assert!(
            is_refused(&once.look(First::One, b"c", 2, (1, at(0)))),
            "an unknown client begins with 1"
        );
        once.note(b"c", 1, &Reply::Ok, (2, at(0)));
        once.note(b"c", 2, &Reply::Ok, (3, at(1)));
        once.note(b"d", 7, &Reply::Ok, (4, at(2)));
        // Asking again counts as use.
        let last = at(1 + REMEMBERED_MS);
        assert!(matches!(once.look(First::One, b"c", 2, (5, last)), Seen::Answered(Reply::Ok)));
        let later = ClockMillis(last.0 + 2);
        assert!(
            is_refused(&once.look(First::One, b"d", 7, (6, later))),
            "it was silent for over an hour"
        );
        assert!(matches!(once.look(First::One, b"c", 2, (7, later)), Seen::Answered(Reply::Ok)));
        assert_eq!((once.by_client.len(), once.by_use.len()), (1, 1));
    }

    #[test]
    fn the_table_is_bounded_and_forgets_nobody_before_the_time() {
        let mut once = Once::default();
        let now = ClockMillis(1_000);
        for number in 0..CLIENTS_MAX as u64 {
            once.note(format!("c{number}").as_bytes(), 1, &Reply::Ok, (number, now));
        }
        assert!(is_refused(&once.look(First::One, b"new", 1, (1 << 40, now))));
        assert!(matches!(
            once.look(First::One, b"c0", 1, ((1 << 40) + 1, now)),
            Seen::Answered(Reply::Ok)
        ));
        let later = ClockMillis(now.0 + REMEMBERED_MS + 1);
        assert!(matches!(once.look(First::One, b"new", 1, ((1 << 40) + 2, later)), Seen::New));
        assert_eq!((once.by_client.len(), once.len), (0, 0));
    }

    #[test]
    fn replies_that_do_not_fit_are_said_to_be_lost() {
        let mut once = Once::default();
        let now = ClockMillis(1_000);
        once.note(b"c", 1, &Reply::bulk(&vec![b'x'; REPLY_LEN_MAX]), (1, now));
        let Seen::Answered(Reply::Error(error)) = once.look(First::One, b"c", 1, (2, now)) else {
            panic!()
        };
        assert!(error.text().contains("the command was done"), "{error}");
    }
}
