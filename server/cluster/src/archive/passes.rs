//! Restores the groups of a backup one after the other, because together they may not fit one machine.
//!
//! Each pass reads the backup again. The first one restores group 0, and finds where all logs end. A group that
//! ends inside a transaction gets a second pass if the coordinator's decisions were not known at its first.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::io::{self, Read};
use std::sync::Arc;

use holdfast_engine::slots::{SLOTS, SlotRange};
use holdfast_engine::time::Date;
use holdfast_raft::types::{GroupId, HOME_GROUP};

use super::format::{Indexes, Progress};
use super::replay::{Lineage, NewGroup, Replay};
use crate::entry::codec::Wire;
use crate::host::Environment;
use crate::state::multi::ledger::Decided;

/// What one pass leaves to the next.
pub struct Passes {
    position: Progress,
    first: VecDeque<Lineage>,
    second: VecDeque<Lineage>,
    /// Where each log ends, from the end of the first pass on.
    ends: Option<Indexes>,
    left_out: Option<Date>,
    visited: BTreeSet<GroupId>,
    decided: BTreeMap<u64, Decided>,
    restored: Vec<SlotRange>,
    compared: u64,
}

impl Passes {
    /// For the [`Snapshots`](super::Snapshots) with this position.
    ///
    /// # Errors
    /// If it is malformed.
    pub fn new(position: &[u8]) -> io::Result<Self> {
        let position = Progress::decoded(position)?;
        if !position.fetched.contains_key(&0) {
            return Err(io::Error::other("the snapshot lacks group 0"));
        }
        Ok(Self {
            first: position.fetched.keys().map(|group| vec![*group]).collect(),
            position,
            second: VecDeque::new(),
            ends: None,
            left_out: None,
            visited: BTreeSet::new(),
            decided: BTreeMap::new(),
            restored: Vec::new(),
            compared: 0,
        })
    }

    /// Whether all groups are restored.
    #[must_use]
    pub fn is_done(&self) -> bool {
        self.first.is_empty() && self.second.is_empty()
    }

    /// Begins the next pass with the files of the snapshot. Each pass must then take the same segments.
    ///
    /// # Errors
    /// Those of the files, and malformed data.
    ///
    /// # Panics
    /// If all groups are restored.
    pub fn begin<'a>(
        &mut self,
        files: &mut dyn Iterator<Item = Box<dyn Read + '_>>,
        new_group: NewGroup<'a>,
    ) -> io::Result<Replay<'a>> {
        let next = self.first.pop_front().or_else(|| self.second.pop_front());
        let lineage = next.expect("Invariant: no pass begins after the last");
        Replay::begin(&self.position, lineage, self.ends.clone(), files, new_group)
    }

    /// Ends a pass. Returns its group if that is complete and has slots. The first one is group 0.
    ///
    /// # Errors
    /// If a transaction cannot be ended, or the groups do not own each slot once.
    pub fn end(&mut self, replay: Replay<'_>) -> io::Result<Option<Arc<Environment>>> {
        if self.ends.is_none() {
            self.ends = Some(replay.ends().clone());
            self.left_out = replay.left_out();
        }
        let group = replay.group();
        if self.visited.insert(group) {
            self.first.extend(replay.children());
            self.decided.extend(replay.decided());
            self.compared += replay.compared();
        }
        let knows_decisions =
            self.first.is_empty() || replay.coordinators().is_subset(&self.visited);
        // Group 0 has the originals of the leases, which must precede their copies.
        if !knows_decisions || group != HOME_GROUP && self.restored.is_empty() {
            self.second.push_back(replay.lineage().clone());
            return Ok(None);
        }
        let restored = replay.finish(&self.decided)?;
        let slots = restored.engine().keyspace().slots();
        self.restored.push(slots);
        if self.is_done() {
            self.check_slots()?;
        }
        Ok((!slots.is_empty()).then_some(restored))
    }

    fn check_slots(&mut self) -> io::Result<()> {
        self.restored.sort_by_key(|slots| slots.first);
        let mut owned = self.restored.iter().filter(|slots| !slots.is_empty());
        match owned.try_fold(0, |end, slots| (slots.first == end).then_some(slots.end)) {
            Some(SLOTS) => Ok(()),
            _ => Err(io::Error::other("the groups do not own each slot once")),
        }
    }

    /// The time of the first entry that was read and is left out.
    #[must_use]
    pub fn left_out(&self) -> Option<Date> {
        self.left_out
    }

    /// How many digests of shards were compared.
    #[must_use]
    pub fn compared(&self) -> u64 {
        self.compared
    }
}
