//! The signs that a client has left, as its connection meets them.

use std::io;

use crate::net::stream::Peer;

/// What reads and writes have shown of a client. The kernel may know more.
#[derive(Debug, Default)]
pub(super) struct Departure {
    has_input_ended: bool,
    reader: Reader,
    was_aborted: bool,
    was_broken: bool,
}

/// Whether a client takes its replies.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
enum Reader {
    #[default]
    Presumed,
    /// It has taken bytes after closing its sending side, without a reset.
    Proven,
    Gone,
}

impl Departure {
    pub(super) fn end_input(&mut self) {
        self.has_input_ended = true;
    }

    /// Notes that no reply can reach the client. What it has sent before can still be read.
    pub(super) fn end_output(&mut self) {
        self.reader = Reader::Gone;
    }

    /// Notes an error of the socket. The kernel tells the cause only once.
    pub(super) fn note_error(&mut self, error: &io::Error) {
        self.was_aborted |= error.kind() == io::ErrorKind::ConnectionAborted;
        // That is the error of a reset which follows the client's close.
        self.was_broken |= error.kind() != io::ErrorKind::BrokenPipe;
    }

    /// Whether the connection has ended without an orderly close, as when a firewall drops it.
    pub(super) fn was_broken(&self) -> bool {
        self.was_broken
    }

    /// Whether this node's own machine has ended the connection, and not the client.
    pub(super) fn was_aborted(&self) -> bool {
        self.was_aborted
    }

    /// Notes that the client has taken bytes without a reset, after it has closed its sending side.
    pub(super) fn prove_reader(&mut self) {
        self.reader = Reader::Proven;
    }

    pub(super) fn is_proven_reader(&self) -> bool {
        self.reader == Reader::Proven
    }

    /// Whether all that the client has sent is read.
    #[inline]
    pub(super) fn has_input_ended(&self) -> bool {
        self.has_input_ended
    }

    #[inline]
    pub(super) fn has_output_ended(&self) -> bool {
        self.reader == Reader::Gone
    }

    #[inline]
    pub(super) fn peer(&self) -> Peer {
        match self.reader {
            Reader::Gone => Peer::Gone,
            _ if self.has_input_ended => Peer::Ended,
            _ => Peer::Present,
        }
    }
}
