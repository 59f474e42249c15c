//! The maps that the engine may use. Their order and hashes depend only on their content.
//!
//! The standard library's maps have a random seed. Two engines that run the same proposals could
//! then iterate in different orders, so the linter forbids those maps outside this file.
#![allow(clippy::disallowed_types)]

/// A hash map with a fixed seed. Clients must not choose its keys, or its order must stay hidden.
pub type FixedMap<K, V> = std::collections::HashMap<K, V, foldhash::fast::FixedState>;

/// A hasher with a random seed per process, so that clients cannot choose members that collide.
/// Only for an index whose order is visible in no reply, cursor or digest.
pub(crate) type HiddenState = foldhash::fast::RandomState;

/// A hash map whose keys clients may choose. Its order must stay hidden, see [`HiddenState`].
pub(crate) type HiddenMap<K, V> = std::collections::HashMap<K, V, HiddenState>;

/// A map in the order of insertion, whose keys clients may choose.
pub type OrderedMap<K, V> = indexmap::IndexMap<K, V, HiddenState>;

/// An empty [`OrderedMap`] with room for `count` keys.
#[must_use]
pub fn ordered_map<K, V>(count: usize) -> OrderedMap<K, V> {
    OrderedMap::with_capacity_and_hasher(count, HiddenState::default())
}
