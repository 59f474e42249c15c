//! The keys of a shard that expire, earliest first.
//!
//! Keys with one TTL arrive in order, which leaves the nodes of a `BTreeSet` half empty. These runs are
//! then full, so a key takes about half the memory.

use std::collections::VecDeque;

use crate::time::ClockMillis;

/// An expiry, and the hash of its key.
type Entry = (ClockMillis, u64);

/// A change moves up to this many entries, which is 1 KiB.
const RUN_LEN_MAX: usize = 64;

/// Consecutive entries. Invariant: there is at least one.
#[derive(Debug)]
struct Run {
    /// Above all entries of earlier runs, and not above its own.
    floor: Entry,
    entries: Vec<Entry>,
}

/// An ordered set of entries.
#[derive(Debug, Default)]
pub(super) struct ExpiryIndex {
    runs: VecDeque<Run>,
    len: usize,
}

impl ExpiryIndex {
    pub(super) fn len(&self) -> usize {
        self.len
    }

    pub(super) fn first(&self) -> Option<Entry> {
        self.runs.front()?.entries.first().copied()
    }

    pub(super) fn last(&self) -> Option<Entry> {
        self.runs.back()?.entries.last().copied()
    }

    /// The number of the run in which an entry belongs.
    fn run_of(&self, entry: Entry) -> usize {
        match self.runs.back() {
            Some(last) if last.floor <= entry => self.runs.len() - 1,
            _ => self.runs.partition_point(|run| run.floor <= entry).saturating_sub(1),
        }
    }

    /// The first entry that is not below `from`.
    pub(super) fn at_or_after(&self, from: Entry) -> Option<Entry> {
        self.runs
            .range(self.run_of(from)..)
            .flat_map(|run| &run.entries)
            .copied()
            .find(|entry| *entry >= from)
    }

    /// How many have expired at `now`.
    pub(super) fn due_count(&self, now: ClockMillis) -> usize {
        let counts = self.runs.iter().map(|run| run.entries.partition_point(|(at, _)| *at <= now));
        counts.take_while(|count| *count > 0).sum()
    }

    /// Returns whether it is new.
    pub(super) fn insert(&mut self, entry: Entry) -> bool {
        if self.runs.is_empty() {
            self.runs.push_back(Run { floor: entry, entries: Vec::new() });
        }
        let (nth, count) = (self.run_of(entry), self.runs.len());
        let run = &mut self.runs[nth];
        let found = match run.entries.last() {
            Some(last) if *last < entry => Err(run.entries.len()),
            _ => run.entries.binary_search(&entry),
        };
        let Err(at) = found else { return false };
        run.floor = run.floor.min(entry);
        run.entries.insert(at, entry);
        if run.entries.len() == RUN_LEN_MAX {
            let kept = if nth + 1 == count { at.max(RUN_LEN_MAX / 2) } else { RUN_LEN_MAX / 2 };
            let entries = run.entries.split_off(kept);
            self.runs.insert(nth + 1, Run { floor: entries[0], entries });
        }
        self.len += 1;
        true
    }

    /// Returns whether it was there.
    pub(super) fn remove(&mut self, entry: Entry) -> bool {
        let nth = self.run_of(entry);
        let Some(Run { entries, .. }) = self.runs.get_mut(nth) else { return false };
        let Ok(at) = entries.binary_search(&entry) else { return false };
        entries.remove(at);
        if entries.is_empty() {
            self.runs.remove(nth);
            if self.runs.len() < self.runs.capacity() / 8 {
                self.runs.shrink_to(2 * self.runs.len());
            }
        } else if entries.len() < entries.capacity() / 4 {
            // A new block, because the allocator shrinks none in place.
            *entries = entries.clone();
        }
        self.len -= 1;
        true
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    #[test]
    fn it_answers_as_an_ordered_set_does() {
        // Times that rise, stay and fall, while the set grows and empties in turn.
        for slope in [1, 0, -1] {
            let (mut index, mut model, mut seed) = (ExpiryIndex::default(), BTreeSet::new(), 7);
            for step in 0..20_000 {
                let mut below = |bound| crate::random::next(&mut seed) % bound;
                let entry = (ClockMillis(slope * step / 8 + below(200) as i64), below(16));
                let next = model.range(entry..).next().copied();
                assert_eq!(index.at_or_after(entry), next);
                assert_eq!(index.due_count(entry.0), model.range(..=(entry.0, u64::MAX)).count());
                if below(10) < if step / 2500 % 2 == 0 { 8 } else { 1 } {
                    assert_eq!(index.insert(entry), model.insert(entry));
                } else {
                    let gone =
                        [next, index.first(), index.last()][below(3) as usize].unwrap_or(entry);
                    assert_eq!(index.remove(gone), model.remove(&gone));
                }
                let expected = (model.len(), model.first().copied(), model.last().copied());
                assert_eq!(
                    (index.len(), index.first(), index.last()),
                    expected,
                    "step {step}, slope {slope}"
                );
            }
        }
    }
}
