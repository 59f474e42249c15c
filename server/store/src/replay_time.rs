//! Estimates how long a replay would take. A few bytes of a log can stand for much work, as with ZUNIONSTORE, so
//! the time of the commands calls for a snapshot too.

/// A snapshot loads at about 32 MiB a second. Plain writes fill a log faster than that, so their bytes call for a
/// snapshot before their time does.
const LOAD_US_PER_MIB: u64 = 1_000_000 / 32;
/// A replay this short is never worth a snapshot.
const ALLOWED_US_MIN: u64 = 2_000_000;

/// How long the replay of a log may take, if it may grow to this many bytes.
#[must_use]
pub fn allowed_us(log_len_max: u64) -> u64 {
    (log_len_max >> 20).saturating_mul(LOAD_US_PER_MIB).max(ALLOWED_US_MIN)
}

/// The time of the commands in the journal's logs.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct ReplayTime {
    pub(crate) estimate_us: u64,
    /// The arguments of the last [`ReplayTime::update`].
    writes_us: u64,
    position: u64,
}

impl ReplayTime {
    /// Takes the time of all writes of this process, and the journal's position. Writes that have changed nothing
    /// count only if others beside them have.
    pub(crate) fn update(&mut self, writes_us: u64, position: u64) -> u64 {
        if position != self.position {
            self.estimate_us += writes_us.saturating_sub(self.writes_us);
        }
        self.writes_us = writes_us;
        self.position = position;
        self.estimate_us
    }
}
