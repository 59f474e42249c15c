//! Encoded bytes that must wait in memory until they are written or decoded.

use std::collections::VecDeque;
use std::io::{self, BufRead, Read};

use super::sink::{Sink, Streaming};
use crate::time::DateOffset;

/// Bytes in pieces, because one vector would need twice their size while it grows. Reading frees them.
#[derive(Debug, Default)]
pub(super) struct Spool {
    /// Invariant: none is empty.
    pieces: VecDeque<Vec<u8>>,
    /// The bytes of the first piece that have been read.
    read_len: usize,
}

impl Spool {
    /// Keeps what `write` writes, with the dates that `offset` gives.
    pub(super) fn of(offset: DateOffset, write: impl FnOnce(&mut Streaming<'_>)) -> Self {
        let mut spool = Self::default();
        Sink::plain().with_dates(offset).stream(&mut |piece| spool.push(piece.to_vec()), write);
        spool
    }

    pub(super) fn push(&mut self, piece: Vec<u8>) {
        if !piece.is_empty() {
            self.pieces.push_back(piece);
        }
    }

    pub(super) fn write(&self, out: &mut Streaming<'_>) {
        self.pieces.iter().for_each(|piece| out.raw(piece));
    }
}

impl Read for Spool {
    fn read(&mut self, out: &mut [u8]) -> io::Result<usize> {
        let len = self.fill_buf()?.read(out)?;
        self.consume(len);
        Ok(len)
    }
}

impl BufRead for Spool {
    fn fill_buf(&mut self) -> io::Result<&[u8]> {
        Ok(self.pieces.front().map_or(&[], |piece| &piece[self.read_len..]))
    }

    fn consume(&mut self, len: usize) {
        self.read_len += len;
        if self.pieces.front().is_some_and(|piece| piece.len() == self.read_len) {
            self.pieces.pop_front();
            self.read_len = 0;
        }
    }
}
