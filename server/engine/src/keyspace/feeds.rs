//! The index of the change feeds, by which a command finds those that watch its keys.
//!
//! A feed's rule is stored in its stream, so it goes wherever keys go. Invariant: the index lists exactly
//! the streams that have a rule. It changes only while all shards are locked, or while data is loaded.

use std::sync::Arc;

use smallvec::SmallVec;

use super::place::ShardId;
use crate::effects::EventClass;
use crate::error::CommandError;
use crate::slots::Colocation;
use crate::time::DbIndex;
use crate::value::stream::feed::Rule;

/// A feed in the index.
#[derive(Debug)]
pub struct ListedFeed {
    /// The shard of its stream. It watches keys of the same database.
    pub place: ShardId,
    /// The key of its stream.
    pub key: Box<[u8]>,
    /// Its rule.
    pub rule: Rule,
    pub(super) classes: EventClass,
}

impl ListedFeed {
    pub(super) fn watches(&self, db: DbIndex, key: &[u8]) -> bool {
        self.place.db == db && key.starts_with(&self.rule.prefix)
    }

    pub(super) fn is_at(&self, db: DbIndex, key: &[u8]) -> bool {
        self.place.db == db && *self.key == *key
    }
}

/// Checks that the feed at `key` and all keys with `prefix` have one slot, and so stay in one Raft group.
///
/// # Errors
/// `CROSSSLOT …`, which says how to place them.
pub fn check_placement(
    colocation: &Colocation,
    key: &[u8],
    prefix: &[u8],
) -> Result<(), CommandError> {
    if colocation.slot_of_prefix(prefix) == Some(colocation.slot_of(key)) {
        return Ok(());
    }
    Err(CommandError::new(format!(
        "CROSSSLOT With several Raft groups the feed '{}' and the keys of its prefix '{}' need one slot: begin \
         both with one hash tag, as in {{svc}}:, or with a prefix given to RAFT.CLUSTER COLOCATE",
        key.escape_ascii(),
        prefix.escape_ascii()
    )))
}

/// All feeds of a keyspace, by database and key.
#[derive(Debug, Clone, Default)]
pub struct Feeds(Vec<Arc<ListedFeed>>);

impl Feeds {
    /// The feeds in their order.
    pub fn iter(&self) -> impl ExactSizeIterator<Item = &Arc<ListedFeed>> {
        self.0.iter()
    }

    /// Whether the key is that of a feed.
    #[must_use]
    pub fn contains(&self, db: DbIndex, key: &[u8]) -> bool {
        self.0.iter().any(|feed| feed.is_at(db, key))
    }

    /// The feeds that watch a key. None watches a feed.
    pub(super) fn watching<'a>(
        &'a self,
        db: DbIndex,
        key: &'a [u8],
    ) -> impl Iterator<Item = &'a Arc<ListedFeed>> {
        self.0.iter().filter(move |feed| feed.watches(db, key) && !self.contains(db, key))
    }

    /// Adds the shards of the feeds that a change of the key concerns: those that watch it, or itself.
    pub(crate) fn add_shards(&self, db: DbIndex, key: &[u8], places: &mut SmallVec<ShardId, 16>) {
        let concerned = self.0.iter().filter(|feed| feed.watches(db, key) || feed.is_at(db, key));
        places.extend(concerned.map(|feed| feed.place));
    }

    /// The classes of events that any feed wants.
    pub(super) fn classes(&self) -> EventClass {
        self.0.iter().fold(EventClass::NONE, |all, feed| all.with(feed.classes))
    }

    /// The feeds that `keeps` accepts.
    pub(crate) fn filtered(&self, keeps: impl Fn(&ListedFeed) -> bool) -> Self {
        Self(self.0.iter().filter(|feed| keeps(feed)).cloned().collect())
    }

    /// The index after the key at `place` has got this rule, or none.
    pub(super) fn with(&self, place: ShardId, key: &[u8], rule: Option<&Rule>) -> Self {
        let mut feeds = self.filtered(|feed| !feed.is_at(place.db, key));
        if let Some(rule) = rule.cloned() {
            let classes = EventClass::of_letters(&rule.events).unwrap_or(EventClass::NONE);
            feeds.0.push(Arc::new(ListedFeed { place, key: key.into(), rule, classes }));
            feeds
                .0
                .sort_by(|one, other| (one.place.db, &one.key).cmp(&(other.place.db, &other.key)));
        }
        feeds
    }

    /// [`check_placement`] for all of them.
    ///
    /// # Errors
    /// That of the first feed that would be parted from its keys.
    pub fn check_placement(&self, colocation: &Colocation) -> Result<(), CommandError> {
        self.0.iter().try_for_each(|feed| check_placement(colocation, &feed.key, &feed.rule.prefix))
    }
}
