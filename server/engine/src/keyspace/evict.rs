//! Chooses keys to evict when memory is full, approximately as Redis does: it draws a few keys at
//! random, and evicts the best of all that were drawn recently.
//!
//! Choosing a key changes nothing. [`crate::engine::Engine::evict`] removes it, as a proposal like
//! any other.
//! Source: <https://redis.io/docs/latest/develop/reference/eviction/>

use std::sync::atomic::Ordering::Relaxed;

use super::databases::{Db, Keyspace};
use super::evictable::{Evictable, Index, Rule};
use super::place::SHARDS;
use super::side::Side;
use crate::access::{self, Rates};
use crate::context::ACCESS_CLOCK_MASK;
use crate::random::next;
use crate::record::{Record, Table, is_lock, is_pinned, iterate_from};
use crate::time::{ClockMillis, DbIndex};

/// Shards tried at random before a draw uses the index of evictable keys.
const SHARDS_TRIED: usize = 16;
/// Maximum number of candidates that stay in the pool after a draw, as in Redis.
const KEPT_MAX: usize = 16;
/// Records searched for one with an expiry before the index of expiries is used.
const LOOKED_AT_MAX: usize = 64;
/// Records of a database that one draw looks at for keys that match `evictable-keys`. The index of
/// a shard is always built whole.
const LOOKS_PER_DRAW: usize = 1024;
/// For how long a locked shard is hoped to have a matching key. A command leaves it much sooner,
/// but a long script must not suspend `maxmemory`.
const LOCKED_MS_MAX: i64 = 250;

/// Which keys may be evicted.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Among {
    /// Every key.
    All,
    /// Those with an expiry.
    Volatile,
}

/// Which keys are evicted first.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum First {
    /// The least recently used ones.
    LeastRecent,
    /// The least frequently used ones.
    LeastFrequent,
    /// Random ones.
    Any,
    /// Those that expire soonest.
    Soonest,
}

/// A key that may be evicted.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Candidate {
    /// Its database.
    pub db: DbIndex,
    /// The key.
    pub key: Vec<u8>,
    /// The record's access value when it was drawn. If it has changed since, the key was used.
    pub access: u32,
    /// Keys with a higher merit are evicted first.
    merit: i64,
}

/// Candidates that were drawn but not evicted, sorted by merit; the best is the last.
#[derive(Debug, Default)]
pub struct Pool {
    kept: Vec<Candidate>,
    /// Since when draws have found nothing but locked shards.
    locked_since: Option<ClockMillis>,
}

/// What a draw among the matching keys has found, from the least to the most.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Found {
    Nothing,
    LockedShard,
    /// Keys, or more to look at than one draw may.
    Some,
}

impl Pool {
    /// The best candidate.
    pub fn pop(&mut self) -> Option<Candidate> {
        self.kept.pop()
    }

    /// Removes all candidates. Needed when the policy changes.
    pub fn clear(&mut self) {
        self.kept.clear();
    }

    fn offer(&mut self, candidate: Candidate) {
        if self.kept.iter().any(|kept| kept.db == candidate.db && kept.key == candidate.key) {
            return;
        }
        let at = self.kept.partition_point(|kept| kept.merit <= candidate.merit);
        self.kept.insert(at, candidate);
    }

    fn trim(&mut self) {
        let surplus = self.kept.len().saturating_sub(KEPT_MAX);
        self.kept.drain(..surplus);
    }
}

impl Keyspace {
    /// The estimated size of all keys that this node has evicted.
    #[must_use]
    pub fn evicted_bytes(&self) -> u64 {
        self.evicted_bytes.load(Relaxed)
    }

    pub(crate) fn note_evicted(&self, len: usize) {
        self.evicted_bytes.fetch_add(len as u64, Relaxed);
    }

    /// Draws up to `samples` of the `evictable` keys of each database and adds them to `pool`. Returns
    /// `false` if there is no key to evict. `true` with an empty pool means that the search goes on
    /// with the next draw. `random` is the seed.
    pub fn draw_candidates(
        &self,
        (among, first): (Among, First),
        evictable: &Evictable,
        samples: usize,
        now: ClockMillis,
        mut random: u64,
        pool: &mut Pool,
    ) -> bool {
        let rule = Rule { keys: evictable, needs_expiry: among == Among::Volatile };
        if !evictable.is_all() {
            return self.draw_matching((rule, first), samples, now, random, pool);
        }
        let at = (now, Rates::of(self.limits()));
        let mut drawn = 0;
        for (index, db) in self.dbs.iter().enumerate() {
            let Some(db) = db.get() else { continue };
            let mut left = samples;
            let mut tried = 0;
            while left > 0 && tried < SHARDS_TRIED {
                let shard = next(&mut random) as usize % SHARDS;
                tried += 1;
                let side = &db.sides[shard];
                let Some(table) = db.map.shards()[shard].try_read() else { continue };
                if table.is_empty() {
                    continue;
                }
                let start = next(&mut random);
                // Take only a quarter of the samples from one place, because neighbours may be
                // alike.
                let share = samples.div_ceil(4).min(left);
                let mut offer = |record: &Record| {
                    left -= 1;
                    if is_pinned(record) {
                        return;
                    }
                    drawn += 1;
                    pool.offer(candidate(DbIndex(index as u16), record, first, at, start));
                };
                match among {
                    Among::All => {
                        iterate_from(&table, start as usize).take(share).for_each(&mut offer);
                    }
                    Among::Volatile => {
                        if let Some(record) = self.draw_volatile(&table, side, first, start) {
                            offer(record);
                        }
                    }
                }
            }
        }
        if drawn * 2 < samples {
            // There are few keys, or most are locks. Only the index can tell that none is left.
            return self.draw_matching((rule, first), samples, now, random, pool) || drawn > 0;
        }
        pool.trim();
        pool.locked_since = None;
        true
    }

    /// [`Keyspace::draw_candidates`] if only some keys are evictable.
    fn draw_matching(
        &self,
        (rule, first): (Rule<'_>, First),
        samples: usize,
        now: ClockMillis,
        mut random: u64,
        pool: &mut Pool,
    ) -> bool {
        // Earlier draws may have had other patterns.
        pool.kept.retain(|kept| rule.keys.has(&kept.key));
        let at = (now, Rates::of(self.limits()));
        let mut found = Found::Nothing;
        for (index, db) in self.dbs.iter().enumerate() {
            let Some(db) = db.get() else { continue };
            let offer = |record: &Record, random| {
                pool.offer(candidate(DbIndex(index as u16), record, first, at, random));
            };
            found = found.max(self.draw_from(db, rule, samples, next(&mut random), offer));
        }
        pool.trim();
        pool.locked_since = (found == Found::LockedShard).then(|| pool.locked_since.unwrap_or(now));
        found == Found::Some
            || pool.locked_since.is_some_and(|since| now.0.saturating_sub(since.0) < LOCKED_MS_MAX)
    }

    /// Offers up to `samples` records of one database, each with a random number.
    fn draw_from(
        &self,
        db: &Db,
        rule: Rule<'_>,
        samples: usize,
        mut random: u64,
        mut offer: impl FnMut(&Record, u64),
    ) -> Found {
        let hash_of = |key: &[u8]| self.hash(key);
        let (mut found, mut left, mut looks) = (Found::Nothing, samples, LOOKS_PER_DRAW);
        // An odd stride visits every shard once.
        let (start, stride) = (next(&mut random) as usize, next(&mut random) as usize | 1);
        for shard in (0..SHARDS).map(|step| start.wrapping_add(step.wrapping_mul(stride)) % SHARDS)
        {
            let side = &db.sides[shard];
            if side.has_nothing_for(rule.id()) {
                continue;
            }
            let Some(table) = db.map.shards()[shard].try_read() else {
                found = found.max(Found::LockedShard);
                continue;
            };
            let mut inner = side.inner();
            inner.evictable.take_if(|index| index.rule != rule.id());
            let index = inner.evictable.get_or_insert_with(|| {
                // Leaves enough for a sample, so that a large shard yields its keys at once.
                looks = looks.saturating_sub(table.len()).max(1);
                Box::new(Index::build(rule, &table, hash_of))
            });
            let mut from = next(&mut random);
            for _ in 0..samples.div_ceil(4).min(left) {
                let Some(record) = index.next((rule, &table), hash_of, &mut from, &mut looks)
                else {
                    break;
                };
                offer(record, next(&mut random));
                (found, left) = (Found::Some, left - 1);
            }
            side.note_evictable(&inner);
            if left == 0 || looks <= 1 {
                return Found::Some;
            }
        }
        found
    }

    /// A key with an expiry: the one that expires first, or a random one.
    fn draw_volatile<'t>(
        &self,
        table: &'t Table,
        side: &Side,
        first: First,
        random: u64,
    ) -> Option<&'t Record> {
        let (at, hash) = match first {
            First::Soonest => side.inner().first_expiry()?,
            _ => {
                let mut near = iterate_from(table, random as usize).take(LOOKED_AT_MAX);
                match near.find(|record| record.expires_at().is_some() && !is_lock(record)) {
                    Some(record) => return Some(record),
                    None => side.inner().expiry_near(random)?,
                }
            }
        };
        let found = table.get(hash, |(record, _)| {
            record.expires_at() == Some(at) && self.hash(record.key()) == hash
        });
        let found = found.map(|(record, _)| record);
        if found.is_none_or(|record| !is_lock(record)) {
            return found;
        }
        // The key found is a lock, so take any other key with an expiry.
        let mut near = iterate_from(table, random as usize).take(LOOKED_AT_MAX);
        near.find(|record| record.expires_at().is_some() && !is_lock(record))
    }
}

fn candidate(
    db: DbIndex,
    record: &Record,
    first: First,
    (now, rates): (ClockMillis, Rates),
    random: u64,
) -> Candidate {
    let access = record.access();
    let merit = match first {
        First::LeastRecent => {
            let clock = (now.0 / 1000) as u32;
            i64::from(clock.wrapping_sub(access) & ACCESS_CLOCK_MASK)
        }
        First::LeastFrequent => 255 - i64::from(access::counter(access, now, rates)),
        First::Any => (random >> 1) as i64,
        First::Soonest => i64::MAX - record.expires_at().map_or(i64::MAX, |at| at.0.max(0)),
    };
    Candidate { db, key: record.key().to_vec(), access, merit }
}
