//! The resumable request parser, for multibulk and inline requests.
//!
//! One call finds all complete commands of a buffer. After partial input the parser continues where
//! it stopped, so that no byte is examined more than twice, however small the reads are. It holds
//! only positions, relative to the first byte not yet consumed, and must never copy or own the
//! connection's bytes. It fills a `batch`.

use super::batch::{Batch, Span};
use super::inline;
use super::limits::{LINE_LEN_MAX, Limits, ProtocolError};

/// Result of one call.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[must_use]
pub struct Parsed {
    /// Length in bytes of the complete commands. The caller removes them from the front of its
    /// buffer before it parses again, but only after running the commands, whose arguments lie in
    /// them.
    pub consumed: usize,
    /// What follows them.
    pub status: Status,
}

/// What follows the complete commands of a buffer.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Status {
    /// Nothing, or, after [`RequestParser::parse_one`], commands for the next call.
    Ready,
    /// The beginning of an incomplete command.
    Partial {
        /// Minimum number of bytes that must arrive before another call can make progress. It is
        /// exact inside an argument of known length, so that the caller can reserve once and read
        /// directly into place.
        missing: usize,
    },
    /// Invalid bytes. The caller runs the batch, sends the error and closes the connection.
    Failed(ProtocolError),
}

/// Maximum number of commands that a call returns.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Take {
    One,
    All,
}

/// Why a command is not complete.
enum Stop {
    Partial { missing: usize },
    Failed(ProtocolError),
}

/// The first byte of a TLS connection. Without this check the client might wait for ever, because
/// what it sends need not contain a line end.
const TLS_HANDSHAKE: u8 = 0x16;
/// The length line of the bulk string has not been read yet.
const LEN_UNKNOWN: usize = usize::MAX;

/// The greatest number that [`small_number`] reads.
const SMALL_MAX: usize = 999;

/// One connection's parser.
#[derive(Debug, Default)]
pub struct RequestParser {
    limits: Limits,
    /// Offset at which to continue.
    at: usize,
    /// Number of arguments still missing from the current command; 0 between commands.
    args_left: usize,
    /// Length of the current argument, or [`LEN_UNKNOWN`].
    bulk_len: usize,
    /// Number of bytes from `at` on that were searched and contain no line end.
    searched: usize,
    /// Arguments of the current command, relative to its first byte.
    pending: Vec<Span>,
    failed: Option<ProtocolError>,
}

impl RequestParser {
    /// A parser at the start of a connection.
    #[must_use]
    pub fn new(limits: Limits) -> Self {
        Self { limits, bulk_len: LEN_UNKNOWN, ..Self::default() }
    }

    /// The current limits.
    #[must_use]
    pub fn limits(&self) -> Limits {
        self.limits
    }

    /// Sets the limits for all further parsing.
    pub fn set_limits(&mut self, limits: Limits) {
        self.limits = limits;
    }

    /// Whether part of a command has been read.
    #[must_use]
    pub fn is_mid_command(&self) -> bool {
        self.args_left > 0 || self.searched > 0
    }

    /// Finds every complete command of `buf` and puts them into `batch`, which is cleared first.
    ///
    /// `buf` begins with the first byte that earlier calls did not consume.
    pub fn parse(&mut self, buf: &[u8], batch: &mut Batch) -> Parsed {
        self.run(buf, batch, Take::All)
    }

    /// Finds at most one command.
    ///
    /// It is for clients that have not authenticated yet: an AUTH before larger commands in the
    /// same buffer must raise the limits before those commands are checked. Between calls the
    /// caller runs the command, sets the limits and removes the consumed bytes.
    pub fn parse_one(&mut self, buf: &[u8], batch: &mut Batch) -> Parsed {
        self.run(buf, batch, Take::One)
    }

    fn run(&mut self, buf: &[u8], batch: &mut Batch, take: Take) -> Parsed {
        batch.clear();
        if let Some(error) = self.failed {
            return Parsed { consumed: 0, status: Status::Failed(error) };
        }
        // The batch continues with the arguments found so far. Swapping the vectors costs nothing.
        std::mem::swap(&mut batch.spans, &mut self.pending);
        let mut start = 0;
        let allows_small =
            self.limits.args_allowed().min(self.limits.bulk_len_allowed()) >= SMALL_MAX;
        let status = loop {
            if allows_small && take == Take::All && !self.is_mid_command() {
                self.at = buf.len() - small_commands(buf, &buf[self.at..], batch).len();
                start = self.at;
            }
            let read = if self.args_left > 0 {
                self.arguments(buf, batch)
            } else {
                if self.searched == 0 && buf.len() == self.at {
                    break Status::Ready;
                }
                self.first_line(buf, batch)
            };
            match read {
                Ok(()) => {
                    start = self.at;
                    if take == Take::One && !batch.is_empty() {
                        break Status::Ready;
                    }
                }
                Err(Stop::Partial { missing }) => {
                    self.set_aside(batch, start);
                    break Status::Partial { missing };
                }
                Err(Stop::Failed(error)) => {
                    self.failed = Some(error);
                    batch.spans.truncate(batch.spans_complete());
                    break Status::Failed(error);
                }
            }
        };
        self.at -= start;
        Parsed { consumed: start, status }
    }

    /// Moves the arguments of the incomplete command from the batch to the parser.
    fn set_aside(&mut self, batch: &mut Batch, start: usize) {
        let complete = batch.spans_complete();
        if batch.is_empty() && start == 0 {
            // The command was already incomplete before this call and may be long: move it by
            // swapping.
            std::mem::swap(&mut batch.spans, &mut self.pending);
        } else {
            self.pending.extend(batch.spans.drain(complete..).map(|span| span.moved_back(start)));
        }
    }

    /// Reads the first line of a command and, if it is a count, the arguments.
    fn first_line(&mut self, buf: &[u8], batch: &mut Batch) -> Result<(), Stop> {
        if buf[self.at] != b'*' {
            return self.inline(buf, batch);
        }
        let (count, next) = match small_number(b'*', &buf[self.at..]) {
            Some((count, after)) => (count, buf.len() - after.len()),
            None => {
                let (line, next) = self.line(buf, b'\r', ProtocolError::TooBigCountLine)?;
                match holdfast_engine::value::number::parse_i64(&line[1..]) {
                    None => return Err(Stop::Failed(ProtocolError::InvalidMultibulkLength)),
                    // Redis skips a command without arguments, and treats a negative count like 0.
                    Some(count) => (usize::try_from(count).unwrap_or(0), next),
                }
            }
        };
        if count > self.limits.args_allowed() {
            return Err(Stop::Failed(self.limits.args_error(count)));
        }
        self.at = next;
        self.searched = 0;
        if count == 0 {
            return Ok(());
        }
        self.args_left = count;
        self.bulk_len = LEN_UNKNOWN;
        self.arguments(buf, batch)
    }

    /// Reads arguments until the command is complete.
    fn arguments(&mut self, buf: &[u8], batch: &mut Batch) -> Result<(), Stop> {
        let bulk_len_allowed = self.limits.bulk_len_allowed();
        // The state is in local variables during this hot loop over complete arguments.
        let (mut at, mut left) = (self.at, self.args_left);
        let mut known_len = self.bulk_len;
        self.bulk_len = LEN_UNKNOWN;
        while left > 0 {
            let len = if known_len == LEN_UNKNOWN {
                match small_number(b'$', &buf[at..]) {
                    Some((len, after)) if len <= bulk_len_allowed => {
                        at = buf.len() - after.len();
                        len
                    }
                    _ => {
                        (self.at, self.args_left) = (at, left);
                        let len = self.bulk_line(buf)?;
                        at = self.at;
                        len
                    }
                }
            } else {
                std::mem::replace(&mut known_len, LEN_UNKNOWN)
            };
            // An argument is followed by two bytes of line end, which Redis does not check either.
            let next = at + len + 2;
            if next > buf.len() {
                (self.at, self.args_left) = (at, left);
                (self.bulk_len, self.searched) = (len, 0);
                return Err(Stop::Partial { missing: next - buf.len() });
            }
            batch.spans.push(Span::new(at, len));
            at = next;
            left -= 1;
            // `searched` belonged to the length line, which has been read.
            self.searched = 0;
        }
        (self.at, self.args_left) = (at, 0);
        batch.end_command();
        Ok(())
    }

    /// Reads a `$` line that `small_number` does not handle.
    fn bulk_line(&mut self, buf: &[u8]) -> Result<usize, Stop> {
        let (line, next) = self.line(buf, b'\r', ProtocolError::TooBigBulkLine)?;
        let first = line.first().copied().unwrap_or(b'\r');
        if first != b'$' {
            return Err(Stop::Failed(ProtocolError::ExpectedBulk(first)));
        }
        let len = holdfast_engine::value::number::parse_i64(&line[1..])
            .and_then(|len| usize::try_from(len).ok())
            .ok_or(Stop::Failed(ProtocolError::InvalidBulkLength))?;
        if len > self.limits.bulk_len_allowed() {
            return Err(Stop::Failed(self.limits.bulk_error(len)));
        }
        self.at = next;
        self.searched = 0;
        Ok(len)
    }

    fn inline(&mut self, buf: &[u8], batch: &mut Batch) -> Result<(), Stop> {
        if buf[self.at] == TLS_HANDSHAKE {
            return Err(Stop::Failed(ProtocolError::Tls));
        }
        let (line, next) = self.line(buf, b'\n', ProtocolError::TooBigInline)?;
        let line = line.strip_suffix(b"\r").unwrap_or(line);
        inline::split(line, self.at, batch).map_err(Stop::Failed)?;
        self.at = next;
        self.searched = 0;
        Ok(())
    }

    /// The line at `at` up to its `end`, and the offset of the next line. A line that ends in `\r`
    /// is complete once one more byte is there, whichever it is, as in Redis.
    fn line<'a>(
        &mut self,
        buf: &'a [u8],
        end: u8,
        too_big: ProtocolError,
    ) -> Result<(&'a [u8], usize), Stop> {
        let rest = &buf[self.at..];
        // Invariant: the maximum length of a line does not depend on how the bytes were split into
        // reads.
        let window = &rest[..rest.len().min(LINE_LEN_MAX + 1)];
        match memchr::memchr(end, &window[self.searched..]) {
            Some(found) => {
                let len = self.searched + found;
                let next = len + if end == b'\r' { 2 } else { 1 };
                if next > rest.len() {
                    self.searched = len;
                    return Err(Stop::Partial { missing: 1 });
                }
                Ok((&rest[..len], self.at + next))
            }
            None if window.len() > LINE_LEN_MAX => Err(Stop::Failed(too_big)),
            None => {
                self.searched = window.len();
                Err(Stop::Partial { missing: 1 })
            }
        }
    }
}

/// Reads the complete commands at the start of `rest` whose numbers are all small, as nearly all
/// are. This is faster because it keeps no state to continue from. Returns what follows them.
#[inline(never)]
fn small_commands<'a>(buf: &[u8], mut rest: &'a [u8], batch: &mut Batch) -> &'a [u8] {
    while let Some((count @ 1.., mut after)) = small_number(b'*', rest) {
        for _ in 0..count {
            if let Some((len, bulk)) = small_number(b'$', after)
                && let Some(next) = bulk.get(len + 2..)
            {
                batch.spans.push(Span::new(bulk.as_ptr().addr() - buf.as_ptr().addr(), len));
                after = next;
            } else {
                batch.spans.truncate(batch.spans_complete());
                return rest;
            }
        }
        batch.end_command();
        rest = after;
    }
    rest
}

/// Reads a line of `marker` and a number up to [`SMALL_MAX`]. Returns the number and what follows
/// the line. Everything else, valid or not, is left to the slow path.
#[inline(always)]
fn small_number(marker: u8, rest: &[u8]) -> Option<(usize, &[u8])> {
    let digit = |byte: &u8| usize::from(byte.wrapping_sub(b'0'));
    let ([first, a, b, c], after) = rest.split_first_chunk()?;
    if *first != marker || digit(a) > 9 {
        return None;
    }
    if *b == b'\r' {
        return Some((digit(a), after));
    }
    if digit(a) == 0 || digit(b) > 9 {
        return None;
    }
    let two = digit(a) * 10 + digit(b);
    match (c, after) {
        (b'\r', [_, after @ ..]) => Some((two, after)),
        (b'0'..=b'9', [b'\r', _, after @ ..]) => Some((two * 10 + digit(c), after)),
        _ => None,
    }
}

#[cfg(test)]
mod tests;
