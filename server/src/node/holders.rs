//! Which clients hold locks, and since when: for LOCK.INFO and LOCK.LIST.
//!
//! The lock itself only has its owner's text. This module remembers the grants to clients of this
//! node. The leader of a cluster also asks the other members for theirs, because LOCK.INFO runs
//! there. Invariant: it is asked under a shard's lock and takes no lock but its own.

use std::collections::HashSet;
use std::hash::BuildHasher;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicU64, AtomicUsize};

use bytes::Bytes;
use dashmap::{DashMap, Entry};
use foldhash::fast::RandomState;
use holdfast_cluster::protocol::held_lock::HeldLock;
use holdfast_engine::host::LockHolder;
use holdfast_engine::time::{ClockMillis, DbIndex};
use holdfast_engine::value::lock::Mode;
use parking_lot::Mutex;
use smallvec::SmallVec;

use crate::session::Client;

/// Most holders of a lock that are remembered. Of more, the latest ones are.
const HOLDERS_MAX: usize = 1024;
/// Up to this many locks are remembered although nobody may hold them any more.
const SPARE_MAX: usize = 1024;
/// Most locks whose clients are remembered. To remember one takes nearly as much memory as the lock.
const LOCKS_MAX: usize = 200;
/// The same on a server with an admin port, whose console shows the clients.
const SHOWN_MAX: usize = 50_000;

/// At least this many holds are remembered after they have expired, and at most twice as many.
const EXPIRED_MIN: usize = 4096;

/// One answer to another member lists at most this many locks. The next answer has the rest.
const NEWS_MAX: usize = 2000;

type Key = (DbIndex, Box<[u8]>);

#[derive(Debug)]
enum By {
    /// A client of this node, and a hash of the owner that it named.
    Here(Arc<Client>, u64),
    /// A client of another member: its address and its name. In a box, because most locks have none.
    Elsewhere(Box<(String, Vec<u8>)>),
}

#[derive(Debug)]
struct Hold {
    token: u64,
    since: ClockMillis,
    by: By,
    /// Counts the holds that this node has noted.
    number: u64,
    /// Whether the lock may have further holders.
    is_shared: bool,
    /// Whether its owner has found it gone, before the event of its end has arrived.
    is_missed: bool,
}

impl Hold {
    /// Whether a client of this node has it for the owner with this hash.
    fn is_of(&self, owner: u64) -> bool {
        matches!(self.by, By::Here(_, known) if known == owner)
    }
}

/// An exclusive hold of a client of this node that has ended.
#[derive(Debug)]
pub struct Ended {
    /// When it began.
    pub since: ClockMillis,
    is_missed: bool,
    /// A hash of the lock and the owner.
    id: u64,
}

/// The clients that hold locks.
#[derive(Debug)]
pub struct Holders {
    /// The number of the last hold.
    number: AtomicU64,
    /// Most locks that are remembered.
    max: usize,
    by_lock: DashMap<Key, SmallVec<Hold, 1>, RandomState>,
    /// The number of locks. The map would have to count them.
    len: AtomicUsize,
    /// The [`Ended::id`]s of expired holds that nobody has missed yet: the newer ones, and the older ones.
    expired: Mutex<[HashSet<u64, RandomState>; 2]>,
}

impl Holders {
    /// Remembers nothing yet. With `are_shown` there is a console that shows the clients.
    #[must_use]
    pub fn new(are_shown: bool) -> Self {
        let max = if are_shown { SHOWN_MAX } else { LOCKS_MAX };
        let (number, len) = (AtomicU64::new(0), AtomicUsize::new(0));
        Self { number, max, by_lock: DashMap::default(), len, expired: Mutex::default() }
    }

    /// Remembers that a client was granted a lock in this mode at `now`. A repeated grant of the
    /// same token does not count as a new one. Does nothing if there are very many locks.
    pub fn note(
        &self,
        (db, key): (DbIndex, &[u8]),
        (token, mode): (u64, Mode),
        client: &Arc<Client>,
        owner: &[u8],
        now: ClockMillis,
    ) {
        let by = By::Here(Arc::clone(client), self.by_lock.hasher().hash_one(owner));
        self.add((db, key), (token, mode != Mode::Exclusive), by, now);
    }

    /// Remembers that FENCE has given the hold of `owner` another token.
    pub fn note_fence(&self, db: DbIndex, key: &[u8], owner: &[u8], token: u64) {
        let owner = self.by_lock.hasher().hash_one(owner);
        if let Some(mut holds) = self.by_lock.get_mut(&(db, key.into()))
            && let Some(hold) = holds.iter_mut().rfind(|hold| hold.is_of(owner))
        {
            hold.token = token;
            hold.number = self.number.fetch_add(1, Relaxed) + 1;
        }
    }

    /// Remembers that a client of another member holds a lock. Does nothing if a later hold is known.
    pub fn note_elsewhere(&self, lock: HeldLock) {
        let place: Key = (lock.db, (&*lock.key).into());
        let is_late = self.by_lock.get(&place).is_some_and(|holds| {
            holds.iter().any(|hold| !lock.is_shared && hold.token > lock.token)
        });
        if !is_late {
            let by = By::Elsewhere(Box::new((lock.holder.addr, lock.holder.name)));
            let hold = (lock.token, lock.is_shared);
            self.add((lock.db, &lock.key), hold, by, lock.holder.since);
        }
    }

    /// The locks that clients of this node have got since the hold with the number `seen`, and the
    /// number with which to ask next.
    #[must_use]
    pub fn news(&self, seen: u64) -> (u64, Vec<HeldLock>) {
        let last = self.number.load(Relaxed);
        if seen == last {
            return (last, Vec::new());
        }
        // This node has begun to count anew since it was asked.
        let seen = if seen > last { 0 } else { seen };
        let mut news = Vec::new();
        for entry in &self.by_lock {
            let (db, key) = entry.key();
            let holds = entry.value();
            for hold in holds.iter().filter(|hold| hold.number > seen) {
                let By::Here(client, _) = &hold.by else { continue };
                let held = HeldLock {
                    db: *db,
                    key: Bytes::copy_from_slice(key),
                    token: hold.token,
                    is_shared: hold.is_shared,
                    holder: holder(hold, &client.addr, client.names().name),
                };
                news.push((hold.number, held));
            }
        }
        news.sort_unstable_by_key(|(number, _)| *number);
        let next = if news.len() > NEWS_MAX { news[NEWS_MAX - 1].0 } else { last };
        (next, news.into_iter().take(NEWS_MAX).map(|(_, held)| held).collect())
    }

    fn add(
        &self,
        (db, key): (DbIndex, &[u8]),
        (token, is_shared): (u64, bool),
        by: By,
        since: ClockMillis,
    ) {
        let mut holds = match self.by_lock.entry((db, key.into())) {
            Entry::Occupied(entry) => entry.into_ref(),
            Entry::Vacant(_) if self.len.load(Relaxed) >= self.max => return,
            Entry::Vacant(entry) => {
                self.len.fetch_add(1, Relaxed);
                entry.insert(SmallVec::new())
            }
        };
        let number = self.number.fetch_add(1, Relaxed) + 1;
        if let Some(hold) = holds.iter_mut().find(|hold| hold.token == token) {
            (hold.by, hold.number) = (by, number);
            return;
        }
        if !is_shared {
            // At a follower, a waiter's grant overtakes the event that ends the hold before it.
            let awaits_event = |hold: &Hold| self.max == SHOWN_MAX && !hold.is_shared;
            let previous = holds.pop().filter(awaits_event);
            holds.clear();
            holds.extend(previous);
        } else if holds.len() >= HOLDERS_MAX {
            holds.remove(0);
        }
        holds.push(Hold { token, since, by, number, is_shared, is_missed: false });
    }

    /// The client that was granted a lock under this token, if it is known.
    #[must_use]
    pub fn find(&self, db: DbIndex, key: &[u8], token: u64) -> Option<LockHolder> {
        let place: Key = (db, key.into());
        let holds = self.by_lock.get(&place)?;
        let hold = holds.iter().find(|hold| hold.token == token)?;
        Some(match &hold.by {
            By::Here(client, _) => holder(hold, &client.addr, client.names().name),
            By::Elsewhere(client) => holder(hold, &client.0, client.1.clone()),
        })
    }

    /// Forgets the hold with this token. Returns it, if it was an exclusive one of this node's clients.
    pub fn end(&self, db: DbIndex, key: &[u8], token: u64) -> Option<Ended> {
        let Entry::Occupied(mut entry) = self.by_lock.entry((db, key.into())) else { return None };
        let at = entry.get().iter().position(|hold| hold.token == token)?;
        let Hold { by, since, is_shared, is_missed, .. } = entry.get_mut().remove(at);
        if entry.get().is_empty() {
            entry.remove();
            self.len.fetch_sub(1, Relaxed);
        }
        let By::Here(_, owner) = by else { return None };
        let id = self.by_lock.hasher().hash_one((db, key, owner));
        (!is_shared).then_some(Ended { since, is_missed, id })
    }

    /// Notes that a hold has ended by expiry. Returns whether its owner has already missed it.
    ///
    /// An expiry alone shows no fault: a client that wants a shortest hold lets its lock expire.
    pub fn note_expiry(&self, ended: &Ended) -> bool {
        if !ended.is_missed {
            let [newer, older] = &mut *self.expired.lock();
            if newer.len() >= EXPIRED_MIN {
                *older = std::mem::take(newer);
            }
            newer.insert(ended.id);
        }
        ended.is_missed
    }

    /// Notes that `owner` wanted to renew or release a lock that it does not hold. Returns whether its
    /// hold is known to have expired, but only once.
    pub fn note_miss(&self, db: DbIndex, key: &[u8], owner: &[u8]) -> bool {
        let owner = self.by_lock.hasher().hash_one(owner);
        if let Some(mut holds) = self.by_lock.get_mut(&(db, key.into()))
            && let Some(hold) = holds.iter_mut().rfind(|hold| hold.is_of(owner))
        {
            hold.is_missed = true;
            return false;
        }
        let id = self.by_lock.hasher().hash_one((db, key, owner));
        self.expired.lock().iter_mut().any(|ids| ids.remove(&id))
    }

    /// Forgets locks that do not exist any more, once there may be many. `held` is the number of
    /// locks. Must be called periodically, and not under a shard's lock.
    pub fn tidy(&self, held: usize, exists: impl Fn(DbIndex, &[u8]) -> bool) {
        if self.len.load(Relaxed) <= (SPARE_MAX + 2 * held).min(self.max / 2) {
            return;
        }
        // `exists` locks a shard, so no lock of the map may be held meanwhile.
        let keys: Vec<Key> = self.by_lock.iter().map(|entry| entry.key().clone()).collect();
        for key in keys {
            if !exists(key.0, &key.1) && self.by_lock.remove(&key).is_some() {
                self.len.fetch_sub(1, Relaxed);
            }
        }
    }
}

fn holder(hold: &Hold, addr: &str, name: Vec<u8>) -> LockHolder {
    LockHolder { addr: addr.to_owned(), name, since: hold.since }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn client(id: u64) -> Arc<Client> {
        Arc::new(Client::new(id, (format!("10.0.0.{id}:1"), String::new()), 0, false, 0))
    }

    #[test]
    fn a_holder_is_found_by_its_token() {
        let holders = Holders::new(true);
        let (db, key) = (DbIndex(0), &b"k"[..]);
        holders.note((db, key), (1, Mode::Exclusive), &client(1), b"me", ClockMillis(100));
        holders.note((db, key), (1, Mode::Exclusive), &client(2), b"me", ClockMillis(200));
        let found = holders.find(db, key, 1).expect("it holds the lock");
        assert_eq!((found.addr.as_str(), found.since), ("10.0.0.2:1", ClockMillis(100)));
        holders.note((db, key), (2, Mode::Shared), &client(1), b"me", ClockMillis(300));
        assert!(holders.find(db, key, 1).is_some() && holders.find(db, key, 2).is_some());
        holders.note((db, key), (3, Mode::Exclusive), &client(1), b"me", ClockMillis(400));
        assert!(holders.find(db, key, 2).is_none() && holders.find(DbIndex(1), key, 3).is_none());
        assert!(holders.end(db, key, 2).is_none(), "the late end of an earlier hold");
        assert_eq!(holders.end(db, key, 3).map(|ended| ended.since), Some(ClockMillis(400)));
        assert!(holders.find(db, key, 3).is_none());
    }

    #[test]
    fn another_member_hears_of_each_hold_once() {
        let (here, there) = (Holders::new(true), Holders::new(false));
        let db = DbIndex(0);
        here.note((db, b"a"), (1, Mode::Exclusive), &client(1), b"me", ClockMillis(100));
        here.note((db, b"b"), (2, Mode::Exclusive), &client(2), b"me", ClockMillis(200));
        let (seen, news) = here.news(0);
        assert_eq!(news.len(), 2);
        there.note((db, b"b"), (3, Mode::Exclusive), &client(3), b"me", ClockMillis(300));
        news.into_iter().for_each(|lock| there.note_elsewhere(lock));
        let found = there.find(db, b"a", 1).expect("it was told");
        assert_eq!((found.addr.as_str(), found.since), ("10.0.0.1:1", ClockMillis(100)));
        // Its own client got the lock after that of the other member.
        assert!(there.find(db, b"b", 3).is_some() && there.find(db, b"b", 2).is_none());
        assert!(there.end(db, b"a", 1).is_none() && there.find(db, b"a", 1).is_none());
        // Readers on two members do not replace each other.
        let reader = |token| {
            let readers = Holders::new(true);
            readers.note((db, b"r"), (token, Mode::Shared), &client(token), b"me", ClockMillis(0));
            readers.news(0).1.into_iter().for_each(|lock| there.note_elsewhere(lock));
        };
        (7..=8).for_each(reader);
        assert!(there.find(db, b"r", 7).is_some() && there.find(db, b"r", 8).is_some());
        here.note((db, b"c"), (4, Mode::Exclusive), &client(1), b"me", ClockMillis(400));
        let (next, news) = here.news(seen);
        assert_eq!(news.iter().map(|lock| lock.token).collect::<Vec<_>>(), [4]);
        assert!(here.news(next).1.is_empty());
        // After a restart the member counts from the beginning.
        assert_eq!(here.news(1000).1.len(), 3);
        // What another member told is not passed on.
        assert_eq!(there.news(0).1.len(), 1);
    }

    #[test]
    fn locks_that_are_gone_are_forgotten() {
        let holders = Holders::new(true);
        for token in 0..2000_u64 {
            let key = token.to_le_bytes();
            holders.note(
                (DbIndex(0), &key),
                (token, Mode::Exclusive),
                &client(1),
                b"me",
                ClockMillis(0),
            );
        }
        holders.tidy(1, |_, key| key == 7_u64.to_le_bytes());
        assert_eq!((holders.by_lock.len(), holders.len.load(Relaxed)), (1, 1));
    }

    #[test]
    fn only_so_many_locks_are_remembered() {
        let holders = Holders::new(true);
        let (client, now) = (client(1), ClockMillis(0));
        for token in 0..SHOWN_MAX as u64 + 10 {
            let key = token.to_le_bytes();
            holders.note((DbIndex(0), &key), (token, Mode::Exclusive), &client, b"me", now);
        }
        assert_eq!(holders.by_lock.len(), SHOWN_MAX);
        // When one ends, there is room for another.
        assert!(holders.end(DbIndex(0), &7_u64.to_le_bytes(), 7).is_some());
        holders.note((DbIndex(0), b"k"), (1, Mode::Exclusive), &client, b"me", now);
        assert!(holders.find(DbIndex(0), b"k", 1).is_some());
    }
}
