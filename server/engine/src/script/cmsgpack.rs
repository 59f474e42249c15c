//! The table `cmsgpack`: MessagePack with the encodings Redis's library chooses.
//! Source: <https://github.com/msgpack/msgpack/blob/master/spec.md>

use super::LibError;
use super::args::{Args, Builtin, LibResult, RESULTS_MAX, Results, Values, one_string};
use super::number::{exact_integer, index_of};
use crate::script::bridge::builtin::set_functions;
use crate::script::bridge::maker::Maker;
use crate::script::bridge::value::{Table, Value};

/// Tables nested deeper than this are packed as nil.
const PACK_DEPTH_MAX: usize = 16;

/// Arrays and maps nested deeper than this are refused when unpacking.
const UNPACK_DEPTH_MAX: usize = 1_000;

/// Cost of a value in instructions, besides its bytes.
const VALUE_WORK: usize = 20;

/// Enough for the options of a job.
const PACKED_LEN_USUAL: usize = 256;

const CONSTANTS: [(&str, &str); 4] = [
    ("_NAME", "cmsgpack"),
    ("_VERSION", "lua-cmsgpack 0.4.0"),
    ("_DESCRIPTION", "MessagePack C implementation for Lua"),
    ("_COPYRIGHT", "Copyright (C) 2012, Salvatore Sanfilippo"),
];

const FUNCTIONS: &[Builtin] = &[
    Builtin::new("pack", pack),
    Builtin::new("unpack", |args| unpack(args, 0, 0)),
    Builtin::new("unpack_one", |args| unpack(args, 1, args.integer_or(2, 0)?)),
    Builtin::new("unpack_limit", |args| unpack(args, args.integer(2)?, args.integer_or(3, 0)?)),
];

/// The functions and constants.
pub(crate) fn table<'a>(maker: &Maker<'a>) -> Result<Value<'a>, LibError> {
    let table = maker.table(None)?;
    for (name, text) in CONSTANTS {
        maker.set_field(table, name, maker.string(text.as_bytes())?)?;
    }
    set_functions(maker, table, FUNCTIONS, None)?;
    Ok(Value::Table(table))
}

fn pack<'a>(args: &Args<'a>) -> LibResult<'a> {
    if args.len() == 0 {
        return Err(args.bad(0, "MessagePack pack needs input."));
    }
    let mut out = Vec::with_capacity(PACKED_LEN_USUAL);
    for position in 1..=args.len() {
        pack_value(args, &mut out, args.get(position), 0)?;
    }
    one_string(args, &out)
}

#[inline]
fn pack_value(
    args: &Args<'_>,
    out: &mut Vec<u8>,
    value: Value<'_>,
    depth: usize,
) -> Result<(), LibError> {
    args.charge(VALUE_WORK)?;
    args.check_buffer(out.len())?;
    match value {
        Value::Boolean(yes) => out.push(if yes { 0xc3 } else { 0xc2 }),
        Value::Number(n) => match exact_integer(n) {
            Some(n) => pack_integer(out, n),
            None => pack_double(out, n),
        },
        Value::String(text) => {
            let text = text.as_bytes();
            args.charge(text.len() / 16)?;
            pack_len(out, text.len(), [(0xa0, 31), (0xd9, 0xff), (0xda, 0xffff), (0xdb, 0)]);
            out.extend_from_slice(text);
        }
        Value::Table(table) if depth < PACK_DEPTH_MAX => pack_table(args, out, table, depth)?,
        _ => out.push(0xc0),
    }
    Ok(())
}

#[inline]
fn pack_integer(out: &mut Vec<u8>, n: i64) {
    let bytes = n.to_be_bytes();
    let (code, width) = match n {
        -32..=127 => return out.push(n as u8),
        128..=0xff => (0xcc, 1),
        0x100..=0xffff => (0xcd, 2),
        0x1_0000..=0xffff_ffff => (0xce, 4),
        0x1_0000_0000.. => (0xcf, 8),
        -0x80..=-33 => (0xd0, 1),
        -0x8000..=-0x81 => (0xd1, 2),
        -0x8000_0000..=-0x8001 => (0xd2, 4),
        _ => (0xd3, 8),
    };
    out.push(code);
    out.extend_from_slice(&bytes[8 - width..]);
}

fn pack_double(out: &mut Vec<u8>, n: f64) {
    if n.to_bits() == (-0.0_f64).to_bits() {
        // The C library encodes it as an integer, because it compares equal to 0.
        return out.push(0);
    }
    let single = n as f32;
    if f64::from(single) == n {
        out.push(0xca);
        out.extend_from_slice(&single.to_be_bytes());
    } else {
        out.push(0xcb);
        out.extend_from_slice(&n.to_be_bytes());
    }
}

/// Writes a length in the first of `forms` that fits. A form is its code and the greatest length it
/// can hold. The code of the first form contains the length.
#[inline]
fn pack_len(out: &mut Vec<u8>, len: usize, forms: [(u8, usize); 4]) {
    let [fix, one, two, four] = forms;
    if len <= fix.1 {
        out.push(fix.0 | len as u8);
    } else if len <= one.1 {
        out.push(one.0);
        out.push(len as u8);
    } else if len <= two.1 {
        out.push(two.0);
        out.extend_from_slice(&(len as u16).to_be_bytes());
    } else {
        out.push(four.0);
        out.extend_from_slice(&(len as u32).to_be_bytes());
    }
}

fn pack_table(
    args: &Args<'_>,
    out: &mut Vec<u8>,
    table: Table<'_>,
    depth: usize,
) -> Result<(), LibError> {
    let (mut highest, mut count, mut only_indices) = (0, 0, true);
    for (key, _) in table.pairs() {
        args.charge(VALUE_WORK)?;
        match index_of(key) {
            Some(index) => highest = highest.max(index),
            None => only_indices = false,
        }
        count += 1;
    }
    if only_indices && highest == count {
        pack_len(out, count as usize, [(0x90, 15), (0, 0), (0xdc, 0xffff), (0xdd, 0)]);
        for i in 1..=count {
            pack_value(args, out, table.element(i), depth + 1)?;
        }
    } else {
        pack_len(out, count as usize, [(0x80, 15), (0, 0), (0xde, 0xffff), (0xdf, 0)]);
        for (key, value) in table.pairs() {
            pack_value(args, out, key, depth + 1)?;
            pack_value(args, out, value, depth + 1)?;
        }
    }
    Ok(())
}

/// Unpacks up to `limit` objects from `offset` on, or all of them if both are 0. If not both are 0,
/// the first result is the offset of the next object, or -1 at the end.
fn unpack<'a>(args: &Args<'a>, limit: i64, offset: i64) -> LibResult<'a> {
    let text = args.string(1)?;
    let len = text.len();
    if offset < 0 || limit < 0 {
        return Err(LibError::text(format!(
            "Invalid request to unpack with offset of {offset} and limit of {len}."
        )));
    }
    let start = usize::try_from(offset).unwrap_or(usize::MAX);
    let Some(rest) = text.get(start..) else {
        return Err(LibError::text(format!(
            "Start offset {offset} greater than input length {len}."
        )));
    };
    let all = limit == 0 && offset == 0;
    let limit = if all { i64::MAX } else { limit };
    let mut input = Input { args, rest };
    let mut results = Values::new();
    while (results.len() as i64) < limit && !input.rest.is_empty() {
        if results.len() >= RESULTS_MAX {
            return Err(LibError::text("stack overflow (too many values to unpack)"));
        }
        results.push(input.value(0)?);
    }
    if !all {
        let left = input.rest.len();
        let next = if left == 0 { -1 } else { (len - left) as i64 };
        results.insert(0, Value::Number(next as f64));
    }
    Ok(Results::Any(results))
}

struct Input<'a, 'r> {
    args: &'r Args<'a>,
    rest: &'a [u8],
}

fn bad_format() -> LibError {
    LibError::text("Bad data format in input.")
}

impl<'a> Input<'a, '_> {
    #[inline]
    fn take(&mut self, len: usize) -> Result<&'a [u8], LibError> {
        let missing = || LibError::text("Missing bytes in input.");
        let (taken, rest) = self.rest.split_at_checked(len).ok_or_else(missing)?;
        self.rest = rest;
        Ok(taken)
    }

    /// A big-endian number of `width` bytes.
    #[inline]
    fn unsigned(&mut self, width: usize) -> Result<u64, LibError> {
        Ok(self.take(width)?.iter().fold(0, |n, byte| n << 8 | u64::from(*byte)))
    }

    fn value(&mut self, depth: usize) -> Result<Value<'a>, LibError> {
        if depth > UNPACK_DEPTH_MAX {
            return Err(bad_format());
        }
        self.args.charge(VALUE_WORK)?;
        let code = self.take(1)?[0];
        Ok(match code {
            0x00..=0x7f => Value::Number(code.into()),
            0xe0..=0xff => Value::Number((code as i8).into()),
            0xc0 => Value::Nil,
            0xc2 => Value::Boolean(false),
            0xc3 => Value::Boolean(true),
            0xcc..=0xcf => Value::Number(self.unsigned(1 << (code - 0xcc))? as f64),
            0xd0..=0xd3 => {
                let width = 1 << (code - 0xd0);
                // Sign extension from the top byte that was read.
                let unread = 64 - 8 * width as u32;
                let n = (self.unsigned(width)? << unread) as i64 >> unread;
                Value::Number(n as f64)
            }
            0xca => Value::Number(f64::from(f32::from_bits(self.unsigned(4)? as u32))),
            0xcb => Value::Number(f64::from_bits(self.unsigned(8)?)),
            0xa0..=0xbf => self.string(usize::from(code & 31))?,
            0xd9..=0xdb => {
                let len = self.unsigned(1 << (code - 0xd9))?;
                self.string(len as usize)?
            }
            0x90..=0x9f => self.array(u64::from(code & 15), depth)?,
            0xdc | 0xdd => {
                let len = self.unsigned(2 << (code - 0xdc))?;
                self.array(len, depth)?
            }
            0x80..=0x8f => self.map(u64::from(code & 15), depth)?,
            0xde | 0xdf => {
                let len = self.unsigned(2 << (code - 0xde))?;
                self.map(len, depth)?
            }
            _ => return Err(bad_format()),
        })
    }

    fn string(&mut self, len: usize) -> Result<Value<'a>, LibError> {
        self.args.maker.string(self.take(len)?)
    }

    fn array(&mut self, len: u64, depth: usize) -> Result<Value<'a>, LibError> {
        let table = self.args.maker.table(None)?;
        for index in 0..len as u32 {
            let value = self.value(depth + 1)?;
            self.args.maker.set(table, Value::Number(f64::from(index) + 1.0), value)?;
        }
        Ok(Value::Table(table))
    }

    fn map(&mut self, len: u64, depth: usize) -> Result<Value<'a>, LibError> {
        let table = self.args.maker.table(None)?;
        for _ in 0..len {
            let key = self.value(depth + 1)?;
            let value = self.value(depth + 1)?;
            self.args.maker.set(table, key, value)?;
        }
        Ok(Value::Table(table))
    }
}
