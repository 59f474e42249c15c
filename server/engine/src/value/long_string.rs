//! The bytes of a string that is too long for its record.

use std::ops::Deref;

use holdfast_alloc::defrag::{Defrag, Mover};

/// The end of a buffer. That may be the one in which a command has arrived, so that the bytes need not move.
#[derive(Debug, Clone, Default)]
pub struct LongString {
    buffer: Vec<u8>,
    start: usize,
}

impl LongString {
    /// The bytes of `buffer` from `start` on.
    #[must_use]
    pub fn end_of(buffer: Vec<u8>, start: usize) -> Self {
        Self { buffer, start }
    }

    /// The bytes, for any change. The first call may move them.
    pub fn edit(&mut self) -> &mut Vec<u8> {
        self.buffer.drain(..std::mem::take(&mut self.start));
        &mut self.buffer
    }

    /// Bytes of the allocation.
    #[must_use]
    pub fn capacity(&self) -> usize {
        self.buffer.capacity()
    }
}

impl Deref for LongString {
    type Target = [u8];

    #[inline]
    fn deref(&self) -> &[u8] {
        &self.buffer[self.start..]
    }
}

impl PartialEq for LongString {
    fn eq(&self, other: &Self) -> bool {
        **self == **other
    }
}

impl From<Vec<u8>> for LongString {
    fn from(buffer: Vec<u8>) -> Self {
        Self::end_of(buffer, 0)
    }
}

impl From<LongString> for Vec<u8> {
    fn from(mut string: LongString) -> Self {
        std::mem::take(string.edit())
    }
}

impl Defrag for LongString {
    fn defrag(&mut self, mover: &mut Mover) {
        self.buffer.defrag(mover);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_bytes_before_its_start_are_never_seen() {
        let mut string = LongString::end_of(b"SET k value".to_vec(), 6);
        assert_eq!(string, b"value".to_vec().into());
        assert_eq!(Vec::from(string.clone()), b"value");
        string.edit().push(b's');
        string.edit().push(b'!');
        assert_eq!(*string, *b"values!");
    }
}
