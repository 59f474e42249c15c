//! The locks that earlier runs may have granted and that this run does not know.

use holdfast_engine::host::GrantTarget;

use super::file::{Names, digest};

/// How long such locks may be held, counted from the start.
#[derive(Debug, Default)]
pub(super) struct Forgotten {
    pub(super) started_us: u64,
    /// The bound for locks of any name.
    pub(super) any_ms: i64,
    pub(super) names: Names,
    /// Leases up to this id were granted by earlier runs.
    pub(super) last_lease: u64,
}

impl Forgotten {
    fn remaining_ms(&self, ms: i64, now_us: u64) -> i64 {
        ms.saturating_sub_unsigned(now_us.saturating_sub(self.started_us) / 1000).max(0)
    }

    /// The time for which a lock of any name may still be held.
    pub(super) fn any_left_ms(&self, now_us: u64) -> i64 {
        self.remaining_ms(self.any_ms, now_us)
    }

    /// The time until the last one has expired.
    pub(super) fn last_left_ms(&self, now_us: u64) -> i64 {
        self.remaining_ms(self.names.values().copied().fold(self.any_ms, i64::max), now_us)
    }

    /// The time until `target` may be granted.
    pub(super) fn left_ms(&self, target: GrantTarget<'_>, now_us: u64) -> i64 {
        match target {
            GrantTarget::Key(key) => {
                let own_ms = self.names.get(&digest(key)).copied().unwrap_or(0);
                self.remaining_ms(own_ms.max(self.any_ms), now_us)
            }
            // A recovered lease may have lost a lock, which its holder would take for renewed.
            GrantTarget::Lease(id) if id <= self.last_lease => self.last_left_ms(now_us),
            GrantTarget::Lease(_) => self.any_left_ms(now_us),
        }
    }

    /// The named locks that may still be held, with their remaining times.
    pub(super) fn names_left(&self, now_us: u64) -> Names {
        let left = self.names.iter().map(|(name, ms)| (*name, self.remaining_ms(*ms, now_us)));
        left.filter(|(_, left_ms)| *left_ms > 0).collect()
    }
}
