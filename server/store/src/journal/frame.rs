//! The layout of a journal file, and how a torn tail is distinguished from damage.
//!
//! All numbers are little-endian. File header: `HOLDFAST-JOURNAL`, version u32, file number u64,
//! CRC-32 of these fields u32. Frame: payload length u32, frame number u64, CRC-32 of the payload
//! u32, CRC-32 of these fields u32, payload, the byte 0xa5. A payload is a list of records, each
//! after its length u32.
//!
//! What follows the last good frame is the first of these that fits:
//! 1. unused room: all zeros, and the file's length is a multiple of [`ROOM_STEP`];
//! 2. a torn append: fewer bytes than a frame, or one that ends in zeros instead of its mark;
//! 3. a frame with a hole of zeros, behind which there is no later frame. In a copy there may be one, if the
//!    hole covers an end of the frame (see `origin`);
//! 4. damage, which is never dropped silently.

use std::io::{self, Read};

use super::origin::Origin;

/// The first bytes of every file.
const MAGIC: &[u8; 16] = b"HOLDFAST-JOURNAL";
/// The version of the layout. From version 2 on, calls can have a choice.
const VERSION: u32 = 2;
/// Bytes of a file's header.
pub(super) const FILE_HEADER_LEN: usize = 32;
/// Bytes of a frame's header.
pub(super) const FRAME_HEADER_LEN: usize = 20;
/// The last byte of every frame. It is not 0, because a byte that was never written reads as 0.
pub(super) const END_MARK: u8 = 0xa5;
/// A frame takes further records until its payload would exceed this many bytes. So a group is one frame, and a
/// later frame proves that it was synced.
const PAYLOAD_LEN_AIM: usize = 1 << 30;
/// A file with preallocated zeros is a multiple of this many bytes long.
pub(super) const ROOM_STEP: u64 = 512 << 10;
/// Bytes that a disk writes completely or not at all.
const SECTOR_LEN: u64 = 512;
/// Bytes that a program which copies a file gets from one moment, even while they are being written.
const CACHE_LINE_LEN: u64 = 64;

/// The header of the file with this number.
#[must_use]
pub(super) fn file_header(number: u64) -> [u8; FILE_HEADER_LEN] {
    header_of_version(VERSION, number)
}

fn header_of_version(version: u32, number: u64) -> [u8; FILE_HEADER_LEN] {
    let mut header = [0; FILE_HEADER_LEN];
    header[..16].copy_from_slice(MAGIC);
    header[16..20].copy_from_slice(&version.to_le_bytes());
    header[20..28].copy_from_slice(&number.to_le_bytes());
    let crc = crc32fast::hash(&header[..28]);
    header[28..].copy_from_slice(&crc.to_le_bytes());
    header
}

/// Appends a frame around `payload`.
pub(super) fn push_frame(number: u64, payload: &[u8], out: &mut Vec<u8>) {
    let begin = out.len();
    out.extend_from_slice(&(payload.len() as u32).to_le_bytes());
    out.extend_from_slice(&number.to_le_bytes());
    out.extend_from_slice(&crc32fast::hash(payload).to_le_bytes());
    let crc = crc32fast::hash(&out[begin..]);
    out.extend_from_slice(&crc.to_le_bytes());
    out.extend_from_slice(payload);
    out.push(END_MARK);
}

/// Appends the queued records, each preceded by its length, as frames. Returns the number of the
/// next frame.
pub(super) fn push_records(mut number: u64, records: &[u8], out: &mut Vec<u8>) -> u64 {
    let mut rest = records;
    while !rest.is_empty() {
        let mut len = 0;
        while let Some(head) = rest.get(len..).and_then(<[u8]>::first_chunk::<4>) {
            let record = 4 + u32::from_le_bytes(*head) as usize;
            if len > 0 && len + record > PAYLOAD_LEN_AIM {
                break;
            }
            len += record;
        }
        let (payload, after) = rest.split_at(len.clamp(1, rest.len()));
        push_frame(number, payload, out);
        number += 1;
        rest = after;
    }
    number
}

/// Why a file could not be read to its end.
#[derive(Debug)]
pub(super) enum Fault {
    /// The last write was interrupted: the file is good up to this offset.
    Torn {
        /// Number of good bytes.
        good: u64,
    },
    /// Data was damaged after it had been written.
    Damaged {
        /// Where, as a byte offset in the file.
        offset: u64,
        /// What is wrong.
        reason: String,
    },
    /// It could not be read.
    Io(io::Error),
}

impl From<io::Error> for Fault {
    fn from(error: io::Error) -> Self {
        Self::Io(error)
    }
}

/// Reads a file's frames one by one.
#[derive(Debug)]
pub(super) struct FrameReader<R> {
    inner: R,
    /// Bytes of the file.
    len: u64,
    /// Bytes read so far, all of them good.
    offset: u64,
    next: u64,
    origin: Origin,
}

fn damaged(offset: u64, reason: &str) -> Fault {
    Fault::Damaged { offset, reason: reason.to_owned() }
}

impl<R: Read> FrameReader<R> {
    /// Opens the file with this number, which is `len` bytes long.
    ///
    /// # Errors
    /// When its header is not the expected one.
    pub(super) fn new(mut inner: R, len: u64, number: u64) -> Result<Self, Fault> {
        let have = len.min(FILE_HEADER_LEN as u64) as usize;
        let mut header = [0; FILE_HEADER_LEN];
        inner.read_exact(&mut header[..have])?;
        if !(1..=VERSION)
            .any(|version| header_of_version(version, number).starts_with(&header[..have]))
        {
            // A file that was created but never synced may consist of zeros.
            if len <= FILE_HEADER_LEN as u64 && header.iter().all(|byte| *byte == 0) {
                return Err(Fault::Torn { good: 0 });
            }
            return Err(damaged(0, "this is not the header of the journal file of this number"));
        }
        if have < FILE_HEADER_LEN {
            return Err(Fault::Torn { good: 0 });
        }
        Ok(Self { inner, len, offset: FILE_HEADER_LEN as u64, next: 1, origin: Origin::Original })
    }

    /// Says whether the file may be a copy that was made under writes.
    pub(super) fn of_origin(self, origin: Origin) -> Self {
        Self { origin, ..self }
    }

    /// Bytes read so far.
    #[must_use]
    pub(super) fn offset(&self) -> u64 {
        self.offset
    }

    /// The number of the next frame.
    #[must_use]
    pub(super) fn next_number(&self) -> u64 {
        self.next
    }

    /// Reads the payload of the next frame. Returns `false` at the end.
    ///
    /// # Errors
    /// When the remaining bytes are no frame.
    pub(super) fn next_frame(&mut self, payload: &mut Vec<u8>) -> Result<bool, Fault> {
        let left = self.len - self.offset;
        if left == 0 {
            return Ok(false);
        }
        let mut header = [0; FRAME_HEADER_LEN];
        let have = left.min(FRAME_HEADER_LEN as u64) as usize;
        self.inner.read_exact(&mut header[..have])?;
        if have < FRAME_HEADER_LEN {
            return self.end(header[..have].to_vec(), left, "the header of a frame is cut short");
        }
        let word = |at: usize| {
            u32::from_le_bytes([header[at], header[at + 1], header[at + 2], header[at + 3]])
        };
        if crc32fast::hash(&header[..16]) != word(16) {
            return self.end(header.to_vec(), left, "the header of a frame is damaged");
        }
        let number = u64::from(word(4)) | u64::from(word(8)) << 32;
        if number != self.next {
            let reason = format!("found frame {number} instead of frame {}", self.next);
            return Err(Fault::Damaged { offset: self.offset, reason });
        }
        let len = word(0) as usize;
        if ((left - FRAME_HEADER_LEN as u64) as usize) < len + 1 {
            return Err(Fault::Torn { good: self.offset });
        }
        payload.resize(len + 1, 0);
        self.inner.read_exact(payload)?;
        let whole = crc32fast::hash(&payload[..len]) == word(12);
        if !whole || payload[len] != END_MARK {
            let frame_len = (FRAME_HEADER_LEN + len + 1) as u64;
            let unmarked = whole && payload[len] == 0;
            self.end(
                [&header, &payload[..]].concat(),
                frame_len,
                "the content of a frame is damaged",
            )
            .or_else(|fault| match fault {
                // Only the end mark is missing. `LogFile::resume` writes it again.
                Fault::Torn { .. } if unmarked => Ok(false),
                fault => Err(fault),
            })?;
            self.len = self.offset + frame_len;
        }
        payload.truncate(len);
        self.offset += (FRAME_HEADER_LEN + len + 1) as u64;
        self.next += 1;
        Ok(true)
    }

    /// Classifies the bytes after the last good frame, which begin with `tail` and continue in the
    /// rest of the file. Returns `false` for unused room, else a torn tail or damage (see the
    /// module's header). `frame_len_max` is the greatest length the broken frame can have.
    fn end(&mut self, mut tail: Vec<u8>, frame_len_max: u64, reason: &str) -> Result<bool, Fault> {
        let begun = tail.len() as u64;
        // A hole that has hit the header may end in the next sector.
        Read::by_ref(&mut self.inner).take(2 * SECTOR_LEN).read_to_end(&mut tail)?;
        let rest = Rest::scan(tail.as_slice().chain(&mut self.inner), self.next, self.len)?;
        if rest.end == 0 && self.len.is_multiple_of(ROOM_STEP) {
            return Ok(false);
        }
        let broken = &tail[..rest.end.min(frame_len_max).min(tail.len() as u64) as usize];
        // Either only the beginning was written, or any subset of the sectors.
        let torn = begun < FRAME_HEADER_LEN as u64
            || rest.end < begun
            || !rest.has_later_frame
                && rest.end <= frame_len_max
                && has_zero_sector(broken, self.offset)
            || self.origin == Origin::Copy && is_half_copied(&tail[..begun as usize], self.offset);
        Err(if torn { Fault::Torn { good: self.offset } } else { damaged(self.offset, reason) })
    }
}

/// What a file has from a broken frame on.
struct Rest {
    /// Offset after the last byte that is not zero, as far as it was read.
    end: u64,
    /// A later frame is written only once the broken one is synced, so that one cannot be torn then.
    has_later_frame: bool,
}

impl Rest {
    /// Reads up to the first header of a frame after number `next`, in a file of `file_len` bytes.
    fn scan(mut input: impl Read, next: u64, file_len: u64) -> io::Result<Self> {
        const STEP: u64 = 64 << 10;
        let later = next + 1..=next + file_len / FRAME_HEADER_LEN as u64;
        let is_later_header = |header: &[u8]| {
            let (numbers, crc) = header.split_at(16);
            let number =
                numbers[4..12].iter().rev().fold(0, |sum, byte| sum << 8 | u64::from(*byte));
            later.contains(&number) && crc32fast::hash(numbers).to_le_bytes() == crc
        };
        let mut rest = Self { end: 0, has_later_frame: false };
        let mut window = Vec::new();
        let mut window_at = 0;
        while !rest.has_later_frame && input.by_ref().take(STEP).read_to_end(&mut window)? > 0 {
            if let Some(last) = window.iter().rposition(|byte| *byte != 0) {
                rest.end = window_at + last as u64 + 1;
                rest.has_later_frame = window.windows(FRAME_HEADER_LEN).any(is_later_header);
            }
            // A header may begin at the end of this step.
            window_at += window.drain(..window.len().saturating_sub(FRAME_HEADER_LEN)).len() as u64;
        }
        Ok(rest)
    }
}

/// Whether some sector's share of `bytes` is all zeros. `bytes` begin at `offset` in the file.
fn has_zero_sector(bytes: &[u8], offset: u64) -> bool {
    let first = bytes.len().min((SECTOR_LEN - offset % SECTOR_LEN) as usize);
    let (head, rest) = bytes.split_at(first);
    let is_zero = |sector: &[u8]| sector.iter().all(|byte| *byte == 0);
    !head.is_empty() && is_zero(head) || rest.chunks(SECTOR_LEN as usize).any(is_zero)
}

/// Whether a copy has read the beginning or the end of a frame before that was written. Zeros elsewhere may be
/// a user's data. `frame` is only the header if that is broken.
fn is_half_copied(frame: &[u8], offset: u64) -> bool {
    let first = frame.len().min((CACHE_LINE_LEN - offset % CACHE_LINE_LEN) as usize);
    frame[..first].iter().all(|byte| *byte == 0) || frame.last() == Some(&0)
}

/// The records of a payload; `None` for one that is cut.
pub fn records(mut payload: &[u8]) -> impl Iterator<Item = Option<&[u8]>> {
    std::iter::from_fn(move || {
        if payload.is_empty() {
            return None;
        }
        let split = payload
            .split_first_chunk::<4>()
            .and_then(|(len, rest)| rest.split_at_checked(u32::from_le_bytes(*len) as usize));
        payload = split.map_or(&[], |(_, rest)| rest);
        Some(split.map(|(record, _)| record))
    })
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn file(frames: &[&[u8]]) -> Vec<u8> {
        let mut bytes = file_header(7).to_vec();
        for (nth, payload) in frames.iter().enumerate() {
            push_frame(nth as u64 + 1, payload, &mut bytes);
        }
        bytes
    }

    /// The number of readable frames, and how reading ended.
    fn read(bytes: &[u8]) -> (usize, Result<(), Fault>) {
        let mut reader = match FrameReader::new(bytes, bytes.len() as u64, 7) {
            Ok(reader) => reader,
            Err(fault) => return (0, Err(fault)),
        };
        let (mut count, mut payload) = (0, Vec::new());
        loop {
            match reader.next_frame(&mut payload) {
                Ok(true) => count += 1,
                Ok(false) => return (count, Ok(())),
                Err(fault) => return (count, Err(fault)),
            }
        }
    }

    #[test]
    fn a_file_cut_anywhere_has_a_torn_tail_and_keeps_what_is_before() {
        let bytes = file(&[b"first", b"two", b"third payload"]);
        assert!(matches!(read(&bytes), (3, Ok(()))));
        let ends = [FILE_HEADER_LEN, FILE_HEADER_LEN + 26, FILE_HEADER_LEN + 26 + 24, bytes.len()];
        for cut in 0..bytes.len() {
            let whole = ends.iter().filter(|end| **end <= cut).count().saturating_sub(1);
            let (count, end) = read(&bytes[..cut]);
            assert_eq!(count, whole, "cut at {cut}");
            let good = if ends.contains(&cut) {
                assert!(end.is_ok(), "cut at {cut}: {end:?}");
                continue;
            } else {
                ends.iter().rev().find(|end| **end <= cut).map_or(0, |end| *end as u64)
            };
            assert!(
                matches!(end, Err(Fault::Torn { good: told }) if told == good),
                "{cut} {end:?}"
            );
            // After a crash a file system may return zeros for what was not written.
            if cut >= FILE_HEADER_LEN {
                let mut zeroed = bytes[..cut].to_vec();
                zeroed.resize(bytes.len().max(cut + 1) + 30, 0);
                let (count, end) = read(&zeroed);
                // A frame that lacks only its end mark is accepted.
                let marked = ends.contains(&(cut + 1));
                assert_eq!(count, whole + usize::from(marked), "zeroed at {cut}");
                assert_eq!(end.is_ok(), marked, "zeroed at {cut}");
            }
        }
    }

    #[test]
    fn a_lost_sector_is_damage_if_a_frame_follows() {
        // The second frame begins on a sector boundary.
        let first = vec![7; SECTOR_LEN as usize - FILE_HEADER_LEN - FRAME_HEADER_LEN - 1];
        let mut bytes = file(&[&first, &[8; 600], &[9; 600]]);
        bytes.resize(ROOM_STEP as usize, 0);
        bytes[SECTOR_LEN as usize..2 * SECTOR_LEN as usize].fill(0);
        assert!(matches!(read(&bytes), (1, Err(Fault::Damaged { offset: SECTOR_LEN, .. }))));
    }

    #[test]
    fn unused_room_is_no_fault_and_other_zeros_are() {
        let mut bytes = file(&[b"first", b"second"]);
        let good = bytes.len() as u64;
        bytes.resize(ROOM_STEP as usize, 0);
        assert!(matches!(read(&bytes), (2, Ok(()))));
        bytes.push(0);
        assert!(matches!(read(&bytes), (2, Err(Fault::Torn { good: told })) if told == good));
        // However far behind the hole a frame begins, it proves that the lost one was synced.
        bytes.resize(2 * ROOM_STEP as usize - 10, 0);
        push_frame(9, b"later", &mut bytes);
        assert!(matches!(read(&bytes), (2, Err(Fault::Damaged { .. }))));
    }

    #[test]
    fn zeros_in_the_data_of_a_copy_hide_no_damage() {
        let mut bytes = file(&[&[0; 2000], b"later"]);
        bytes[1000] = 1;
        let reader = FrameReader::new(&bytes[..], bytes.len() as u64, 7).expect("a header");
        let found = reader.of_origin(Origin::Copy).next_frame(&mut Vec::new());
        assert!(matches!(found, Err(Fault::Damaged { .. })));
    }

    #[test]
    fn a_hole_anywhere_in_a_large_last_frame_is_a_torn_end() {
        let whole = file(&[b"first", &vec![9; 3 << 20]]);
        let good = FILE_HEADER_LEN + 26;
        for hole in [good..4096, good..2 << 20, 1 << 20..(1 << 20) + 4096] {
            let mut bytes = whole.clone();
            bytes[hole].fill(0);
            assert!(matches!(read(&bytes), (1, Err(Fault::Torn { .. }))));
            push_frame(3, b"later", &mut bytes);
            assert!(matches!(read(&bytes), (1, Err(Fault::Damaged { .. }))));
        }
    }

    proptest! {
        /// The power fails while a frame overwrites zeros: some of its sectors are missing.
        #[test]
        fn a_frame_that_lacks_any_of_its_sectors_is_torn(
            before in 0..1200_usize,
            len in 1..5000_usize,
            lost in prop::collection::vec(any::<bool>(), 12),
        ) {
            let mut bytes = file(&[&vec![7; before]]);
            let good = bytes.len();
            push_frame(2, &vec![9; len], &mut bytes);
            let end = bytes.len();
            bytes.resize(ROOM_STEP as usize, 0);
            let first = good / SECTOR_LEN as usize;
            let mut whole = true;
            for (nth, _) in lost.iter().enumerate().filter(|(_, lost)| **lost) {
                let from = (first + nth) * SECTOR_LEN as usize;
                let sector = from.max(good)..(from + SECTOR_LEN as usize).min(end);
                // Losing a sector that holds nothing but zeros and the end mark is harmless.
                whole &= sector.clone().all(|at| at == end - 1 || bytes[at] == 0);
                if !sector.is_empty() {
                    bytes[sector].fill(0);
                }
            }
            let (count, found) = read(&bytes);
            prop_assert_eq!(count, 1 + usize::from(whole));
            match found {
                Ok(()) => prop_assert!(whole || bytes[good..].iter().all(|byte| *byte == 0)),
                Err(Fault::Torn { good: told }) => {
                    prop_assert!(!whole && told == good as u64);
                }
                Err(fault) => prop_assert!(false, "{:?}", fault),
            }
        }
    }

    #[test]
    fn a_flipped_bit_is_damage_wherever_it_is() {
        let bytes = file(&[b"first", b"second"]);
        for at in 0..bytes.len() {
            for bit in [1, 0x80] {
                let mut flipped = bytes.clone();
                flipped[at] ^= bit;
                let (_, end) = read(&flipped);
                assert!(matches!(end, Err(Fault::Damaged { .. })), "byte {at}: {end:?}");
            }
        }
    }

    #[test]
    fn a_group_of_records_becomes_one_frame() {
        let mut queued = Vec::new();
        for len in [0usize, 5, 400_000, 700_000, 3_000_000, 1] {
            queued.extend_from_slice(&(len as u32).to_le_bytes());
            queued.resize(queued.len() + len, len as u8);
        }
        let mut bytes = file_header(7).to_vec();
        assert_eq!(push_records(1, &queued, &mut bytes), 2);
        let mut reader = FrameReader::new(&bytes[..], bytes.len() as u64, 7).expect("a header");
        let (mut payload, mut lens) = (Vec::new(), Vec::new());
        while reader.next_frame(&mut payload).expect("all is well") {
            lens.extend(records(&payload).map(|record| record.map(<[u8]>::len)));
        }
        let expected = [0usize, 5, 400_000, 700_000, 3_000_000, 1].map(Some);
        assert_eq!(lens, expected);
    }
}
