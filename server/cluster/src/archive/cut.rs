//! Finds how far the log of each group can be applied, so that no work across groups is half done.
//!
//! The clocks of groups differ a little, so a time alone does not say that. The cut moves back from that time until
//! it has each program whole or not at all, and no phase of a transaction or split without the phases before it.
//! `replay` then ends the transactions that are still prepared, as their groups would.

use std::collections::{BTreeMap, VecDeque};

use holdfast_engine::time::ClockMillis;
use holdfast_raft::types::{Entry, GroupId};
use holdfast_raft::wire::Malformed;
use openraft::EntryPayload;

use super::format::Indexes;
use crate::entry::action::Action;
use crate::entry::batch::{Decoder, Proposal};
use crate::entry::codec::Wire;
use crate::entry::multi::program::Move;
use crate::entry::record::{Kind, Records};
use crate::state::multi::directory::FIRST_ENTRY;

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Work {
    Transaction(u64),
    Split(GroupId),
    Program(u64),
}

/// Those of one kind of work are in their order.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Phase {
    Prepare,
    Decide,
    Finish,
    Forget,
    Split,
    FirstEntry,
    Step,
    Adopt,
    Cancel,
    End,
}

/// An entry that is not applied yet.
pub(super) struct Pending {
    pub(super) entry: Entry,
    /// 0 if it has no time.
    pub(super) stamp: ClockMillis,
    phases: Vec<(Work, Phase)>,
}

/// What a restore has read of one log.
pub(super) struct Window {
    pub(super) entries: VecDeque<Pending>,
    /// The index after them.
    pub(super) next: u64,
    /// The number of records up to there.
    pub(super) records: u64,
    /// The index and the term of the last entry that was read, even if the snapshot has it.
    pub(super) last_read: Option<(u64, u64)>,
}

impl Default for Window {
    fn default() -> Self {
        Self { entries: VecDeque::new(), next: FIRST_ENTRY.index + 1, records: 0, last_read: None }
    }
}

impl Window {
    pub(super) fn push(&mut self, group: GroupId, entry: Entry) -> Result<(), Malformed> {
        let (mut stamp, mut phases, term) =
            (ClockMillis(0), Vec::new(), entry.log_id.leader_id.term);
        phases.extend(
            (entry.log_id.index == FIRST_ENTRY.index + 1)
                .then_some((Work::Split(group), Phase::FirstEntry)),
        );
        if let EntryPayload::Normal(batch) = &entry.payload {
            let (header, mut decoder) = Decoder::new(&batch.0)?;
            let records = decoder.records()?.map(Records::open).transpose()?;
            // Others are void.
            if let Some(records) =
                records.filter(|of| (of.mark.term, of.mark.first) == (term, self.records))
            {
                self.records += u64::from(records.mark.count);
                for record in records.all()?.iter().filter(|record| record.kind == Kind::Phase) {
                    add_phases(Decoder::new(record.body)?.1, term, &mut phases)?;
                }
            }
            add_phases(decoder, term, &mut phases)?;
            stamp = header.stamp;
        }
        self.entries.push_back(Pending { entry, stamp, phases });
        self.next += 1;
        Ok(())
    }
}

fn add_phases(
    mut decoder: Decoder<'_>,
    term: u64,
    phases: &mut Vec<(Work, Phase)>,
) -> Result<(), Malformed> {
    let mut void = 0;
    while let Some(item) = decoder.next()? {
        match item {
            Proposal::Ticket(ticket, count) => void = if ticket.term == term { 0 } else { count },
            _ if void > 0 => void -= 1,
            Proposal::Across { action, .. } => match Action::decoded(action)? {
                Action::Prepare { attempt, .. } => {
                    phases.push((Work::Transaction(attempt.id), Phase::Prepare))
                }
                Action::Decide { attempt, .. } => {
                    phases.push((Work::Transaction(attempt.id), Phase::Decide))
                }
                Action::Finish { id, commit: Some(_) } => {
                    phases.push((Work::Transaction(id), Phase::Finish))
                }
                Action::Forget { ids } => {
                    phases.extend(ids.into_iter().map(|id| (Work::Transaction(id), Phase::Forget)))
                }
                Action::Split { group, .. } => phases.push((Work::Split(group), Phase::Split)),
                Action::Program { step: Move::Step { number, .. } } => {
                    phases.push((Work::Program(number), Phase::Step))
                }
                Action::Program { step: Move::Adopt { number, .. } } => {
                    phases.push((Work::Program(number), Phase::Adopt))
                }
                Action::Program { step: Move::Cancel { number } } => {
                    phases.push((Work::Program(number), Phase::Cancel))
                }
                Action::Program { step: Move::End { number } } => {
                    phases.push((Work::Program(number), Phase::End))
                }
                _ => {}
            },
            _ => {}
        }
    }
    Ok(())
}

/// Adds what a round has settled.
///
/// A group that the round no longer names was emptied by a merge. Its last entries were fetched, but no round will settle
/// them, and a late phase among them would hold the other groups back for ever.
pub(super) fn settle(settled: &mut Indexes, round: Indexes) {
    settled.values_mut().for_each(|next| *next = u64::MAX);
    settled.extend(round);
}

/// The latest sound cut within `settled` and up to the time `until`. `is_over` knows the programs that the applied
/// entries have ended.
pub(super) fn find(
    windows: &BTreeMap<GroupId, Window>,
    settled: &Indexes,
    until: ClockMillis,
    is_over: impl Fn(u64) -> bool,
) -> Indexes {
    let (mut cut, mut works) = (Indexes::new(), BTreeMap::<Work, Vec<_>>::new());
    for (group, window) in windows {
        let late = window
            .entries
            .iter()
            .find(|of| of.stamp > until)
            .map_or(window.next, |of| of.entry.log_id.index);
        cut.insert(*group, late.min(settled.get(group).copied().unwrap_or(0)));
        for Pending { entry, phases, .. } in &window.entries {
            phases.iter().for_each(|(work, phase)| {
                works.entry(*work).or_default().push((*phase, *group, entry.log_id.index))
            });
        }
    }
    works.retain(|work, _| !matches!(work, Work::Program(number) if is_over(*number)));
    loop {
        let before = cut.clone();
        for (work, events) in &works {
            let outside =
                events.iter().filter(|(_, group, index)| *index >= cut[group]).map(|of| of.0).min();
            let mut phases = events.iter().map(|of| of.0);
            // A program that was adopted cannot be cancelled. Both are in the log of group 0, in this order.
            let has_end = phases.clone().any(|of| of == Phase::End)
                || phases.find(|of| *of != Phase::Step) == Some(Phase::Cancel);
            let must_wait = |phase: Phase| match work {
                Work::Program(_) => outside.is_some() || !has_end,
                Work::Transaction(_) | Work::Split(_) => {
                    outside.is_some_and(|earlier| earlier < phase)
                }
            };
            for (_, group, index) in events.iter().filter(|of| must_wait(of.0)) {
                cut.insert(*group, cut[group].min(*index));
            }
        }
        if cut == before {
            return cut;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A log whose entries, from index 10 on, have these phases of one program.
    fn window(phases: &[Phase]) -> Window {
        let mut window = Window { next: 10, ..Window::default() };
        for phase in phases {
            let mut entry = Entry { log_id: FIRST_ENTRY, payload: EntryPayload::Blank };
            entry.log_id.index = window.next;
            let phases = vec![(Work::Program(1), *phase)];
            window.entries.push_back(Pending { entry, stamp: ClockMillis(0), phases });
            window.next += 1;
        }
        window
    }

    #[test]
    fn a_late_phase_in_an_emptied_group_holds_the_others_back_for_one_round_only() {
        let windows =
            BTreeMap::from([(0, window(&[Phase::Step, Phase::End])), (2, window(&[Phase::Step]))]);
        let mut settled = Indexes::new();
        let mut cut_after = |round: &[(GroupId, u64)]| {
            settle(&mut settled, round.iter().copied().collect());
            find(&windows, &settled, ClockMillis(i64::MAX), |_| false)
        };
        assert_eq!(cut_after(&[(0, 12), (2, 10)]), [(0, 10), (2, 10)].into());
        assert_eq!(cut_after(&[(0, 12)]), [(0, 12), (2, 11)].into());
    }
}
