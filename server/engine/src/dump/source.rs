//! Reads RDB's primitives. No length is trusted: memory is allocated only as bytes arrive.

use std::collections::BTreeMap;
use std::io::{BufRead, Read};
use std::sync::Arc;

use super::lzf;
use super::spool::Spool;
use crate::time::{ClockMillis, Date, DateOffset};
use crate::value::number::short_decimal;

const WAY_AROUND: &str =
    "At the source, delete such keys, or store their content in a type of Redis 7";

pub(super) const TWICE: DumpError = DumpError::Damaged("a member occurs twice");

/// Why RDB data could not be read.
#[derive(Debug, thiserror::Error)]
pub enum DumpError {
    /// The data ends too early.
    #[error("it ends too early")]
    Truncated,
    /// Reading failed.
    #[error("it could not be read: {0}")]
    Io(std::io::Error),
    /// A collection has no elements, which no key may have.
    #[error("it holds an empty collection")]
    Empty,
    /// The data is invalid.
    #[error("it is damaged: {0}")]
    Damaged(&'static str),
    /// The data uses a feature that this server does not have.
    #[error("it holds {0}, which is not supported. {WAY_AROUND}")]
    Unsupported(&'static str),
    /// A value has an unknown type.
    #[error(
        "it holds a value of type {0}, which is unknown here: a newer server wrote it, or it is \
         damaged. {WAY_AROUND}"
    )]
    UnknownType(u8),
    /// Between values is an unknown opcode.
    #[error(
        "it holds the mark {0}, which is unknown here: a newer server wrote it, or it is damaged. \
         Copy the data with ordinary commands instead"
    )]
    UnknownMark(u8),
}

impl From<std::io::Error> for DumpError {
    fn from(error: std::io::Error) -> Self {
        if error.kind() == std::io::ErrorKind::UnexpectedEof {
            Self::Truncated
        } else {
            Self::Io(error)
        }
    }
}

/// A length in RDB's encoding, or the encoding of the string that follows.
#[derive(Clone, Copy)]
enum Length {
    Of(u64),
    Encoded(u8),
}

const ENCODED_INT8: u8 = 0;
const ENCODED_INT16: u8 = 1;
const ENCODED_INT32: u8 = 2;
const ENCODED_LZF: u8 = 3;

/// The fields of a template hash.
pub(super) type Fields = Arc<[Vec<u8>]>;

/// A reader of RDB data.
#[derive(Debug)]
pub struct Source<R> {
    inner: R,
    writer: Writer,
    corrected: Vec<String>,
    /// The hash templates read so far, by their ids.
    pub(super) templates: BTreeMap<u64, Fields>,
    /// Set for the argument of a command, which all members of a cluster must judge alike, whatever their release.
    pub(super) is_payload: bool,
    pub(super) offset: DateOffset,
}

/// Who wrote the data, which decides what its numbers of types and opcodes mean. After Redis 7.2,
/// Redis and Valkey gave the same numbers to different things.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum Writer {
    /// Redis, and also Holdfast, which writes none of the disputed types.
    #[default]
    Redis,
    /// Valkey.
    Valkey,
}

impl<R: Read> Source<R> {
    /// Reads from `inner`, which should be buffered.
    pub fn new(inner: R) -> Self {
        Self {
            inner,
            writer: Writer::default(),
            corrected: Vec::new(),
            templates: BTreeMap::new(),
            is_payload: false,
            offset: DateOffset::NONE,
        }
    }

    /// Sets the offset by which the dates that follow become times. By default they stay as they are.
    pub fn set_dates(&mut self, offset: DateOffset) {
        self.offset = offset;
    }

    /// Reads a date of 8 bytes, and returns its time.
    ///
    /// # Errors
    /// If the data ends.
    pub fn time(&mut self) -> Result<ClockMillis, DumpError> {
        let date = Date(i64::from_le_bytes(self.array()?));
        Ok(self.offset.time(date))
    }

    /// Who wrote the data. The default is Redis.
    pub fn writer(&self) -> Writer {
        self.writer
    }

    /// Sets who wrote the data.
    pub fn set_writer(&mut self, writer: Writer) {
        self.writer = writer;
    }

    /// Records that the value being read contradicted itself and was corrected.
    pub(super) fn correct(&mut self, what: String) {
        self.corrected.push(what);
    }

    /// The corrections since the last call.
    pub fn take_corrected(&mut self) -> Vec<String> {
        std::mem::take(&mut self.corrected)
    }

    /// The underlying reader.
    pub fn inner(&self) -> &R {
        &self.inner
    }

    /// The underlying reader, mutable.
    pub fn inner_mut(&mut self) -> &mut R {
        &mut self.inner
    }

    /// Reads `N` bytes.
    ///
    /// # Errors
    /// If there are fewer.
    #[inline]
    pub fn array<const N: usize>(&mut self) -> Result<[u8; N], DumpError> {
        let mut bytes = [0; N];
        self.inner.read_exact(&mut bytes)?;
        Ok(bytes)
    }

    /// Reads a byte.
    ///
    /// # Errors
    /// If there is none.
    #[inline]
    pub fn byte(&mut self) -> Result<u8, DumpError> {
        Ok(self.array::<1>()?[0])
    }

    /// Reads `len` bytes.
    ///
    /// # Errors
    /// If there are fewer.
    pub fn bytes(&mut self, len: u64) -> Result<Vec<u8>, DumpError> {
        /// Memory grows in steps, so that a wrong length costs little more than the data that
        /// exists.
        const STEP: usize = 1 << 20;
        /// A length is believed once this fraction has arrived, because growing holds the bytes twice.
        const PROOF_DIVISOR: usize = 16;
        let len = usize::try_from(len).map_err(|_| DumpError::Truncated)?;
        let mut bytes = vec![0; len.min(STEP)];
        self.inner.read_exact(&mut bytes)?;
        while bytes.len() < len {
            let have = bytes.len();
            if have >= len / PROOF_DIVISOR {
                bytes.reserve_exact(len - have);
            }
            let more = have.max(STEP).min(len - have);
            bytes.resize(have + more, 0);
            self.inner.read_exact(&mut bytes[have..])?;
        }
        Ok(bytes)
    }

    fn length_or_encoding(&mut self) -> Result<Length, DumpError> {
        let first = self.byte()?;
        Ok(match first >> 6 {
            0 => Length::Of(u64::from(first)),
            1 => Length::Of(u64::from(first & 0x3f) << 8 | u64::from(self.byte()?)),
            2 if first == 0x80 => Length::Of(u64::from(u32::from_be_bytes(self.array()?))),
            2 if first == 0x81 => Length::Of(u64::from_be_bytes(self.array()?)),
            2 => return Err(DumpError::Damaged("an unknown form of length")),
            _ => Length::Encoded(first & 0x3f),
        })
    }

    /// Reads a length.
    ///
    /// # Errors
    /// If there is none.
    pub fn length(&mut self) -> Result<u64, DumpError> {
        match self.length_or_encoding()? {
            Length::Of(len) => Ok(len),
            Length::Encoded(_) => Err(DumpError::Damaged("a string where a length should be")),
        }
    }

    /// Reads a string in any encoding.
    ///
    /// # Errors
    /// If it is truncated or damaged.
    pub fn string(&mut self) -> Result<Vec<u8>, DumpError> {
        let length = self.length_or_encoding()?;
        self.string_of(length)
    }

    /// Reads a string in any encoding into `room`. A short one needs no allocation.
    #[inline]
    pub(super) fn string_in<'r>(&mut self, room: &'r mut Vec<u8>) -> Result<&'r [u8], DumpError> {
        const SHORT_LEN_MAX: u64 = 4096;
        match self.length_or_encoding()? {
            Length::Of(len) if len <= SHORT_LEN_MAX => {
                room.resize(len as usize, 0);
                self.inner.read_exact(room)?;
            }
            Length::Encoded(width @ ..=ENCODED_INT32) => {
                room.clear();
                room.extend_from_slice(itoa::Buffer::new().format(self.integer(width)?).as_bytes());
            }
            length => *room = self.string_of(length)?,
        }
        Ok(room)
    }

    /// Reads a string that may be as large as the value that will be decoded from it.
    pub(super) fn spool(&mut self) -> Result<Spool, DumpError> {
        /// The allocator keeps blocks of this size among the small ones, so that elements can reuse their memory.
        const PIECE_LEN: u64 = 4 << 10;
        let mut spool = Spool::default();
        match self.length_or_encoding()? {
            Length::Of(len) => {
                for at in (0..len).step_by(PIECE_LEN as usize) {
                    spool.push(self.bytes(PIECE_LEN.min(len - at))?);
                }
            }
            encoded @ Length::Encoded(_) => spool.push(self.string_of(encoded)?),
        }
        Ok(spool)
    }

    #[inline]
    fn integer(&mut self, width: u8) -> Result<i32, DumpError> {
        Ok(match width {
            ENCODED_INT8 => i8::from_le_bytes(self.array()?).into(),
            ENCODED_INT16 => i16::from_le_bytes(self.array()?).into(),
            _ => i32::from_le_bytes(self.array()?),
        })
    }

    #[inline]
    fn string_of(&mut self, length: Length) -> Result<Vec<u8>, DumpError> {
        match length {
            Length::Of(len) => self.bytes(len),
            Length::Encoded(width @ ..=ENCODED_INT32) => {
                Ok(itoa::Buffer::new().format(self.integer(width)?).into())
            }
            Length::Encoded(ENCODED_LZF) => {
                let (packed, len) = (self.length()?, self.length()?);
                let packed = self.bytes(packed)?;
                usize::try_from(len)
                    .ok()
                    .and_then(|len| lzf::decompress(&packed, len))
                    .ok_or(DumpError::Damaged("a compressed string does not unpack"))
            }
            Length::Encoded(_) => Err(DumpError::Damaged("an unknown encoding of a string")),
        }
    }

    /// Reads a score of eight bytes.
    ///
    /// # Errors
    /// If it is NaN or truncated.
    pub fn score(&mut self) -> Result<f64, DumpError> {
        number(f64::from_le_bytes(self.array()?))
    }

    /// Reads a score of old files: a length byte and text.
    ///
    /// # Errors
    /// If it is not a number.
    pub fn old_score(&mut self) -> Result<f64, DumpError> {
        match self.byte()? {
            255 => Ok(f64::NEG_INFINITY),
            254 => Ok(f64::INFINITY),
            253 => number(f64::NAN),
            len => score_of_text(&self.bytes(len.into())?),
        }
    }
}

impl<R: BufRead> Source<R> {
    /// Whether everything has been read.
    pub(super) fn is_at_end(&mut self) -> bool {
        self.inner.fill_buf().is_ok_and(<[u8]>::is_empty)
    }
}

fn number(score: f64) -> Result<f64, DumpError> {
    if score.is_nan() { Err(DumpError::Damaged("a score is not a number")) } else { Ok(score) }
}

/// Parses the text of a score.
pub(super) fn score_of_text(text: &[u8]) -> Result<f64, DumpError> {
    let score = short_decimal(text).or_else(|| std::str::from_utf8(text).ok()?.trim().parse().ok());
    number(score.unwrap_or(f64::NAN))
}

/// Maximum number of elements for which memory is reserved before they are read.
const CAPACITY_MAX: usize = 1 << 16;

/// For how many of `count` elements memory is reserved before they are read.
pub(super) fn capacity(count: u64) -> usize {
    usize::try_from(count).unwrap_or(usize::MAX).min(CAPACITY_MAX)
}
