//! Records in the log, as bytes. Frozen: logs on disk contain them.
//!
//! An entry has at most one [`Records`], as its first item: `term u64 | first u64 | floor i64 | count u32 |
//! (length u32, record)*`. A record is `kind u8 | sequence u64 | length u32, body | notes?`.

use bytes::Bytes;
use holdfast_engine::time::ClockMillis;
use holdfast_raft::wire::{self, Malformed, Reader};
use smallvec::SmallVec;

use super::codec::{Wire, wire_struct};

/// The length of a record without body and notes.
const HEAD_LEN: usize = 1 + 8 + 4;

/// What the body of a record is.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Kind {
    /// The calls that changed something, see [`holdfast_engine::dump::journal`]. Empty if the record is
    /// needed only for its notes, or for the time of its entry.
    Calls = 1,
    /// A phase of a transaction across groups, which every member runs: an entry with that one item.
    Phase = 2,
    /// What a part of the leader's data amounts to at this place of the log.
    Digest = 3,
}

/// One change, read from an entry.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Record<'a> {
    pub(crate) kind: Kind,
    /// It becomes the version of the keys that change.
    pub(crate) sequence: u64,
    pub(crate) body: &'a [u8],
    /// Encoded [`Notes`]; empty for none.
    pub(crate) notes: &'a [u8],
}

/// What members need of a command besides its change.
#[derive(Debug, Clone, Default, PartialEq)]
pub(crate) struct Notes {
    pub(crate) answers: Option<Answers>,
    pub(crate) once: Option<Tagged>,
    pub(crate) tracked: Option<Tracked>,
    /// A script that EVAL has added to the leader's cache.
    pub(crate) script: Option<Bytes>,
}

/// The outcomes of a forwarded batch since its previous record, for a node that has lost the answer.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Answers {
    pub(crate) ticket: u64,
    /// The number of proposals in the batch. In a sequence: the position after these outcomes.
    pub(crate) total: u32,
    pub(crate) count: u32,
    pub(crate) encoded: SmallVec<u8, 32>,
}

/// A command of RAFT.ONCE with its reply.
#[derive(Debug, Clone, PartialEq)]
pub(crate) struct Tagged {
    pub(crate) client: Bytes,
    pub(crate) number: u64,
    pub(crate) used: (u64, ClockMillis),
    pub(crate) reply: holdfast_engine::Reply,
}

/// The client of a command, if it uses CLIENT TRACKING, and the commands whose keys it has read.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Tracked {
    pub(crate) node: u64,
    pub(crate) client: u64,
    pub(crate) reads_tracked: bool,
    pub(crate) commands: Vec<Vec<Bytes>>,
}

wire_struct!(Notes: answers, once, tracked, script);
wire_struct!(Answers: ticket, total, count, encoded);
wire_struct!(Tagged: client, number, used, reply);
wire_struct!(Tracked: node, client, reads_tracked, commands);

impl Notes {
    pub(crate) fn is_empty(&self) -> bool {
        matches!(self, Self { answers: None, once: None, tracked: None, script: None })
    }
}

impl<'a> Record<'a> {
    /// Encodes a record whose body `write` appends. Its notes may be appended to the result.
    pub(crate) fn encode(kind: Kind, sequence: u64, write: impl FnOnce(&mut Vec<u8>)) -> Vec<u8> {
        /// Enough for a short command with its notes.
        const USUAL_LEN: usize = 256;
        let mut out = Vec::with_capacity(USUAL_LEN);
        out.push(kind as u8);
        wire::put_u64(&mut out, sequence);
        wire::put_u32(&mut out, 0);
        write(&mut out);
        // A longer one fits into no entry, and is never read.
        let len = (out.len() - HEAD_LEN) as u32;
        out[HEAD_LEN - 4..HEAD_LEN].copy_from_slice(&len.to_le_bytes());
        out
    }

    fn decode(bytes: &'a [u8]) -> Result<Self, Malformed> {
        let mut from = Reader::new(bytes);
        let kind = match from.u8("record")? {
            1 => Kind::Calls,
            2 => Kind::Phase,
            3 => Kind::Digest,
            _ => return Err(Malformed("record: its kind is unknown to this release")),
        };
        let (sequence, body) = (from.u64("record")?, from.bytes("record")?);
        Ok(Self { kind, sequence, body, notes: from.rest() })
    }

    pub(crate) fn notes(&self) -> Result<Notes, Malformed> {
        if self.notes.is_empty() { Ok(Notes::default()) } else { Notes::decoded(self.notes) }
    }
}

/// Where the records of an entry belong.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct RecordRange {
    /// The term in which they were made. In an entry of another term they are void.
    pub(crate) term: u64,
    /// How many records come before them, in all terms. After a gap they are void.
    pub(crate) first: u64,
    /// No later record has an earlier time. So keys that have expired by then may be removed.
    pub(crate) floor: ClockMillis,
    pub(crate) count: u32,
}

wire_struct!(RecordRange: term, first, floor, count);

/// The records of an entry.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Records<'a> {
    pub(crate) mark: RecordRange,
    bytes: &'a [u8],
}

impl<'a> Records<'a> {
    /// The length of what [`Records::put`] writes.
    pub(crate) fn len_of(records: &[Vec<u8>]) -> usize {
        3 * 8 + 4 + records.iter().map(|record| 4 + record.len()).sum::<usize>()
    }

    pub(crate) fn put(mark: RecordRange, records: &[Vec<u8>], out: &mut Vec<u8>) {
        mark.put(out);
        records.iter().for_each(|record| wire::put_bytes(out, record));
    }

    pub(crate) fn open(bytes: &'a [u8]) -> Result<Self, Malformed> {
        let mut from = Reader::new(bytes);
        Ok(Self { mark: RecordRange::read(&mut from)?, bytes: from.rest() })
    }

    /// All of them, or none if one is malformed.
    pub(crate) fn all(&self) -> Result<Vec<Record<'a>>, Malformed> {
        let mut from = Reader::new(self.bytes);
        let mut all =
            Vec::with_capacity((self.mark.count as usize).min(self.bytes.len() / HEAD_LEN));
        for _ in 0..self.mark.count {
            all.push(Record::decode(from.bytes("record")?)?);
        }
        if from.is_empty() { Ok(all) } else { Err(Malformed("end of the records")) }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn example() -> Vec<u8> {
        let answers = Answers { ticket: 9, total: 2, count: 1, encoded: b"o"[..].into() };
        let mut record = Record::encode(Kind::Calls, 7, |out| out.extend_from_slice(b"body"));
        Notes { answers: Some(answers), ..Notes::default() }.put(&mut record);
        let (mark, mut out) =
            (RecordRange { term: 3, first: 5, floor: ClockMillis(6), count: 1 }, vec![]);
        let records = [record];
        Records::put(mark, &records, &mut out);
        assert_eq!(out.len(), Records::len_of(&records));
        out
    }

    #[test]
    fn the_bytes_are_frozen() {
        let hex: String = example().iter().map(|byte| format!("{byte:02x}")).collect();
        let parts = [
            "0300000000000000 0500000000000000 0600000000000000 01000000",
            "2a000000 01 0700000000000000 04000000 626f6479",
            "01 0900000000000000 02000000 01000000 01000000 6f 00 00 00",
        ];
        assert_eq!(hex, parts.concat().replace(' ', ""));
    }

    #[test]
    fn cut_records_and_unknown_kinds_are_errors() {
        let (mut bytes, all) = (example(), |bytes: &[u8]| Records::open(bytes)?.all().map(drop));
        assert_eq!(all(&bytes), Ok(()));
        assert!((0..bytes.len()).all(|len| all(&bytes[..len]).is_err()));
        bytes[32] = 200;
        assert!(all(&bytes).unwrap_err().0.contains("unknown to this release"));
    }
}
