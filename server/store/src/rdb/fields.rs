//! The magic bytes of RDB files, and the names of Holdfast's own AUX fields.

/// The first bytes of every file, followed by four digits of version.
pub(super) const MAGIC: &[u8] = b"REDIS";
/// The same for Valkey 9, followed by three digits.
pub(super) const VALKEY_MAGIC: &[u8] = b"VALKEY";
/// The first bytes of a file that Valkey 9.2 has compressed as a whole.
pub(super) const COMPRESSED_MAGIC: &[u8] = b"VCS";

/// Whether these bytes begin an RDB file. Six are enough.
#[must_use]
pub fn begins_file(head: &[u8]) -> bool {
    [MAGIC, VALKEY_MAGIC, COMPRESSED_MAGIC].iter().any(|magic| head.starts_with(magic))
}

/// AUX field: a number that two keyspaces share only if they place keys in the same shards. See
/// `Keyspace::placement`.
pub(super) const AUX_PLACEMENT: &[u8] = b"holdfast-placement";

/// AUX field: the offset by which the writer has made dates of its times, as text. It is missing if that is 0.
pub(super) const AUX_DATE_OFFSET: &[u8] = b"holdfast-date-offset";

/// AUX field: the highest offset that the data has had, as text. It is missing if that is 0 or the present one.
pub(super) const AUX_HIGHEST_DATE_OFFSET: &[u8] = b"holdfast-highest-date-offset";

/// AUX field: the date of the writer's data in ms, as text. Unlike `ctime`, it agrees with the file's expiries.
pub(crate) const AUX_DATE: &[u8] = b"holdfast-date";

/// AUX field: the token counter and the lock leases. See `Locks::save`.
pub(super) const AUX_LOCKS: &[u8] = b"holdfast-locks";

/// AUX field: the deletion marks of one shard, by which WATCH notices deletions.
pub(super) const AUX_MARKS: &[u8] = b"holdfast-marks";

/// AUX field: as [`AUX_LOCKS`], of one Raft group. The first one has the originals of the leases.
pub(super) const AUX_GROUP_LOCKS: &[u8] = b"holdfast-group-locks";

/// AUX field: the popped jobs whose delivery is not confirmed. See `Unconfirmed::save`.
pub(super) const AUX_UNCONFIRMED: &[u8] = b"holdfast-unconfirmed";
/// AUX field: when those expire. It follows them. See `Unconfirmed::save_deadlines`.
pub(super) const AUX_JOB_DEADLINES: &[u8] = b"holdfast-job-deadlines";
