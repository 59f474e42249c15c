//! A value that is not stored inside its record.

use std::sync::Arc;

use holdfast_alloc::defrag::{Defrag, Mover};

use super::hash::Hash;
use super::list::List;
use super::lock::{Full, Lock, Short};
use super::long_string::LongString;
use super::set::Set;
use super::sorted_set::SortedSet;
use super::stream::Stream;
use crate::command::Group;

/// A value that is too large or too structured to be stored inside its record.
#[derive(Debug, Clone, PartialEq)]
pub enum Object {
    /// A long string. It is shared so that a reply can keep the old bytes while a command replaces
    /// them. It is changed in place if no reply holds it.
    String(Arc<LongString>),
    /// Fields with values.
    Hash(Hash),
    /// Elements in order.
    List(List),
    /// Distinct members.
    Set(Set),
    /// Members ordered by score.
    SortedSet(SortedSet),
    /// Entries by id, with the consumer groups.
    Stream(Box<Stream>),
    /// A lock with one plain exclusive holder. Its expiry is the record's expiry.
    ShortLock(Short),
    /// Any other lock. The record's expiry is the end of everything that the lock holds.
    Lock(Box<Full>),
}

impl Object {
    /// The name TYPE gives.
    #[must_use]
    pub const fn type_name(&self) -> &'static str {
        match self {
            Self::String(_) => "string",
            Self::Hash(_) => "hash",
            Self::List(_) => "list",
            Self::Set(_) => "set",
            Self::SortedSet(_) => "zset",
            Self::Stream(_) => "stream",
            Self::ShortLock(_) | Self::Lock(_) => "lock",
        }
    }

    /// The group of the commands for this type.
    #[must_use]
    pub const fn group(&self) -> Group {
        match self {
            Self::String(_) => Group::String,
            Self::Hash(_) => Group::Hash,
            Self::List(_) => Group::List,
            Self::Set(_) => Group::Set,
            Self::SortedSet(_) => Group::SortedSet,
            Self::Stream(_) => Group::Stream,
            Self::ShortLock(_) | Self::Lock(_) => Group::Lock,
        }
    }

    /// The name OBJECT ENCODING gives.
    #[must_use]
    pub fn encoding(&self) -> &'static str {
        match self {
            Self::String(_) => "raw",
            Self::Hash(hash) => hash.encoding(),
            Self::List(list) => list.encoding(),
            Self::Set(set) => set.encoding(),
            Self::SortedSet(set) => set.encoding(),
            Self::Stream(_) => "stream",
            Self::ShortLock(lock) => Lock::Short(lock).encoding(),
            Self::Lock(lock) => Lock::Full(lock).encoding(),
        }
    }

    /// Feeds the content to `hasher`; equal values feed the same bytes whatever their encoding.
    pub fn digest(&self, hasher: &mut impl std::hash::Hasher) {
        match self {
            Self::String(bytes) => hasher.write(bytes),
            Self::Hash(hash) => hash.digest(hasher),
            Self::List(list) => list.digest(hasher),
            Self::Set(set) => set.digest(hasher),
            Self::SortedSet(set) => set.digest(hasher),
            Self::Stream(stream) => stream.digest(hasher),
            Self::ShortLock(lock) => Lock::Short(lock).digest(hasher),
            Self::Lock(lock) => Lock::Full(lock).digest(hasher),
        }
    }

    /// Approximate number of steps that freeing it takes. Large values are freed outside the
    /// command.
    #[must_use]
    pub fn free_effort(&self) -> usize {
        match self {
            Self::String(bytes) => bytes.len() >> 16,
            Self::Hash(hash) => hash.free_effort(),
            Self::List(list) => list.free_effort(),
            Self::Set(set) => set.free_effort(),
            Self::SortedSet(set) => set.free_effort(),
            Self::Stream(stream) => stream.free_effort(),
            Self::ShortLock(_) => 0,
            Self::Lock(lock) => lock.len(),
        }
    }

    /// Approximate heap bytes that the value owns. The `Object` itself is part of the record.
    #[must_use]
    pub fn memory_len(&self) -> usize {
        match self {
            Self::String(bytes) => bytes.capacity() + 40,
            Self::Hash(hash) => hash.memory_len(),
            Self::List(list) => list.memory_len(),
            Self::Set(set) => set.memory_len(),
            Self::SortedSet(set) => set.memory_len(),
            Self::Stream(stream) => stream.memory_len(),
            Self::ShortLock(_) => 0,
            Self::Lock(lock) => lock.memory_len(),
        }
    }
}

impl Defrag for Object {
    fn defrag(&mut self, mover: &mut Mover) {
        match self {
            // A string that a reply or a snapshot shares would only be doubled.
            Self::String(shared) => {
                let address = Arc::as_ptr(shared).addr();
                let Some(bytes) = Arc::get_mut(shared) else { return };
                bytes.defrag(mover);
                mover.block(address, size_of::<(usize, usize, LongString)>(), || {
                    *shared = Arc::new(std::mem::take(Arc::make_mut(shared)));
                    Arc::as_ptr(shared).addr()
                });
            }
            Self::Hash(hash) => hash.defrag(mover),
            Self::List(list) => list.defrag(mover),
            Self::Set(set) => set.defrag(mover),
            Self::SortedSet(set) => set.defrag(mover),
            Self::Stream(stream) => {
                mover.boxed(stream);
                stream.entries.defrag(mover);
            }
            Self::ShortLock(_) => {}
            Self::Lock(lock) => mover.boxed(lock),
        }
    }
}
