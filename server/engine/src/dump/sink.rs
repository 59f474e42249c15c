//! Writing RDB's primitives: lengths, strings, fixed-width numbers.

use super::lzf;
use crate::time::{ClockMillis, DateOffset};

/// Strings of at least this length may be compressed.
const COMPRESS_FROM: usize = 21;
/// Longest text of an integer that RDB stores in binary: `-2147483648`.
const INTEGER_TEXT_MAX: usize = 11;

/// Where a [`Sink`] passes its bytes on.
pub trait Drain {
    /// The sink keeps at most about this many bytes.
    const KEPT_LEN_MAX: usize;
    /// A longer string is not compressed, because all of the result must be in memory before its length is known.
    const COMPRESSED_LEN_MAX: usize;

    /// Takes the next bytes.
    fn put(&mut self, bytes: &[u8]);
}

/// The drain of a sink that keeps everything.
#[derive(Debug, Default)]
pub struct Closed;

impl Drain for Closed {
    const KEPT_LEN_MAX: usize = usize::MAX;
    const COMPRESSED_LEN_MAX: usize = usize::MAX;

    fn put(&mut self, _: &[u8]) {
        unreachable!("Invariant: no length exceeds `usize::MAX`")
    }
}

impl Drain for &mut dyn FnMut(&[u8]) {
    const KEPT_LEN_MAX: usize = 64 << 10;
    const COMPRESSED_LEN_MAX: usize = 16 << 20;

    fn put(&mut self, bytes: &[u8]) {
        bytes.chunks(Self::KEPT_LEN_MAX).for_each(self);
    }
}

/// A sink that passes its bytes to a function, and so needs little memory for a value of any size.
pub(crate) type Streaming<'a> = Sink<&'a mut dyn FnMut(&[u8])>;

/// Encodes RDB data, by default into memory.
#[derive(Debug, Default)]
pub struct Sink<D = Closed> {
    /// The encoded data that has not gone to the drain.
    pub bytes: Vec<u8>,
    compresses: bool,
    drain: D,
    pub(super) offset: DateOffset,
}

impl Sink {
    /// A sink that never compresses.
    #[must_use]
    pub fn plain() -> Self {
        Self::default()
    }

    /// A sink that compresses long strings if that saves space.
    #[must_use]
    pub fn compressing() -> Self {
        Self { compresses: true, ..Self::default() }
    }

    /// This sink, which writes times as the dates that `offset` gives. Otherwise it writes them as they are stored.
    #[must_use]
    pub fn with_dates(self, offset: DateOffset) -> Self {
        Self { offset, ..self }
    }

    pub(super) fn compresses(&self) -> bool {
        self.compresses
    }

    /// Gives `put` what `write` writes, piece by piece, and compressed as this sink would.
    pub(crate) fn stream(
        &self,
        put: &mut dyn FnMut(&[u8]),
        write: impl FnOnce(&mut Streaming<'_>),
    ) {
        let mut sink: Streaming<'_> = Sink {
            bytes: Vec::new(),
            compresses: self.compresses,
            drain: put,
            offset: self.offset,
        };
        write(&mut sink);
        sink.flush();
    }
}

impl<D: Drain> Sink<D> {
    fn flush(&mut self) {
        self.drain.put(&self.bytes);
        self.bytes.clear();
    }

    /// Writes a string whose bytes come from `write`. A long one is written twice, first only to learn its length.
    pub(super) fn string_from(&mut self, write: impl Fn(&mut Streaming<'_>)) {
        let mut text = Vec::new();
        let mut len = 0;
        let mut measure = |piece: &[u8]| {
            len += piece.len();
            if len <= D::KEPT_LEN_MAX {
                text.extend_from_slice(piece);
            }
        };
        Sink::plain().with_dates(self.offset).stream(&mut measure, &write);
        if text.len() == len {
            return self.string(&text);
        }
        drop(text);
        self.len(len as u64);
        Sink::plain().with_dates(self.offset).stream(&mut |piece| self.raw(piece), &write);
    }

    /// Writes a byte.
    #[inline]
    pub fn byte(&mut self, byte: u8) {
        self.bytes.push(byte);
    }

    /// Writes bytes unchanged.
    #[inline]
    pub fn raw(&mut self, bytes: &[u8]) {
        if self.bytes.len() + bytes.len() > D::KEPT_LEN_MAX {
            self.flush();
            return self.drain.put(bytes);
        }
        self.bytes.extend_from_slice(bytes);
    }

    /// Writes a time, as a date of 8 bytes.
    #[inline]
    pub(super) fn time(&mut self, time: ClockMillis) {
        self.raw(&self.offset.date(time).0.to_le_bytes());
    }

    /// Writes a length.
    #[inline]
    pub fn len(&mut self, len: u64) {
        match len {
            0..=63 => self.byte(len as u8),
            64..=16_383 => self.raw(&(0x4000 | len as u16).to_be_bytes()),
            _ => match u32::try_from(len) {
                Ok(len) => {
                    self.byte(0x80);
                    self.raw(&len.to_be_bytes());
                }
                Err(_) => {
                    self.byte(0x81);
                    self.raw(&len.to_be_bytes());
                }
            },
        }
    }

    /// Writes a string: as a binary integer, compressed, or unchanged.
    pub fn string(&mut self, text: &[u8]) {
        if text.len() <= INTEGER_TEXT_MAX
            && let Some(number) = crate::value::integer_text(text)
            && self.small_integer(number)
        {
            return;
        }
        if (COMPRESS_FROM..=D::COMPRESSED_LEN_MAX).contains(&text.len()) && self.compressed(text) {
            if self.bytes.len() > D::KEPT_LEN_MAX {
                self.flush();
            }
            return;
        }
        self.len(text.len() as u64);
        self.raw(text);
    }

    /// Writes the decimal text of a number.
    #[inline]
    pub fn integer(&mut self, number: i64) {
        if !self.small_integer(number) {
            let mut room = itoa::Buffer::new();
            let text = room.format(number).as_bytes();
            self.len(text.len() as u64);
            self.raw(text);
        }
    }

    /// Writes an integer of at most 32 bits in binary. Returns `false` if it needs more.
    #[inline]
    fn small_integer(&mut self, number: i64) -> bool {
        if let Ok(number) = i8::try_from(number) {
            self.byte(0xc0);
            self.raw(&number.to_le_bytes());
        } else if let Ok(number) = i16::try_from(number) {
            self.byte(0xc1);
            self.raw(&number.to_le_bytes());
        } else if let Ok(number) = i32::try_from(number) {
            self.byte(0xc2);
            self.raw(&number.to_le_bytes());
        } else {
            return false;
        }
        true
    }

    fn compressed(&mut self, text: &[u8]) -> bool {
        /// Room for the encoding byte and two lengths of at most nine bytes each.
        const FRAME: usize = 19;
        if !self.compresses {
            return false;
        }
        let begin = self.bytes.len();
        // The lengths come first but are not known yet. So the data is written after a gap, then
        // moved.
        self.bytes.resize(begin + FRAME, 0);
        let done = lzf::compress(text, &mut self.bytes);
        let body = self.bytes.len() - begin - FRAME;
        if !done {
            self.bytes.truncate(begin);
            return false;
        }
        let mut frame = Sink::plain();
        frame.byte(0xc3);
        frame.len(body as u64);
        frame.len(text.len() as u64);
        let len = frame.bytes.len();
        self.bytes[begin..begin + len].copy_from_slice(&frame.bytes);
        self.bytes.copy_within(begin + FRAME.., begin + len);
        self.bytes.truncate(begin + len + body);
        true
    }
}
