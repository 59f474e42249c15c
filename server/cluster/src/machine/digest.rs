//! Members prove that their data is equal: the leader logs a digest of one shard after the other, and
//! each member compares it with its own at that place of the log.

use holdfast_engine::CommandError;
use holdfast_engine::context::Context;
use holdfast_engine::engine::Engine;
use holdfast_engine::host::{Alone, SimpleHost};
use holdfast_engine::keyspace::{LockMode, Plan, ShardId, View};
use holdfast_engine::time::{ClockMillis, DbIndex};
use holdfast_raft::wire::Malformed;

use crate::entry::codec::{Wire, wire_struct};

/// A release that hashes anything differently takes the next number. Members compare only equal ones.
const METHOD: u8 = 1;

/// What a shard amounts to, as logs and backups have it. Frozen.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Digest {
    method: u8,
    placement: u64,
    now: ClockMillis,
    pub(crate) db: DbIndex,
    pub(crate) shard: u16,
    pub(crate) sum: u64,
}

wire_struct!(Digest: method, placement, now, db, shard, sum);

impl Digest {
    /// The digest of this node's data, and whether it is the one in a record; `None` if it hashes in another way.
    ///
    /// # Errors
    /// If the bytes are no digest.
    pub fn check(body: &[u8], engine: &Engine) -> Result<Option<(Self, bool)>, Malformed> {
        let (keyspace, told) = (engine.keyspace(), Self::decoded(body)?);
        if told.db.0 >= keyspace.databases() || !View::all_shards().any(|of| of == told.shard) {
            return Err(Malformed("shard of a digest"));
        }
        if (told.method, told.placement) != (METHOD, keyspace.placement()) {
            return Ok(None);
        }
        let context = Context::in_db(told.db, told.now);
        let view = View::lock(keyspace, &Plan::Nothing, LockMode::Read, context, &Alone);
        let sum = view.and_then(|view| view.shard_digest(told.shard));
        Ok(sum.ok().map(|sum| (Self { sum, ..told }, sum == told.sum)))
    }
}

/// Waits for no script that holds a shard.
struct Impatient;

impl SimpleHost for Impatient {
    fn waiting_for_lock(&self, waited_us: u64) -> Result<(), CommandError> {
        if waited_us == 0 { Ok(()) } else { Err(CommandError::BUSY_SCRIPT) }
    }
}

/// Gives `take` the digest of a shard as of the time `now`, while the shard is locked.
///
/// # Errors
/// `BUSY …` if a script holds it.
pub fn of_shard(
    engine: &Engine,
    place: ShardId,
    now: ClockMillis,
    take: impl FnOnce(&[u8]),
) -> Result<(), CommandError> {
    let (keyspace, ShardId { db, shard }) = (engine.keyspace(), place);
    let view = View::lock(
        keyspace,
        &Plan::One(place),
        LockMode::Read,
        Context::in_db(db, now),
        &Impatient,
    )?;
    let (placement, now, sum) = (keyspace.placement(), view.now(), view.shard_digest(shard)?);
    take(&Digest { method: METHOD, placement, now, db, shard, sum }.encoded());
    Ok(())
}
