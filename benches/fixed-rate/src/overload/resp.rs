//! The little of RESP2 that the generator needs: prepared requests, and replies that are no arrays.

use std::io;

/// How many values `{n}` takes. The data stays small, so that a server's memory shows its buffers.
const KEYS: usize = 10_000;

pub(crate) fn encode(words: &[impl AsRef<str>]) -> Vec<u8> {
    let mut request = format!("*{}\r\n", words.len());
    for word in words.iter().map(AsRef::as_ref) {
        request += &format!("${}\r\n{word}\r\n", word.len());
    }
    request.into_bytes()
}

/// An endless sequence of requests. They are encoded beforehand, so that sending one only copies it.
pub(crate) struct Requests {
    encoded: Vec<Vec<u8>>,
    next: usize,
}

impl Requests {
    pub(crate) fn new(words: &[String]) -> Self {
        let numbered = |n: usize| {
            let number = n.to_string();
            encode(&words.iter().map(|word| word.replace("{n}", &number)).collect::<Vec<_>>())
        };
        Self { encoded: (0..KEYS).map(numbered).collect(), next: 0 }
    }

    pub(crate) fn append(&mut self, count: usize, output: &mut Vec<u8>) {
        for _ in 0..count {
            output.extend_from_slice(&self.encoded[self.next]);
            self.next = (self.next + 1) % KEYS;
        }
    }
}

pub(crate) enum Reply {
    Success,
    Error(String),
}

/// Finds the replies in a stream of bytes, without keeping their values.
#[derive(Default)]
pub(crate) struct Parser {
    line: Vec<u8>,
    /// The bytes of a bulk string that are still to come, with its line end.
    bulk_left: usize,
}

impl Parser {
    /// Consumes `input` up to the end of the next reply, or all of it if no reply ends there.
    pub(crate) fn next_reply(&mut self, input: &mut &[u8]) -> io::Result<Option<Reply>> {
        while !input.is_empty() {
            if self.bulk_left > 0 {
                let skipped = self.bulk_left.min(input.len());
                *input = &input[skipped..];
                self.bulk_left -= skipped;
                return Ok((self.bulk_left == 0).then_some(Reply::Success));
            }
            let end = input.iter().position(|&byte| byte == b'\n');
            let (part, rest) = input.split_at(end.map_or(input.len(), |end| end + 1));
            self.line.extend_from_slice(part);
            *input = rest;
            if end.is_some() {
                let reply = self.parse_line()?;
                self.line.clear();
                if reply.is_some() {
                    return Ok(reply);
                }
            }
        }
        Ok(None)
    }

    fn parse_line(&mut self) -> io::Result<Option<Reply>> {
        let text = String::from_utf8_lossy;
        match self.line.trim_ascii_end() {
            [b'+' | b':', ..] | b"$-1" => Ok(Some(Reply::Success)),
            [b'-', message @ ..] => Ok(Some(Reply::Error(text(message).into_owned()))),
            [b'$', len @ ..] => {
                self.bulk_left = text(len).parse::<usize>().map_err(io::Error::other)? + 2;
                Ok(None)
            }
            line => Err(io::Error::other(format!("unexpected reply: {}", text(line)))),
        }
    }
}
