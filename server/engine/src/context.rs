//! The input of a proposal besides its commands.

pub mod group_rules;
pub mod rules;

use self::rules::Rules;
use crate::time::{ClockMillis, DbIndex};

/// The newest version of the protocol between the members of a cluster. It also numbers what
/// commands do: members of two releases apply the same log, and must stay alike. So a new command,
/// and any change of what a command writes, begins with a new version. [`Rules`] has what differs.
pub const PROTOCOL: u8 = 6;

/// The bits of a record's access value: seconds, as in Redis.
pub const ACCESS_CLOCK_MASK: u32 = 0x00ff_ffff;

/// The facts outside the state on which a command may depend, fixed when it was proposed.
///
/// Two engines with equal state that run the same commands with the same contexts have equal state
/// afterwards and give the same replies.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Context {
    /// The selected database.
    pub db: DbIndex,
    /// The current time, which decides expiry and TTLs.
    pub now: ClockMillis,
    /// The seed of random numbers for SPOP, RANDOMKEY and `math.random`.
    pub seed: u64,
    /// Greater with every proposal that may access the same keys. It becomes the version of the
    /// keys that the proposal changes. Records store its lower 48 bits.
    pub sequence: u64,
    /// Whether this access counts as a use of the keys (CLIENT NO-TOUCH).
    pub touch: Touch,
    /// The version of the protocol by which it runs, at most [`PROTOCOL`]. Scripts cannot call
    /// commands of later versions.
    pub protocol: u8,
}

/// Whether access to a key resets its idle time.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum Touch {
    /// It does.
    #[default]
    Counts,
    /// It does not.
    No,
}

impl Context {
    /// A context at `now` in database 0, for tests and replay.
    #[must_use]
    pub fn at(now: ClockMillis, sequence: u64) -> Self {
        let (db, touch) = (DbIndex(0), Touch::Counts);
        Self { db, now, seed: sequence, sequence, touch, protocol: PROTOCOL }
    }

    /// A context for reading from `db` at `now`.
    #[must_use]
    pub fn in_db(db: DbIndex, now: ClockMillis) -> Self {
        Self { db, ..Self::at(now, 0) }
    }

    /// The rules of its version.
    #[inline]
    #[must_use]
    pub fn rules(&self) -> Rules {
        Rules::of(self.protocol)
    }

    /// The time of an access as records store it: seconds, 24 bits.
    #[inline]
    #[must_use]
    pub fn access_clock(&self) -> u32 {
        (self.now.0 / 1000) as u32 & ACCESS_CLOCK_MASK
    }
}
