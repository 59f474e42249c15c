//! One record on its way from one Raft group to another: an i64 LE that says how its expiry travels,
//! then the record as in a snapshot.

use super::extras::Extras;
use super::form::Fit;
use super::record::{AUX_KEYS, AUX_LOCK, Beside, Chunk, Detail, opcode, read_lock};
use super::sink::Sink;
use super::source::{DumpError, Source};
use crate::record::Record;
use crate::time::{ClockMillis, DateOffset, DbIndex};

/// Stands instead of a time for [`Expiry::Exact`].
const EXACT: [u8; 8] = i64::MIN.to_le_bytes();

/// How the expiry of a key travels.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Expiry {
    /// As it is. Dates stay exact, and a duration is off by the difference of the two clocks.
    Exact,
    /// The bytes begin with the time of its group, and the key keeps its remaining time to live.
    Remaining,
}

impl Expiry {
    /// That of the result of [`pack`].
    pub(crate) fn of(bytes: &[u8]) -> Self {
        if bytes.starts_with(&EXACT) { Self::Exact } else { Self::Remaining }
    }
}

/// Encodes a record at the time `now`.
pub(crate) fn pack(record: Option<&Record>, expiry: Expiry, now: ClockMillis) -> Vec<u8> {
    let (record, head) = match (record, expiry) {
        (None, Expiry::Exact) => return EXACT.to_vec(),
        (None, Expiry::Remaining) => return Vec::new(),
        (Some(record), Expiry::Exact) => (record, EXACT),
        (Some(record), Expiry::Remaining) => (record, now.0.to_le_bytes()),
    };
    let mut chunk = Chunk::new(DbIndex(0), Detail::Replica, Sink::plain());
    chunk.push(record);
    let mut out = Sink::plain();
    out.raw(&head);
    chunk.write(&mut out);
    out.bytes
}

/// Decodes the result of [`pack`] for a group whose time is `now`.
pub(crate) fn unpack(bytes: &[u8], now: ClockMillis) -> Result<Option<Record>, DumpError> {
    if bytes.is_empty() || bytes == EXACT {
        return Ok(None);
    }
    let mut source = Source::new(bytes);
    let ahead_ms = match source.array()? {
        EXACT => 0,
        then => now.0.saturating_sub(i64::from_le_bytes(then)),
    };
    let shifted = |at: ClockMillis| ClockMillis(at.0.saturating_add(ahead_ms));
    let (mut form, mut expires_at) = (None, None);
    let mut extras = Extras::default();
    let kind = loop {
        match source.byte()? {
            opcode::EXPIRE_MS => expires_at = Some(source.time()?),
            opcode::AUX => {
                let name = source.string()?;
                match &name[..] {
                    AUX_KEYS => form = Beside::read(&source.string()?)?.next_form(),
                    AUX_LOCK => {
                        let (mut lock, _) = read_lock(&source.string()?, DateOffset::NONE)?;
                        lock.set_expiry(lock.expires_at().map(shifted));
                        return Ok(Some(lock));
                    }
                    _ => extras.read(name, &mut source)?,
                }
            }
            kind => break kind,
        }
    };
    let key = source.string()?;
    let form = form.ok_or(DumpError::Damaged("a record has no form"))?;
    let value = extras.decode(kind, &mut source, Fit::As(form))?;
    Ok(Some(value.into_record(&key, expires_at.map(shifted))))
}
