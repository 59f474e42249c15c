//! This server as a client of another: for MIGRATE, REPLICAOF, migrations and joining.
//!
//! `redis-protocol` encodes the commands and decodes the values of RESP2. It has no limits, and would
//! follow nested arrays until the stack ends, so this module counts bytes and descends into arrays.
//! It must never trust the other server.

use std::io::{self, ErrorKind, Read, Write};
use std::net::{TcpStream, ToSocketAddrs};
use std::time::Duration;

use bytes::{Buf, BytesMut};
use redis_protocol::resp2::decode::decode_range;
use redis_protocol::resp2::encode::encode_borrowed;
use redis_protocol::resp2::types::{BorrowedFrame, RangeFrame};

/// Bytes to read at a time.
pub(crate) const READ_LEN: usize = 64 * 1024;
/// Maximum depth of nested arrays in a reply.
const DEPTH_MAX: u32 = 8;

/// The error for an unknown command repeats its arguments, which may be secret.
pub(crate) fn without_arguments(error: &str) -> &str {
    error.split(", with args").next().unwrap_or_default().trim_end_matches('.')
}

/// A reply in RESP2.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Reply {
    /// A string or a number. Nil is empty.
    Text(String),
    /// An error, without its `-`.
    Error(String),
    /// An array.
    List(Vec<Reply>),
}

impl Reply {
    /// Its text; empty for an array.
    pub(crate) fn text(&self) -> &str {
        match self {
            Self::Text(text) | Self::Error(text) => text,
            Self::List(_) => "",
        }
    }

    /// The value of this name in a map, which RESP2 sends as an array; an empty array if there is none.
    pub(crate) fn field(&self, name: &str) -> &Self {
        static MISSING: Reply = Reply::List(Vec::new());
        let (pairs, _) = self.items().as_chunks::<2>();
        pairs.iter().find(|[key, _]| key.text() == name).map_or(&MISSING, |[_, value]| value)
    }

    /// The elements of an array; none for anything else.
    pub(crate) fn items(&self) -> &[Self] {
        match self {
            Self::List(items) => items,
            Self::Text(_) | Self::Error(_) => &[],
        }
    }
}

/// Why there is no connection.
#[derive(Debug)]
pub(crate) enum ConnectError {
    /// The host has no address, or none of them answers in time.
    Unreachable(io::Error),
    /// An address has rejected the attempt.
    Refused(io::Error),
}

impl From<ConnectError> for io::Error {
    fn from(
        (ConnectError::Unreachable(error) | ConnectError::Refused(error)): ConnectError,
    ) -> Self {
        error
    }
}

/// Connects to the first address of `host` that accepts. `timeout` limits each attempt, and each
/// later read and write.
pub(crate) fn connect(host: &str, port: u16, timeout: Duration) -> Result<TcpStream, ConnectError> {
    let mut failure = ConnectError::Unreachable(io::Error::other("its name has no address"));
    for address in (host, port).to_socket_addrs().map_err(ConnectError::Unreachable)? {
        failure = match (TcpStream::connect_timeout(&address, timeout), failure) {
            (Ok(stream), _) => {
                return (stream.set_nodelay(true))
                    .and_then(|()| stream.set_read_timeout(Some(timeout)))
                    .and_then(|()| stream.set_write_timeout(Some(timeout)))
                    .map(|()| stream)
                    .map_err(ConnectError::Unreachable);
            }
            (Err(error), _) if error.kind() != ErrorKind::TimedOut => ConnectError::Refused(error),
            (Err(_), refused @ ConnectError::Refused(_)) => refused,
            (Err(error), ConnectError::Unreachable(_)) => ConnectError::Unreachable(error),
        };
    }
    Err(failure)
}

/// Appends a command as a client sends it.
pub(crate) fn put_command(out: &mut BytesMut, args: &[impl AsRef<[u8]>]) {
    /// Enough for the type, the length and the line ends of a value.
    const FRAMING_LEN_MAX: usize = 32;
    let start = out.len();
    let room: usize = args.iter().map(|arg| arg.as_ref().len() + FRAMING_LEN_MAX).sum();
    out.resize(start + room + FRAMING_LEN_MAX, 0);
    let args: Vec<_> = args.iter().map(|arg| BorrowedFrame::BulkString(arg.as_ref())).collect();
    match encode_borrowed(&mut out[start..], &BorrowedFrame::Array(&args), false) {
        Ok(len) => out.truncate(start + len),
        Err(error) => unreachable!("Invariant: a command fits the room made for it: {error}"),
    }
}

fn malformed() -> io::Error {
    io::Error::new(ErrorKind::InvalidData, "its answer is malformed: no Redis server?")
}

/// A blocking connection to another server, or the bytes that it has sent.
pub(crate) struct Client<S> {
    stream: S,
    chunk: Box<[u8]>,
    /// What was received and not yet used.
    pub(crate) input: BytesMut,
}

impl<S> Client<S> {
    pub(crate) fn new(stream: S) -> Self {
        Self { stream, chunk: vec![0; READ_LEN].into_boxed_slice(), input: BytesMut::new() }
    }

    pub(crate) fn stream(&self) -> &S {
        &self.stream
    }

    /// Takes a line from the input, without its end, if a whole one is there.
    pub(crate) fn take_line(&mut self) -> Option<String> {
        let end = self.input.iter().position(|byte| *byte == b'\n')?;
        let line = self.input.split_to(end + 1);
        let line = line.strip_suffix(b"\r\n").unwrap_or(&line[..end]);
        Some(String::from_utf8_lossy(line).into_owned())
    }
}

impl<S: Write> Client<S> {
    /// Sends one command.
    pub(crate) fn send(&mut self, args: &[impl AsRef<[u8]>]) -> io::Result<()> {
        let mut out = BytesMut::new();
        put_command(&mut out, args);
        self.send_bytes(&out)
    }

    /// Sends bytes as they are, such as several commands from [`put_command`].
    pub(crate) fn send_bytes(&mut self, bytes: &[u8]) -> io::Result<()> {
        self.stream.write_all(bytes)?;
        self.stream.flush()
    }
}

impl<S: Read> Client<S> {
    /// Reads once, and appends to the input. Returns the number of bytes, 0 at the end.
    pub(crate) fn fill(&mut self) -> io::Result<usize> {
        let len = self.stream.read(&mut self.chunk)?;
        self.input.extend_from_slice(&self.chunk[..len]);
        Ok(len)
    }

    /// Waits for a reply. One that is cut short, or longer than `len_max` bytes, is an error.
    pub(crate) fn reply(&mut self, mut len_max: usize) -> io::Result<Reply> {
        self.value(&mut len_max, 0)
    }

    fn value(&mut self, room: &mut usize, depth: u32) -> io::Result<Reply> {
        loop {
            if let Some((head, len)) = head(&self.input)? {
                *room = room.checked_sub(len).ok_or_else(malformed)?;
                self.input.advance(len);
                return match head {
                    Head::Whole(reply) => Ok(reply),
                    Head::Array(_) if depth == DEPTH_MAX => Err(malformed()),
                    // An element takes some bytes, so a lie about their number ends with the room.
                    Head::Array(count) => {
                        let items = (0..count).map(|_| self.value(room, depth + 1));
                        items.collect::<io::Result<_>>().map(Reply::List)
                    }
                };
            }
            if self.input.len() >= *room {
                return Err(malformed());
            }
            match self.fill() {
                Ok(0) if self.input.is_empty() => {
                    return Err(io::Error::new(
                        ErrorKind::UnexpectedEof,
                        "it has closed the connection",
                    ));
                }
                Ok(0) => return Err(malformed()),
                Err(error) if error.kind() != ErrorKind::Interrupted => return Err(error),
                _ => {}
            }
        }
    }
}

/// How a reply begins.
enum Head {
    Whole(Reply),
    /// With the number of elements that follow. Negative for nil.
    Array(i64),
}

/// The beginning of `input` and its length; `None` if more bytes are needed.
fn head(input: &[u8]) -> io::Result<Option<(Head, usize)>> {
    if let Some(rest) = input.strip_prefix(b"*") {
        let Some(end) = rest.windows(2).position(|pair| pair == b"\r\n") else { return Ok(None) };
        let count = str::from_utf8(&rest[..end]).ok().and_then(|text| text.parse().ok());
        return Ok(Some((Head::Array(count.ok_or_else(malformed)?), end + 3)));
    }
    let Some((frame, len)) = decode_range(input).map_err(|_| malformed())? else { return Ok(None) };
    let text = |(from, to): (usize, usize)| String::from_utf8_lossy(&input[from..to]).into_owned();
    let reply = match frame {
        RangeFrame::SimpleString(range) | RangeFrame::BulkString(range) => Reply::Text(text(range)),
        RangeFrame::Error(range) => Reply::Error(text(range)),
        RangeFrame::Integer(number) => Reply::Text(number.to_string()),
        RangeFrame::Null | RangeFrame::Array(_) => Reply::Text(String::new()),
    };
    // The decoder skips the two bytes after a bulk string unseen.
    match input[..len].ends_with(b"\r\n") {
        true => Ok(Some((Head::Whole(reply), len))),
        false => Err(malformed()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const LEN_MAX: usize = 1000;

    /// Gives one byte per read.
    struct Trickle<'a>(&'a [u8]);

    impl Read for Trickle<'_> {
        fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
            self.0.read(&mut buffer[..1])
        }
    }

    fn read(bytes: impl AsRef<[u8]>) -> Option<Reply> {
        let whole = Client::new(bytes.as_ref()).reply(LEN_MAX).ok();
        assert_eq!(Client::new(Trickle(bytes.as_ref())).reply(LEN_MAX).ok(), whole);
        whole
    }

    fn text(text: &str) -> Reply {
        Reply::Text(text.to_owned())
    }

    #[test]
    fn replies() {
        assert_eq!(read("+OK\r\n"), Some(text("OK")));
        assert_eq!(read("$4\r\na\r\nb\r\n"), Some(text("a\r\nb")));
        assert_eq!(read("$-1\r\n"), Some(text("")));
        assert_eq!(read(b"-ERR \xff\r\n"), Some(Reply::Error("ERR \u{fffd}".to_owned())));
        let nested = Reply::List(vec![text("1"), Reply::List(Vec::new())]);
        assert_eq!(read("*2\r\n:1\r\n*0\r\n"), Some(nested));
    }

    #[test]
    fn lies_are_errors() {
        let cut = ["", "+OK", "$5\r\nab\r\n", "*9999999999\r\n+a\r\n", "$9223372036854775807\r\na"];
        let wrong = ["?\r\n", "\r\n", "é\r\n", "$1\r\nabc", "*x\r\n", "HTTP/1.1 400 Bad\r\n"];
        for lie in cut.into_iter().chain(wrong) {
            assert_eq!(read(lie), None, "{lie:?}");
        }
        assert_eq!(read("*1\r\n".repeat(100) + "+a\r\n"), None);
    }

    #[test]
    fn a_reply_has_a_limit() {
        let line = |len: usize| format!("+{}\r\n", "a".repeat(len - 3));
        assert!(read(line(LEN_MAX)).is_some());
        assert_eq!(read(line(LEN_MAX + 1)), None);
        assert_eq!(read(format!("*2\r\n{}", line(LEN_MAX / 2).repeat(2))), None);
        assert!(Client::new(io::repeat(b'+')).reply(LEN_MAX).is_err());
    }

    #[test]
    fn commands_follow_one_another() {
        let (mut out, mut expected) = (BytesMut::new(), String::new());
        for len in [0, 1, 9, 10, 99, 100, 999_999, 1_000_000] {
            let arg = "a".repeat(len);
            put_command(&mut out, &["ECHO", &arg]);
            expected += &format!("*2\r\n$4\r\nECHO\r\n${len}\r\n{arg}\r\n");
        }
        assert!(out == expected.as_bytes());
    }

    #[test]
    fn lines_end_with_or_without_a_carriage_return() {
        let mut client = Client::new(&b"\n+OK\r\n$5"[..]);
        client.fill().unwrap();
        let lines: Vec<String> = std::iter::from_fn(|| client.take_line()).collect();
        assert_eq!(lines, ["", "+OK"]);
        assert_eq!(client.input, "$5");
    }
}
