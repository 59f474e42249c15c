//! The format of DUMP: `[type] [value] [AUX field]? [RDB version, u16 LE] [CRC-64 of all this, LE]`.
//!
//! The AUX field has what only Holdfast knows, such as delayed messages. Redis ignores whatever
//! follows the value.

use super::decode::{BITMAP, PATH_HASH, decode, known};
use super::encode::{encode, encode_hash_with_expiries, kind_of};
use super::extras::complete;
use super::form::{Decoded, Fit};
use super::kind;
use super::record::{
    AUX_MEMBER_EXPIRIES, NotDue, expiring_hash, opcode, push_expiries, push_extras,
};
use super::set::{Member, members_with_expiries};
use super::sink::Sink;
use super::source::{DumpError, Source, Writer};
use super::template;
use super::{
    RDB_VERSION_FIELD_EXPIRY, RDB_VERSION_MAX, RDB_VERSION_VALKEY, RDB_VERSION_WRITTEN, crc64,
};
use crate::error::CommandError;
use crate::limits::Limits;
use crate::record::Record;
use crate::time::DateOffset;

const FOOTER_LEN: usize = 10;

/// The payload of a record's value. A hash with expiring fields has the format of Redis 7.4. Older
/// versions refuse that, so the expiries are never lost silently.
#[must_use]
pub fn dump(record: &Record, offset: DateOffset) -> Vec<u8> {
    dump_into(record, Sink::compressing().with_dates(offset))
}

/// [`dump`] through an empty sink, which decides about compression and dates.
pub(crate) fn dump_into(record: &Record, mut sink: Sink) -> Vec<u8> {
    /// Most payloads fit, and so need one allocation.
    const USUAL_LEN: usize = 256;
    sink.bytes.reserve(USUAL_LEN);
    let mut version = RDB_VERSION_WRITTEN;
    if let Some((hash, earliest)) = expiring_hash(record) {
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
pub fn dump_value(record: &Record, offset: DateOffset) -> Vec<u8> {
    let mut sink = Sink::compressing().with_dates(offset);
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
    let frame = Frame::of(payload)?;
    (frame.has_known_version() && frame.is_intact()).then_some(frame.body)
}

/// The parts of a payload.
struct Frame<'a> {
    body: &'a [u8],
    version: u16,
    checksum: u64,
}

impl<'a> Frame<'a> {
    fn of(payload: &'a [u8]) -> Option<Self> {
        let (body, &[low, high, checksum @ ..]) = payload.split_last_chunk::<FOOTER_LEN>()?;
        let version = u16::from_le_bytes([low, high]);
        Some(Self { body, version, checksum: u64::from_le_bytes(checksum) })
    }

    fn has_known_version(&self) -> bool {
        self.version <= RDB_VERSION_MAX || self.version == RDB_VERSION_VALKEY
    }

    fn is_intact(&self) -> bool {
        self.checksum == crc64(crc64(0, self.body), &self.version.to_le_bytes())
    }

    /// Redis 8 omits the checksum of payloads that it sends to its replicas.
    fn omits_checksum(&self) -> bool {
        self.checksum == 0 && (RDB_VERSION_FIELD_EXPIRY..RDB_VERSION_VALKEY).contains(&self.version)
    }
}

/// Rewrites the payload of a later Redis or Valkey so that [`unframe`] accepts it, here and in a
/// replay. `None` if it needs no change, or its checksum is wrong.
///
/// # Errors
/// If its type is not supported, or it is a damaged value of a type that must be rewritten.
pub fn downgrade(payload: &[u8]) -> Result<Option<Vec<u8>>, DumpError> {
    let is_later = |frame: &Frame<'_>| {
        frame.omits_checksum() || !frame.has_known_version() && frame.is_intact()
    };
    let Some(Frame { mut body, version, .. }) = Frame::of(payload).filter(is_later) else {
        return Ok(None);
    };
    let (writer, newest) = match version {
        ..RDB_VERSION_VALKEY => (Writer::Redis, RDB_VERSION_MAX),
        _ => (Writer::Valkey, RDB_VERSION_VALKEY),
    };
    let mut sink = Sink::compressing();
    let version = match (body, writer) {
        ([] | [opcode::FUNCTION2, ..], _) => RDB_VERSION_WRITTEN,
        ([kind::VALKEY_PATH_HASH, ..], Writer::Valkey) => return Err(PATH_HASH),
        ([kind @ (kind::TEMPLATE_LISTPACK | kind::TEMPLATE_ARRAY), value @ ..], Writer::Redis) => {
            let mut source = Source::new(value);
            let (fields, values) = template::fields_and_values(*kind, &mut source)?;
            sink.byte(kind::HASH);
            sink.len(fields.len() as u64);
            for (field, value) in fields.iter().zip(values) {
                sink.string(field);
                sink.string(&value);
            }
            body = source.inner();
            RDB_VERSION_WRITTEN
        }
        ([kind::BITMAP, ..], Writer::Redis) => return Err(BITMAP),
        ([kind @ (kind::SET_LISTPACK_EX | kind::SET_METADATA), value @ ..], Writer::Redis) => {
            let mut source = Source::new(value);
            write_set(&members_with_expiries(*kind, &mut source)?, &mut sink);
            body = source.inner();
            RDB_VERSION_WRITTEN
        }
        ([kind, ..], _) => known(*kind, writer).map(|()| newest)?,
    };
    sink.raw(body);
    Ok(Some(framed(sink, version)))
}

/// Writes what [`dump`] would of a set with these members.
fn write_set(members: &[Member], sink: &mut Sink) {
    sink.byte(kind::SET);
    sink.len(members.len() as u64);
    members.iter().for_each(|member| sink.string(&member.name));
    let expiring = || members.iter().filter_map(|member| Some((&member.name, member.expires_on?)));
    push_expiries(AUX_MEMBER_EXPIRIES, expiring().count(), sink, |push| {
        expiring().for_each(|(name, date)| push(name, DateOffset::NONE.time(date)));
    });
}

/// Decodes a body from [`unframe`].
///
/// # Errors
/// If it is invalid or contains more than one value.
pub fn restore(
    (body, writer): (&[u8], Writer),
    limits: &Limits,
    offset: DateOffset,
) -> Result<Decoded, DumpError> {
    let mut source = Source::new(body);
    source.set_writer(writer);
    source.set_dates(offset);
    source.is_payload = true;
    let kind = source.byte()?;
    let mut value = decode(kind, &mut source, Fit::By(limits))?;
    if source.inner().first() == Some(&opcode::AUX) {
        source.byte()?;
        complete(&mut value, &source.string()?, &mut source.spool()?, offset)?;
    }
    if source.inner().is_empty() {
        Ok(value)
    } else {
        Err(DumpError::Damaged("something follows the value"))
    }
}
