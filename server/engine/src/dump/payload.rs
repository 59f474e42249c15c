//! The format of DUMP: `[type] [value] [AUX field]? [RDB version, u16 LE] [CRC-64 of all this, LE]`.
//!
//! The AUX field has what only Holdfast knows, such as delayed messages. Redis ignores whatever
//! follows the value.

use super::decode::decode;
use super::encode::{encode, encode_hash_with_expiries, kind_of};
use super::form::{Decoded, Fit};
use super::kind;
use super::record::{NotDue, complete, opcode, push_extras};
use super::sink::Sink;
use super::source::{DumpError, Source, Writer};
use super::{
    RDB_VERSION_FIELD_EXPIRY, RDB_VERSION_MAX, RDB_VERSION_VALKEY, RDB_VERSION_WRITTEN, crc64,
};
use crate::error::CommandError;
use crate::limits::Limits;
use crate::record::{Record, Value};
use crate::value::Object;
use crate::value::hash::Expiries;

const FOOTER_LEN: usize = 10;

/// The payload of a record's value. A hash with expiring fields has the format of Redis 7.4. Older
/// versions refuse that, so the expiries are never lost silently.
#[must_use]
pub fn dump(record: &Record) -> Vec<u8> {
    dump_into(record, Sink::compressing())
}

/// [`dump`] through an empty sink, which decides about compression.
pub(crate) fn dump_into(record: &Record, mut sink: Sink) -> Vec<u8> {
    let mut version = RDB_VERSION_WRITTEN;
    if let Value::Object(Object::Hash(hash)) = record.value()
        && let Some(earliest) = hash.expiries().and_then(Expiries::first)
    {
        version = RDB_VERSION_FIELD_EXPIRY;
        sink.byte(kind::HASH_METADATA);
        encode_hash_with_expiries(hash, earliest, &mut sink);
    } else {
        sink.byte(kind_of(record));
        encode(record, &mut sink);
        push_extras(record, NotDue::Included, &mut sink);
    }
    framed(sink, version)
}

/// The payload of a record's value for replicas. Redis 7.0 reads it, whatever the value is.
#[must_use]
pub fn dump_value(record: &Record) -> Vec<u8> {
    let mut sink = Sink::compressing();
    sink.byte(kind_of(record));
    encode(record, &mut sink);
    push_extras(record, NotDue::Omitted, &mut sink);
    framed(sink, RDB_VERSION_WRITTEN)
}

/// Appends the version and the checksum to a body.
fn framed(mut sink: Sink, version: u16) -> Vec<u8> {
    sink.raw(&version.to_le_bytes());
    let crc = crc64(0, &sink.bytes);
    sink.raw(&crc.to_le_bytes());
    sink.bytes
}

/// The payload of libraries with this source code (FUNCTION DUMP).
#[must_use]
pub fn dump_libraries<'a>(codes: impl Iterator<Item = &'a [u8]>) -> Vec<u8> {
    let mut sink = Sink::compressing();
    write_libraries(codes, &mut sink);
    framed(sink, RDB_VERSION_WRITTEN)
}

/// Writes every library in RDB's format: an opcode and the source code, which contains the rest.
pub fn write_libraries<'a>(codes: impl Iterator<Item = &'a [u8]>, sink: &mut Sink) {
    for code in codes {
        sink.byte(opcode::FUNCTION2);
        // The code is never written as an integer, because no valid code is one.
        sink.string(code);
    }
}

/// The source codes in a body from [`unframe_any`].
///
/// # Errors
/// If the body contains anything else.
pub fn restore_libraries(body: &[u8]) -> Result<Vec<Vec<u8>>, CommandError> {
    const NOT_A_FUNCTION: CommandError = CommandError::known("ERR given type is not a function");
    const FAILED: CommandError =
        CommandError::known("ERR failed loading the given functions payload");
    let mut source = Source::new(body);
    let mut codes = Vec::new();
    while !source.inner().is_empty() {
        match source.byte().map_err(|_| FAILED)? {
            opcode::FUNCTION2 => codes.push(source.string().map_err(|_| FAILED)?),
            _ => return Err(NOT_A_FUNCTION),
        }
    }
    Ok(codes)
}

/// The type and value of a payload, and who wrote it; `None` if its version or checksum is wrong.
#[must_use]
pub fn unframe(payload: &[u8]) -> Option<(&[u8], Writer)> {
    let body = unframe_any(payload).filter(|body| !body.is_empty())?;
    let is_valkey = payload[body.len()..].starts_with(&RDB_VERSION_VALKEY.to_le_bytes());
    Some((body, if is_valkey { Writer::Valkey } else { Writer::Redis }))
}

/// [`unframe`] for bodies that may be empty (FUNCTION RESTORE).
#[must_use]
pub fn unframe_any(payload: &[u8]) -> Option<&[u8]> {
    let (body, footer) = payload.split_at_checked(payload.len().checked_sub(FOOTER_LEN)?)?;
    let version = u16::from_le_bytes([footer[0], footer[1]]);
    let told = u64::from_le_bytes(*footer.last_chunk()?);
    let covered = &payload[..body.len() + 2];
    let is_known = version <= RDB_VERSION_MAX || version == RDB_VERSION_VALKEY;
    (is_known && told == crc64(0, covered)).then_some(body)
}

/// Decodes a body from [`unframe`].
///
/// # Errors
/// If it is invalid or contains more than one value.
pub fn restore((body, writer): (&[u8], Writer), limits: &Limits) -> Result<Decoded, DumpError> {
    let mut source = Source::new(body);
    source.set_writer(writer);
    source.is_payload = true;
    let kind = source.byte()?;
    let mut value = decode(kind, &mut source, Fit::By(limits))?;
    if source.inner().first() == Some(&opcode::AUX) {
        source.byte()?;
        complete(&mut value, (&source.string()?, &source.string()?))?;
    }
    if source.inner().is_empty() {
        Ok(value)
    } else {
        Err(DumpError::Damaged("something follows the value"))
    }
}
