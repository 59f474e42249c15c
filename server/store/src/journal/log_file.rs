//! The journal's current log file, which the writer appends to.
//!
//! With `appendfsync always`, groups of records overwrite zeros that were written ahead of
//! them: a sync that changes neither the file's length nor its blocks takes about two thirds of the
//! time. If the power fails during such a write, any part of the frame may be missing (see
//! `frame`). Invariant: at most one frame written over zeros is unsynced at any time.

use std::fs::{File, OpenOptions};
use std::io::{self, Seek, SeekFrom, Write};
use std::os::unix::fs::FileExt;
use std::path::Path;
use std::sync::Arc;

use super::frame::{END_MARK, FILE_HEADER_LEN, ROOM_STEP, file_header, push_records};
use super::manifest::Location;
use crate::files;

/// Zeros are preallocated once this many groups in a row were synced at once. An idle server gains nothing from them.
const GROUPS_MIN: u32 = 64;
/// If groups are longer than this on average, writing zeros for them costs more than it saves.
const MEAN_LEN_MAX: u64 = 64 << 10;

/// The current log file of the journal.
#[derive(Debug)]
pub struct LogFile {
    file: Arc<File>,
    number: u64,
    /// Bytes of complete frames.
    len: u64,
    /// Length of the file. Bytes from `len` to here are zeros.
    room_end: u64,
    /// The number of the next frame.
    next: u64,
    /// Number of consecutive groups that were synced at once, and the moving average of their lengths.
    groups: u32,
    mean_len: u64,
}

impl LogFile {
    /// Creates the log with this number and syncs it.
    ///
    /// # Errors
    /// I/O errors of the operating system.
    pub fn create(location: &Location, number: u64) -> io::Result<Self> {
        let path = location.dir.join(location.names.log(number));
        let mut file = files::create(&path)?;
        file.write_all(&file_header(number))?;
        file.sync_all()?;
        files::sync_dir(&location.dir)?;
        Ok(Self::at(file, number, FILE_HEADER_LEN as u64, 1))
    }

    fn at(file: File, number: u64, len: u64, next: u64) -> Self {
        Self { file: Arc::new(file), number, len, room_end: len, next, groups: 0, mean_len: 0 }
    }

    /// Opens a replayed log to append after its last good frame. What follows that frame is cut
    /// off.
    ///
    /// # Errors
    /// I/O errors of the operating system.
    pub fn resume(path: &Path, number: u64, len: u64, next: u64) -> io::Result<Self> {
        let mut file =
            OpenOptions::new().read(true).write(true).open(path).map_err(files::naming(path))?;
        let is_begun = len >= FILE_HEADER_LEN as u64;
        file.set_len(if is_begun { len } else { 0 })?;
        let len = len.max(FILE_HEADER_LEN as u64);
        let mut found = [0; FILE_HEADER_LEN];
        if is_begun {
            file.read_exact_at(&mut found, 0)?;
        }
        // A log of an earlier version is about to get the records of this one.
        if found != file_header(number) {
            file.write_all_at(&file_header(number), 0)?;
        }
        if next > 1 {
            // The last frame may be complete but for its end mark.
            file.seek(SeekFrom::Start(len - 1))?;
            file.write_all(&[END_MARK])?;
        }
        file.seek(SeekFrom::Start(len))?;
        file.sync_all()?;
        Ok(Self::at(file, number, len, next))
    }

    /// The number in the file's name and header.
    #[must_use]
    pub fn number(&self) -> u64 {
        self.number
    }

    /// Length of the complete frames, in bytes.
    #[must_use]
    pub fn len(&self) -> u64 {
        self.len
    }

    /// Whether it holds no frame yet.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.next == 1
    }

    /// Whether preallocated zeros follow the last frame.
    pub(super) fn has_room(&self) -> bool {
        self.room_end > self.len
    }

    /// Writes records. After an error the file is unchanged. `synced_at_once` promises that all
    /// earlier writes are synced, and that this one will be before the next.
    pub(super) fn write(
        &mut self,
        records: &[u8],
        frames: &mut Vec<u8>,
        synced_at_once: bool,
    ) -> io::Result<()> {
        frames.clear();
        let next = push_records(self.next, records, frames);
        if !synced_at_once {
            self.drop_room()?;
        }
        if let Err(error) = self.file.write_all(frames) {
            // Part of the frame may have been written; nothing may follow a torn frame.
            self.cut()?;
            return Err(error);
        }
        if synced_at_once {
            holdfast_os::pacing::note_logged(frames.len() as u64);
        }
        self.len += frames.len() as u64;
        self.room_end = self.room_end.max(self.len);
        self.next = next;
        self.groups = if synced_at_once { self.groups.saturating_add(1) } else { 0 };
        self.mean_len = (self.mean_len * u64::from(GROUPS_MIN - 1) + frames.len() as u64)
            / u64::from(GROUPS_MIN);
        if self.groups >= GROUPS_MIN && self.mean_len <= MEAN_LEN_MAX {
            self.make_room();
        }
        Ok(())
    }

    /// The open file, which another thread may sync.
    pub(super) fn handle(&self) -> &Arc<File> {
        &self.file
    }

    /// Truncates the zeros after the last frame, if possible.
    pub(super) fn close(&mut self) {
        if let Err(error) = self.drop_room() {
            tracing::debug!("trailing zeros of the journal were not cut: {error}");
        }
    }

    /// Preallocates zeros for the next groups, of which some may be large. The next sync writes them too.
    fn make_room(&mut self) {
        if self.room_end - self.len >= ROOM_STEP / 2 {
            return;
        }
        let end = (self.len / ROOM_STEP + 2) * ROOM_STEP;
        match files::write_zeros(&self.file, self.room_end..end, self.mean_len) {
            Ok(()) => self.room_end = end,
            Err(error) => {
                // The disk may still have space for the records themselves.
                tracing::debug!("zeros cannot be preallocated in the journal: {error}");
                self.groups = 0;
                if let Err(error) = self.cut() {
                    tracing::debug!("trailing zeros of the journal were not cut: {error}");
                }
            }
        }
    }

    /// Truncates the preallocated zeros. Everything written over them must be synced by now: no
    /// later frame may reach the disk before those.
    fn drop_room(&mut self) -> io::Result<()> {
        if self.has_room() { self.cut() } else { Ok(()) }
    }

    /// Truncates the file after the last complete frame.
    fn cut(&mut self) -> io::Result<()> {
        self.file.set_len(self.len)?;
        self.file.seek(SeekFrom::Start(self.len))?;
        self.room_end = self.len;
        Ok(())
    }
}
