//! The keys that one client watches.
//!
//! A stored key carries its version. An absent key gets a deletion mark of its own on this node, for as long as it is
//! watched, so that the deletions of other keys do not count as its changes (`keyspace::deletions`).

use std::sync::Arc;

use crate::command::Args;
use crate::context::Context;
use crate::engine::Engine;
use crate::error::CommandError;
use crate::host::Host;
use crate::keyspace::{LockMode, Lookups, OwnMark, Plan, View};
use crate::time::DbIndex;
use crate::transaction::Watch;

/// Why EXEC fails if no conflict is proven, and none can be ruled out. Programs take a nil as proof of a conflict, and
/// some take a closed connection for one too, so this must not count as an outage.
pub const WATCH_LOST: CommandError = CommandError::known(
    "TRYAGAIN This node cannot tell whether a watched key has changed; nothing was done",
);

/// Watches of these keys, which have yet to get their versions.
#[must_use]
pub fn watches_of(db: DbIndex, keys: Args<'_>) -> Vec<Watch> {
    keys.iter().map(|key| Watch { db, key: key.to_vec(), version: 0 }).collect()
}

/// Keeps the own mark of an absent key until it is dropped.
#[derive(Debug)]
struct MarkGuard {
    engine: Arc<Engine>,
    db: DbIndex,
    hash: u64,
    /// What the mark was at the time of WATCH.
    at_watch: OwnMark,
}

impl Drop for MarkGuard {
    fn drop(&mut self) {
        self.engine.keyspace().unwatch(self.db, self.hash);
    }
}

/// Watched keys with their versions. They are unwatched when this is dropped.
#[derive(Debug, Default)]
pub struct WatchedKeys {
    watches: Vec<Watch>,
    /// One for each watch.
    marks: Vec<Option<MarkGuard>>,
}

impl WatchedKeys {
    /// Begins to watch the keys of `watches`, and gives them the versions that all members of a cluster know.
    ///
    /// # Errors
    /// `BUSY …` if the shards could not be locked.
    pub fn new(
        engine: &Arc<Engine>,
        mut watches: Vec<Watch>,
        context: Context,
        host: &dyn Host,
    ) -> Result<(Self, Lookups), CommandError> {
        let keyspace = engine.keyspace();
        let plan = Plan::of(watches.iter().map(|of| engine.place(of.db, &of.key)).collect());
        let mut view = View::lock(keyspace, &plan, LockMode::Read, context, host)?;
        let mut marks = Vec::with_capacity(watches.len());
        for watch in &mut watches {
            view.select(watch.db);
            watch.version = view.version(&watch.key);
            marks.push(view.watch(&watch.key).map(|mark| MarkGuard {
                engine: Arc::clone(engine),
                db: watch.db,
                hash: keyspace.hash(&watch.key),
                at_watch: mark,
            }));
        }
        Ok((Self { watches, marks }, view.lookups()))
    }

    /// Gives the absent keys versions that hold only in this engine, where no other key disturbs them.
    pub fn use_local_versions(&mut self) {
        for (watch, mark) in self.watches.iter_mut().zip(&self.marks) {
            if let Some(mark) = mark {
                watch.version = mark.at_watch.local_version();
            }
        }
    }

    /// What EXEC compares.
    #[must_use]
    pub fn watches(&self) -> &[Watch] {
        &self.watches
    }

    /// Whether a key is watched.
    #[must_use]
    pub fn contains(&self, db: DbIndex, key: &[u8]) -> bool {
        self.watches.iter().any(|watch| watch.db == db && watch.key == key)
    }

    /// Adds the keys of a later WATCH.
    pub fn extend(&mut self, more: Self) {
        if self.watches.is_empty() {
            *self = more;
        } else {
            self.watches.extend(more.watches);
            self.marks.extend(more.marks);
        }
    }

    /// Whether this node knows more about some key than its version tells another node.
    #[must_use]
    pub fn has_own_marks(&self) -> bool {
        self.marks.iter().any(Option::is_some)
    }

    fn with_marks(&self) -> impl Iterator<Item = (&Watch, Option<OwnMark>)> {
        self.watches.iter().zip(self.marks.iter().map(|mark| Some(mark.as_ref()?.at_watch)))
    }

    /// Whether a later watch of the same keys proves that one of them was touched.
    #[must_use]
    pub fn has_conflict(&self, now: &Self) -> bool {
        self.with_marks().zip(now.with_marks()).any(|((watch, mark), (watch_now, mark_now))| {
            if watch.is_absent() && watch_now.is_absent() {
                mark.zip(mark_now).is_some_and(|(mark, now)| now.has_moved_since(mark))
            } else {
                watch.version != watch_now.version
            }
        })
    }

    /// Whether all keys were provably untouched when they had the versions `later`. Each must have kept its version, or
    /// still have its own mark in `now`, which must not be older than `later`.
    #[must_use]
    pub fn is_untouched(&self, later: &[Watch], now: &Self) -> bool {
        let mut all = self.with_marks().zip(later).zip(now.with_marks());
        all.all(|(((watch, mark), later), (_, mark_now))| {
            watch == later || later.is_absent() && mark.is_some() && mark == mark_now
        })
    }

    /// Takes the versions of `later`, unless `now` shows a conflict. Returns whether it has taken them.
    ///
    /// # Errors
    /// [`WATCH_LOST`] if an absent key has another version, and no own mark has followed it since WATCH.
    pub fn renew(&mut self, later: Self, now: &Self) -> Result<bool, CommandError> {
        if self.has_conflict(now) {
            return Ok(false);
        }
        if !self.is_untouched(&later.watches, now) {
            return Err(WATCH_LOST);
        }
        self.watches = later.watches;
        Ok(true)
    }
}

/// Versions that another node has read come without marks.
impl From<Vec<Watch>> for WatchedKeys {
    fn from(watches: Vec<Watch>) -> Self {
        Self { marks: watches.iter().map(|_| None).collect(), watches }
    }
}
