//! Restores all groups of a cluster in one process, without Raft.

use std::collections::{BTreeMap, BTreeSet};
use std::io::{self, Read};
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;

use holdfast_engine::engine::Engine;
use holdfast_engine::slots::SLOTS;
use holdfast_engine::time::UnixMillis;
use holdfast_raft::types::{Batch, Entry, GroupId};
use openraft::EntryPayload;

use super::cut::{self, Window};
use super::format::{Entries, Indexes, Progress};
use crate::entry::action::Action;
use crate::entry::batch::{self, Header};
use crate::entry::codec::Wire;
use crate::host::Environment;
use crate::machine::StateMachine;
use crate::state::applied::Applied;
use crate::state::directory::{Directory, FIRST_ENTRY};
use crate::state::snapshot::{Loaded, read_checked};

/// Creates the environment of a group, with an empty engine.
type NewGroup<'a> = &'a dyn Fn(GroupId, Arc<Applied>) -> Arc<Environment>;

/// The groups of a backup, as far as its entries are applied.
pub struct Replay<'a> {
    /// Whether the digests in the entries are compared with the data.
    pub compares: bool,
    new_group: NewGroup<'a>,
    directory: Arc<Directory>,
    machines: BTreeMap<GroupId, StateMachine>,
    windows: BTreeMap<GroupId, Window>,
    settled: Indexes,
    ended: BTreeSet<GroupId>,
}

impl<'a> Replay<'a> {
    /// Loads the files of [`Snapshots`](super::Snapshots) with this position.
    ///
    /// # Errors
    /// Those of the files, and malformed data.
    pub fn begin(
        position: &[u8],
        files: &mut dyn Iterator<Item = Box<dyn Read + '_>>,
        new_group: NewGroup<'a>,
    ) -> io::Result<Self> {
        let (Progress { fetched, ended, .. }, directory) =
            (Progress::decoded(position)?, Arc::new(Directory::new(Path::new(""))));
        let (machines, windows, settled) = Default::default();
        let mut replay =
            Self { compares: false, new_group, directory, machines, windows, settled, ended };
        for group in fetched.into_keys() {
            let (file, name) =
                (files.next().ok_or(io::ErrorKind::UnexpectedEof)?, format!("of group {group}"));
            let applied = replay
                .add(group, |engine| read_checked((file, name.as_ref()), engine, |_| Ok(())))?;
            replay.windows.insert(
                group,
                Window {
                    next: applied.next_index(),
                    records: applied.records(),
                    ..Window::default()
                },
            );
        }
        if replay.machines.contains_key(&0) {
            Ok(replay)
        } else {
            Err(io::Error::other("the snapshot lacks group 0"))
        }
    }

    fn add(
        &mut self,
        group: GroupId,
        content: impl FnOnce(&Engine) -> io::Result<Loaded>,
    ) -> io::Result<Arc<Applied>> {
        let applied = Arc::<Applied>::default();
        let mut machine = StateMachine::new(
            (self.new_group)(group, Arc::clone(&applied)),
            Arc::clone(&applied),
            Arc::default(),
        );
        machine.directory = Some((Arc::clone(&self.directory), 0));
        machine.begin_with(content(machine.node.engine())?)?;
        self.machines.insert(group, machine);
        Ok(applied)
    }

    /// Takes the records of the next segment, and applies what has happened up to the time `until`.
    ///
    /// # Errors
    /// If they do not continue the earlier ones, cannot be applied, or lead to other data than the cluster had.
    pub fn take(&mut self, records: &[u8], until: UnixMillis) -> io::Result<()> {
        let Entries { groups, settled } = Entries::decoded(records)?;
        for (group, entries) in groups.into_iter().filter(|(group, _)| !self.ended.contains(group))
        {
            let window = self.windows.entry(group).or_default();
            for entry in entries {
                if entry.log_id.index > window.next {
                    return Err(io::Error::other(format!(
                        "entry {} of group {group} is missing",
                        window.next
                    )));
                }
                let (index, term) = (entry.log_id.index, entry.log_id.leader_id.term);
                // Writers of version 1 went on after the segments of a copy, whose records would void theirs.
                if window
                    .last_read
                    .replace((index, term))
                    .is_some_and(|(last_index, last_term)| index <= last_index || term < last_term)
                {
                    return Err(io::Error::other(format!(
                        "entry {index} of group {group} does not continue the one before it: a copy of the cluster \
                         has written here, too. Choose an earlier moment with --until"
                    )));
                }
                // The snapshot has the earlier ones.
                if entry.log_id.index == window.next {
                    window.push(group, entry)?;
                }
            }
        }
        let Some(settled) = settled else { return Ok(()) };
        self.settled.extend(settled);
        let cut = cut::find(&self.windows, &self.settled, until, |number| {
            self.machines[&0].applied.ledger().programs.is_over(number)
        });
        // A group has a greater id than the one that it was split from.
        cut.into_iter().try_for_each(|(group, next)| self.apply(group, next))
    }

    fn apply(&mut self, group: GroupId, next: u64) -> io::Result<()> {
        let entries = &mut self.windows.entry(group).or_default().entries;
        for pending in entries.drain(..entries.partition_point(|of| of.entry.log_id.index < next)) {
            let machine = self.machines.get_mut(&group).ok_or_else(|| {
                io::Error::other(format!("the split that made group {group} is missing"))
            })?;
            machine.applied.comparisons.is_off.store(!self.compares, Relaxed);
            machine.apply_entry(pending.entry, false)?;
            if machine.applied.comparisons.differs() {
                let index = machine.applied.next_index() - 1;
                return Err(io::Error::other(format!(
                    "the data differs from the digest in entry {index} of group {group}"
                )));
            }
        }
        let halves = std::mem::take(&mut *self.directory.halves());
        for (new, half) in halves {
            self.add(new, |_| Ok(half.content))?;
            [group, new]
                .iter()
                .for_each(|id| self.machines[id].node.engine().keyspace().finish_split());
        }
        Ok(())
    }

    /// The time of the first entry that was read and is left out.
    #[must_use]
    pub fn left_out(&self) -> Option<UnixMillis> {
        self.windows
            .values()
            .flat_map(|window| &window.entries)
            .map(|of| of.stamp)
            .filter(|stamp| stamp.0 > 0)
            .min()
    }

    /// How many digests of shards were compared.
    #[must_use]
    pub fn compared(&self) -> u64 {
        self.machines.values().map(|machine| machine.applied.comparisons.count.load(Relaxed)).sum()
    }

    /// Runs the prepared parts of the transactions that were decided. Returns the groups in the order of their slots.
    ///
    /// # Errors
    /// If a part cannot be applied, or the groups do not own each slot once.
    pub fn finish(mut self) -> io::Result<Vec<Arc<Environment>>> {
        let decided: BTreeMap<_, _> = self
            .machines
            .values()
            .flat_map(|machine| machine.applied.ledger().decided.clone())
            .collect();
        for (group, machine) in &mut self.machines {
            let prepared: Vec<u64> = machine.applied.ledger().prepared.keys().copied().collect();
            for (id, decision) in
                prepared.into_iter().filter_map(|id| Some((id, decided.get(&id)?)))
            {
                let mut next = Some(decision.commit(*group, 0));
                while let Some(commit) = next {
                    let end = commit.offset + commit.piece.len() as u64;
                    next = (end < commit.len).then(|| decision.commit(*group, end));
                    act(machine, &Action::Finish { id, commit: Some(commit) })?;
                }
            }
        }
        let slots = |node: &Arc<Environment>| node.engine().keyspace().slots();
        let mut groups: Vec<_> = self
            .machines
            .into_values()
            .map(|machine| machine.node)
            .filter(|node| !slots(node).is_empty())
            .collect();
        groups.sort_by_key(|node| slots(node).first);
        match groups
            .iter()
            .map(slots)
            .try_fold(0, |end, slots| (slots.first == end).then_some(slots.end))
        {
            Some(SLOTS) => Ok(groups),
            _ => Err(io::Error::other("the groups do not own each slot once")),
        }
    }
}

fn act(machine: &mut StateMachine, action: &Action) -> io::Result<()> {
    let position = machine.applied.position();
    let header = Header { protocol: position.protocol, ..Header::at(machine.applied.now()) };
    let payload =
        EntryPayload::Normal(Batch(batch::encode(header, std::iter::once(&action.items()))));
    machine
        .apply_entry(Entry { log_id: position.last.unwrap_or(FIRST_ENTRY), payload }, false)
        .map(drop)
}
