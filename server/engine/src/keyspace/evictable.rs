//! The keys to which `evictable-keys` limits eviction, and how they are found in a shard.
//!
//! Random draws would miss them if they are few, so eviction builds an index for each shard that it
//! visits. Writers add the hash of every key that they create or whose expiry they change, without
//! matching it. Eviction drops the hashes that lead to no evictable key, so each is judged once.
//!
//! Invariant: an index has the hash of every key of its shard that its [`Rule`] admits.

use std::collections::BTreeSet;
use std::hash::BuildHasher;

use foldhash::quality::FixedState;

use crate::record::{Record, Table, is_pinned, iterate};
use crate::value::glob::Glob;

/// An index may grow to twice its shard's keys and this many more. Then it is dropped, so that
/// writers stop paying for it when nothing is evicted any more.
const SPARE_HASHES: usize = 64;
/// The hashes of a shard share some of their highest 16 bits. Rotated by this, they spread evenly.
const ROTATION: u32 = 16;

/// The patterns of `evictable-keys`. Without any, every key may be evicted.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Evictable {
    globs: Vec<Glob>,
    fingerprint: u64,
}

impl Evictable {
    /// The keys that match one of these glob patterns.
    #[must_use]
    pub fn new(patterns: &[Vec<u8>]) -> Self {
        let globs: Vec<Glob> = patterns.iter().map(|pattern| Glob::new(pattern)).collect();
        match globs.iter().any(Glob::is_any) {
            true => Self::default(),
            false => Self { globs, fingerprint: FixedState::with_seed(0).hash_one(patterns) },
        }
    }

    /// Whether it keeps no key from being evicted.
    #[must_use]
    pub fn is_all(&self) -> bool {
        self.globs.is_empty()
    }

    pub(super) fn has(&self, key: &[u8]) -> bool {
        self.is_all() || self.globs.iter().any(|glob| glob.matches(key))
    }
}

/// Which records may be evicted, by the patterns and the policy together.
#[derive(Debug, Clone, Copy)]
pub(super) struct Rule<'a> {
    pub(super) keys: &'a Evictable,
    pub(super) needs_expiry: bool,
}

impl Rule<'_> {
    /// Tells rules apart. Its highest bit is set, so that small numbers can mean something else.
    pub(super) fn id(&self) -> u64 {
        (self.keys.fingerprint ^ u64::from(self.needs_expiry)) | 1 << 63
    }

    fn admits(&self, record: &Record) -> bool {
        (!self.needs_expiry || record.expires_at().is_some())
            && self.keys.has(record.key())
            && !is_pinned(record)
    }
}

/// The keys of a shard that may be evictable.
#[derive(Debug)]
pub(super) struct Index {
    /// The id of the rule for which it was built.
    pub(super) rule: u64,
    rotated: BTreeSet<u64>,
    len_max: usize,
}

impl Index {
    pub(super) fn build(rule: Rule<'_>, table: &Table, hash_of: impl Fn(&[u8]) -> u64) -> Self {
        let admitted = iterate(table).filter(|record| rule.admits(record));
        let rotated = admitted.map(|record| hash_of(record.key()).rotate_left(ROTATION)).collect();
        Self { rule: rule.id(), rotated, len_max: 2 * table.len() + SPARE_HASHES }
    }

    pub(super) fn is_empty(&self) -> bool {
        self.rotated.is_empty()
    }

    /// Adds a key that may have become evictable. Returns whether the index is still worth keeping.
    pub(super) fn add(&mut self, hash: u64) -> bool {
        self.rotated.insert(hash.rotate_left(ROTATION));
        self.rotated.len() <= self.len_max
    }

    /// The first evictable record from the position `from` on, which then moves past it. Each hash
    /// that is looked up costs one of `looks`. `None` if these are used up, or the index is empty.
    pub(super) fn next<'t>(
        &mut self,
        (rule, table): (Rule<'_>, &'t Table),
        hash_of: impl Fn(&[u8]) -> u64,
        from: &mut u64,
        looks: &mut usize,
    ) -> Option<&'t Record> {
        loop {
            let rotated = *self.rotated.range(*from..).next().or(self.rotated.first())?;
            *looks = looks.checked_sub(1)?;
            *from = rotated.wrapping_add(1);
            let hash = rotated.rotate_right(ROTATION);
            let found =
                table.get(hash, |(record, _)| hash_of(record.key()) == hash && rule.admits(record));
            match found {
                Some((record, _)) => return Some(record),
                None => self.rotated.remove(&rotated),
            };
        }
    }
}
