//! Reads the Raft log at the start and checks that it is complete.
//!
//! A torn tail (the last frame, if a crash interrupted its write) is dropped, because it was never
//! acknowledged. Any other damage is an error. The file `tail` holds the number of the last synced
//! frame. It is written after the frame's sync and never synced itself, so it is never ahead of the
//! log on disk. A log that ends before that frame has lost entries.

use std::collections::BTreeMap;
use std::fs::{File, OpenOptions};
use std::io::Read;
use std::os::unix::fs::FileExt;
use std::path::Path;
use std::sync::Arc;

use super::error::LogError;
use super::extent::{EntryPlace, Extents};
use super::index::Greatest;
use super::record::{self, FRAME_HEADER_LEN, LogNumber, Record, SEGMENT_HEADER_LEN, State};
use super::segment;
use crate::types::LogId;
use crate::wire::Reader;

/// The content of the log.
#[derive(Debug, Default)]
pub(super) struct Recovered {
    pub(super) logs: BTreeMap<LogNumber, Log>,
    /// The segments by the number of their first frame: the file, and the greatest index of its
    /// entries.
    pub(super) segments: BTreeMap<u64, (Arc<File>, Greatest)>,
    /// The number of the next frame, and its offset in the last segment.
    pub(super) next_frame: u64,
    pub(super) end: u64,
    /// Describes the torn tail that was dropped, for the log.
    pub(super) torn: Option<String>,
}

/// The log of one replica.
#[derive(Debug, Default)]
pub(super) struct Log {
    pub(super) state: State,
    pub(super) extents: Extents,
}

impl Recovered {
    /// Applies a record of the log `of`. The error text says what is wrong with it.
    fn take(&mut self, of: LogNumber, mut record: Record, place: EntryPlace) -> Result<(), String> {
        let log = self.logs.entry(of).or_default();
        // Earlier releases went on naming the end of a tail that a snapshot had replaced.
        if let Record::State(state) = &mut record
            && let Some(purged) = state.purged
        {
            state.purge(purged);
        }
        match &record {
            Record::Entry(entry) => {
                if let Some((_, greatest)) = self.segments.get_mut(&place.segment) {
                    let greatest = greatest.entry(of).or_default();
                    *greatest = entry.log_id.index.max(*greatest);
                }
            }
            Record::State(state) if self.segments.len() > 1 && state.last != log.last() => {
                return Err("the segment does not continue the one before it".into());
            }
            Record::Discard => {
                self.logs.remove(&of);
                return Ok(());
            }
            _ => {}
        }
        log.take(record, place)
    }
}

impl Log {
    fn last(&self) -> Option<LogId> {
        self.extents.last().or(self.state.last)
    }

    /// Applies a record. The error text says what is wrong with it.
    fn take(&mut self, record: Record, place: EntryPlace) -> Result<(), String> {
        match record {
            Record::Entry(entry) => {
                let expected = self.last().map_or(0, |last| last.index + 1);
                // The very first entries may start at any index, because a snapshot covers the
                // earlier ones.
                let index = entry.log_id.index;
                if self.last().is_some() && index != expected {
                    return Err(format!("found entry {index} instead of entry {expected}"));
                }
                self.extents.push(entry.log_id, place);
            }
            Record::Of(_) | Record::Discard => {}
            Record::Vote(vote) => self.state.vote = Some(vote),
            Record::Committed(id) => self.state.committed = id,
            Record::Truncate(id) => {
                self.extents.truncate_after(id);
                if self.extents.last().is_none() {
                    self.state.last = id;
                }
            }
            Record::Purge(id) => {
                self.state.purge(id);
                self.extents.purge(id);
            }
            Record::State(state) => {
                let last = if self.extents.last().is_none() { state.last } else { self.state.last };
                self.state = State { last, ..state };
            }
        }
        Ok(())
    }
}

/// Reads all segments in `dir`.
pub(super) fn recover(dir: &Path) -> Result<Recovered, LogError> {
    let io = |error| LogError::Io(dir.to_owned(), error);
    let mut found = Recovered { next_frame: 1, ..Recovered::default() };
    let numbers = segment::list(dir).map_err(io)?;
    for (at, first_frame) in numbers.iter().enumerate() {
        let is_last = at + 1 == numbers.len();
        if at == 0 {
            found.next_frame = *first_frame;
        }
        let path = segment::path(dir, *first_frame);
        let io = |error| LogError::Io(path.clone(), error);
        let mut file = OpenOptions::new().read(true).write(true).open(&path).map_err(io)?;
        if is_last {
            // Earlier segments were synced before this one began.
            holdfast_os::files::distrust_cache(&file);
        }
        let mut bytes = Vec::new();
        file.read_to_end(&mut bytes).map_err(io)?;
        if *first_frame != found.next_frame {
            return Err(LogError::Corrupt {
                file: path,
                offset: 0,
                what: format!("frame {} is missing: is a file gone?", found.next_frame),
            });
        }
        if bytes.get(..SEGMENT_HEADER_LEN) != Some(&segment::header(*first_frame)) {
            if is_last && record::find_frame(&bytes, found.next_frame).is_none() {
                // A crash interrupted the creation of this segment.
                std::fs::remove_file(&path).map_err(io)?;
                break;
            }
            return Err(LogError::Corrupt {
                file: path,
                offset: 0,
                what: "the header is not a segment's".into(),
            });
        }
        found.segments.insert(*first_frame, (Arc::new(file), Greatest::new()));
        let end = read_segment(&mut found, &path, *first_frame, &bytes, is_last)?;
        found.end = end as u64;
        if is_last {
            tidy_end(&found, *first_frame).map_err(io)?;
        }
    }
    check(dir, &found)?;
    Ok(found)
}

/// Reads the frames of a segment. Returns the offset of their end.
fn read_segment(
    found: &mut Recovered,
    path: &Path,
    first_frame: u64,
    bytes: &[u8],
    is_last: bool,
) -> Result<usize, LogError> {
    let corrupt = |at: usize, what: String| LogError::Corrupt {
        file: path.to_owned(),
        offset: at as u64,
        what,
    };
    let mut at = SEGMENT_HEADER_LEN;
    loop {
        let number = found.next_frame;
        let Some(records) = record::frame(&bytes[at..], |found| found == number) else {
            break;
        };
        let mut reader = Reader::new(records);
        let mut of = 0;
        while !reader.is_empty() {
            let before = reader.rest().len();
            let record =
                record::read(&mut reader).map_err(|error| corrupt(at, error.to_string()))?;
            let after = reader.rest().len();
            // Only used for entries.
            let len = (before - after).saturating_sub(record::ENTRY_PREFIX_LEN);
            let offset = at + FRAME_HEADER_LEN + records.len() - after - len;
            let sum = crc32fast::hash(&bytes[offset..offset + len]);
            let place =
                EntryPlace { segment: first_frame, offset: offset as u64, len: len as u32, sum };
            if let Record::Of(log) = record {
                of = log;
            }
            found.take(of, record, place).map_err(|what| corrupt(at, what))?;
        }
        at += FRAME_HEADER_LEN + records.len();
        found.next_frame += 1;
    }
    let rest = &bytes[at..];
    if let Some(sound) = record::find_frame(rest, found.next_frame) {
        return Err(corrupt(
            at,
            format!("frame {} is damaged, and a sound one follows at +{sound}", found.next_frame),
        ));
    }
    let dirty = rest.iter().any(|byte| *byte != 0);
    if dirty && !is_last {
        return Err(corrupt(at, format!("frame {} is damaged", found.next_frame)));
    }
    if dirty {
        found.torn = Some(format!(
            "{} at offset {at}: the torn end of a write that was never acknowledged",
            path.display()
        ));
    }
    Ok(at)
}

/// Clears everything after the end, so that old bytes never follow new frames.
fn tidy_end(found: &Recovered, segment: u64) -> std::io::Result<()> {
    let Some((file, _)) = found.segments.get(&segment) else { return Ok(()) };
    file.set_len(found.end)?;
    segment::reserve(file, segment::full_len().max(found.end))?;
    file.sync_all()
}

fn check(dir: &Path, found: &Recovered) -> Result<(), LogError> {
    let short = |what: String| Err(LogError::TooShort { dir: dir.to_owned(), what });
    if let Some(synced) = read_tail(dir)
        && synced >= found.next_frame
    {
        return short(format!(
            "it ends with frame {}, but frame {synced} was synced",
            found.next_frame - 1
        ));
    }
    found.logs.values().try_for_each(|log| check_log(dir, log))
}

fn check_log(dir: &Path, found: &Log) -> Result<(), LogError> {
    let short = |what: String| Err(LogError::TooShort { dir: dir.to_owned(), what });
    if found.state.committed > found.last().max(found.state.purged) {
        return short("entries that were committed are missing".to_owned());
    }
    let first = found.extents.first_index();
    let purged = found.state.purged.map(|purged| purged.index);
    if let Some(first) = first
        && first > purged.map_or(0, |purged| purged + 1)
    {
        return short(format!("its entries begin with {first}"));
    }
    Ok(())
}

/// Records the number of the last synced frame.
pub(super) fn write_tail(file: &File, number: u64) -> std::io::Result<()> {
    let mut bytes = [0; 12];
    bytes[..8].copy_from_slice(&number.to_le_bytes());
    let crc = crc32fast::hash(&bytes[..8]);
    bytes[8..].copy_from_slice(&crc.to_le_bytes());
    match file.write_all_at(&bytes, 0) {
        // Btrfs needs new room for so small a file. An older number is still true, as after a power failure.
        Err(error) if super::room::lacks_room(&error) => Ok(()),
        written => written,
    }
}

fn read_tail(dir: &Path) -> Option<u64> {
    let bytes = std::fs::read(dir.join("tail")).ok()?;
    let (number, crc) = bytes.get(..12)?.split_first_chunk::<8>()?;
    (crc == crc32fast::hash(number).to_le_bytes()).then(|| u64::from_le_bytes(*number))
}
