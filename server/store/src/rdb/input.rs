//! The bytes of an RDB file, with their offset and checksum.

use std::io::{self, Read};

use holdfast_engine::dump::crc64;

/// Buffers the input, counts its bytes and computes their checksum.
pub(super) struct Input<R> {
    inner: R,
    buffer: Box<[u8]>,
    from: usize,
    to: usize,
    /// Number of bytes before the buffer.
    before: u64,
    /// The checksum of everything before the buffer.
    crc: u64,
}

impl<R: Read> Input<R> {
    pub(super) fn new(inner: R) -> Self {
        const LEN: usize = 256 * 1024;
        let buffer = vec![0; LEN].into_boxed_slice();
        Self { inner, buffer, from: 0, to: 0, before: 0, crc: 0 }
    }

    pub(super) fn offset(&self) -> u64 {
        self.before + self.from as u64
    }

    /// The checksum of the bytes read so far.
    pub(super) fn checksum(&self) -> u64 {
        crc64(self.crc, &self.buffer[..self.from])
    }
}

impl<R: Read> Read for Input<R> {
    #[inline]
    fn read(&mut self, out: &mut [u8]) -> io::Result<usize> {
        if self.from == self.to {
            self.crc = crc64(self.crc, &self.buffer[..self.to]);
            self.before += self.to as u64;
            (self.from, self.to) = (0, 0);
            self.to = self.inner.read(&mut self.buffer)?;
        }
        let len = out.len().min(self.to - self.from);
        out[..len].copy_from_slice(&self.buffer[self.from..self.from + len]);
        self.from += len;
        Ok(len)
    }

    #[inline]
    fn read_exact(&mut self, out: &mut [u8]) -> io::Result<()> {
        let Some(bytes) = self.buffer[self.from..self.to].get(..out.len()) else {
            // `Take` has the default implementation, which calls `read` until `out` is full.
            return self.take(u64::MAX).read_exact(out);
        };
        out.copy_from_slice(bytes);
        self.from += out.len();
        Ok(())
    }
}
