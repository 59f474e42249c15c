//! The processor time and network bytes that commands use, and their sums for each hash slot.

use std::collections::BTreeMap;

use parking_lot::Mutex;

/// What one command, or several together, have used.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Usage {
    /// The time that they ran.
    pub cpu_ns: u64,
    /// The length of the requests.
    pub request_bytes: u64,
    /// The length of the replies.
    pub reply_bytes: u64,
}

impl Usage {
    /// The bytes of both directions.
    #[must_use]
    pub fn net_bytes(self) -> u64 {
        self.request_bytes + self.reply_bytes
    }
}

impl std::ops::AddAssign for Usage {
    fn add_assign(&mut self, more: Self) {
        self.cpu_ns += more.cpu_ns;
        self.request_bytes += more.request_bytes;
        self.reply_bytes += more.reply_bytes;
    }
}

/// Slots are spread over this many locks, so that workers seldom wait for one another.
const PARTS: usize = 32;

/// The sums of CLUSTER SLOT-STATS. A slot takes no memory until it is used.
#[derive(Debug, Default)]
pub struct SlotUsage {
    parts: [Mutex<BTreeMap<u16, Usage>>; PARTS],
}

impl SlotUsage {
    /// Counts a command for a slot.
    pub fn add(&self, slot: u16, usage: Usage) {
        *self.parts[usize::from(slot) % PARTS].lock().entry(slot).or_default() += usage;
    }

    /// The sum for a slot.
    #[must_use]
    pub fn of(&self, slot: u16) -> Usage {
        self.parts[usize::from(slot) % PARTS].lock().get(&slot).copied().unwrap_or_default()
    }

    /// Sets all sums to zero.
    pub fn reset(&self) {
        for part in &self.parts {
            part.lock().clear();
        }
    }
}
