//! Encodes commands and decodes replies of RESP2 and RESP3.
//!
//! `redis-protocol` decodes the replies. It has no limits and is recursive, so [`frame_len`] first
//! finds the end of a reply within ours. A faulty server can then neither fill the memory nor
//! overflow the stack, and a reply that arrives in pieces is decoded once.

use bytes::{Bytes, BytesMut};
use redis_protocol::resp3::decode::complete::decode_range;
use redis_protocol::resp3::types::RangeFrame;

/// LOCK.INFO lists every reader and waiter, in about 200 bytes each, and a latch every party.
const REPLY_BYTES_MAX: usize = 32 * 1024 * 1024;
/// Far more than any status or error.
const LINE_BYTES_MAX: usize = 64 * 1024;
/// Deepest nesting of arrays and maps accepted.
const DEPTH_MAX: usize = 8;

/// A reply in either protocol version.
#[derive(Clone, PartialEq, Debug)]
pub(crate) enum Reply {
    Nil,
    Int(i64),
    Text(Bytes),
    Error(String),
    /// Arrays and sets; also maps, as key, value, key, value.
    List(Vec<Reply>),
    /// A push message, which answers no request.
    Push(Vec<Reply>),
}

/// Appends a command as an array of bulk strings.
pub(crate) fn encode(out: &mut BytesMut, args: &[&[u8]]) {
    use std::fmt::Write as _;
    // Writing to a BytesMut grows it; it cannot fail.
    let _ = write!(out, "*{}\r\n", args.len());
    for arg in args {
        let _ = write!(out, "${}\r\n", arg.len());
        out.extend_from_slice(arg);
        out.extend_from_slice(b"\r\n");
    }
}

/// Removes one whole reply from the front of `input`; `None` if more bytes are needed.
///
/// # Errors
/// What is wrong with the bytes. The connection must then be closed.
pub(crate) fn decode(input: &mut BytesMut) -> Result<Option<Reply>, String> {
    let Some(len) = frame_len(input)? else {
        return Ok(None);
    };
    let frame = input.split_to(len).freeze();
    let decoded = decode_range(&frame).map_err(|error| format!("malformed reply: {error}"))?;
    let (value, _) = decoded.ok_or("reply is shorter than its own length")?;
    convert(&frame, value).map(Some)
}

/// Makes a reply of `value`, whose ranges point into `frame`.
fn convert(frame: &Bytes, value: RangeFrame) -> Result<Reply, String> {
    let all = |values: Vec<RangeFrame>| -> Result<Vec<Reply>, String> {
        values.into_iter().map(|value| convert(frame, value)).collect()
    };
    Ok(match value {
        RangeFrame::Null => Reply::Nil,
        RangeFrame::Number { data, .. } => Reply::Int(data),
        RangeFrame::Boolean { data, .. } => Reply::Int(data.into()),
        RangeFrame::Double { data, .. } => Reply::Text(data.to_string().into()),
        RangeFrame::SimpleString { data: (start, end), .. }
        | RangeFrame::BlobString { data: (start, end), .. }
        | RangeFrame::VerbatimString { data: (start, end), .. }
        | RangeFrame::BigNumber { data: (start, end), .. } => Reply::Text(frame.slice(start..end)),
        RangeFrame::SimpleError { data: (start, end), .. }
        | RangeFrame::BlobError { data: (start, end), .. } => {
            Reply::Error(String::from_utf8_lossy(&frame[start..end]).into_owned())
        }
        RangeFrame::Array { data, .. } => Reply::List(all(data)?),
        RangeFrame::Push { data, .. } => Reply::Push(all(data)?),
        RangeFrame::Map { data, .. } => {
            let mut pairs: Vec<[RangeFrame; 2]> = data.into_iter().map(Into::into).collect();
            // The library's map forgets the order of the fields.
            pairs.sort_by_key(|[name, _]| match name {
                RangeFrame::SimpleString { data, .. } | RangeFrame::BlobString { data, .. } => {
                    data.0
                }
                _ => 0,
            });
            Reply::List(all(pairs.into_flattened())?)
        }
        other => return Err(format!("reply of the unexpected type {:?}", other.kind())),
    })
}

/// Length in bytes of the first reply in `input`, or `None` if the reply is incomplete.
///
/// Also changes the type bytes of what the library's RESP3 decoder refuses. The nulls of RESP2
/// become those of RESP3, and sets become arrays, because those of COMMAND INFO hold maps.
fn frame_len(input: &mut [u8]) -> Result<Option<usize>, String> {
    // Number of elements still missing on each level of nesting.
    let mut levels: Vec<usize> = vec![1];
    let mut at = 0;
    while let Some(left) = levels.last_mut() {
        if *left == 0 {
            levels.pop();
            continue;
        }
        let Some(line_len) = find_crlf(&input[at..]) else {
            return if input.len() - at > LINE_BYTES_MAX {
                Err(format!("reply with a line longer than {LINE_BYTES_MAX} bytes"))
            } else {
                Ok(None)
            };
        };
        let line = &mut input[at..at + line_len];
        match line {
            [kind @ (b'$' | b'*'), b'-', b'1'] => *kind = b'_',
            [kind @ b'~', ..] => *kind = b'*',
            _ => {}
        }
        at += line_len + 2;
        let Some((&kind, rest)) = line.split_first() else {
            return Err("empty line instead of a reply".to_owned());
        };
        // An attribute precedes the element that it describes, and does not count as one.
        if kind != b'|' {
            *left -= 1;
        }
        match kind {
            b'+' | b'-' | b':' | b'_' | b',' | b'#' | b'(' => {}
            b'$' | b'!' | b'=' => at += length(rest)? + 2,
            b'*' | b'>' | b'%' | b'|' => {
                let per_item = if matches!(kind, b'%' | b'|') { 2 } else { 1 };
                if let items @ 1.. = length(rest)? {
                    if levels.len() > DEPTH_MAX {
                        return Err(format!("reply nested more than {DEPTH_MAX} deep"));
                    }
                    levels.push(items * per_item);
                }
            }
            _ => return Err(format!("reply of unknown type {:?}", char::from(kind))),
        }
        if at > REPLY_BYTES_MAX {
            return Err(format!("reply longer than {REPLY_BYTES_MAX} bytes"));
        }
        if at > input.len() {
            return Ok(None);
        }
    }
    Ok(Some(at))
}

fn length(digits: &[u8]) -> Result<usize, String> {
    let text = std::str::from_utf8(digits).unwrap_or("?");
    let length = text.parse().ok().filter(|length| *length <= REPLY_BYTES_MAX);
    length.ok_or_else(|| format!("reply with the length {text:?}"))
}

fn find_crlf(bytes: &[u8]) -> Option<usize> {
    bytes.windows(2).position(|pair| pair == b"\r\n")
}

#[cfg(test)]
mod tests {
    use super::*;

    fn decode_all(bytes: &[u8]) -> Result<Vec<Reply>, String> {
        let mut input = BytesMut::from(bytes);
        let mut replies = Vec::new();
        while let Some(reply) = decode(&mut input)? {
            replies.push(reply);
        }
        assert!(input.is_empty(), "left over: {input:?}");
        Ok(replies)
    }

    #[test]
    fn both_protocols_give_the_same_replies() {
        let resp2 =
            b"+OK\r\n$-1\r\n:-7\r\n$3\r\na\r\n\r\n*2\r\n$1\r\nx\r\n:1\r\n*-1\r\n*0\r\n-ERR no\r\n";
        let resp3 =
            b"+OK\r\n_\r\n:-7\r\n$3\r\na\r\n\r\n%1\r\n$1\r\nx\r\n:1\r\n_\r\n*0\r\n-ERR no\r\n";
        let expected = vec![
            Reply::Text("OK".into()),
            Reply::Nil,
            Reply::Int(-7),
            Reply::Text("a\r\n".into()),
            Reply::List(vec![Reply::Text("x".into()), Reply::Int(1)]),
            Reply::Nil,
            Reply::List(vec![]),
            Reply::Error("ERR no".into()),
        ];
        assert_eq!(decode_all(resp2).unwrap(), expected);
        assert_eq!(decode_all(resp3).unwrap(), expected);
    }

    #[test]
    fn resp3_extras_are_understood() {
        let bytes = b">2\r\n+invalidate\r\n*1\r\n$1\r\nk\r\n#t\r\n!5\r\nERR x\r\n=7\r\ntxt:abc\r\n|1\r\n+ttl\r\n:3\r\n:9\r\n";
        assert_eq!(
            decode_all(bytes).unwrap(),
            vec![
                Reply::Push(vec![
                    Reply::Text("invalidate".into()),
                    Reply::List(vec![Reply::Text("k".into())])
                ]),
                Reply::Int(1),
                Reply::Error("ERR x".into()),
                Reply::Text("abc".into()),
                Reply::Int(9)
            ]
        );
    }

    #[test]
    fn sets_may_hold_maps() {
        // Part of Holdfast's reply to COMMAND INFO.
        let bytes = b"~1\r\n%2\r\n+flags\r\n~1\r\n+RW\r\n+spec\r\n%0\r\n";
        let map = vec![
            Reply::Text("flags".into()),
            Reply::List(vec![Reply::Text("RW".into())]),
            Reply::Text("spec".into()),
            Reply::List(vec![]),
        ];
        assert_eq!(decode_all(bytes).unwrap(), vec![Reply::List(vec![Reply::List(map)])]);
    }

    #[test]
    fn a_reply_in_pieces_waits_for_its_end() {
        let bytes = b"*2\r\n$5\r\nhello\r\n*1\r\n:1\r\n";
        for cut in 0..bytes.len() {
            let mut input = BytesMut::from(&bytes[..cut]);
            assert_eq!(decode(&mut input), Ok(None), "cut at {cut}");
            assert_eq!(input.len(), cut);
        }
    }

    #[test]
    fn hostile_replies_are_refused_not_obeyed() {
        let nested = b"*1\r\n".repeat(10_000);
        let long_line = [b"+".as_slice(), &[b'x'; LINE_BYTES_MAX + 1]].concat();
        for bytes in [
            nested.as_slice(),
            long_line.as_slice(),
            b"$999999999999\r\n",
            b"*99999999\r\n",
            b"$-2\r\n",
            b"$?\r\n",
            b"hello\r\n",
            b":x\r\n",
            b"=1\r\na\r\n",
            b"%1\r\n*0\r\n:1\r\n",
            b"%1\r\n>0\r\n:1\r\n",
            b"\r\n",
        ] {
            let mut input = BytesMut::from(bytes);
            assert!(decode(&mut input).is_err(), "{:?}", &bytes[..8.min(bytes.len())]);
        }
        // Many elements: the limit on bytes applies once they arrive.
        let element = [b"$60000\r\n".as_slice(), &[b'x'; 60_000], b"\r\n"].concat();
        let mut many = BytesMut::from(&b"*60000\r\n"[..]);
        many.extend_from_slice(&element.repeat(REPLY_BYTES_MAX / 60_000 + 1));
        assert!(decode(&mut many).is_err());
    }

    #[test]
    fn commands_are_arrays_of_bulk_strings() {
        let mut out = BytesMut::new();
        encode(&mut out, &[b"GET", b"a\r\nb"]);
        assert_eq!(&out[..], b"*2\r\n$3\r\nGET\r\n$4\r\na\r\nb\r\n");
    }
}
