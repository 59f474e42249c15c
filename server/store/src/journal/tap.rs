//! A copy of the journal's latest records, for the backup. It never makes the journal wait.

use holdfast_alloc::buffers::{Buffer, Charge};
use parking_lot::Mutex;

/// Once more bytes than this wait, they are dropped, and the backup needs a new snapshot.
const LEN_MAX: usize = 64 << 20;

/// Off until [`Tap::begin`].
#[derive(Debug, Default)]
pub struct Tap {
    /// The position of the first record, and the records with their lengths.
    waiting: Mutex<Option<(u64, Vec<u8>)>>,
    charge: Mutex<Charge>,
}

impl Tap {
    /// Copies the records from this position on, unless it does so already. Call it at the cut of a snapshot.
    pub fn begin(&self, position: u64) {
        self.waiting.lock().get_or_insert((position, Vec::new()));
    }

    /// The bytes of memory that it holds.
    pub fn held_len(&self) -> usize {
        self.waiting.lock().as_ref().map_or(0, |(_, records)| records.capacity())
    }

    /// Takes the records that were written from a position on. `None` if it lacks some.
    pub fn take(&self, from: u64) -> Option<Vec<u8>> {
        let mut waiting = self.waiting.lock();
        let (begin, records) = waiting.as_mut().filter(|(begin, _)| *begin <= from)?;
        let (mut records, skipped) = (std::mem::take(records), (from - *begin) as usize);
        *begin = from.max(*begin + records.len() as u64);
        self.charge.lock().set(Buffer::Backup, 0);
        drop(waiting);
        records.drain(..skipped.min(records.len()));
        Some(records)
    }

    pub(super) fn end(&self) {
        *self.waiting.lock() = None;
        self.charge.lock().set(Buffer::Backup, 0);
    }

    /// Notes records that were written at this position.
    pub(super) fn push(&self, position: u64, written: &[u8]) {
        let mut waiting = self.waiting.lock();
        let _growing = Buffer::Backup.growing();
        waiting.take_if(|(_, records)| records.len() > LEN_MAX);
        if let Some((begin, records)) = &mut *waiting {
            records.extend_from_slice(
                written.get(begin.saturating_sub(position) as usize..).unwrap_or_default(),
            );
        }
        self.charge
            .lock()
            .set(Buffer::Backup, waiting.as_ref().map_or(0, |(_, records)| records.capacity()));
    }
}
