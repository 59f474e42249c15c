//! A lock of any mode with any number of holders.

use std::hash::Hasher;
use std::sync::atomic::Ordering::Relaxed;

use super::filter::Probe;
use super::holder::{COUNT, Hold, Mode, marked};
use super::holds::{Holds, Totals};
use crate::time::ClockMillis;

/// A lock of any mode with any number of holders.
#[derive(Debug, PartialEq)]
pub struct Full {
    mode: Mode,
    holds: Holds,
    /// The end of the lock-delay after expired holds; 0 if there was none.
    delay_until: ClockMillis,
}

impl Full {
    /// A lock with one holder.
    #[must_use]
    pub fn new(mode: Mode, hold: Hold) -> Self {
        Self::from_parts(mode, vec![hold], ClockMillis(0))
    }

    /// A lock with these holders, which must be sorted by owner.
    pub(super) fn from_parts(mode: Mode, holds: Vec<Hold>, delay_until: ClockMillis) -> Self {
        COUNT.fetch_add(1, Relaxed);
        Self { mode, holds: Holds::from_sorted(holds), delay_until }
    }

    /// The mode of the holders.
    #[must_use]
    pub fn mode(&self) -> Mode {
        self.mode
    }

    /// The holders by owner, including expired ones that are not removed yet.
    pub fn holds(&self) -> impl Iterator<Item = &Hold> {
        self.holds.iter()
    }

    /// Number of holders.
    #[must_use]
    pub fn len(&self) -> usize {
        self.holds.totals().holds
    }

    /// Whether the lock has no holder and no lock-delay at `now`.
    #[must_use]
    pub fn is_over(&self, now: ClockMillis) -> bool {
        self.is_empty() && self.delay_until <= now
    }

    /// Whether the lock has no holder.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// The end of the lock-delay if it is not over at `now`.
    #[must_use]
    pub fn delayed_until(&self, now: ClockMillis) -> Option<ClockMillis> {
        let mut until = self.delay_until;
        self.holds.each_expired(now, &mut |hold| until = until.max(hold.closes_until()));
        (until > now).then_some(until)
    }

    pub(super) fn delay_end(&self) -> ClockMillis {
        self.delay_until
    }

    /// The hold of `owner`, expired or not.
    #[must_use]
    pub fn find(&self, owner: &[u8]) -> Option<&Hold> {
        self.holds.find(owner)
    }

    /// Changes the hold of `owner`, if there is one; the owner must stay the same.
    pub fn update(&mut self, owner: &[u8], change: impl FnOnce(&mut Hold)) {
        self.holds.update(owner, change);
    }

    /// Adds a holder with a new owner. `mode` must be the lock's, unless this is the only holder.
    pub fn add(&mut self, mode: Mode, hold: Hold) {
        debug_assert!(self.is_empty() || self.mode == mode);
        self.mode = mode;
        self.holds.insert(hold);
    }

    /// Removes the hold of `owner`.
    pub fn remove(&mut self, owner: &[u8]) -> Option<Hold> {
        self.holds.remove(owner)
    }

    pub(super) fn has_token(&self, token: u64, now: ClockMillis) -> bool {
        self.holds
            .any_with(Probe::of(token), &mut |hold| hold.token == token && hold.expires_at > now)
    }

    pub(super) fn has_lease(&self, lease: u64, now: ClockMillis) -> bool {
        self.holds
            .any_with(Probe::of(lease), &mut |hold| hold.lease == lease && hold.expires_at > now)
    }

    /// The holds that depend on a lease, by owner, including expired ones.
    pub(super) fn tied(&self, lease: u64) -> Vec<&Hold> {
        let mut tied = Vec::new();
        self.holds.any_with(Probe::of(lease), &mut |hold| {
            if hold.lease == lease {
                tied.push(hold);
            }
            false
        });
        tied
    }

    /// Sets the expiry of all holds that depend on a lease.
    pub fn prolong(&mut self, lease: u64, expires_at: ClockMillis) {
        self.holds.prolong(lease, Probe::of(lease), expires_at);
    }

    /// Lets all holds, and the lock-delay, end later.
    pub fn lengthen(&mut self, by_ms: i64) {
        let lengthen = |end: &mut ClockMillis| end.0 = end.0.saturating_add(by_ms);
        self.holds.update_all(&mut |hold| lengthen(&mut hold.expires_at));
        if self.delay_until.0 != 0 {
            lengthen(&mut self.delay_until);
        }
    }

    /// Removes all holds that depend on a lease.
    pub fn revoke(&mut self, lease: u64) {
        let owners: Vec<_> = self.tied(lease).into_iter().map(|hold| hold.owner.clone()).collect();
        for owner in owners {
            self.holds.remove(&owner);
        }
    }

    /// Removes the holds that have expired at `now`, which begins their lock-delays. Returns them in
    /// the order of their owners.
    pub fn purge(&mut self, now: ClockMillis) -> Vec<Hold> {
        let mut expired = Vec::new();
        self.holds.each_expired(now, &mut |hold| expired.push(hold.clone()));
        for hold in &expired {
            self.holds.remove(&hold.owner);
            if hold.delay_ms > 0 {
                self.delay_until = self.delay_until.max(hold.closes_until());
            }
        }
        expired
    }

    /// What the holds that have not expired at `now` add up to.
    #[must_use]
    pub fn live_totals(&self, now: ClockMillis) -> Totals {
        self.holds.live_totals(now)
    }

    /// When the first hold or the lock-delay ends.
    #[must_use]
    pub fn next_change(&self, now: ClockMillis) -> Option<ClockMillis> {
        self.holds.totals().first_expiry.into_iter().chain(self.delayed_until(now)).min()
    }

    /// When the first hold expires, unless the lock ends with it.
    #[must_use]
    pub fn first_purge(&self) -> Option<ClockMillis> {
        let totals = self.holds.totals();
        totals.first_expiry.filter(|first| *first < self.end_of(totals))
    }

    /// When the lock ends if no hold is renewed. This is the record's expiry.
    #[must_use]
    pub fn ends_at(&self) -> ClockMillis {
        self.end_of(self.holds.totals())
    }

    fn end_of(&self, totals: Totals) -> ClockMillis {
        totals.last_end.unwrap_or_default().max(self.delay_until)
    }

    pub(super) fn digest(&self, hasher: &mut impl Hasher) {
        for hold in self.holds() {
            digest_holder(&hold.owner, marked(hold.token, hold.is_unconfirmed), hasher);
            if self.mode == Mode::Exclusive && hold.is_plain() {
                continue;
            }
            hasher.write_i64(hold.expires_at.0);
            hasher.write_u32(hold.permits);
            hasher.write_u64(hold.lease);
            hasher.write_i64(hold.delay_ms);
            hasher.write(hold.data.as_deref().unwrap_or_default());
        }
        match self.mode {
            Mode::Exclusive => {}
            Mode::Shared => hasher.write_u32(0),
            Mode::Permits(limit) => hasher.write_u32(limit),
        }
        if self.delay_until.0 != 0 {
            hasher.write_i64(self.delay_until.0);
        }
    }

    pub(crate) fn memory_len(&self) -> usize {
        let behind =
            |hold: &Hold| hold.owner.len() + hold.data.as_ref().map_or(0, |data| data.len());
        size_of::<Self>() + self.holds.memory_len() + self.holds.iter().map(behind).sum::<usize>()
    }
}

/// Feeds an owner and its token to `hasher`.
pub(super) fn digest_holder(owner: &[u8], token: u64, hasher: &mut impl Hasher) {
    hasher.write_usize(owner.len());
    hasher.write(owner);
    hasher.write_u64(token);
}

impl Clone for Full {
    fn clone(&self) -> Self {
        COUNT.fetch_add(1, Relaxed);
        Self { mode: self.mode, holds: self.holds.clone(), delay_until: self.delay_until }
    }
}

impl Drop for Full {
    fn drop(&mut self) {
        COUNT.fetch_sub(1, Relaxed);
    }
}
