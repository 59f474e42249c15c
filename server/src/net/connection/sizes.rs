//! How much a connection reads, keeps and runs at a time.

/// Bytes to read at a time.
pub(super) const READ_LEN: usize = 16 * 1024;
/// An argument of at least this length is stored without a copy, if possible.
pub(super) const LARGE_LEN_MIN: usize = 1 << 20;
/// An idle connection's input buffer keeps at most this many bytes.
pub(super) const INPUT_KEPT_MAX: usize = 64 * 1024;
/// A bulk load arrives faster than it commits. Beyond this many bytes the rest stays in the socket, which slows the
/// client down before it reaches `client-query-buffer-limit`, 1 MB at least.
pub(super) const READ_AHEAD_MAX: usize = 256 << 10;
/// Commands to run before other tasks get a turn.
pub(super) const COMMANDS_PER_TURN: usize = 1024;
