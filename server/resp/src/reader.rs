//! Reads the commands of another server one by one: those that it sends to its replicas, or has
//! written to an append-only file.

use bytes::{Buf, BytesMut};

use super::batch::Batch;
use super::limits::{Limits, ProtocolError};
use super::parse::{Parsed, RequestParser, Status};

/// Finds commands in bytes that arrive in pieces.
#[derive(Debug)]
pub struct CommandReader {
    parser: RequestParser,
    batch: Batch,
}

impl CommandReader {
    /// Arguments have at most `len_max` bytes.
    #[must_use]
    pub fn new(len_max: usize) -> Self {
        let limits = Limits::with_bulk_len_max(len_max).authenticated();
        Self { parser: RequestParser::new(limits), batch: Batch::new() }
    }

    /// Calls `run` with the first command of `input`, if it is complete, and removes it. Returns
    /// the result, and how many bytes were removed. Without a result, more bytes are needed if none
    /// was removed; otherwise those were empty lines.
    ///
    /// The bytes that are left must not change before the next call.
    ///
    /// # Errors
    /// If the input cannot be a command. Nothing can be read after it.
    pub fn next<T>(
        &mut self,
        input: &mut BytesMut,
        run: impl FnOnce(&[&[u8]]) -> T,
    ) -> Result<(Option<T>, usize), ProtocolError> {
        if input.is_empty() {
            return Ok((None, 0));
        }
        let Parsed { consumed, status } = self.parser.parse_one(input, &mut self.batch);
        let found = (!self.batch.is_empty()).then(|| {
            let args: Vec<&[u8]> = self.batch.command(0, input).collect();
            run(&args)
        });
        input.advance(consumed);
        match status {
            Status::Failed(error) if found.is_none() => Err(error),
            _ => Ok((found, consumed)),
        }
    }
}
