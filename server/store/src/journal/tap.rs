//! A copy of the journal's latest records, for the backup. It never makes the journal wait.

use holdfast_alloc::buffers::{Buffer, ChargedVec};
use parking_lot::Mutex;

/// Once more bytes than this wait, they are dropped, and the backup needs a new snapshot.
const LEN_MAX: usize = 64 << 20;

/// Off until [`Tap::begin`].
#[derive(Debug, Default)]
pub struct Tap {
    /// The position of the first record, and the records with their lengths.
    waiting: Mutex<Option<(u64, ChargedVec<u8>)>>,
}

impl Tap {
    /// Copies the records from this position on, unless it does so already. Call it at the cut of a snapshot.
    pub fn begin(&self, position: u64) {
        self.waiting.lock().get_or_insert((position, Buffer::Backup.vec(Vec::new)));
    }

    /// The bytes of the records that it holds.
    pub fn held_len(&self) -> usize {
        self.waiting.lock().as_ref().map_or(0, |(_, records)| records.len())
    }

    /// Takes the records that were written from a position on. `None` if it lacks some.
    pub fn take(&self, from: u64) -> Option<ChargedVec<u8>> {
        let mut waiting = self.waiting.lock();
        let (begin, records) = waiting.as_mut().filter(|(begin, _)| *begin <= from)?;
        let mut records = std::mem::replace(records, Buffer::Backup.vec(Vec::new));
        let skipped = records.len().min((from - *begin) as usize);
        *begin = from.max(*begin + records.len() as u64);
        drop(waiting);
        records.edit(|records| drop(records.drain(..skipped)));
        Some(records)
    }

    pub(super) fn end(&self) {
        *self.waiting.lock() = None;
    }

    /// Notes records that were written at this position.
    pub(super) fn push(&self, position: u64, written: &[u8]) {
        let mut waiting = self.waiting.lock();
        waiting.take_if(|(_, records)| records.len() > LEN_MAX);
        if let Some((begin, records)) = &mut *waiting {
            let new = written.get(begin.saturating_sub(position) as usize..).unwrap_or_default();
            records.edit(|records| records.extend_from_slice(new));
        }
    }
}
