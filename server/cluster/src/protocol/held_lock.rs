//! Which clients of a member hold locks. The leader asks for it, because LOCK.INFO runs there.

use bytes::Bytes;
use holdfast_engine::host::LockHolder;
use holdfast_engine::time::{DbIndex, UnixMillis};
use holdfast_raft::wire::{self, Malformed, Reader};

/// A lock that a client of the asked member holds.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct HeldLock {
    /// The database of the lock.
    pub db: DbIndex,
    /// Its key.
    pub key: Bytes,
    /// The client's token.
    pub token: u64,
    /// Whether there may be further holders.
    pub is_shared: bool,
    /// The client.
    pub holder: LockHolder,
}

impl HeldLock {
    /// The least number of bytes that one takes.
    pub(crate) const LEN_MIN: usize = 31;

    pub(crate) fn put(&self, out: &mut Vec<u8>) {
        out.extend_from_slice(&self.db.0.to_le_bytes());
        wire::put_bytes(out, &self.key);
        wire::put_u64(out, self.token);
        out.push(u8::from(self.is_shared));
        wire::put_bytes(out, self.holder.addr.as_bytes());
        wire::put_bytes(out, &self.holder.name);
        wire::put_u64(out, self.holder.since.0 as u64);
    }

    pub(crate) fn read(from: &mut Reader<'_>) -> Result<Self, Malformed> {
        Ok(Self {
            db: DbIndex(from.u16("db")?),
            key: Bytes::copy_from_slice(from.bytes("key")?),
            token: from.u64("token")?,
            is_shared: from.u8("mode")? == 1,
            holder: LockHolder {
                addr: from.text("address")?,
                name: from.bytes("name")?.to_vec(),
                since: UnixMillis(from.u64("time")? as i64),
            },
        })
    }
}
