//! Restores one group of a cluster, without Raft.

use std::collections::{BTreeMap, BTreeSet};
use std::io::{self, Read};
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;

use holdfast_engine::engine::Engine;
use holdfast_engine::time::{Date, DateOffset};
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
use crate::state::multi::directory::{Directory, FIRST_ENTRY};
use crate::state::multi::ledger::Decided;
use crate::state::snapshot::{Loaded, read_checked, read_head};

/// Creates the environment of a group, with an empty engine.
pub(super) type NewGroup<'a> = &'a dyn Fn(GroupId, Arc<Applied>) -> Arc<Environment>;

/// A group of the snapshot, and then each group that was split from the one before it.
pub(super) type Lineage = Vec<GroupId>;

/// One pass over a backup, which restores the last group of a lineage.
pub struct Replay<'a> {
    /// Whether the digests in the entries are compared with the data.
    pub compares: bool,
    new_group: NewGroup<'a>,
    directory: Arc<Directory>,
    lineage: Lineage,
    /// The place in the lineage of the group that `machine` has.
    generation: usize,
    machine: StateMachine,
    /// The groups that were split from the last one.
    children: Vec<GroupId>,
    windows: BTreeMap<GroupId, Window>,
    settled: Indexes,
    ended: BTreeSet<GroupId>,
    /// How far each log is applied.
    ends: Indexes,
    /// Whether this pass reads all logs to find that out. It then restores group 0.
    finds_ends: bool,
}

fn machine_of(
    group: GroupId,
    new_group: NewGroup<'_>,
    directory: &Arc<Directory>,
    content: impl FnOnce(&Engine) -> io::Result<Loaded>,
) -> io::Result<StateMachine> {
    let applied = Arc::<Applied>::default();
    let mut machine =
        StateMachine::new(new_group(group, Arc::clone(&applied)), applied, Arc::default());
    machine.directory = Some((Arc::clone(directory), 0));
    machine.begin_with(content(machine.node.engine())?)?;
    Ok(machine)
}

impl<'a> Replay<'a> {
    /// Loads the snapshot with which the lineage begins.
    pub(super) fn begin(
        position: &Progress,
        lineage: Lineage,
        ends: Option<Indexes>,
        files: &mut dyn Iterator<Item = Box<dyn Read + '_>>,
        new_group: NewGroup<'a>,
    ) -> io::Result<Self> {
        let directory = Arc::new(Directory::new(Path::new("")));
        let mut windows = BTreeMap::new();
        let mut machine = None;
        for &group in position.fetched.keys() {
            let mut file = files.next().ok_or(io::ErrorKind::UnexpectedEof)?;
            let name = format!("of group {group}");
            let at = if group == lineage[0] {
                let load =
                    |engine: &Engine| read_checked((file, name.as_ref()), engine, |_| Ok(()));
                machine.insert(machine_of(group, new_group, &directory, load)?).applied.position()
            } else if ends.is_none() {
                read_head(&mut file, name.as_ref())?.1
            } else {
                continue;
            };
            let next = at.last.map_or(0, |last| last.index + 1);
            windows.insert(group, Window { next, records: at.records, ..Window::default() });
        }
        Ok(Self {
            compares: false,
            new_group,
            directory,
            lineage,
            generation: 0,
            machine: machine.expect("Invariant: a lineage begins in the snapshot"),
            children: Vec::new(),
            windows,
            settled: Indexes::new(),
            ended: position.ended.clone(),
            finds_ends: ends.is_none(),
            ends: ends.unwrap_or_default(),
        })
    }

    /// Takes the records of the next segment, and applies what has happened up to `until`.
    ///
    /// # Errors
    /// If they do not continue the earlier ones, cannot be applied, or lead to other data than the cluster had.
    pub fn take(&mut self, records: &[u8], until: Date) -> io::Result<()> {
        let until = self.date_offset().time(until);
        let Entries { groups, settled } = Entries::decoded(records)?;
        for (group, entries) in groups {
            let is_needed = self.finds_ends || self.lineage[self.generation..].contains(&group);
            if !is_needed || self.ended.contains(&group) {
                continue;
            }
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
        if let Some(settled) = settled.filter(|_| self.finds_ends) {
            cut::settle(&mut self.settled, settled);
            let is_over = |number| self.machine.applied.ledger().programs.is_over(number);
            for (group, next) in cut::find(&self.windows, &self.settled, until, is_over) {
                let end = self.ends.entry(group).or_default();
                *end = next.max(*end);
                // Their own passes apply the entries of the other groups.
                while group != self.group() && self.next_entry(group).is_some() {}
            }
        }
        while let Some(entry) = self.next_entry(self.group()) {
            self.apply(entry)?;
        }
        Ok(())
    }

    fn next_entry(&mut self, group: GroupId) -> Option<Entry> {
        let entries = &mut self.windows.get_mut(&group)?.entries;
        if entries.front()?.entry.log_id.index >= *self.ends.get(&group)? {
            return None;
        }
        entries.pop_front().map(|pending| pending.entry)
    }

    fn apply(&mut self, entry: Entry) -> io::Result<()> {
        let index = entry.log_id.index;
        let heir = self.lineage.get(self.generation + 1).copied();
        self.machine.applied.comparisons.is_off.store(!self.compares || heir.is_some(), Relaxed);
        self.machine.apply_entry(entry, false)?;
        if self.machine.applied.comparisons.differs() {
            return Err(io::Error::other(format!(
                "the data differs from the digest in entry {index} of group {}",
                self.group()
            )));
        }
        let halves = std::mem::take(&mut *self.directory.halves());
        for (group, half) in halves {
            let child = machine_of(group, self.new_group, &self.directory, |_| Ok(half.content))?;
            self.machine.node.engine().keyspace().finish_split();
            child.node.engine().keyspace().finish_split();
            if heir.is_none() {
                self.children.push(group);
            } else if heir == Some(group) {
                self.machine = child;
                self.generation += 1;
            }
        }
        Ok(())
    }

    /// The group whose entries are being applied.
    pub(super) fn group(&self) -> GroupId {
        self.lineage[self.generation]
    }

    pub(super) fn lineage(&self) -> &Lineage {
        &self.lineage
    }

    pub(super) fn children(&self) -> impl Iterator<Item = Lineage> {
        self.children.iter().map(|child| [&self.lineage[..], &[*child]].concat())
    }

    pub(super) fn ends(&self) -> &Indexes {
        &self.ends
    }

    /// The transactions that this group has decided, and others may not have finished.
    pub(super) fn decided(&self) -> BTreeMap<u64, Decided> {
        self.machine.applied.ledger().decided.clone()
    }

    /// The groups that decide the transactions which are prepared here.
    pub(super) fn coordinators(&self) -> BTreeSet<GroupId> {
        self.machine
            .applied
            .ledger()
            .prepared
            .values()
            .map(|part| part.attempt.coordinator)
            .collect()
    }

    /// The time of the first entry that was read and is left out.
    pub(super) fn left_out(&self) -> Option<Date> {
        self.windows
            .values()
            .flat_map(|window| &window.entries)
            .map(|of| of.stamp)
            .filter(|stamp| stamp.0 > 0)
            .min()
            .map(|stamp| self.date_offset().date(stamp))
    }

    fn date_offset(&self) -> DateOffset {
        self.machine.node.engine().keyspace().date_offset()
    }

    /// How many digests of shards were compared.
    pub(super) fn compared(&self) -> u64 {
        self.machine.applied.comparisons.count.load(Relaxed)
    }

    /// Runs the prepared parts of the transactions that were decided.
    pub(super) fn finish(
        mut self,
        decided: &BTreeMap<u64, Decided>,
    ) -> io::Result<Arc<Environment>> {
        let group = self.group();
        let prepared: Vec<u64> = self.machine.applied.ledger().prepared.keys().copied().collect();
        for (id, decision) in prepared.into_iter().filter_map(|id| Some((id, decided.get(&id)?))) {
            let mut next = Some(decision.commit(group, 0));
            while let Some(commit) = next {
                let end = commit.offset + commit.piece.len() as u64;
                next = (end < commit.len).then(|| decision.commit(group, end));
                act(&mut self.machine, &Action::Finish { id, commit: Some(commit) })?;
            }
        }
        Ok(self.machine.node)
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
