//! The layout of the Raft log: segments of frames, frames of records.
//!
//! A segment is `magic 8 | number of its first frame u64`, then frames, then zeros. A frame is one
//! synced write: `magic u32 | length u32 | number u64 | crc32 u32 | records`. Frames are numbered
//! without gaps through all segments. Invariant: a frame is written only after the previous one is
//! synced. So a crash can tear only the very last frame, and a damaged frame before a good one
//! means corruption. Frozen: logs on disk have this layout.
//!
//! All replicas of a node share the segments. The records of a frame belong to the log of group 0,
//! until a [`Record::Of`] names another log.

use crate::types::{Entry, LogId, Vote};
use crate::wire::{self, Malformed, Reader};

pub(super) const SEGMENT_MAGIC: &[u8; 8] = b"HFRAFT\x00\x01";
pub(super) const SEGMENT_HEADER_LEN: usize = 16;
const FRAME_MAGIC: u32 = 0x484f_4c44;
pub(super) const FRAME_HEADER_LEN: usize = 20;
/// The kind and the length that precede an entry's bytes.
pub(super) const ENTRY_PREFIX_LEN: usize = 5;

const ENTRY: u8 = 1;
const VOTE: u8 = 2;
const COMMITTED: u8 = 3;
const TRUNCATE: u8 = 4;
const PURGE: u8 = 5;
const STATE: u8 = 6;
const OF: u8 = 7;
const DISCARD: u8 = 8;

/// Identifies the log of one replica among those in the segments; 0 for group 0.
pub type LogNumber = u64;

/// The state at the start of a segment, so that earlier segments can be deleted.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(super) struct State {
    pub(super) vote: Option<Vote>,
    pub(super) committed: Option<LogId>,
    pub(super) purged: Option<LogId>,
    /// The last entry before this segment, or the last purged entry if none is left.
    pub(super) last: Option<LogId>,
}

impl State {
    /// Notes a purge. It may replace a shorter tail of a later term, so ids are compared by their indexes alone.
    pub(super) fn purge(&mut self, upto: LogId) {
        self.purged = Some(upto);
        self.last = self.last.filter(|last| last.index > upto.index).or(self.purged);
    }
}

/// One record of the log.
#[derive(Debug)]
pub(super) enum Record {
    Entry(Entry),
    Vote(Vote),
    Committed(Option<LogId>),
    /// Removes all entries after this one.
    Truncate(Option<LogId>),
    /// Removes all entries up to this one.
    Purge(LogId),
    State(State),
    /// The following records of the frame belong to this log.
    Of(LogNumber),
    /// Removes the whole log, because its replica has left the node.
    Discard,
}

/// Appends what precedes the `len` bytes of an entry.
pub(super) fn put_entry_prefix(out: &mut Vec<u8>, len: u32) {
    out.push(ENTRY);
    wire::put_u32(out, len);
}

/// Appends a record that is no entry.
pub(super) fn put(out: &mut Vec<u8>, record: &Record) {
    match record {
        Record::Entry(_) => unreachable!("Invariant: a frame writes entries in their parts"),
        Record::Vote(vote) => {
            out.push(VOTE);
            wire::put_vote(out, *vote);
        }
        Record::Committed(id) => {
            out.push(COMMITTED);
            wire::put_option(out, *id, wire::put_log_id);
        }
        Record::Truncate(id) => {
            out.push(TRUNCATE);
            wire::put_option(out, *id, wire::put_log_id);
        }
        Record::Purge(id) => {
            out.push(PURGE);
            wire::put_log_id(out, *id);
        }
        Record::Of(log) => {
            out.push(OF);
            wire::put_u64(out, *log);
        }
        Record::Discard => out.push(DISCARD),
        Record::State(state) => {
            out.push(STATE);
            wire::put_option(out, state.vote, wire::put_vote);
            for id in [state.committed, state.purged, state.last] {
                wire::put_option(out, id, wire::put_log_id);
            }
        }
    }
}

/// The checksum of a frame, before its records.
pub(super) fn begin_checksum(len: u32, number: u64) -> crc32fast::Hasher {
    let mut hasher = crc32fast::Hasher::new();
    hasher.update(&len.to_le_bytes());
    hasher.update(&number.to_le_bytes());
    hasher
}

fn checksum(len: u32, number: u64, records: &[u8]) -> u32 {
    let mut hasher = begin_checksum(len, number);
    hasher.update(records);
    hasher.finalize()
}

/// Fills in the header of a frame whose records have `len` bytes.
pub(super) fn put_header(header: &mut [u8], len: u32, number: u64, crc: u32) {
    header[..4].copy_from_slice(&FRAME_MAGIC.to_le_bytes());
    header[4..8].copy_from_slice(&len.to_le_bytes());
    header[8..16].copy_from_slice(&number.to_le_bytes());
    header[16..].copy_from_slice(&crc.to_le_bytes());
}

/// The records of the frame at the start of `bytes`, if it is undamaged and `accept` returns `true`
/// for its number.
pub(super) fn frame(bytes: &[u8], accept: impl Fn(u64) -> bool) -> Option<&[u8]> {
    let mut header = Reader::new(bytes);
    let magic = header.u32("frame").ok()?;
    let len = header.u32("frame").ok()?;
    let number = header.u64("frame").ok()?;
    let crc = header.u32("frame").ok()?;
    let records = header.rest().get(..len as usize)?;
    let sound = magic == FRAME_MAGIC && accept(number) && checksum(len, number, records) == crc;
    sound.then_some(records)
}

/// The offset in `bytes` of an undamaged frame whose number is at least `number`.
pub(super) fn find_frame(bytes: &[u8], number: u64) -> Option<usize> {
    let magic = FRAME_MAGIC.to_le_bytes();
    memchr::memmem::find_iter(bytes, &magic)
        .find(|at| frame(&bytes[*at..], |found| found >= number).is_some())
}

/// The bytes of a log's entries in a part of a segment, which begins with a record of that log.
pub(super) fn entries_of(log: LogNumber, bytes: &[u8]) -> Result<Vec<&[u8]>, Malformed> {
    let mut from = Reader::new(bytes);
    let mut current = log;
    let mut entries = Vec::new();
    while let Some(kind) = from.rest().first() {
        // No kind of record is the first byte of a frame.
        if from.rest().starts_with(&FRAME_MAGIC.to_le_bytes()) {
            from = Reader::new(from.rest().get(FRAME_HEADER_LEN..).ok_or(Malformed("frame"))?);
            current = 0;
        } else if *kind == ENTRY {
            from.u8("record")?;
            let entry = from.bytes("entry")?;
            if current == log {
                entries.push(entry);
            }
        } else if let Record::Of(other) = read(&mut from)? {
            current = other;
        }
    }
    Ok(entries)
}

/// Reads the next record.
pub(super) fn read(from: &mut Reader<'_>) -> Result<Record, Malformed> {
    Ok(match from.u8("record")? {
        ENTRY => {
            let mut inside = Reader::new(from.bytes("entry")?);
            let entry = wire::entry(&mut inside)?;
            if !inside.is_empty() {
                return Err(Malformed("entry"));
            }
            Record::Entry(entry)
        }
        VOTE => Record::Vote(wire::vote(from)?),
        COMMITTED => Record::Committed(wire::option(from, wire::log_id)?),
        TRUNCATE => Record::Truncate(wire::option(from, wire::log_id)?),
        PURGE => Record::Purge(wire::log_id(from)?),
        OF => Record::Of(from.u64("log")?),
        DISCARD => Record::Discard,
        STATE => Record::State(State {
            vote: wire::option(from, wire::vote)?,
            committed: wire::option(from, wire::log_id)?,
            purged: wire::option(from, wire::log_id)?,
            last: wire::option(from, wire::log_id)?,
        }),
        _ => return Err(Malformed("record")),
    })
}
