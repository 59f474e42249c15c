//! Small hashes with the same fields store the names once.
//!
//! Programs that keep objects in hashes write the same fields again and again. So a hash that HSET
//! creates, or that is loaded, is compared with those that the thread has made lately. From the second
//! one with the same fields in the same order on, hashes share a [`Shape`] and keep only their values.
//! Nothing but memory depends on it: a hash that gets another field, or loses one, has its own names
//! again.

use std::cell::RefCell;
use std::hash::{BuildHasher, Hash as _, Hasher};
use std::sync::Arc;

use smallvec::SmallVec;

use holdfast_alloc::defrag::{Defrag, Mover};

use crate::value::listpack::{Entry, Iter, Listpack, Packed, room};

/// With fewer fields there is little to gain.
const FIELDS_MIN: usize = 3;
/// With more fields each access would walk a long way.
const FIELDS_MAX: usize = 64;
/// Greatest total length of the values.
const LEN_MAX: usize = 1000;
/// How many sets of names a thread remembers. Others replace them.
const REMEMBERED: usize = 1024;

/// The names of the fields, in order.
struct Shape {
    names: Listpack,
}

/// The values of a hash, with a pointer to the names of its fields.
///
/// It has 16 bytes. All of it is in one allocation, because a pointer beside the values would make
/// every record of a collection larger.
pub(super) struct Shaped(Box<Values>);

/// See [`room`] for the order of the bytes.
struct Values<B: ?Sized = [u8]> {
    shape: Arc<Shape>,
    /// Length of the bodies in `room`.
    bodies: u16,
    room: B,
}

/// Bytes of [`Values`] before the room.
const HEAD_LEN: usize = 10;
const _: () = assert!(size_of::<Values<[u8; 48 - HEAD_LEN]>>() == 48);

impl Values {
    /// Values with at least `len` bytes of room. `None` if that is too much for a small hash.
    fn with_room(shape: Arc<Shape>, len: usize) -> Option<Box<Self>> {
        // A box of a length that is only known here can be made of one with a fixed length. These are
        // the sizes that the allocator has.
        macro_rules! first_that_fits {
            ($($size:literal)*) => {
                $(if len <= $size - HEAD_LEN {
                    return Some(Box::new(Values { shape, bodies: 0, room: [0; $size - HEAD_LEN] }));
                })*
            };
        }
        first_that_fits!(48 64 80 96 112 128 160 192 224 256 320 384 448 512 640 768 896 1024);
        None
    }
}

/// What a thread knows of hashes with certain names.
#[derive(Default)]
struct Known {
    /// A hash of the names.
    names: u64,
    /// `None` if only one hash had them so far.
    shape: Option<Arc<Shape>>,
}

thread_local! {
    static KNOWN: RefCell<Vec<Known>> = const { RefCell::new(Vec::new()) };
}

/// Fields and values in turn.
type Pairs<'a> = SmallVec<Packed<'a>, 32>;

fn names<'p, 'a>(pairs: &'p [Packed<'a>]) -> impl ExactSizeIterator<Item = &'p Packed<'a>> + Clone {
    pairs.iter().step_by(2)
}

impl Shape {
    /// `None` if a name occurs twice.
    fn new(pairs: &[Packed<'_>]) -> Option<Self> {
        let mut found = Listpack::with_capacity(names(pairs).map(Packed::packed_len).sum());
        for name in names(pairs) {
            if found.find(name, 0, 1).is_some() {
                return None;
            }
            found.push_back_packed(name);
        }
        found.shrink_to_fit();
        Some(Self { names: found })
    }

    fn has_names_of(&self, pairs: &[Packed<'_>]) -> bool {
        self.names.len() == pairs.len() / 2
            && self.names.iter().zip(names(pairs)).all(|(name, other)| name == other.entry())
    }

    /// The shape of hashes with these names, if another one had them lately.
    fn find(pairs: &[Packed<'_>]) -> Option<Arc<Self>> {
        let mut hasher = foldhash::fast::FixedState::default().build_hasher();
        names(pairs).for_each(|name| name.hash(&mut hasher));
        let hash = hasher.finish();
        KNOWN.with_borrow_mut(|known| {
            if known.is_empty() {
                known.resize_with(REMEMBERED, Known::default);
            }
            let known = &mut known[hash as usize % REMEMBERED];
            if known.names != hash {
                *known = Known { names: hash, shape: None };
                return None;
            }
            match &known.shape {
                Some(shape) => shape.has_names_of(pairs).then(|| Arc::clone(shape)),
                None => {
                    known.shape = Self::new(pairs).map(Arc::new);
                    known.shape.clone()
                }
            }
        })
    }
}

impl Shaped {
    /// Where its content is in memory, for prefetching.
    #[inline]
    pub(super) fn address(&self) -> *const u8 {
        std::ptr::from_ref(&*self.0).cast()
    }

    /// A hash of these fields and values in turn, all of which fit a small hash. `None` if no other
    /// hash had the same fields lately, if a name occurs twice, or if it would be too large.
    pub(super) fn new<'a>(pairs: impl ExactSizeIterator<Item = Packed<'a>>) -> Option<Self> {
        if !(FIELDS_MIN * 2..=FIELDS_MAX * 2).contains(&pairs.len()) {
            return None;
        }
        let pairs: Pairs<'_> = pairs.collect();
        let values = pairs[1..].iter().step_by(2);
        let len: usize = values.clone().map(Packed::packed_len).sum();
        if len > LEN_MAX {
            return None;
        }
        let mut made = Values::with_room(Shape::find(&pairs)?, len)?;
        made.bodies = room::write(&mut made.room, values) as u16;
        Some(Self(made))
    }

    #[inline]
    pub(super) fn len(&self) -> usize {
        self.0.shape.names.len()
    }

    #[inline]
    pub(super) fn find(&self, field: &[u8]) -> Option<usize> {
        self.0.shape.names.find(&Packed::new(field), 0, 1)
    }

    #[inline]
    fn values(&self) -> Iter<'_> {
        room::iter(&self.0.room, usize::from(self.0.bodies), self.len())
    }

    /// The value of the field at `index`, which must exist. Walks from the nearer end.
    #[inline]
    pub(super) fn value(&self, index: usize) -> Option<Entry<'_>> {
        let (mut values, count) = (self.values(), self.len());
        if index < count / 2 { values.nth(index) } else { values.nth_back(count - 1 - index) }
    }

    /// Sets the value of the field at `index`, which must exist. Returns whether there was room.
    pub(super) fn set(&mut self, index: usize, value: &[u8]) -> bool {
        let (bodies, count) = (usize::from(self.0.bodies), self.len());
        let replaced = room::replace(&mut self.0.room, bodies, count, index, &Packed::new(value));
        if let Some(bodies) = replaced {
            self.0.bodies = bodies as u16;
        }
        replaced.is_some()
    }

    pub(super) fn iter(&self) -> impl Iterator<Item = (Entry<'_>, Entry<'_>)> {
        self.0.shape.names.iter().zip(self.values())
    }

    /// The same fields and values in a listpack, which can take others.
    pub(super) fn to_listpack(&self) -> Listpack {
        let len = self.0.shape.names.packed_len() + self.0.room.len();
        let mut pack = Listpack::with_capacity(len);
        for (name, value) in self.iter() {
            pack.push_back_packed(&Packed::from(name));
            pack.push_back_packed(&Packed::from(value));
        }
        pack
    }

    /// Bytes of the values. The names belong to all hashes that share them.
    pub(super) fn memory_len(&self) -> usize {
        HEAD_LEN + self.0.room.len()
    }
}

impl Clone for Shaped {
    fn clone(&self) -> Self {
        let Values { shape, bodies, room } = &*self.0;
        let made = Values::with_room(Arc::clone(shape), room.len());
        let mut made = made.expect("Invariant: every room has one of the sizes");
        made.bodies = *bodies;
        made.room.copy_from_slice(room);
        Self(made)
    }
}

impl std::fmt::Debug for Shaped {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_map().entries(self.iter()).finish()
    }
}

impl Defrag for Shaped {
    fn defrag(&mut self, mover: &mut Mover) {
        mover.block((&raw const *self.0).addr(), size_of_val(&*self.0), || {
            *self = self.clone();
            (&raw const *self.0).addr()
        });
    }
}
