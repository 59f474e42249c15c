//! Delays messages of a stream, adds them when they are due, and deletes them by either of their
//! ids.

use super::Stream;
use super::delayed::{Delayed, pack, unpack};
use super::entries::{BlockLimits, Entries};
use super::id::StreamId;
use crate::time::{ClockMillis, DateOffset};

/// The id that a message gets when it is due: the one that was answered, or the next one if the
/// stream has passed that. `None` if there is none left.
fn id_when_due(delayed: &Delayed, answered: StreamId, last_id: StreamId) -> Option<StreamId> {
    if answered > last_id {
        return Some(answered);
    }
    last_id.next().and_then(|next| delayed.free_from(next))
}

impl Stream {
    /// When the first delayed message is due; `None` if there is none that can be added.
    #[inline]
    #[must_use]
    pub fn first_due(&self) -> Option<ClockMillis> {
        let (due_ms, _) = self.delayed.as_ref()?.messages.first_key_value()?.0;
        let can_add = self.entries.last_id != StreamId::MAX;
        can_add.then(|| ClockMillis(i64::try_from(*due_ms).unwrap_or(i64::MAX)))
    }

    /// When the last delayed message is due.
    #[must_use]
    pub fn last_due(&self) -> Option<ClockMillis> {
        let (due_ms, _) = self.delayed.as_ref()?.messages.last_key_value()?.0;
        Some(ClockMillis(i64::try_from(*due_ms).unwrap_or(i64::MAX)))
    }

    /// When the server must look into the stream: to add a delayed message, or to forget producers.
    #[inline]
    #[must_use]
    pub fn first_sweep(&self) -> Option<ClockMillis> {
        let forgets_at = self.producers.as_ref().and_then(|producers| producers.first_sweep());
        self.first_due().into_iter().chain(forgets_at).min()
    }

    /// Stores a message until it is due. Returns its id: `chosen`, or one whose `ms` is the date at
    /// which it is due. `None` if the id is taken, or if there is none left.
    pub fn delay(
        &mut self,
        due: ClockMillis,
        offset: DateOffset,
        chosen: Option<StreamId>,
        texts: &[&[u8]],
    ) -> Option<StreamId> {
        let id = match chosen {
            Some(id) => {
                let is_taken = self.delayed.as_ref().is_some_and(|delayed| delayed.is_promised(id));
                Some(id).filter(|id| *id > self.entries.last_id && !is_taken)?
            }
            None => self.free_id(u64::try_from(offset.date(due).0).unwrap_or(0))?,
        };
        let delayed = self.delayed.get_or_insert_default();
        delayed.restore(u64::try_from(due.0).unwrap_or(0), id, &pack(texts));
        Some(id)
    }

    /// Whether XADD has answered this id for a delayed message, so that no other entry may get it.
    #[must_use]
    pub fn is_promised(&self, id: StreamId) -> bool {
        self.delayed.as_ref().is_some_and(|delayed| delayed.is_promised(id))
    }

    /// `id`, or the next one that is not promised; `None` if there is none. `id` must be greater
    /// than those of all entries.
    #[must_use]
    pub fn free_from(&self, id: StreamId) -> Option<StreamId> {
        match &self.delayed {
            Some(delayed) => delayed.free_from(id),
            None => Some(id),
        }
    }

    /// The first id with this `ms` after all that the stream has or has answered.
    fn free_id(&self, ms: u64) -> Option<StreamId> {
        let (first, last) = (StreamId::new(ms, 0), StreamId::new(ms, u64::MAX));
        let entry = match self.entries.last_id.ms {
            greatest if greatest < ms => None,
            greatest if greatest == ms => Some(self.entries.last_id),
            _ => self.entries.range_back(first, last).next().map(|item| item.id),
        };
        let answered = self.delayed.as_ref().and_then(|delayed| delayed.last_within(ms));
        match entry.max(answered) {
            Some(taken) => Some(StreamId::new(ms, taken.seq.checked_add(1)?)),
            None => Some(first),
        }
    }

    /// Adds the messages that are due at `now`, at most `most`. Returns their number.
    #[inline]
    pub fn release_due(&mut self, now: ClockMillis, most: usize, limits: BlockLimits) -> usize {
        match self.first_due() {
            Some(due) if due <= now => self.release(now, most, limits),
            _ => 0,
        }
    }

    #[cold]
    fn release(&mut self, now: ClockMillis, most: usize, limits: BlockLimits) -> usize {
        let Some(delayed) = &mut self.delayed else { return 0 };
        let now_ms = u64::try_from(now.0).unwrap_or(0);
        let mut released = 0;
        while released < most
            && let Some((due_ms, answered)) = delayed.messages.keys().next().copied()
            && due_ms <= now_ms
        {
            let Some(id) = id_when_due(delayed, answered, self.entries.last_id) else { break };
            let Some(packed) = delayed.messages.remove(&(due_ms, answered)) else { break };
            self.entries.add(id, &unpack(&packed).unwrap_or_default(), limits);
            delayed.chosen.remove(&answered);
            if id != answered {
                delayed.renamed.insert(answered, id);
            }
            released += 1;
        }
        self.forget_renamed();
        released
    }

    /// The messages that are due at `now` but not added yet, at most `most`, with the ids that they
    /// will have; `None` if there are none. All are greater than those of the entries.
    #[inline]
    #[must_use]
    pub fn due_entries(
        &self,
        now: ClockMillis,
        most: usize,
        limits: BlockLimits,
    ) -> Option<Entries> {
        match self.first_due() {
            Some(due) if due <= now => self.copy_due(now, most, limits),
            _ => None,
        }
    }

    #[cold]
    fn copy_due(&self, now: ClockMillis, most: usize, limits: BlockLimits) -> Option<Entries> {
        let delayed = self.delayed.as_ref()?;
        let now_ms = u64::try_from(now.0).unwrap_or(0);
        let mut due = Entries::default();
        due.last_id = self.entries.last_id;
        for (_, answered, packed) in
            delayed.iter().take_while(|(due_ms, _, _)| *due_ms <= now_ms).take(most)
        {
            let Some(id) = id_when_due(delayed, answered, due.last_id) else { break };
            due.add(id, &unpack(packed).unwrap_or_default(), limits);
        }
        Some(due)
    }

    /// Forgets the other ids of entries that were trimmed.
    fn forget_renamed(&mut self) {
        let first_id = self.entries.first_id();
        let has_entries = !self.entries.is_empty();
        if let Some(delayed) = &mut self.delayed {
            // Later messages have greater ids, so those of trimmed entries come first.
            while let Some(renamed) = delayed.renamed.first_entry()
                && (!has_entries || *renamed.get() < first_id)
            {
                renamed.remove();
            }
            if delayed.messages.is_empty() && delayed.renamed.is_empty() {
                self.delayed = None;
            }
        }
    }

    /// Removes entries and delayed messages by the ids that XADD answered. Returns their number.
    pub fn delete(&mut self, ids: &[StreamId]) -> u64 {
        if self.delayed.is_none() {
            return self.entries.delete(ids);
        }
        let mut gone = 0;
        for id in ids {
            let found = self.entries.delete(&[*id]);
            gone += found;
            if found == 0
                && let Some(delayed) = &mut self.delayed
            {
                gone += match delayed.renamed.remove(id) {
                    Some(present) => self.entries.delete(&[present]),
                    None => u64::from(delayed.remove(*id)),
                };
            }
        }
        self.forget_renamed();
        gone
    }
}
