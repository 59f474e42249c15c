//! One record on its way from one Raft group to another: the time of its group as i64 LE, then the
//! record as in a snapshot.
//!
//! The groups' logs have different times. A key keeps its remaining time to live, not its expiry.

use super::decode::decode;
use super::form::Fit;
use super::record::{AUX_KEYS, AUX_LOCK, Beside, Chunk, Detail, complete, opcode, read_lock};
use super::sink::Sink;
use super::source::{DumpError, Source};
use crate::record::Record;
use crate::time::{DbIndex, UnixMillis};

/// Encodes a record at the time `now`. An absent key has no bytes.
pub(crate) fn pack(record: Option<&Record>, now: UnixMillis) -> Vec<u8> {
    let Some(record) = record else { return Vec::new() };
    let mut chunk = Chunk::new(DbIndex(0), Detail::Replica, Sink::plain());
    chunk.push(record);
    let mut out = Sink::plain();
    out.raw(&now.0.to_le_bytes());
    chunk.write(&mut out);
    out.bytes
}

/// Decodes the result of [`pack`] for a group whose time is `now`.
pub(crate) fn unpack(bytes: &[u8], now: UnixMillis) -> Result<Option<Record>, DumpError> {
    if bytes.is_empty() {
        return Ok(None);
    }
    let mut source = Source::new(bytes);
    let ahead_ms = now.0.saturating_sub(i64::from_le_bytes(source.array()?));
    let shifted = |at: UnixMillis| UnixMillis(at.0.saturating_add(ahead_ms));
    let (mut form, mut expires_at, mut aside) = (None, None, Vec::new());
    let kind = loop {
        match source.byte()? {
            opcode::EXPIRE_MS => expires_at = Some(UnixMillis(i64::from_le_bytes(source.array()?))),
            opcode::AUX => {
                let (name, value) = (source.string()?, source.string()?);
                match &name[..] {
                    AUX_KEYS => form = Beside::read(&value)?.next_form(),
                    AUX_LOCK => {
                        let (mut lock, _) = read_lock(&value)?;
                        lock.set_expiry(lock.expires_at().map(shifted));
                        return Ok(Some(lock));
                    }
                    _ => aside.push((name, value)),
                }
            }
            kind => break kind,
        }
    };
    let key = source.string()?;
    let form = form.ok_or(DumpError::Damaged("a record has no form"))?;
    let mut value = decode(kind, &mut source, Fit::As(form))?;
    for (name, told) in aside {
        complete(&mut value, (&name, &told))?;
    }
    Ok(Some(value.into_record(&key, expires_at.map(shifted))))
}
