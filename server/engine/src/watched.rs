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
use crate::keyspace::{LockMode, Lookups, Plan, View};
use crate::time::DbIndex;
use crate::transaction::Watch;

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
    local_version: u64,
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
        let plan = Plan::Some(watches.iter().map(|of| engine.place(of.db, &of.key)).collect());
        let mut view = View::lock(keyspace, &plan, LockMode::Read, context, host)?;
        let mut marks = Vec::with_capacity(watches.len());
        for watch in &mut watches {
            view.select(watch.db);
            watch.version = view.version(&watch.key);
            marks.push(view.watch(&watch.key).map(|mark| MarkGuard {
                engine: Arc::clone(engine),
                db: watch.db,
                hash: keyspace.hash(&watch.key),
                local_version: mark.local_version(),
            }));
        }
        Ok((Self { watches, marks }, view.lookups()))
    }

    /// Gives the absent keys versions that hold only in this engine, where no other key disturbs them.
    pub fn use_local_versions(&mut self) {
        for (watch, mark) in self.watches.iter_mut().zip(&self.marks) {
            if let Some(mark) = mark {
                watch.version = mark.local_version;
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
        self.watches.extend(more.watches);
        self.marks.extend(more.marks);
    }

    /// Whether this node knows more about some key than its version tells another node.
    #[must_use]
    pub fn has_own_marks(&self) -> bool {
        self.marks.iter().any(Option::is_some)
    }

    /// Whether the keys with own marks were untouched until `later` began to watch the same keys.
    #[must_use]
    pub fn has_same_marks(&self, later: &Self) -> bool {
        let version = |mark: &Option<MarkGuard>| mark.as_ref().map(|mark| mark.local_version);
        let mut pairs = self.marks.iter().zip(&later.marks);
        pairs.all(|(mark, later)| mark.is_none() || version(mark) == version(later))
    }

    /// Whether later versions of the same keys differ, but only in a way that other keys may have caused.
    #[must_use]
    pub fn may_renew(&self, later: &[Watch]) -> bool {
        let mut all = self.watches.iter().zip(&self.marks).zip(later);
        self.watches != later
            && all
                .all(|((watch, mark), later)| watch == later || mark.is_some() && later.is_absent())
    }

    /// Takes later versions. The marks must have been the same at some time after these were read.
    pub fn renew(&mut self, later: Vec<Watch>) {
        assert!(self.may_renew(&later), "Invariant: only an own mark lets a version be replaced");
        self.watches = later;
    }
}

/// Versions that another node has read come without marks.
impl From<Vec<Watch>> for WatchedKeys {
    fn from(watches: Vec<Watch>) -> Self {
        Self { marks: watches.iter().map(|_| None).collect(), watches }
    }
}
