//! Replies as bytes. Frozen: logs, snapshots and messages between members contain them.

use holdfast_engine::Reply;
use holdfast_engine::reply::BulkList;
use holdfast_raft::wire::{self, Malformed, Reader};

use super::outage_errors;

/// Maximum nesting of replies. That of a script ends at 1,000 levels.
const DEPTH_MAX: u32 = 1_010;

pub(crate) const OK: u8 = 0;
const SIMPLE: u8 = 1;
const NIL: u8 = 2;
const NIL_ARRAY: u8 = 3;
const INTEGER: u8 = 4;
const DOUBLE: u8 = 5;
const BOOL: u8 = 6;
const BULK: u8 = 7;
const VERBATIM: u8 = 8;
const BIG_NUMBER: u8 = 9;
const ARRAY: u8 = 10;
const BULKS: u8 = 11;
const MAP: u8 = 12;
const BULK_MAP: u8 = 13;
const SET: u8 = 14;
const BULK_SET: u8 = 15;
const PAIRS: u8 = 16;
const PUSH: u8 = 17;
const ERROR: u8 = 18;
const RECORD: u8 = 19;
const DECIMAL: u8 = 20;
const PAIR_MAP: u8 = 21;

/// The fields that records have.
const FIELDS: &[&str] = &["token", "pttl"];

fn put_text(out: &mut Vec<u8>, tag: u8, bytes: &[u8]) {
    out.push(tag);
    wire::put_bytes(out, bytes);
}

fn put_all(out: &mut Vec<u8>, tag: u8, items: &[Reply]) {
    out.push(tag);
    wire::put_u32(out, items.len() as u32);
    items.iter().for_each(|item| put_reply(out, item));
}

fn put_pairs(out: &mut Vec<u8>, tag: u8, pairs: &[(Reply, Reply)]) {
    out.push(tag);
    wire::put_u32(out, pairs.len() as u32);
    for (first, second) in pairs {
        put_reply(out, first);
        put_reply(out, second);
    }
}

fn put_bulks(out: &mut Vec<u8>, tag: u8, items: &BulkList) {
    out.push(tag);
    wire::put_u32(out, items.len() as u32);
    for item in items.iter() {
        match item {
            Some(bytes) => put_text(out, BULK, bytes),
            None => out.push(NIL),
        }
    }
}

pub(crate) fn put_reply(out: &mut Vec<u8>, reply: &Reply) {
    match reply {
        Reply::Ok => out.push(OK),
        Reply::Constant(constant) => put_reply(out, constant.reply()),
        Reply::Simple(text) => put_text(out, SIMPLE, text.as_bytes()),
        Reply::Nil => out.push(NIL),
        Reply::NilArray => out.push(NIL_ARRAY),
        Reply::Integer(number) => {
            out.push(INTEGER);
            wire::put_u64(out, *number as u64);
        }
        Reply::Double(number) => {
            out.push(DOUBLE);
            wire::put_u64(out, number.to_bits());
        }
        Reply::Bool(yes) => out.extend([BOOL, u8::from(*yes)]),
        Reply::Bulk(bytes) => put_text(out, BULK, bytes),
        Reply::Verbatim(bytes) => put_text(out, VERBATIM, bytes),
        Reply::BigNumber(bytes) => put_text(out, BIG_NUMBER, bytes),
        Reply::Decimal(bytes) => put_text(out, DECIMAL, bytes),
        Reply::Array(items) => put_all(out, ARRAY, items),
        Reply::Bulks(items) => put_bulks(out, BULKS, items),
        Reply::Map(pairs) => put_pairs(out, MAP, pairs),
        Reply::BulkMap(items) => put_bulks(out, BULK_MAP, items),
        Reply::Set(items) => put_all(out, SET, items),
        Reply::BulkSet(items) => put_bulks(out, BULK_SET, items),
        Reply::Pairs(pairs) => put_pairs(out, PAIRS, pairs),
        Reply::PairMap(pairs) => put_pairs(out, PAIR_MAP, pairs),
        Reply::Push(items) => put_all(out, PUSH, items),
        Reply::Record(fields) => {
            out.push(RECORD);
            wire::put_u32(out, fields.len() as u32);
            for (name, value) in fields {
                wire::put_bytes(out, name.as_bytes());
                put_reply(out, value);
            }
        }
        Reply::Error(error) => put_text(out, ERROR, error.text().as_bytes()),
    }
}

fn all(from: &mut Reader<'_>, depth: u32) -> Result<Vec<Reply>, Malformed> {
    (0..from.u32("count")?).map(|_| reply(from, depth)).collect()
}

fn pairs(from: &mut Reader<'_>, depth: u32) -> Result<Vec<(Reply, Reply)>, Malformed> {
    (0..from.u32("count")?).map(|_| Ok((reply(from, depth)?, reply(from, depth)?))).collect()
}

fn field(from: &mut Reader<'_>, depth: u32) -> Result<(&'static str, Reply), Malformed> {
    let name = from.bytes("field")?;
    let known = FIELDS.iter().copied().find(|known| known.as_bytes() == name);
    Ok((known.ok_or(Malformed("field"))?, reply(from, depth)?))
}

fn bulks(from: &mut Reader<'_>) -> Result<BulkList, Malformed> {
    let mut list = BulkList::with_capacity(0, 0);
    for _ in 0..from.u32("count")? {
        match from.u8("bulk")? {
            BULK => list.push(from.bytes("bulk")?),
            _ => list.push_nil(),
        }
    }
    Ok(list)
}

pub(crate) fn reply(from: &mut Reader<'_>, depth: u32) -> Result<Reply, Malformed> {
    if depth > DEPTH_MAX {
        return Err(Malformed("reply"));
    }
    let depth = depth + 1;
    let text = |from: &mut Reader<'_>| from.text("text");
    Ok(match from.u8("reply")? {
        OK => Reply::Ok,
        SIMPLE => Reply::Simple(text(from)?.into()),
        NIL => Reply::Nil,
        NIL_ARRAY => Reply::NilArray,
        INTEGER => Reply::Integer(from.u64("integer")? as i64),
        DOUBLE => Reply::Double(f64::from_bits(from.u64("double")?)),
        BOOL => Reply::Bool(from.u8("bool")? == 1),
        BULK => Reply::bulk(from.bytes("bulk")?),
        VERBATIM => Reply::Verbatim(from.bytes("text")?.into()),
        BIG_NUMBER => Reply::BigNumber(from.bytes("number")?.into()),
        DECIMAL => Reply::Decimal(from.bytes("number")?.into()),
        ARRAY => Reply::Array(all(from, depth)?),
        BULKS => Reply::Bulks(bulks(from)?),
        MAP => Reply::Map(pairs(from, depth)?),
        BULK_MAP => Reply::BulkMap(bulks(from)?),
        SET => Reply::Set(all(from, depth)?),
        BULK_SET => Reply::BulkSet(bulks(from)?),
        PAIRS => Reply::Pairs(pairs(from, depth)?),
        PAIR_MAP => Reply::PairMap(pairs(from, depth)?),
        PUSH => Reply::Push(all(from, depth)?),
        ERROR => Reply::error(outage_errors::decoded(text(from)?)),
        RECORD => {
            let fields = (0..from.u32("count")?).map(|_| field(from, depth));
            Reply::Record(fields.collect::<Result<_, _>>()?)
        }
        _ => return Err(Malformed("reply")),
    })
}
