//! The binary encoding of a lock, for snapshots.
//!
//! Lock: `version u8 | mode u8 | limit u32 | delay_until i64 | count u32 | hold*`.
//!
//! Hold: `token u64 | expires_at i64 | permits u32 | lease u64 | delay_ms i64 | owner | data`.
//! Owner and data have their length in front as u32; that of data is one greater, and 0 means no
//! data. All numbers are little-endian. The format is persisted: a change needs a new version.
//!
//! The highest bit of a token says that its hold is unconfirmed.

use super::holder::{UNCONFIRMED, marked};
use super::{Full, Hold, Holder, Lock, Mode, with_hold};
use crate::time::{ClockMillis, Date, DateOffset};
use crate::value::Object;

const VERSION: u8 = 2;
/// Is only read. It has the same layout, and no unconfirmed hold.
const ALL_CONFIRMED: u8 = 1;
const EXCLUSIVE: u8 = 0;
const SHARED: u8 = 1;
const PERMITS: u8 = 2;

/// Appends a lock whose record expires at `expires_at`.
pub fn encode(lock: Lock<'_>, expires_at: ClockMillis, offset: DateOffset, out: &mut Vec<u8>) {
    let (mode, limit) = match lock.mode() {
        Mode::Exclusive => (EXCLUSIVE, 0),
        Mode::Shared => (SHARED, 0),
        Mode::Permits(limit) => (PERMITS, limit),
    };
    let delay_until = match lock {
        Lock::Short(_) => ClockMillis(0),
        Lock::Full(full) => full.delay_end(),
    };
    // Expired holds are included, because their lock-delays have yet to begin.
    let holders: Vec<Holder<'_>> = lock.holders(expires_at, ClockMillis(i64::MIN)).collect();
    out.extend_from_slice(&[VERSION, mode]);
    out.extend_from_slice(&limit.to_le_bytes());
    out.extend_from_slice(&offset.date(delay_until).0.to_le_bytes());
    out.extend_from_slice(&(holders.len() as u32).to_le_bytes());
    for holder in holders {
        out.extend_from_slice(&marked(holder.token, holder.is_unconfirmed).to_le_bytes());
        out.extend_from_slice(&offset.date(holder.expires_at).0.to_le_bytes());
        out.extend_from_slice(&holder.permits.to_le_bytes());
        out.extend_from_slice(&holder.lease.unwrap_or(0).to_le_bytes());
        out.extend_from_slice(&holder.delay_ms.to_le_bytes());
        out.extend_from_slice(&(holder.owner.len() as u32).to_le_bytes());
        out.extend_from_slice(holder.owner);
        let data_len = holder.data.map_or(0, |data| data.len() + 1);
        out.extend_from_slice(&(data_len as u32).to_le_bytes());
        out.extend_from_slice(holder.data.unwrap_or_default());
    }
}

/// Decodes a lock and the expiry that its record must have; `None` if the bytes are invalid.
#[must_use]
pub fn decode(bytes: &[u8], offset: DateOffset) -> Option<(Object, ClockMillis)> {
    let mut rest = bytes;
    if !matches!(byte(&mut rest)?, VERSION | ALL_CONFIRMED) {
        return None;
    }
    let mode = byte(&mut rest)?;
    let limit = u32::from_le_bytes(take(&mut rest)?);
    let mode = match mode {
        EXCLUSIVE => Mode::Exclusive,
        SHARED => Mode::Shared,
        PERMITS => Mode::Permits(limit),
        _ => return None,
    };
    let delay_until = offset.time(Date(i64::from_le_bytes(take(&mut rest)?)));
    let count = u32::from_le_bytes(take(&mut rest)?);
    let mut holds = Vec::new();
    for _ in 0..count {
        holds.push(hold(&mut rest, offset)?);
    }
    let ordered = holds.is_sorted_by(|a: &Hold, b| a.owner < b.owner);
    let possible = count == 1 || mode != Mode::Exclusive || count == 0 && delay_until.0 != 0;
    if !rest.is_empty() || !ordered || !possible {
        return None;
    }
    let full = Full::from_parts(mode, holds, delay_until);
    let ends_at = full.ends_at();
    if count == 1 && delay_until.0 == 0 {
        return Some((with_hold(mode, full.holds().next()?.clone()), ends_at));
    }
    Some((Object::Lock(Box::new(full)), ends_at))
}

fn hold(rest: &mut &[u8], offset: DateOffset) -> Option<Hold> {
    let token = u64::from_le_bytes(take(rest)?);
    Some(Hold {
        token: token & !UNCONFIRMED,
        is_unconfirmed: token & UNCONFIRMED != 0,
        expires_at: offset.time(Date(i64::from_le_bytes(take(rest)?))),
        permits: u32::from_le_bytes(take(rest)?),
        lease: u64::from_le_bytes(take(rest)?),
        delay_ms: i64::from_le_bytes(take(rest)?),
        owner: {
            let len = u32::from_le_bytes(take(rest)?) as usize;
            bytes(rest, len)?.into()
        },
        data: match u32::from_le_bytes(take(rest)?) as usize {
            0 => None,
            len => Some(bytes(rest, len - 1)?.into()),
        },
    })
}

fn byte(rest: &mut &[u8]) -> Option<u8> {
    take::<1>(rest).map(|[byte]| byte)
}

fn take<const N: usize>(rest: &mut &[u8]) -> Option<[u8; N]> {
    let (head, tail) = rest.split_first_chunk::<N>()?;
    *rest = tail;
    Some(*head)
}

fn bytes<'a>(rest: &mut &'a [u8], len: usize) -> Option<&'a [u8]> {
    let (head, tail) = rest.split_at_checked(len)?;
    *rest = tail;
    Some(head)
}
