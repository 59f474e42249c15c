//! The waiters of one key, in lanes. Those of one lane want the same, so when one finds nothing the rest of its
//! lane need not be looked at. That keeps the cost of a change independent of the number of idle waiters.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound::{Excluded, Unbounded};
use std::sync::Arc;

use holdfast_engine::command::{Access, Group};
use holdfast_engine::handler::Command;

use crate::waiter::BlockingCommand;

/// What a waiter wants of its key.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Lane {
    Lock,
    List,
    SortedSet,
    /// XREAD, whose waiters take nothing from each other.
    Readers,
    /// XREADGROUP.
    Consumers {
        group: Arc<[u8]>,
        /// The value of CLAIM; empty without.
        min_idle: Arc<[u8]>,
    },
    /// A move such as BLMOVE wants nothing of its destination. It has a place there only so that it queues anew if
    /// another group takes that key over.
    Destination,
}

impl Lane {
    pub(crate) fn of(command: &BlockingCommand) -> Self {
        match command.row.group {
            Group::Lock => Self::Lock,
            Group::Stream if command.is_read() => Self::Readers,
            Group::Stream => Self::of_consumer(&command.args),
            _ => Self::of_pop(command.row),
        }
    }

    /// The lane of a command that takes from a list or a sorted set.
    pub(crate) fn of_pop(row: &Command) -> Self {
        if row.group == Group::SortedSet { Self::SortedSet } else { Self::List }
    }

    /// The lane that a command of this lane has at one of its keys. A move names its source first.
    pub(crate) fn at_key(&self, row: &Command, nth_key: usize) -> Self {
        let is_move = matches!(self, Self::List | Self::SortedSet)
            && row.keys.iter().any(|spec| spec.access != Access::Take);
        if is_move && nth_key > 0 { Self::Destination } else { self.clone() }
    }

    /// Whether its waiters want anything of the key.
    pub(crate) fn awaits_key(&self) -> bool {
        *self != Self::Destination
    }

    fn of_consumer(args: &[Vec<u8>]) -> Self {
        let (mut group, mut min_idle, mut at) = (&[][..], &[][..], 1);
        while let Some([option, value, ..]) = args.get(at..) {
            at += match &option.to_ascii_lowercase()[..] {
                b"streams" => break,
                b"noack" => 1,
                b"group" => {
                    group = value;
                    3
                }
                b"claim" => {
                    min_idle = value;
                    2
                }
                _ => 2,
            };
        }
        Self::Consumers { group: group.into(), min_idle: min_idle.into() }
    }

    /// Whether its waiters may run on a key of this type.
    pub(crate) fn runs_on(&self, held: Option<Group>) -> bool {
        match self {
            Self::List => held == Some(Group::List),
            Self::SortedSet => held == Some(Group::SortedSet),
            Self::Readers => held == Some(Group::Stream),
            Self::Lock | Self::Consumers { .. } => true,
            Self::Destination => false,
        }
    }

    /// Whether all of its waiters find nothing if one does. Readers have ids of their own, and BLMOVEM a count. Nobody
    /// passes the first waiter of a lock, because readers do not overtake writers.
    pub(crate) fn is_uniform(&self) -> bool {
        matches!(self, Self::Lock | Self::Consumers { .. })
    }
}

/// A waiter's place in the order of service.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Rank {
    /// When it began to wait, in monotonic microseconds. Earlier than its arrival by the AGE of a lock's waiter.
    pub(crate) since_us: i64,
    pub(crate) arrival: u64,
}

/// The waiters of one key. No lane is empty.
#[derive(Debug, Default)]
pub(crate) struct Line(BTreeMap<Lane, BTreeSet<Rank>>);

impl Line {
    pub(crate) fn join(&mut self, lane: Lane, rank: Rank) {
        self.0.entry(lane).or_default().insert(rank);
    }

    pub(crate) fn leave(&mut self, lane: &Lane, rank: Rank) {
        let ranks = self.0.get_mut(lane).expect("Invariant: a waiter is in its lane");
        ranks.remove(&rank);
        if ranks.is_empty() {
            self.0.remove(lane);
        }
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub(crate) fn lanes(&self) -> impl Iterator<Item = &Lane> {
        self.0.keys()
    }

    /// The first waiter of each lane.
    pub(crate) fn heads(&self) -> impl Iterator<Item = (Rank, Lane)> {
        self.0.iter().filter_map(|(lane, ranks)| Some((*ranks.first()?, lane.clone())))
    }

    /// The next waiter of a lane, also if the one with this rank has left.
    pub(crate) fn behind(&self, lane: &Lane, rank: Rank) -> Option<Rank> {
        self.0.get(lane)?.range((Excluded(rank), Unbounded)).next().copied()
    }

    /// The arrivals of the waiters in some lanes, in their order.
    pub(crate) fn arrivals(&self, is_wanted: fn(&Lane) -> bool) -> Vec<u64> {
        let lanes = self.0.iter().filter(|(lane, _)| is_wanted(lane));
        let ranks: BTreeSet<&Rank> = lanes.flat_map(|(_, ranks)| ranks).collect();
        ranks.into_iter().map(|rank| rank.arrival).collect()
    }
}
