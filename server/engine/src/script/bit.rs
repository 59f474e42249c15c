//! The table `bit`: operations on 32-bit integers, as the BitOp library defines them.
//! Source: <https://bitop.luajit.org/api.html>

use data_encoding::{HEXLOWER, HEXUPPER};

use super::LibError;
use super::args::{Args, Builtin, LibResult, one, one_string};
use crate::script::bridge::builtin::set_functions;
use crate::script::bridge::maker::Maker;
use crate::script::bridge::value::Value;

const FUNCTIONS: &[Builtin] = &[
    Builtin::new("tobit", |args| bits_result(bits(args, 1)?)),
    Builtin::new("bnot", |args| bits_result(!bits(args, 1)?)),
    Builtin::new("bswap", |args| bits_result(bits(args, 1)?.swap_bytes())),
    Builtin::new("tohex", tohex),
    Builtin::new("band", |args| fold(args, |a, b| a & b)),
    Builtin::new("bor", |args| fold(args, |a, b| a | b)),
    Builtin::new("bxor", |args| fold(args, |a, b| a ^ b)),
    Builtin::new("lshift", |args| shift(args, |n, by| n << by)),
    Builtin::new("rshift", |args| shift(args, |n, by| ((n as u32) >> by) as i32)),
    Builtin::new("arshift", |args| shift(args, |n, by| n >> by)),
    Builtin::new("rol", |args| shift(args, i32::rotate_left)),
    Builtin::new("ror", |args| shift(args, i32::rotate_right)),
];

/// The functions.
pub(crate) fn table<'a>(maker: &Maker<'a>) -> Result<Value<'a>, LibError> {
    let table = maker.table(None)?;
    set_functions(maker, table, FUNCTIONS, None)?;
    Ok(Value::Table(table))
}

fn fold<'a>(args: &Args<'a>, combine: impl Fn(i32, i32) -> i32) -> LibResult<'a> {
    let mut result = bits(args, 1)?;
    for position in 2..=args.len() {
        result = combine(result, bits(args, position)?);
    }
    bits_result(result)
}

fn shift<'a>(args: &Args<'a>, shift: impl Fn(i32, u32) -> i32) -> LibResult<'a> {
    let n = bits(args, 1)?;
    // Only the low five bits of the count matter.
    bits_result(shift(n, (bits(args, 2)? & 31) as u32))
}

#[inline]
fn bits_result<'a>(bits: i32) -> LibResult<'a> {
    one(Value::Number(f64::from(bits)))
}

/// The low 32 bits of a number, rounded to even. Adding 2^52 + 2^51 moves the integer to the low
/// bits of the double. This also defines the result for numbers that are too large.
#[inline]
fn bits(args: &Args<'_>, position: usize) -> Result<i32, LibError> {
    let biased = args.number(position)? + 6_755_399_441_055_744.0;
    Ok(biased.to_bits() as u32 as i32)
}

fn tohex<'a>(args: &Args<'a>) -> LibResult<'a> {
    let n = bits(args, 1)? as u32;
    let digits = if args.len() < 2 { 8 } else { bits(args, 2)? };
    let mut text = [0; 8];
    let encoding = if digits < 0 { &HEXUPPER } else { &HEXLOWER };
    encoding.encode_mut(&n.to_be_bytes(), &mut text);
    let count = digits.unsigned_abs().min(8) as usize;
    one_string(args, &text[8 - count..])
}
