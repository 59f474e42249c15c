//! Encodes replies as RESP2 or RESP3.
//!
//! [`Reply`] documents the encoding of each variant. This is the only place that depends on the
//! client's protocol. Encoding never fails: types that RESP2 lacks are replaced by similar ones.
//! The nesting depth is bounded by the handler or the script bridge that built the reply.

use bytes::Bytes;
use holdfast_engine::value::copy;
use holdfast_engine::value::number::DoubleText;
use holdfast_engine::{Blob, BulkList, CommandError, Reply};

use super::limits::ProtocolError;
use super::output::{Output, SHARED_LEN_MIN};

const OK: &[u8] = b"+OK\r\n";

/// The protocol version, chosen with HELLO.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Hash)]
pub enum Protocol {
    /// The version at the start of a connection.
    #[default]
    Resp2,
    /// Adds maps, sets, doubles and pushes.
    Resp3,
}

/// Appends `reply` to a connection's output. Long bulk strings are shared, not copied.
#[inline(always)]
pub fn encode(reply: &Reply, protocol: Protocol, out: &mut Output) {
    match reply {
        Reply::Ok => out.tail().extend_from_slice(OK),
        _ => write(reply, protocol, out),
    }
}

/// Appends `reply` to a plain buffer, for messages that are encoded once and sent to many clients.
pub fn encode_into(reply: &Reply, protocol: Protocol, out: &mut Vec<u8>) {
    write(reply, protocol, out);
}

/// Appends the attributes of the reply that follows (`|n`). RESP2 has no attributes.
pub fn encode_attributes(attributes: &[(Reply, Reply)], protocol: Protocol, out: &mut Output) {
    if protocol == Protocol::Resp3 {
        header(b'|', attributes.len(), out.tail());
        for (key, value) in attributes {
            write(key, protocol, out);
            write(value, protocol, out);
        }
    }
}

/// Appends the protocol error after which the connection is closed.
pub fn encode_protocol_error(error: ProtocolError, out: &mut Output) {
    out.push_copy(b"-ERR ");
    out.push_copy(&error.text());
    out.push_copy(b"\r\n");
}

/// The length of a command in bytes, as an array of bulk strings.
#[must_use]
pub fn request_len(args: &[&[u8]]) -> usize {
    let header_len = |count: usize| "*0\r\n".len() + count.checked_ilog10().unwrap_or(0) as usize;
    let bulks = args.iter().map(|arg| header_len(arg.len()) + arg.len() + "\r\n".len());
    header_len(args.len()) + bulks.sum::<usize>()
}

/// Destination of encoded bytes.
trait Sink {
    fn tail(&mut self) -> &mut Vec<u8>;
    fn shared(&mut self, bytes: &Bytes);
}

impl Sink for Output {
    #[inline(always)]
    fn tail(&mut self) -> &mut Vec<u8> {
        self.tail_mut()
    }

    fn shared(&mut self, bytes: &Bytes) {
        self.push(bytes);
    }
}

impl Sink for Vec<u8> {
    #[inline(always)]
    fn tail(&mut self) -> &mut Vec<u8> {
        self
    }

    fn shared(&mut self, bytes: &Bytes) {
        self.extend_from_slice(bytes);
    }
}

#[inline]
fn write<S: Sink>(reply: &Reply, protocol: Protocol, out: &mut S) {
    match reply {
        Reply::Ok => out.tail().extend_from_slice(OK),
        Reply::Integer(n) => integer(*n, out.tail()),
        Reply::Bulk(blob) => bulk(blob, out),
        Reply::Nil => nil(protocol, out.tail()),
        other => write_other(other, protocol, out),
    }
}

/// Encodes the variants that are rare, or so long that a function call does not matter.
#[inline(never)]
fn write_other<S: Sink>(reply: &Reply, protocol: Protocol, out: &mut S) {
    let resp3 = protocol == Protocol::Resp3;
    match reply {
        Reply::Ok | Reply::Integer(_) | Reply::Bulk(_) | Reply::Nil => write(reply, protocol, out),
        Reply::Constant(constant) => {
            out.shared(constant.encoded(if resp3 { 3 } else { 2 }, |reply| {
                let mut bytes = Vec::new();
                encode_into(reply, protocol, &mut bytes);
                bytes
            }))
        }
        Reply::Simple(text) => line(b'+', text.as_bytes(), out.tail()),
        Reply::NilArray => {
            out.tail().extend_from_slice(if resp3 { b"_\r\n" } else { b"*-1\r\n" });
        }
        Reply::Double(value) => double(*value, protocol, out.tail()),
        Reply::Bool(yes) => out.tail().extend_from_slice(match (resp3, yes) {
            (true, true) => b"#t\r\n",
            (true, false) => b"#f\r\n",
            (false, true) => b":1\r\n",
            (false, false) => b":0\r\n",
        }),
        Reply::Verbatim(text) if resp3 => {
            header(b'=', text.len() + 4, out.tail());
            out.tail().extend_from_slice(b"txt:");
            body(text, out);
        }
        Reply::BigNumber(digits) if resp3 => line(b'(', digits, out.tail()),
        Reply::Decimal(number) if resp3 => line(b',', number, out.tail()),
        Reply::Verbatim(bytes) | Reply::BigNumber(bytes) | Reply::Decimal(bytes) => {
            bulk(bytes, out);
        }
        Reply::Array(items) => list(b'*', items, protocol, out),
        Reply::Set(items) => list(if resp3 { b'~' } else { b'*' }, items, protocol, out),
        Reply::Push(items) => list(if resp3 { b'>' } else { b'*' }, items, protocol, out),
        Reply::Map(entries) => {
            map_header(entries.len(), protocol, out.tail());
            for (key, value) in entries {
                write(key, protocol, out);
                write(value, protocol, out);
            }
        }
        Reply::Record(fields) => {
            header(if resp3 { b'%' } else { b'*' }, fields.len(), out.tail());
            for (name, value) in fields {
                if resp3 {
                    copied_bulk(name.as_bytes(), out.tail());
                }
                write(value, protocol, out);
            }
        }
        Reply::Pairs(pairs) => {
            header(b'*', if resp3 { pairs.len() } else { 2 * pairs.len() }, out.tail());
            for (first, second) in pairs {
                if resp3 {
                    out.tail().extend_from_slice(b"*2\r\n");
                }
                write(first, protocol, out);
                write(second, protocol, out);
            }
        }
        Reply::PairMap(entries) => {
            header(if resp3 { b'%' } else { b'*' }, entries.len(), out.tail());
            for (key, value) in entries {
                if !resp3 {
                    out.tail().extend_from_slice(b"*2\r\n");
                }
                write(key, protocol, out);
                write(value, protocol, out);
            }
        }
        Reply::Bulks(items) => {
            header(b'*', items.len(), out.tail());
            bulks(items, protocol, out.tail());
        }
        Reply::BulkSet(items) => {
            header(if resp3 { b'~' } else { b'*' }, items.len(), out.tail());
            bulks(items, protocol, out.tail());
        }
        Reply::BulkMap(items) => {
            debug_assert!(items.len() % 2 == 0, "a map has a value for each field");
            map_header(items.len() / 2, protocol, out.tail());
            bulks(items, protocol, out.tail());
        }
        Reply::Error(error) => command_error(error, out.tail()),
    }
}

fn list<S: Sink>(marker: u8, items: &[Reply], protocol: Protocol, out: &mut S) {
    header(marker, items.len(), out.tail());
    for item in items {
        write(item, protocol, out);
    }
}

fn map_header(entries: usize, protocol: Protocol, out: &mut Vec<u8>) {
    match protocol {
        Protocol::Resp3 => header(b'%', entries, out),
        Protocol::Resp2 => header(b'*', 2 * entries, out),
    }
}

fn bulks(items: &BulkList, protocol: Protocol, out: &mut Vec<u8>) {
    // An encoded element is longer than its packed form by one byte and the digits of its length. Too little room would
    // double the buffer for the last elements. The mean of the digits is at most one above the digits of the mean.
    let mean_len = items.packed_len() / items.len().max(1);
    let mean_digits_max = mean_len.max(1).ilog10() as usize + 2;
    out.reserve(items.packed_len() + (1 + mean_digits_max) * items.len() + SHORT_LEN_MAX);
    for item in items.iter() {
        match item {
            Some(bytes) => copied_bulk(bytes, out),
            None => nil(protocol, out),
        }
    }
}

#[inline]
fn bulk<S: Sink>(blob: &Blob, out: &mut S) {
    match blob {
        Blob::Inline(..) => copied_bulk(blob, out.tail()),
        Blob::Heap(_) => {
            header(b'$', blob.len(), out.tail());
            body(blob, out);
        }
    }
}

/// The greatest length of a piece that [`append_short`] appends.
const SHORT_LEN_MAX: usize = 32;

/// Appends what `fill` writes, which returns its length. It gets room of a constant length, because
/// such copies take two moves instead of a function call. The room is in the output itself: a copy
/// of bytes that were just stored one by one would have to wait for them.
#[inline(always)]
fn append_short(out: &mut Vec<u8>, fill: impl FnOnce(&mut [u8]) -> usize) {
    let start = out.len();
    out.extend_from_slice(&[0; SHORT_LEN_MAX]);
    let len = fill(&mut out[start..][..SHORT_LEN_MAX]);
    out.truncate(start + len);
}

/// Appends a bulk string with a copy of `text`.
#[inline(always)]
fn copied_bulk(text: &[u8], out: &mut Vec<u8>) {
    let len = text.len();
    if len > SHORT_LEN_MAX - "$00\r\n\r\n".len() {
        header(b'$', len, out);
        out.extend_from_slice(text);
        out.extend_from_slice(b"\r\n");
        return;
    }
    append_short(out, |bytes| {
        let [tens, ones] = DIGIT_PAIRS[len];
        let start = if len < 10 {
            bytes[..4].copy_from_slice(&[b'$', ones, b'\r', b'\n']);
            4
        } else {
            bytes[..5].copy_from_slice(&[b'$', tens, ones, b'\r', b'\n']);
            5
        };
        copy(&mut bytes[start..][..len], text);
        bytes[start + len..][..2].copy_from_slice(b"\r\n");
        start + len + 2
    });
}

/// Appends the bytes of a bulk string, after its header, and its line end.
fn body<S: Sink>(blob: &Blob, out: &mut S) {
    match blob {
        Blob::Heap(bytes) if bytes.len() >= SHARED_LEN_MIN => out.shared(bytes),
        _ => out.tail().extend_from_slice(blob),
    }
    out.tail().extend_from_slice(b"\r\n");
}

#[inline]
fn nil(protocol: Protocol, out: &mut Vec<u8>) {
    out.extend_from_slice(match protocol {
        Protocol::Resp2 => b"$-1\r\n",
        Protocol::Resp3 => b"_\r\n",
    });
}

#[inline]
fn integer(n: i64, out: &mut Vec<u8>) {
    number_line(b":-", n < 0, n.unsigned_abs(), out);
}

/// Appends `marker`, a length or count, and the line end.
#[inline]
fn header(marker: u8, n: usize, out: &mut Vec<u8>) {
    number_line(&[marker, b'-'], false, n as u64, out);
}

/// Appends a line with a number: the marker `head[0]`, then the sign `head[1]` if `negative`.
#[inline]
fn number_line(head: &[u8; 2], negative: bool, mut n: u64, out: &mut Vec<u8>) {
    if n < 10 && !negative {
        out.extend_from_slice(&[head[0], b'0' + n as u8, b'\r', b'\n']);
        return;
    }
    if n < 100 && !negative {
        let [tens, ones] = DIGIT_PAIRS[n as usize];
        out.extend_from_slice(&[head[0], tens, ones, b'\r', b'\n']);
        return;
    }
    // This has room for the marker, the sign, twenty digits and the line end.
    append_short(out, |bytes| {
        bytes[..2].copy_from_slice(head);
        let end = 1 + usize::from(negative) + n.checked_ilog10().unwrap_or(0) as usize + 1;
        let mut at = end;
        while n >= 100 {
            at -= 2;
            bytes[at..][..2].copy_from_slice(&DIGIT_PAIRS[(n % 100) as usize]);
            n /= 100;
        }
        if n >= 10 {
            bytes[at - 2..][..2].copy_from_slice(&DIGIT_PAIRS[n as usize]);
        } else {
            bytes[at - 1] = b'0' + n as u8;
        }
        bytes[end..][..2].copy_from_slice(b"\r\n");
        end + 2
    });
}

/// `00` to `99`: yields two digits per division.
const DIGIT_PAIRS: [[u8; 2]; 100] = {
    let mut pairs = [[0; 2]; 100];
    let mut n = 0;
    while n < 100 {
        pairs[n] = [b'0' + (n / 10) as u8, b'0' + (n % 10) as u8];
        n += 1;
    }
    pairs
};

fn double(value: f64, protocol: Protocol, out: &mut Vec<u8>) {
    let text = DoubleText::new(value);
    let text = text.as_bytes();
    match protocol {
        Protocol::Resp3 => line(b',', text, out),
        Protocol::Resp2 => copied_bulk(text, out),
    }
}

fn command_error(error: &CommandError, out: &mut Vec<u8>) {
    line(b'-', error.text().as_bytes(), out);
}

/// Appends a line. Invariant: line ends inside `text` are sent as spaces, because they could forge
/// replies.
fn line(marker: u8, text: &[u8], out: &mut Vec<u8>) {
    out.reserve(text.len() + 3);
    out.push(marker);
    let start = out.len();
    out.extend_from_slice(text);
    for byte in &mut out[start..] {
        if matches!(byte, b'\r' | b'\n') {
            *byte = b' ';
        }
    }
    out.extend_from_slice(b"\r\n");
}

#[cfg(test)]
mod tests;
