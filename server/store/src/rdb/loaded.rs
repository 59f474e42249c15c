//! What reading an RDB file has found, and the work that is left once its keys are loaded.

use holdfast_engine::context::Context;
use holdfast_engine::effects::{Effects, EventClass};
use holdfast_engine::engine::Engine;
use holdfast_engine::host::Alone;
use holdfast_engine::keyspace::Locks;
use holdfast_engine::time::{ClockMillis, Date, DateOffset};

use super::fields::AUX_GROUP_LOCKS;

/// The result of reading a file.
#[derive(Debug, Default)]
pub struct Loaded {
    /// Number of keys loaded.
    pub keys: u64,
    /// Number of keys omitted because they had expired.
    pub expired: u64,
    /// Number of keys that were not picked.
    pub skipped: u64,
    /// Number of bytes before the end mark.
    pub body_len: u64,
    /// Number of locks and delayed messages omitted, see `ReadOptions::is_of_source`.
    pub left_at_source: u64,
    /// When the last of those locks ends.
    pub left_locks_end: Option<Date>,
    /// When the last of those messages is due.
    pub left_messages_due: Option<Date>,
    /// Names and values of the AUX fields about the file itself.
    pub aux: Vec<(Vec<u8>, Vec<u8>)>,
    /// Descriptions of what could not be loaded.
    pub lost: Vec<String>,
    /// Descriptions of wrong counts and ids in values, which were corrected.
    pub corrected: Vec<String>,
    /// Whether the writer placed keys in the same shards. Deletion marks are only loaded if it did.
    pub same_placement: bool,
}

impl Loaded {
    /// Whether the file was joined from the snapshots of Raft groups. That is known from its first key on.
    #[must_use]
    pub fn is_joined(&self) -> bool {
        self.aux.iter().any(|(name, _)| name == AUX_GROUP_LOCKS)
    }

    /// Gives the engine into which a backup of Raft groups was read their leases, as a merge of all would.
    ///
    /// # Errors
    /// If they are damaged.
    pub fn join_leases(&self, engine: &Engine, now: ClockMillis) -> std::io::Result<()> {
        let mut groups =
            self.aux.iter().filter(|(name, _)| name == AUX_GROUP_LOCKS).map(|(_, locks)| locks);
        let (locks, damaged) = (engine.keyspace().locks(), || {
            std::io::Error::other("the field holdfast-group-locks is not valid")
        });
        let offset = engine.keyspace().date_offset();
        let token = locks.token();
        groups
            .next()
            .map_or(Some(()), |originals| locks.restore(originals, offset))
            .ok_or_else(damaged)?;
        locks.raise_token(token);
        groups.try_for_each(|dated| {
            // Between groups, leases have times instead of dates.
            let copies = Locks::default();
            copies.restore(dated, offset).ok_or_else(damaged)?;
            let ended = engine
                .unpack_keys(&[], &copies.save(DateOffset::NONE), 0, Context::at(now, 0), &Alone)
                .map_err(|_| damaged())?;
            // A copy must not bring back an original that has ended.
            ended.into_iter().for_each(|id| engine.keyspace().locks().remove_lease(id));
            Ok(())
        })
    }

    /// Puts the file's unconfirmed jobs back into their keys, in the engine into which it was read.
    pub fn return_jobs(&mut self, engine: &Engine, now: ClockMillis) {
        let effects = &mut Effects::new(EventClass::NONE);
        self.lost.extend(engine.return_all_jobs(Context::at(now, 0), &Alone, effects));
    }

    /// Bytes of memory that the file's writer used; 0 if the file does not say.
    #[must_use]
    pub fn used_memory(&self) -> u64 {
        let told = self.aux.iter().find(|(name, _)| name == b"used-mem");
        told.and_then(|(_, bytes)| std::str::from_utf8(bytes).ok()?.parse().ok()).unwrap_or(0)
    }
}
