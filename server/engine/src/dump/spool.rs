//! Encoded bytes that must wait in memory until they are written or decoded.

use std::collections::VecDeque;

use super::sink::{Sink, Streaming};

/// Bytes in pieces, because one vector would need twice their size while it grows.
#[derive(Debug, Default)]
pub(super) struct Spool {
    pieces: VecDeque<Vec<u8>>,
}

impl Spool {
    /// Keeps what `write` writes.
    pub(super) fn of(write: impl FnOnce(&mut Streaming<'_>)) -> Self {
        let mut spool = Self::default();
        Sink::plain().stream(&mut |piece| spool.pieces.push_back(piece.to_vec()), write);
        spool
    }

    pub(super) fn write(&self, out: &mut Streaming<'_>) {
        self.pieces.iter().for_each(|piece| out.raw(piece));
    }
}
