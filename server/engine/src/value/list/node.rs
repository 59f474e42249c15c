//! What lists of one node and of several share: their ends and limits, and work on one listpack.

use super::super::listpack::{Entry, LISTPACK_ENTRIES_MAX, Listpack, Packed};
use crate::limits::Limits;

/// The internal form of a list. Snapshots store it, so that a loaded list is identical.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ListForm {
    /// One listpack in the object.
    Small,
    /// A quicklist of one node that OBJECT ENCODING calls a listpack.
    Listpack,
    /// A quicklist.
    Quicklist,
}

/// An end of a list.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum End {
    /// `LEFT`: the head.
    Left,
    /// `RIGHT`: the tail.
    Right,
}

/// A side of an element.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Beside {
    /// Toward the head.
    Before,
    /// Toward the tail.
    After,
}

/// Bytes of Redis's listpack that are not entries.
pub(super) const REDIS_LISTPACK_FRAME: usize = 7;

/// Maximum size of a node in Redis, in bytes, if its limit is a number of entries.
const SIZE_SAFETY_LIMIT: usize = 8192;

/// Largest size of a node, as set by `list-max-listpack-size`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct NodeLimit {
    /// Bytes of a node in Redis's format.
    pub len: usize,
    /// Entries of a node.
    pub entries: usize,
}

impl From<&Limits> for NodeLimit {
    fn from(limits: &Limits) -> Self {
        Self::of(limits.list_max_listpack_size())
    }
}

impl NodeLimit {
    /// The limit for a value of the directive.
    #[inline]
    #[must_use]
    pub fn of(directive: i64) -> Self {
        match usize::try_from(directive) {
            Ok(entries) => {
                Self { len: SIZE_SAFETY_LIMIT, entries: entries.clamp(1, LISTPACK_ENTRIES_MAX) }
            }
            // -1 means 4 KiB, each further step doubles it, and -5 is the last: 64 KiB.
            Err(_) => Self {
                len: 4096 << directive.unsigned_abs().clamp(1, 5).saturating_sub(1),
                entries: LISTPACK_ENTRIES_MAX,
            },
        }
    }

    #[inline]
    pub(super) fn is_exceeded_by(self, len: usize, entries: usize) -> bool {
        len > self.len || entries > self.entries
    }

    /// Whether an element is so long that it needs its own node.
    #[inline]
    pub(super) fn is_large(self, element_len: usize) -> bool {
        element_len > self.len
    }

    /// The limit below which a quicklist becomes a listpack again: half, so that it does not flap.
    pub(super) fn half(self) -> Self {
        Self {
            len: self.len / 2,
            entries: match self.entries {
                // Only the format limits the number of entries, so it is not halved.
                LISTPACK_ENTRIES_MAX => LISTPACK_ENTRIES_MAX,
                entries => entries / 2,
            },
        }
    }
}

/// In Redis's format, an entry takes at most this many bytes more.
pub(super) const REDIS_EXTRA_MAX: usize = 3;

/// How many of the first `elements` fit into a node of `size` bytes and `entries` entries, and the sum of their
/// `growth`. Each must fit with the length of its text.
#[inline]
pub(super) fn fitting<'a>(
    elements: &[Entry<'a>],
    size: usize,
    entries: usize,
    limit: NodeLimit,
    growth: impl Fn(Entry<'a>) -> usize,
) -> (usize, usize) {
    let mut grown = 0;
    for (count, element) in elements.iter().enumerate() {
        if limit.is_exceeded_by(size + grown + element.text_len(), entries + count + 1) {
            return (count, grown);
        }
        grown += growth(*element);
    }
    (elements.len(), grown)
}

/// Upper bound of the listpack's length in Redis's format.
pub(super) fn redis_len_at_most(pack: &Listpack) -> usize {
    REDIS_LISTPACK_FRAME + pack.packed_len() + REDIS_EXTRA_MAX * pack.len()
}

#[inline]
pub(super) fn pop_from<T>(
    pack: &mut Listpack,
    end: End,
    taken: impl FnOnce(Entry<'_>) -> T,
) -> Option<T> {
    let result;
    match end {
        End::Left => {
            result = taken(pack.first()?);
            pack.drop_front();
        }
        End::Right => {
            result = taken(pack.last()?);
            pack.drop_back();
        }
    }
    Some(result)
}

/// Removes up to `count` entries equal to `element` and calls `removed` for each.
pub(super) fn remove_from(
    pack: &mut Listpack,
    end: End,
    element: &Packed<'_>,
    count: usize,
    mut removed: impl FnMut(Entry<'_>),
) -> usize {
    let wanted = element.entry();
    let mut indices = smallvec::SmallVec::<usize, 4>::new();
    let mut note = |index| {
        if indices.len() < count {
            indices.push(index);
        }
        indices.len() < count
    };
    match end {
        End::Left => pack.each_equal(element, pack.len(), note),
        End::Right => pack.each_equal_back(element, pack.len(), |nth| note(pack.len() - 1 - nth)),
    };
    if let [index] = indices[..] {
        pack.remove(index);
        removed(wanted);
    } else if !indices.is_empty() {
        // Copying the other entries once is faster than moving the rest for each removal.
        indices.sort_unstable();
        let mut kept = Listpack::with_capacity(pack.packed_len());
        let (mut next, mut room) = (indices.iter().peekable(), itoa::Buffer::new());
        for (index, entry) in pack.iter().enumerate() {
            if next.next_if(|removed| **removed == index).is_some() {
                removed(entry);
            } else {
                kept.push_back(entry.text(&mut room));
            }
        }
        *pack = kept;
    }
    indices.len()
}

/// Redis adds this to an element's length when it checks whether a node has room.
pub(super) const SIZE_ESTIMATE_OVERHEAD: usize = 8;

/// One node of a list.
#[derive(Debug, Clone)]
pub(super) struct Node {
    pub(super) pack: Listpack,
    /// Bytes of the entries in Redis's format.
    pub(super) redis_len: usize,
}

impl Node {
    pub(super) fn new(pack: Listpack) -> Self {
        let redis_len = pack.iter().map(Entry::redis_len).sum();
        Self { pack, redis_len }
    }

    pub(super) fn pack(&self) -> &Listpack {
        &self.pack
    }

    /// Bytes of the node in Redis's format.
    #[inline]
    pub(super) fn size(&self) -> usize {
        self.redis_len + REDIS_LISTPACK_FRAME
    }

    /// Whether Redis would call this a plain node: one element that is too long for a listpack.
    pub(super) fn is_plain(&self, limit: NodeLimit) -> bool {
        self.pack.len() == 1 && limit.is_large(self.pack.packed_len().saturating_sub(9))
    }

    #[inline]
    pub(super) fn accepts(&self, element_len: usize, limit: NodeLimit) -> bool {
        !limit.is_large(element_len)
            && !limit.is_exceeded_by(
                self.size() + element_len + SIZE_ESTIMATE_OVERHEAD,
                self.pack.len() + 1,
            )
            && !self.is_plain(limit)
    }
}
