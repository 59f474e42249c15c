//! The holders of a lock, in a B-tree by owner.
//!
//! Each branch knows the totals of its children. So neither a change nor the question when the next
//! hold expires looks at all holders. A search by token or lease skips nearly all leaves by their filters.
//! A lock with few holders is one leaf, and has no index.

use super::filter::{Filter, Probe};
use super::holder::Hold;
use crate::time::ClockMillis;

/// A node with more holds or children is split. A change sums up this many on each level.
const NODE_LEN_MAX: usize = 32;

/// What some holds add up to.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct Totals {
    /// The number of holds.
    pub holds: usize,
    /// The sum of their permits.
    pub permits: u64,
    /// When the first of them expires.
    pub first_expiry: Option<ClockMillis>,
    /// When the last of them ends, with its lock-delay.
    pub last_end: Option<ClockMillis>,
}

impl Totals {
    fn of(hold: &Hold) -> Self {
        Self {
            holds: 1,
            permits: u64::from(hold.permits),
            first_expiry: Some(hold.expires_at),
            last_end: Some(hold.closes_until()),
        }
    }

    fn plus(self, other: Self) -> Self {
        let first_expiry = match (self.first_expiry, other.first_expiry) {
            (Some(one), Some(other)) => Some(one.min(other)),
            (one, other) => one.or(other),
        };
        Self {
            holds: self.holds + other.holds,
            permits: self.permits + other.permits,
            first_expiry,
            last_end: self.last_end.max(other.last_end),
        }
    }

    fn has_expired(&self, now: ClockMillis) -> bool {
        self.first_expiry.is_some_and(|first| first <= now)
    }
}

/// Holds in the order of their owners, each of whom has one.
#[derive(Debug, Clone)]
pub(super) enum Holds {
    Leaf(Vec<Hold>),
    /// Invariant: there is a child, and none is empty.
    Branch(Box<[Child]>),
}

#[derive(Debug, Clone)]
pub(super) struct Child {
    holds: Holds,
    totals: Totals,
    filter: Filter,
}

impl Child {
    fn new(holds: Holds) -> Self {
        Self { totals: holds.totals(), filter: holds.filter(), holds }
    }

    /// Must follow each change of the holds.
    fn refresh(&mut self) {
        self.totals = self.holds.totals();
        self.filter = self.holds.filter();
    }
}

/// The index of the child in which an owner belongs.
fn child_of(children: &[Child], owner: &[u8]) -> usize {
    children[1..].partition_point(|child| *child.holds.leaf_from(0)[0].owner <= *owner)
}

fn place(holds: &[Hold], owner: &[u8]) -> Result<usize, usize> {
    holds.binary_search_by(|hold| (*hold.owner).cmp(owner))
}

impl Holds {
    /// `holds` must be sorted by owner.
    pub(super) fn from_sorted(mut holds: Vec<Hold>) -> Self {
        if holds.len() <= NODE_LEN_MAX {
            holds.shrink_to_fit();
            return Self::Leaf(holds);
        }
        let child_len = holds.len().div_ceil(NODE_LEN_MAX).max(NODE_LEN_MAX);
        let count = holds.len().div_ceil(child_len);
        let mut rest = holds.into_iter();
        let child = |_| Child::new(Self::from_sorted(rest.by_ref().take(child_len).collect()));
        Self::Branch((0..count).map(child).collect())
    }

    pub(super) fn totals(&self) -> Totals {
        match self {
            Self::Leaf(holds) => holds.iter().map(Totals::of).fold(Totals::default(), Totals::plus),
            Self::Branch(children) => {
                children.iter().map(|child| child.totals).fold(Totals::default(), Totals::plus)
            }
        }
    }

    fn filter(&self) -> Filter {
        let Self::Leaf(holds) = self else { return Filter::FULL };
        let mut filter = Filter::default();
        for hold in holds {
            filter.add(Probe::of(hold.token));
            if hold.lease != 0 {
                filter.add(Probe::of(hold.lease));
            }
        }
        filter
    }

    /// Whether `test` accepts a hold. It gets, in order, at least those with the token or lease of `probe`.
    pub(super) fn any_with<'a>(
        &'a self,
        probe: Probe,
        test: &mut impl FnMut(&'a Hold) -> bool,
    ) -> bool {
        match self {
            Self::Leaf(holds) => holds.iter().any(test),
            Self::Branch(children) => children
                .iter()
                .any(|child| child.filter.may_have(probe) && child.holds.any_with(probe, test)),
        }
    }

    /// Sets the expiry of the holds that depend on a lease, whose probe is `probe`. Returns whether there are any.
    pub(super) fn prolong(&mut self, lease: u64, probe: Probe, expires_at: ClockMillis) -> bool {
        let mut found = false;
        match self {
            Self::Leaf(holds) => {
                for hold in holds.iter_mut().filter(|hold| hold.lease == lease) {
                    hold.expires_at = expires_at;
                    found = true;
                }
            }
            Self::Branch(children) => {
                for child in children.iter_mut().filter(|child| child.filter.may_have(probe)) {
                    if child.holds.prolong(lease, probe, expires_at) {
                        child.totals = child.holds.totals();
                        found = true;
                    }
                }
            }
        }
        found
    }

    /// The totals of the holds that have not expired at `now`.
    pub(super) fn live_totals(&self, now: ClockMillis) -> Totals {
        match self {
            Self::Leaf(holds) => {
                let live = holds.iter().filter(|hold| hold.expires_at > now);
                live.map(Totals::of).fold(Totals::default(), Totals::plus)
            }
            Self::Branch(children) => {
                let live = |child: &Child| match child.totals.has_expired(now) {
                    true => child.holds.live_totals(now),
                    false => child.totals,
                };
                children.iter().map(live).fold(Totals::default(), Totals::plus)
            }
        }
    }

    /// Visits the holds that have expired at `now`, in order.
    pub(super) fn each_expired(&self, now: ClockMillis, visit: &mut impl FnMut(&Hold)) {
        match self {
            Self::Leaf(holds) => holds.iter().filter(|hold| hold.expires_at <= now).for_each(visit),
            Self::Branch(children) => {
                for child in children.iter().filter(|child| child.totals.has_expired(now)) {
                    child.holds.each_expired(now, visit);
                }
            }
        }
    }

    /// The holds from the one with this rank to the end of its leaf.
    fn leaf_from(&self, mut rank: usize) -> &[Hold] {
        match self {
            Self::Leaf(holds) => &holds[rank..],
            Self::Branch(children) => {
                for child in children {
                    if rank < child.totals.holds {
                        return child.holds.leaf_from(rank);
                    }
                    rank -= child.totals.holds;
                }
                &[]
            }
        }
    }

    pub(super) fn iter(&self) -> impl Iterator<Item = &Hold> {
        let mut rank = 0;
        let leaves = std::iter::from_fn(move || {
            let leaf = self.leaf_from(rank);
            rank += leaf.len();
            (!leaf.is_empty()).then_some(leaf)
        });
        leaves.flatten()
    }

    pub(super) fn find(&self, owner: &[u8]) -> Option<&Hold> {
        match self {
            Self::Leaf(holds) => place(holds, owner).ok().map(|at| &holds[at]),
            Self::Branch(children) => children[child_of(children, owner)].holds.find(owner),
        }
    }

    /// Changes the hold of `owner`, if there is one. Its owner must stay the same. Returns whether its token or
    /// lease has changed.
    pub(super) fn update(&mut self, owner: &[u8], change: impl FnOnce(&mut Hold)) -> bool {
        match self {
            Self::Leaf(holds) => place(holds, owner).is_ok_and(|at| {
                let before = (holds[at].token, holds[at].lease);
                change(&mut holds[at]);
                before != (holds[at].token, holds[at].lease)
            }),
            Self::Branch(children) => {
                let child = &mut children[child_of(children, owner)];
                let is_renumbered = child.holds.update(owner, change);
                child.totals = child.holds.totals();
                if is_renumbered {
                    child.filter = child.holds.filter();
                }
                is_renumbered
            }
        }
    }

    /// [`Holds::update`] for every hold.
    pub(super) fn update_all(&mut self, change: &mut impl FnMut(&mut Hold)) {
        match self {
            Self::Leaf(holds) => holds.iter_mut().for_each(change),
            Self::Branch(children) => {
                for child in children {
                    child.holds.update_all(change);
                    child.refresh();
                }
            }
        }
    }

    /// Adds a hold, unless its owner has one.
    pub(super) fn insert(&mut self, hold: Hold) {
        if let Some(upper) = self.insert_or_split(hold) {
            let lower = std::mem::replace(self, Self::Leaf(Vec::new()));
            *self = Self::Branch(Box::new([Child::new(lower), Child::new(upper)]));
        }
    }

    /// Returns the upper half of this node if it has become too long.
    fn insert_or_split(&mut self, hold: Hold) -> Option<Self> {
        match self {
            Self::Leaf(holds) => {
                let at = place(holds, &hold.owner).err()?;
                holds.reserve_exact(1);
                holds.insert(at, hold);
                split_if_long(holds).map(Self::Leaf)
            }
            Self::Branch(children) => {
                let at = child_of(children, &hold.owner);
                let split = children[at].holds.insert_or_split(hold);
                children[at].refresh();
                let new = Child::new(split?);
                let mut all = std::mem::take(children).into_vec();
                all.reserve_exact(1);
                all.insert(at + 1, new);
                let upper = split_if_long(&mut all);
                *children = all.into();
                upper.map(|upper| Self::Branch(upper.into()))
            }
        }
    }

    /// Nodes are removed when they are empty, but never merged. That keeps the tree as low as it was.
    pub(super) fn remove(&mut self, owner: &[u8]) -> Option<Hold> {
        match self {
            Self::Leaf(holds) => {
                let removed = holds.remove(place(holds, owner).ok()?);
                if 2 * holds.len() < holds.capacity() {
                    holds.shrink_to_fit();
                }
                Some(removed)
            }
            Self::Branch(children) => {
                let at = child_of(children, owner);
                let removed = children[at].holds.remove(owner)?;
                children[at].refresh();
                if children[at].totals.holds == 0 {
                    let mut rest = std::mem::take(children).into_vec();
                    rest.remove(at);
                    *self = match <[Child; 1]>::try_from(rest) {
                        Ok([only]) => only.holds,
                        Err(none) if none.is_empty() => Self::Leaf(Vec::new()),
                        Err(several) => Self::Branch(several.into()),
                    };
                }
                Some(removed)
            }
        }
    }

    /// The bytes of the nodes, without owners and data.
    pub(super) fn memory_len(&self) -> usize {
        match self {
            Self::Leaf(holds) => holds.capacity() * size_of::<Hold>(),
            Self::Branch(children) => {
                children.iter().map(|child| size_of::<Child>() + child.holds.memory_len()).sum()
            }
        }
    }
}

/// Takes the upper half of a node that is too long.
fn split_if_long<T>(node: &mut Vec<T>) -> Option<Vec<T>> {
    if node.len() <= NODE_LEN_MAX {
        return None;
    }
    let upper = node.split_off(node.len().div_ceil(2));
    // A new block, because the allocator shrinks none in place.
    let mut lower = Vec::with_capacity(node.len());
    lower.append(node);
    *node = lower;
    Some(upper)
}

impl PartialEq for Holds {
    fn eq(&self, other: &Self) -> bool {
        self.iter().eq(other.iter())
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use super::*;

    /// Checks the totals of every child, and returns the number of levels.
    fn levels(holds: &Holds) -> usize {
        let Holds::Branch(children) = holds else { return 1 };
        assert!(children.len() <= NODE_LEN_MAX);
        let below = children.iter().map(|child| {
            assert!(child.totals == child.holds.totals() && child.totals.holds > 0);
            assert_eq!(child.filter, child.holds.filter());
            levels(&child.holds)
        });
        1 + below.max().unwrap()
    }

    fn compare(holds: &Holds, model: &BTreeMap<Box<[u8]>, Hold>, now: ClockMillis) {
        assert!(levels(holds) <= 3);
        assert!(holds.iter().eq(model.values()));
        let (live, expired): (Vec<Hold>, Vec<Hold>) =
            model.values().cloned().partition(|hold| hold.expires_at > now);
        let expected = Totals {
            holds: live.len(),
            permits: live.iter().map(|hold| u64::from(hold.permits)).sum(),
            first_expiry: live.iter().map(|hold| hold.expires_at).min(),
            last_end: live.iter().map(Hold::closes_until).max(),
        };
        assert_eq!(holds.live_totals(now), expected);
        let mut visited = Vec::new();
        holds.each_expired(now, &mut |hold| visited.push(hold.clone()));
        assert_eq!(visited, expired);
        let mut tested = 0;
        for wanted in model.values() {
            assert!(holds.any_with(Probe::of(wanted.token), &mut |hold| {
                tested += 1;
                hold == wanted
            }));
        }
        assert!(tested <= 2 * NODE_LEN_MAX * model.len(), "{tested} for {}", model.len());
    }

    #[test]
    fn it_answers_as_a_sorted_map_does_while_it_grows_and_empties() {
        const STEPS: u64 = 12_000;
        for is_reloaded in [false, true] {
            let (mut holds, mut model, mut seed) =
                (Holds::from_sorted(Vec::new()), BTreeMap::new(), 7);
            for step in 0..STEPS {
                let mut below = |bound: u64| crate::random::next(&mut seed) % bound;
                let owner: Box<[u8]> = below(4000).to_string().as_bytes().into();
                let at = ClockMillis(below(1000) as i64);
                assert_eq!(holds.find(&owner), model.get(&owner));
                if below(4) == 0 {
                    let lease = below(3) * below(500);
                    let change = |hold: &mut Hold| (hold.expires_at, hold.lease) = (at, lease);
                    holds.update(&owner, change);
                    model.entry(owner).and_modify(change);
                } else if step < STEPS / 2 && below(8) > 0 {
                    let (permits, delay_ms) = (1 + below(3) as u32, below(500) as i64);
                    let hold = Hold { permits, delay_ms, ..Hold::plain(&owner, step, at) };
                    holds.insert(hold.clone());
                    model.entry(owner).or_insert(hold);
                } else {
                    let next = model.range(owner.clone()..).chain(&model).next();
                    let gone = next.map_or(owner, |(next, _)| next.clone());
                    assert_eq!(holds.remove(&gone), model.remove(&gone));
                }
                if step % 100 == 0 {
                    holds.update_all(&mut |hold| hold.expires_at.0 += 1);
                    model.values_mut().for_each(|hold| hold.expires_at.0 += 1);
                    let lease = 2 * (1 + below(250));
                    holds.prolong(lease, Probe::of(lease), at);
                    let tied = model.values_mut().filter(|hold| hold.lease == lease);
                    tied.for_each(|hold| hold.expires_at = at);
                    if is_reloaded {
                        holds = Holds::from_sorted(model.values().cloned().collect());
                    }
                    compare(&holds, &model, at);
                }
            }
            assert!(model.is_empty() && holds.memory_len() == 0);
        }
    }
}
