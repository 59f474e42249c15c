//! Lists: sequences of strings.
//!
//! A small list is one [`Listpack`] in the object itself. A larger one is a [`Quicklist`], a ring
//! of listpack nodes. Clients cannot see which: OBJECT ENCODING follows Redis's own sizes and
//! rules, which the quicklist tracks.
//!
//! Invariant: the list of a key is never empty. Handlers remove the key with its last element.

mod iter;
mod node;
mod quicklist;

pub use iter::Iter;
pub use node::{Beside, End, ListForm, NodeLimit};
use node::{REDIS_EXTRA_MAX, fitting, pop_from, redis_len_at_most, remove_from};
pub use quicklist::Quicklist;

use holdfast_alloc::defrag::{Defrag, Mover};

use crate::value::listpack::{Entry, Listpack, Packed};

/// An entry of a listpack is at most this much longer than its text.
const PACKED_EXTRA_MAX: usize = 9;

/// A sequence of strings.
#[derive(Debug, Clone)]
pub struct List(Form);

#[derive(Debug, Clone)]
enum Form {
    Small(Listpack),
    Large(Box<Quicklist>),
}

impl Default for List {
    fn default() -> Self {
        Self(Form::Small(Listpack::new()))
    }
}

impl List {
    /// The name OBJECT ENCODING gives.
    #[must_use]
    pub fn encoding(&self) -> &'static str {
        match &self.0 {
            Form::Small(_) => "listpack",
            Form::Large(quick) => quick.encoding(),
        }
    }

    /// The internal form, for storage.
    #[must_use]
    pub fn form(&self) -> ListForm {
        match &self.0 {
            Form::Small(_) => ListForm::Small,
            Form::Large(quick) => quick.form(),
        }
    }

    /// The listpacks in order: one for a small list, else one per node.
    pub fn nodes(&self) -> impl DoubleEndedIterator<Item = &Listpack> {
        let (small, large) = match &self.0 {
            Form::Small(pack) => (Some(pack), None),
            Form::Large(quick) => (None, Some(quick.packs())),
        };
        small.into_iter().chain(large.into_iter().flatten())
    }

    /// The list from the results of [`List::form`] and [`List::nodes`]. Empty nodes are dropped.
    #[must_use]
    pub fn from_nodes(form: ListForm, nodes: Vec<Listpack>) -> Self {
        let mut nodes: Vec<Listpack> = nodes.into_iter().filter(|node| !node.is_empty()).collect();
        if nodes.len() <= 1 && form == ListForm::Small {
            return Self(Form::Small(nodes.pop().unwrap_or_default()));
        }
        Self(Form::Large(Box::new(Quicklist::from_nodes(form, nodes))))
    }

    /// Number of elements.
    #[inline]
    #[must_use]
    pub fn len(&self) -> usize {
        match &self.0 {
            Form::Small(pack) => pack.len(),
            Form::Large(quick) => quick.len(),
        }
    }

    /// Whether there are no elements.
    #[inline]
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// Prepares the list for adding these elements. As in Redis, the encoding changes before the
    /// first one is added and depends on all elements of the command.
    #[inline]
    pub fn prepare(&mut self, elements: &[&[u8]], limit: NodeLimit) {
        let len: usize = elements.iter().map(|element| element.len()).sum();
        if let Form::Small(pack) = &mut self.0 {
            let packed_at_most = len + PACKED_EXTRA_MAX * elements.len();
            if !limit.is_exceeded_by(
                redis_len_at_most(pack) + packed_at_most + REDIS_EXTRA_MAX * elements.len(),
                pack.len() + elements.len(),
            ) {
                if pack.is_empty() {
                    let exact = elements.iter().map(|bytes| Packed::new(bytes).packed_len()).sum();
                    *pack = Listpack::with_capacity(exact);
                }
                return;
            }
            self.enlarge();
        }
        if let Form::Large(quick) = &mut self.0 {
            quick.prepare(len, elements.len(), limit);
        }
    }

    #[cold]
    fn enlarge(&mut self) {
        if let Form::Small(pack) = &mut self.0 {
            let quick = Quicklist::from_listpack(std::mem::take(pack));
            self.0 = Form::Large(Box::new(quick));
        }
    }

    /// Must be called after removals. A quicklist of one small node becomes a listpack, as in
    /// Redis.
    #[inline]
    pub fn settle(&mut self, limit: NodeLimit) {
        if let Form::Large(quick) = &mut self.0 {
            quick.settle(limit);
            if let Some(pack) = quick.take_if_small(limit) {
                self.0 = Form::Small(pack);
            }
        }
    }

    /// Adds an element at an end. [`List::prepare`] must have been called with it.
    #[inline]
    pub fn push(&mut self, end: End, element: &[u8], limit: NodeLimit) {
        match (&mut self.0, end) {
            (Form::Small(pack), End::Left) => pack.push_front(element),
            (Form::Small(pack), End::Right) => pack.push_back(element),
            (Form::Large(quick), end) => quick.push(end, element, limit),
        }
    }

    /// Appends elements. The list becomes what it would if each were prepared and pushed alone.
    pub(crate) fn extend(&mut self, mut elements: &[Entry<'_>], limit: NodeLimit) {
        loop {
            let taken = match &mut self.0 {
                Form::Small(pack) => {
                    let size = redis_len_at_most(pack) + PACKED_EXTRA_MAX + REDIS_EXTRA_MAX;
                    let growth = |entry| Packed::from(entry).packed_len() + REDIS_EXTRA_MAX;
                    let (count, _) = fitting(elements, size, pack.len(), limit, growth);
                    if count > 0 {
                        pack.extend(elements[..count].iter().copied().map(Packed::from));
                    }
                    count
                }
                Form::Large(quick) => quick.fill_last_node(elements, limit),
            };
            let Some((next, rest)) = elements[taken..].split_first() else { return };
            let room = &mut itoa::Buffer::new();
            let text = next.text(room);
            self.prepare(&[text], limit);
            self.push(End::Right, text, limit);
            elements = rest;
        }
    }

    /// Removes the element at an end. [`List::settle`] must be called after the last removal.
    #[inline]
    pub fn pop<T>(&mut self, end: End, taken: impl FnOnce(Entry<'_>) -> T) -> Option<T> {
        match &mut self.0 {
            Form::Small(pack) => pop_from(pack, end, taken),
            Form::Large(quick) => quick.pop(end, taken),
        }
    }

    /// The element at `index`.
    #[must_use]
    pub fn get(&self, index: usize) -> Option<Entry<'_>> {
        match &self.0 {
            Form::Small(pack) => pack.get(index),
            Form::Large(quick) => quick.get(index),
        }
    }

    /// The elements in order, from either end.
    #[must_use]
    pub fn iter(&self) -> Iter<'_> {
        match &self.0 {
            Form::Small(pack) => Iter::over(pack.iter(), &[], &[]),
            Form::Large(quick) => quick.iter(),
        }
    }

    /// The elements from `index` on.
    #[must_use]
    pub fn iter_from(&self, index: usize) -> Iter<'_> {
        match &self.0 {
            Form::Small(pack) => Iter::over(pack.iter_from(index), &[], &[]),
            Form::Large(quick) => quick.iter_from(index),
        }
    }

    /// Compares `count` elements from `end` on with `element`. Calls `found` with the index of each
    /// equal one, until it returns false.
    pub fn each_equal(
        &self,
        end: End,
        element: &[u8],
        count: usize,
        mut found: impl FnMut(usize) -> bool,
    ) {
        let (element, len) = (Packed::new(element), self.len());
        let mut passed = 0;
        let search = |node: &Listpack| {
            let left = count - passed;
            let goes_on = match end {
                End::Left => node.each_equal(&element, left, |nth| found(passed + nth)),
                End::Right => {
                    node.each_equal_back(&element, left, |nth| found(len - 1 - passed - nth))
                }
            };
            passed += node.len();
            goes_on && passed < count
        };
        match end {
            End::Left => self.nodes().all(search),
            End::Right => self.nodes().rev().all(search),
        };
    }

    /// Replaces the element at `index`. Returns whether it exists.
    pub fn set(&mut self, index: usize, element: &[u8], limit: NodeLimit) -> bool {
        if index >= self.len() {
            return false;
        }
        match &mut self.0 {
            Form::Small(pack) => pack.replace(index, element),
            Form::Large(quick) => quick.set(index, element, limit),
        }
        true
    }

    /// Inserts `element` beside the first one equal to `pivot`. Returns whether there is one.
    pub fn insert_beside(
        &mut self,
        side: Beside,
        pivot: &[u8],
        element: &[u8],
        limit: NodeLimit,
    ) -> bool {
        let pivot = Packed::new(pivot);
        match &mut self.0 {
            Form::Small(pack) => match pack.find(&pivot, 0, 1) {
                Some(index) => {
                    pack.insert(index + usize::from(side == Beside::After), element);
                    true
                }
                None => false,
            },
            Form::Large(quick) => quick.insert_beside(side, &pivot, element, limit),
        }
    }

    /// Removes up to `count` elements equal to `element`, beginning at `end`. Returns their number.
    pub fn remove(&mut self, end: End, element: &[u8], count: usize) -> usize {
        let element = Packed::new(element);
        match &mut self.0 {
            Form::Small(pack) => remove_from(pack, end, &element, count, |_| {}),
            Form::Large(quick) => quick.remove(end, &element, count),
        }
    }

    /// Removes `count` elements from `index` on, all of which must exist.
    pub fn remove_range(&mut self, index: usize, count: usize) {
        match &mut self.0 {
            Form::Small(pack) => pack.remove_range(index, count),
            Form::Large(quick) => quick.remove_range(index, count),
        }
    }

    /// Feeds the content to `hasher`. Equal content feeds equal bytes, whatever the encoding.
    pub fn digest(&self, hasher: &mut impl std::hash::Hasher) {
        hasher.write_usize(self.len());
        for element in self.iter() {
            let mut room = itoa::Buffer::new();
            let bytes = element.text(&mut room);
            hasher.write_usize(bytes.len());
            hasher.write(bytes);
        }
    }

    /// Approximate number of steps that freeing it takes.
    #[must_use]
    pub fn free_effort(&self) -> usize {
        match &self.0 {
            Form::Small(_) => 1,
            Form::Large(quick) => quick.node_count(),
        }
    }

    /// Approximate heap bytes.
    #[must_use]
    pub fn memory_len(&self) -> usize {
        match &self.0 {
            Form::Small(pack) => pack.memory_len(),
            Form::Large(quick) => quick.memory_len(),
        }
    }
}

impl PartialEq for List {
    fn eq(&self, other: &Self) -> bool {
        self.len() == other.len() && self.iter().eq(other.iter())
    }
}

impl Defrag for List {
    fn defrag(&mut self, mover: &mut Mover) {
        match &mut self.0 {
            Form::Small(pack) => pack.defrag(mover),
            Form::Large(nodes) => nodes.defrag(mover),
        }
    }
}

#[cfg(test)]
mod tests;
