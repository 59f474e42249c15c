//! Lua values to JSON text.

use smallvec::SmallVec;

use super::mark::marks_array;
use super::settings::{InvalidNumbers, Settings};
use crate::script::LibError;
use crate::script::args::Args;
use crate::script::bridge::value::{Pairs, Table, Value};
use crate::script::number::{exact_integer, index_of, push_g};

/// Cost of a value in instructions, besides its bytes.
const VALUE_WORK: usize = 20;
/// No setting allows deeper nesting, because a table that contains itself would fill the memory.
const DEPTH_MAX: i64 = 10_000;
/// Enough for the options of a job.
const TEXT_LEN_USUAL: usize = 256;

/// Encodes the first argument as JSON. It does not recurse, because scripts choose the limit on depth.
pub(super) fn encode(args: &Args<'_>, settings: &Settings) -> Result<Vec<u8>, LibError> {
    let mut encoder = Encoder { args, settings, out: Vec::with_capacity(TEXT_LEN_USUAL) };
    let mut open: SmallVec<Open<'_>, 8> = SmallVec::new();
    let mut next = Some(args.get(1));
    loop {
        if let Some(value) = next
            && let Some(table) = encoder.value(value)?
        {
            open.push(encoder.begin(table, open.len() as i64 + 1)?);
        }
        let Some(innermost) = open.last_mut() else { return Ok(encoder.out) };
        next = encoder.advance(innermost)?;
        if next.is_none() {
            open.pop();
        }
    }
}

struct Encoder<'a, 'r> {
    args: &'r Args<'a>,
    settings: &'r Settings,
    out: Vec<u8>,
}

/// How a table is written.
enum Shape {
    /// With this many elements, some of which may be nil.
    Array(i64),
    Object,
}

/// A table that is partly written.
enum Open<'a> {
    Array { table: Table<'a>, written: i64, len: i64 },
    Object { pairs: Pairs<'a>, is_empty: bool },
}

impl<'a> Encoder<'a, '_> {
    /// Writes a value, unless it is a table, which it returns.
    #[inline]
    fn value(&mut self, value: Value<'a>) -> Result<Option<Table<'a>>, LibError> {
        self.args.charge(VALUE_WORK)?;
        self.args.check_buffer(self.out.len())?;
        match value {
            Value::Nil | Value::Null => self.out.extend_from_slice(b"null"),
            Value::Boolean(true) => self.out.extend_from_slice(b"true"),
            Value::Boolean(false) => self.out.extend_from_slice(b"false"),
            Value::Number(n) => self.number(n)?,
            Value::String(text) => self.string(text.as_bytes())?,
            Value::Table(table) => return Ok(Some(table)),
            other => return Err(unsupported(other.type_name(), "type not supported")),
        }
        Ok(None)
    }

    fn number(&mut self, n: f64) -> Result<(), LibError> {
        if !n.is_finite() {
            match self.settings.encode_invalid_numbers {
                InvalidNumbers::Refuse => {
                    return Err(unsupported("number", "must not be NaN or Inf"));
                }
                InvalidNumbers::Null => {
                    self.out.extend_from_slice(b"null");
                    return Ok(());
                }
                InvalidNumbers::Write if n.is_nan() => {
                    self.out.extend_from_slice(b"nan");
                    return Ok(());
                }
                InvalidNumbers::Write => {}
            }
        }
        // Most numbers are short integers. `itoa` writes the same text faster.
        if let Some(whole @ -999_999_999..=999_999_999) = exact_integer(n)
            && self.settings.number_precision >= 9
        {
            self.out.extend_from_slice(itoa::Buffer::new().format(whole as i32).as_bytes());
            return Ok(());
        }
        self.args.charge(VALUE_WORK)?;
        push_g(&mut self.out, n, self.settings.number_precision as usize);
        Ok(())
    }

    fn string(&mut self, text: &[u8]) -> Result<(), LibError> {
        const PIECE: usize = 64 << 10;
        self.out.push(b'"');
        for piece in text.chunks(PIECE) {
            self.args.charge(piece.len() / 4)?;
            self.escape(piece);
        }
        self.out.push(b'"');
        Ok(())
    }

    #[inline]
    fn escape(&mut self, mut text: &[u8]) {
        const DIGITS: &[u8; 16] = b"0123456789abcdef";
        loop {
            let (plain, rest) = text.split_at(plain_len(text));
            self.out.extend_from_slice(plain);
            let Some((&byte, rest)) = rest.split_first() else { return };
            match ESCAPES[usize::from(byte)] {
                b'u' => {
                    self.out.extend_from_slice(b"\\u00");
                    self.out.push(DIGITS[usize::from(byte >> 4)]);
                    self.out.push(DIGITS[usize::from(byte & 15)]);
                }
                letter => self.out.extend_from_slice(&[b'\\', letter]),
            }
            text = rest;
        }
    }

    fn begin(&mut self, table: Table<'a>, depth: i64) -> Result<Open<'a>, LibError> {
        if depth > self.settings.encode_max_depth.min(DEPTH_MAX) {
            return Err(LibError::text(format!("Cannot serialise, excessive nesting ({depth})")));
        }
        Ok(match self.shape(table)? {
            Shape::Array(len) => {
                self.out.push(b'[');
                Open::Array { table, written: 0, len }
            }
            Shape::Object => {
                self.out.push(b'{');
                Open::Object { pairs: table.pairs(), is_empty: true }
            }
        })
    }

    /// A table is an array if all its keys are positive integers and it has not too many gaps.
    fn shape(&self, table: Table<'a>) -> Result<Shape, LibError> {
        if let Some(metatable) = table.metatable()
            && marks_array(self.args, metatable)?
        {
            return Ok(Shape::Array(self.args.maker.border(table)));
        }
        let (mut highest, mut count) = (0, 0);
        for (key, _) in table.pairs() {
            self.args.charge(VALUE_WORK)?;
            let Some(index) = index_of(key) else { return Ok(Shape::Object) };
            highest = highest.max(index);
            count += 1;
        }
        let settings = self.settings;
        if settings.sparse_ratio > 0
            && highest > count * settings.sparse_ratio
            && highest > settings.sparse_safe
        {
            if !settings.sparse_convert {
                return Err(unsupported("table", "excessively sparse array"));
            }
            return Ok(Shape::Object);
        }
        Ok(if highest > 0 { Shape::Array(highest) } else { Shape::Object })
    }

    /// Writes what comes before the next value of a table, and returns that. Writes its end if there is none.
    #[inline]
    fn advance(&mut self, open: &mut Open<'a>) -> Result<Option<Value<'a>>, LibError> {
        match open {
            Open::Array { table, written, len } => {
                if written == len {
                    self.out.push(b']');
                    return Ok(None);
                }
                if *written > 0 {
                    self.out.push(b',');
                }
                *written += 1;
                Ok(Some(table.element(*written)))
            }
            Open::Object { pairs, is_empty } => {
                let Some((key, value)) = pairs.next() else {
                    self.out.push(b'}');
                    return Ok(None);
                };
                if !std::mem::take(is_empty) {
                    self.out.push(b',');
                }
                self.key(key)?;
                Ok(Some(value))
            }
        }
    }

    #[inline]
    fn key(&mut self, key: Value<'a>) -> Result<(), LibError> {
        match key {
            Value::String(text) => self.string(text.as_bytes())?,
            Value::Number(_) => {
                self.out.push(b'"');
                self.value(key)?;
                self.out.push(b'"');
            }
            other => {
                return Err(unsupported(other.type_name(), "table key must be a number or string"));
            }
        }
        self.out.push(b':');
        Ok(())
    }
}

/// For each byte, the letter after the backslash of its escape; 0 if it has none.
const ESCAPES: [u8; 256] = {
    let mut letters = [0; 256];
    let mut control = 0;
    while control < 0x20 {
        letters[control] = b'u';
        control += 1;
    }
    letters[0x7f] = b'u';
    letters[0x08] = b'b';
    letters[0x0c] = b'f';
    letters[b'\n' as usize] = b'n';
    letters[b'\r' as usize] = b'r';
    letters[b'\t' as usize] = b't';
    letters[b'"' as usize] = b'"';
    letters[b'\\' as usize] = b'\\';
    letters[b'/' as usize] = b'/';
    letters
};

/// The number of bytes before the first that needs an escape.
#[inline]
fn plain_len(text: &[u8]) -> usize {
    text.iter().position(|byte| ESCAPES[usize::from(*byte)] != 0).unwrap_or(text.len())
}

#[cold]
fn unsupported(kind: &str, why: &str) -> LibError {
    LibError::text(format!("Cannot serialise {kind}: {why}"))
}
