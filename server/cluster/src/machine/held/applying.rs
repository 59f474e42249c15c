//! Applies entries one by one, and records each one before.

use std::io;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;

use holdfast_raft::types::Entry;
use openraft::EntryPayload;

use super::{Held, Why};
use crate::entry::batch::{Decoder, Proposal};
use crate::entry::outcome::Outcome;
use crate::machine::StateMachine;

/// The index of the entry that this one has the cluster skip.
pub(crate) fn skips(entry: &Entry) -> Option<u64> {
    find_proposal(entry, |proposal| match proposal {
        Proposal::Skip(index) => Some(index),
        _ => None,
    })
}

/// The first result of `pick` for the proposals of an entry.
pub(crate) fn find_proposal<T>(
    entry: &Entry,
    pick: impl Fn(Proposal<'_>) -> Option<T>,
) -> Option<T> {
    let EntryPayload::Normal(batch) = &entry.payload else { return None };
    let mut decoder = Decoder::new(&batch.0).ok()?.1;
    let _ = decoder.records();
    loop {
        if let Some(picked) = pick(decoder.next().ok()??) {
            return Some(picked);
        }
    }
}

impl StateMachine {
    /// Applies an entry. Returns `None` if this node is held and has not applied it.
    pub(crate) fn take(&mut self, entry: Entry, answers: bool) -> io::Result<Option<Vec<Outcome>>> {
        let too_new = self.too_new(&entry);
        let Some(guard) = &mut self.guard else {
            return self.apply_entry(entry, answers).map(Some);
        };
        let index = entry.log_id.index;
        if let Some(version) = too_new.filter(|_| guard.holds(index).is_none()) {
            let why = Why::TooNew(version);
            guard.hold.set(Some(Held { index, command: String::new(), why }));
        }
        if let Some(held) = guard.holds(index) {
            guard.last_not_applied = index;
            // Such an entry changes no data: Raft takes members and leaders from the log itself.
            if !matches!(entry.payload, EntryPayload::Normal(_)) {
                return Ok(Some(Vec::new()));
            }
            if held.why != Why::Crashes || skips(&entry) != Some(held.index) {
                return Ok(None);
            }
            guard.note_left_out(held.index)?;
            guard.hold.snapshot_wanted.store(held.index, Relaxed);
            tracing::warn!("the cluster leaves out entry {} of the Raft log", held.index);
            self.catch_up(index)?;
            let outcomes = self.apply_guarded(entry, answers)?;
            self.release();
            return Ok(Some(outcomes));
        }
        self.apply_guarded(entry, answers).map(Some)
    }

    /// Notes that nothing is being applied.
    pub(crate) fn rest(&self) {
        if let Some(guard) = &self.guard
            && guard.watched.is_some()
        {
            guard.rest();
        }
    }

    /// Ends the hold, once the entry has been skipped or applied.
    fn release(&self) {
        if let Some(guard) = &self.guard
            && guard.hold.get().is_some_and(|held| held.why == Why::Crashes)
        {
            guard.hold.set(None);
            tracing::warn!("this node applies the Raft log again");
        }
    }

    /// Applies the entries before `index` that were not applied while this node was held.
    fn catch_up(&mut self, index: u64) -> io::Result<()> {
        while let next = self.applied.next_index()
            && next < index
        {
            let Some(guard) = &self.guard else { return Ok(()) };
            let missed = guard.log.read(next, index)?;
            if missed.first().is_none_or(|entry| entry.log_id.index != next) {
                return Err(io::Error::other(format!("entry {next} is not in the Raft log")));
            }
            for entry in missed {
                self.apply_guarded(entry, false)?;
            }
        }
        Ok(())
    }

    fn apply_guarded(&mut self, entry: Entry, answers: bool) -> io::Result<Vec<Outcome>> {
        let index = entry.log_id.index;
        let Some(guard) = &mut self.guard else { return self.apply_entry(entry, answers) };
        if guard.left_out.contains(&index) && matches!(entry.payload, EntryPayload::Normal(_)) {
            self.shared.note_left_out(index);
            self.leave_out(&entry);
            return Ok(Vec::new());
        }
        guard.begin(index);
        let hold = Arc::clone(&guard.hold);
        let applied = catch_unwind(AssertUnwindSafe(|| self.apply_entry(entry, answers)));
        let outcomes = applied.unwrap_or_else(|_| hold.abort(index))?;
        if let Some(index) = self.applied_but_skipped.take()
            && let Some(guard) = &mut self.guard
        {
            guard.note_left_out(index)?;
            hold.set(Some(Held { index, command: String::new(), why: Why::Diverged }));
        }
        Ok(outcomes)
    }

    /// Ends the hold if a snapshot that covers the entry has replaced the data.
    pub(crate) fn note_snapshot_installed(&mut self) {
        let next = self.applied.next_index();
        if let Some(guard) = &self.guard
            && guard.hold.get().is_some_and(|held| held.index < next)
        {
            guard.hold.set(None);
        }
    }

    /// RAFT.ENTRY RETRY: applies the entry at which this node is held, and all entries since.
    ///
    /// # Errors
    /// When this node is not held there, or the log cannot be read.
    pub(crate) fn try_again(&mut self, index: u64) -> Result<(), String> {
        let Some(guard) = &self.guard else { return Err("this node is not held".to_owned()) };
        match guard.hold.get() {
            Some(held) if held.why == Why::Crashes && held.index == index => {}
            Some(held) => return Err(held.to_string()),
            None => return Err("this node is not held: it applies the log".to_owned()),
        }
        if let Some(marks) = &mut *guard.hold.marks.lock() {
            marks.forget();
        }
        let next = guard.last_not_applied + 1;
        self.catch_up(next).map_err(|error| error.to_string())?;
        self.rest();
        self.release();
        Ok(())
    }
}
