//! One entry of a listpack: its head, its body, and the integer or string they encode.

use crate::reply::{BulkList, Reply};
use crate::value::{copy, equal, integer_text};

/// Heads up to this are strings of that many bytes.
const SHORT_MAX: u8 = 191;
/// Heads from here to [`SMALL_LAST`] are the integers 0 to 48, which have no body.
const SMALL_FIRST: u8 = SHORT_MAX + 1;
const SMALL_LAST: u8 = 240;
/// Integers of 1, 2, 3, 4, 6 and 8 bytes, little-endian.
const INT_FIRST: u8 = 241;
const INT_LENS: [u8; 6] = [1, 2, 3, 4, 6, 8];
/// Heads from here to [`LONG`] are longer strings, such as jobs. The head has the high bits of what their length exceeds
/// [`SHORT_MAX`] by, and a byte before and after them the low bits. With a wider frame, a full node of a list would be longer
/// than in Redis, and so need the allocator's next size.
const MEDIUM_FIRST: u8 = 247;
const MEDIUM_MIN: usize = SHORT_MAX as usize + 1;
const MEDIUM_MAX: usize = MEDIUM_MIN + 256 * (LONG - MEDIUM_FIRST) as usize - 1;
const MEDIUM_FRAME: usize = 2;
/// A string with its length as `u32 LE` before and after it.
const LONG: u8 = 255;
const LONG_FRAME: usize = 8;

/// Body length by head, below [`MEDIUM_FIRST`].
const BODY_LEN: [u8; 256] = {
    let mut table = [0; 256];
    let mut head = 0;
    while head <= SHORT_MAX as usize {
        table[head] = head as u8;
        head += 1;
    }
    let mut width = 0;
    while width < INT_LENS.len() {
        table[INT_FIRST as usize + width] = INT_LENS[width];
        width += 1;
    }
    table
};

/// One entry, as it is stored.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum Entry<'a> {
    /// Bytes that are not a canonical integer.
    Bytes(&'a [u8]),
    /// The decimal text of this number.
    Integer(i64),
}

impl<'a> Entry<'a> {
    /// The entry's bytes; the text of an integer is written to `room`.
    #[inline]
    pub fn text<'b>(self, room: &'b mut itoa::Buffer) -> &'b [u8]
    where
        'a: 'b,
    {
        match self {
            Self::Bytes(bytes) => bytes,
            Self::Integer(number) => room.format(number).as_bytes(),
        }
    }

    /// The same text in the one form that a listpack gives it. A large collection lends integers as bytes.
    #[inline]
    #[must_use]
    pub fn canonical(self) -> Self {
        match self {
            Self::Bytes(bytes) => integer_text(bytes).map_or(self, Self::Integer),
            Self::Integer(_) => self,
        }
    }

    /// The order of the texts.
    #[inline]
    #[must_use]
    pub fn cmp_text(self, other: Self) -> std::cmp::Ordering {
        self.text(&mut itoa::Buffer::new()).cmp(other.text(&mut itoa::Buffer::new()))
    }

    /// A copy of the entry's bytes.
    #[must_use]
    pub fn to_vec(self) -> Vec<u8> {
        self.text(&mut itoa::Buffer::new()).to_vec()
    }

    /// Length of the entry's bytes.
    #[inline]
    #[must_use]
    pub fn text_len(self) -> usize {
        match self {
            Self::Bytes(bytes) => bytes.len(),
            Self::Integer(number) => {
                let log = number.unsigned_abs().checked_ilog10().unwrap_or(0);
                1 + log as usize + usize::from(number < 0)
            }
        }
    }

    /// The bulk reply of this entry.
    #[inline]
    #[must_use]
    pub fn reply(self) -> Reply {
        Reply::bulk(self.text(&mut itoa::Buffer::new()))
    }

    /// Appends the entry to a long reply.
    #[inline]
    pub fn push_to(self, list: &mut BulkList) {
        match self {
            Self::Bytes(bytes) => list.push(bytes),
            Self::Integer(number) => list.push_integer(number),
        }
    }

    /// The number, if the entry is one in canonical decimal.
    #[inline]
    #[must_use]
    pub fn integer(self) -> Option<i64> {
        match self {
            Self::Bytes(_) => None,
            Self::Integer(number) => Some(number),
        }
    }

    /// Bytes of this entry in Redis's listpack. Redis chooses encodings by this size.
    #[inline]
    #[must_use]
    pub fn redis_len(self) -> usize {
        match self {
            Self::Bytes(bytes) => redis_len_of_bytes(bytes.len()),
            Self::Integer(number) => match number {
                0..=127 => 2,
                -4096..=4095 => 3,
                -32_768..=32_767 => 4,
                -8_388_608..=8_388_607 => 5,
                -2_147_483_648..=2_147_483_647 => 6,
                _ => 10,
            },
        }
    }
}

/// Bytes of a string of `len` bytes in Redis's listpack: head, content, back length.
#[inline]
fn redis_len_of_bytes(len: usize) -> usize {
    let headed = len
        + match len {
            0..=63 => 1,
            64..=4095 => 2,
            _ => 5,
        };
    headed
        + match headed {
            0..=127 => 1,
            128..=16_383 => 2,
            16_384..=2_097_151 => 3,
            2_097_152..=268_435_455 => 4,
            _ => 5,
        }
}

/// A byte string in its stored form, encoded once for a search or an insertion.
#[derive(Debug, Clone, Copy, Hash)]
pub struct Packed<'a> {
    pub(super) head: u8,
    number: [u8; 8],
    text: &'a [u8],
}

impl<'a> Packed<'a> {
    /// Encodes `bytes`.
    #[inline(always)]
    #[must_use]
    pub fn new(bytes: &'a [u8]) -> Self {
        match integer_text(bytes) {
            Some(number) => Self::integer(number),
            None => Self {
                head: match bytes.len() {
                    len @ ..MEDIUM_MIN => len as u8,
                    len @ MEDIUM_MIN..=MEDIUM_MAX => MEDIUM_FIRST + ((len - MEDIUM_MIN) >> 8) as u8,
                    _ => LONG,
                },
                number: [0; 8],
                text: bytes,
            },
        }
    }

    /// Encodes the decimal text of `number`.
    #[inline]
    #[must_use]
    pub fn integer(number: i64) -> Self {
        /// Number of integers that need no body.
        const SMALL_COUNT: i64 = (SMALL_LAST - SMALL_FIRST) as i64 + 1;
        let head = if (0..SMALL_COUNT).contains(&number) {
            SMALL_FIRST + number as u8
        } else {
            // Bits of the two's complement, sign included.
            let bits = 65 - (if number < 0 { !number } else { number }).leading_zeros();
            INT_FIRST
                + match bits {
                    ..=8 => 0,
                    9..=16 => 1,
                    17..=24 => 2,
                    25..=32 => 3,
                    33..=48 => 4,
                    _ => 5,
                }
        };
        Self { head, number: number.to_le_bytes(), text: &[] }
    }

    /// The entry that this encodes.
    #[inline]
    #[must_use]
    pub fn entry(self) -> Entry<'a> {
        if self.head <= SHORT_MAX || self.head >= MEDIUM_FIRST {
            Entry::Bytes(self.text)
        } else {
            Entry::Integer(i64::from_le_bytes(self.number))
        }
    }

    /// Bytes in a listpack, head included.
    #[inline]
    #[must_use]
    pub fn packed_len(&self) -> usize {
        1 + self.body_len()
    }

    #[inline]
    pub(super) fn body_len(&self) -> usize {
        match self.head {
            ..MEDIUM_FIRST => usize::from(BODY_LEN[usize::from(self.head)]),
            MEDIUM_FIRST..LONG => MEDIUM_FRAME + self.text.len(),
            LONG => LONG_FRAME + self.text.len(),
        }
    }

    #[inline(always)]
    pub(super) fn write(&self, body: &mut [u8]) {
        if self.head <= SHORT_MAX {
            copy(body, self.text);
        } else if self.head < MEDIUM_FIRST {
            copy(body, &self.number[..body.len()]);
        } else if self.head < LONG {
            let (low, last) = ((self.text.len() - MEDIUM_MIN) as u8, body.len() - 1);
            (body[0], body[last]) = (low, low);
            body[1..last].copy_from_slice(self.text);
        } else {
            let len = (self.text.len() as u32).to_le_bytes();
            let (text, behind) = body[4..].split_at_mut(self.text.len());
            text.copy_from_slice(self.text);
            behind.copy_from_slice(&len);
            body[..4].copy_from_slice(&len);
        }
    }

    /// The last bytes of the body, as the highest of a little-endian word, and the mask of those.
    #[inline(always)]
    pub(super) fn ending(&self) -> (u64, u64) {
        let len = usize::from(BODY_LEN[usize::from(self.head)]).min(8) as u32;
        let mask = !u64::MAX.unbounded_shr(8 * len);
        let text = self.text;
        let word = if self.head >= MEDIUM_FIRST {
            return (0, 0);
        } else if self.head > SHORT_MAX {
            u64::from_le_bytes(self.number).unbounded_shl(64 - 8 * len)
        } else if let Some(last) = text.last_chunk() {
            u64::from_le_bytes(*last)
        } else if let (Some(first), Some(last)) = (text.first_chunk(), text.last_chunk()) {
            u64::from(u32::from_le_bytes(*first)) << (64 - 8 * len)
                | u64::from(u32::from_le_bytes(*last)) << 32
        } else {
            text.iter().fold(0, |word, byte| word >> 8 | u64::from(*byte) << 56)
        };
        (word, mask)
    }

    #[inline]
    pub(super) fn is_body(&self, body: &[u8]) -> bool {
        if self.head <= SHORT_MAX {
            // Long strings that end alike mostly begin differently.
            body.first_chunk::<8>() == self.text.first_chunk() && equal(body, self.text)
        } else if self.head >= MEDIUM_FIRST {
            unframed(self.head, body) == self.text
        } else {
            equal(body, &self.number[..body.len()])
        }
    }
}

impl<'a> From<Entry<'a>> for Packed<'a> {
    #[inline(always)]
    fn from(entry: Entry<'a>) -> Self {
        match entry {
            Entry::Bytes(bytes) => Self::new(bytes),
            Entry::Integer(number) => Self::integer(number),
        }
    }
}

#[inline(always)]
pub(super) fn decode(head: u8, body: &[u8]) -> Entry<'_> {
    match head {
        ..=SHORT_MAX => Entry::Bytes(body),
        SMALL_FIRST..=SMALL_LAST => Entry::Integer(i64::from(head - SMALL_FIRST)),
        INT_FIRST..MEDIUM_FIRST => Entry::Integer(signed(body)),
        MEDIUM_FIRST.. => Entry::Bytes(unframed(head, body)),
    }
}

/// The string in a body that has its length at both ends.
#[inline]
fn unframed(head: u8, body: &[u8]) -> &[u8] {
    let half = if head == LONG { LONG_FRAME / 2 } else { MEDIUM_FRAME / 2 };
    &body[half..body.len() - half]
}

#[inline]
fn medium_body_len(head: u8, low: u8) -> usize {
    MEDIUM_FRAME + MEDIUM_MIN + (usize::from(head - MEDIUM_FIRST) << 8 | usize::from(low))
}

/// The number of 1 to 8 little-endian bytes in two's complement.
#[inline]
#[must_use]
pub(crate) fn signed(bytes: &[u8]) -> i64 {
    // Two reads that may overlap. A copy of a variable length would be a call.
    let shift = 8 * bytes.len() as u32;
    if let (Some(low), Some(high)) = (bytes.first_chunk(), bytes.last_chunk()) {
        i64::from(u32::from_le_bytes(*low)) | i64::from(i32::from_le_bytes(*high)) << (shift - 32)
    } else if let (Some(low), Some(high)) = (bytes.first_chunk(), bytes.last()) {
        i64::from(u16::from_le_bytes(*low)) | i64::from(high.cast_signed()) << (shift - 8)
    } else {
        i64::from(bytes[0].cast_signed())
    }
}

#[inline]
pub(super) fn u32_at(bytes: &[u8], at: usize) -> usize {
    let mut word = [0; 4];
    word.copy_from_slice(&bytes[at..at + 4]);
    u32::from_le_bytes(word) as usize
}

/// Length of the body of `head` that begins at `at` in `bodies`.
#[inline]
pub(super) fn len_at(bodies: &[u8], head: u8, at: usize) -> usize {
    match head {
        ..MEDIUM_FIRST => usize::from(BODY_LEN[usize::from(head)]),
        MEDIUM_FIRST..LONG => medium_body_len(head, bodies[at]),
        LONG => LONG_FRAME + u32_at(bodies, at),
    }
}

/// Length of the body of `head` that ends at `end` in `bodies`.
#[inline]
pub(super) fn len_before(bodies: &[u8], head: u8, end: usize) -> usize {
    match head {
        ..MEDIUM_FIRST => usize::from(BODY_LEN[usize::from(head)]),
        MEDIUM_FIRST..LONG => medium_body_len(head, bodies[end - 1]),
        LONG => LONG_FRAME + u32_at(bodies, end - 4),
    }
}
