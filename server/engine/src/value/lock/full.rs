//! A lock of any mode with any number of holders.

use std::hash::Hasher;
use std::sync::atomic::Ordering::Relaxed;

use super::holder::{COUNT, Holder, Mode, marked};
use crate::time::UnixMillis;

/// One holder.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Hold {
    /// The unique bytes that the client sent with LOCK.ACQUIRE.
    pub owner: Box<[u8]>,
    /// Its fencing token.
    pub token: u64,
    /// When the hold ends unless it is renewed.
    pub expires_at: UnixMillis,
    /// Number of permits; 1 in the other modes.
    pub permits: u32,
    /// The lease that the hold depends on; 0 if none.
    pub lease: u64,
    /// Lock-delay: how long the lock stays closed after this hold expires, ms.
    pub delay_ms: i64,
    /// Data that the holder published for others.
    pub data: Option<Box<[u8]>>,
    /// See [`Holder::is_unconfirmed`].
    pub is_unconfirmed: bool,
}

impl Hold {
    /// A hold with only an owner, a token and an expiry.
    #[must_use]
    pub fn plain(owner: &[u8], token: u64, expires_at: UnixMillis) -> Self {
        Self {
            owner: owner.into(),
            token,
            expires_at,
            permits: 1,
            lease: 0,
            delay_ms: 0,
            data: None,
            is_unconfirmed: false,
        }
    }

    /// Whether the hold has only an owner, a token and an expiry.
    pub(super) fn is_plain(&self) -> bool {
        self.permits == 1 && self.lease == 0 && self.delay_ms == 0 && self.data.is_none()
    }

    pub(super) fn holder(&self) -> Holder<'_> {
        Holder {
            owner: &self.owner,
            token: self.token,
            expires_at: self.expires_at,
            permits: self.permits,
            lease: Some(self.lease).filter(|lease| *lease != 0),
            delay_ms: self.delay_ms,
            data: self.data.as_deref(),
            is_unconfirmed: self.is_unconfirmed,
        }
    }

    /// When the lock is free again if this hold expires: the expiry plus the lock-delay.
    fn closes_until(&self) -> UnixMillis {
        UnixMillis(self.expires_at.0.saturating_add(self.delay_ms))
    }
}

/// A lock of any mode with any number of holders.
#[derive(Debug, PartialEq)]
pub struct Full {
    mode: Mode,
    /// Sorted by owner, so that a binary search finds one among thousands.
    holds: Vec<Hold>,
    /// The end of the lock-delay after expired holds; 0 if there was none.
    delay_until: UnixMillis,
}

impl Full {
    /// A lock with one holder.
    #[must_use]
    pub fn new(mode: Mode, hold: Hold) -> Self {
        Self::from_parts(mode, vec![hold], UnixMillis(0))
    }

    /// A lock with these holders, which must be sorted by owner.
    pub(super) fn from_parts(mode: Mode, holds: Vec<Hold>, delay_until: UnixMillis) -> Self {
        COUNT.fetch_add(1, Relaxed);
        Self { mode, holds, delay_until }
    }

    /// The mode of the holders.
    #[must_use]
    pub fn mode(&self) -> Mode {
        self.mode
    }

    /// The holders by owner, including expired ones that are not removed yet.
    #[must_use]
    pub fn holds(&self) -> &[Hold] {
        &self.holds
    }

    /// Number of holders.
    #[must_use]
    pub fn len(&self) -> usize {
        self.holds.len()
    }

    /// Whether the lock has no holder and no lock-delay at `now`.
    #[must_use]
    pub fn is_over(&self, now: UnixMillis) -> bool {
        self.holds.is_empty() && self.delay_until <= now
    }

    /// Whether the lock has no holder.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.holds.is_empty()
    }

    /// The end of the lock-delay if it is not over at `now`.
    #[must_use]
    pub fn delayed_until(&self, now: UnixMillis) -> Option<UnixMillis> {
        let expired = self.holds.iter().filter(|hold| hold.expires_at <= now);
        Some(expired.map(Hold::closes_until).fold(self.delay_until, Ord::max))
            .filter(|until| *until > now)
    }

    pub(super) fn delay_end(&self) -> UnixMillis {
        self.delay_until
    }

    fn place(&self, owner: &[u8]) -> Result<usize, usize> {
        self.holds.binary_search_by(|hold| (*hold.owner).cmp(owner))
    }

    /// The hold of `owner`, expired or not.
    #[must_use]
    pub fn find(&self, owner: &[u8]) -> Option<&Hold> {
        self.place(owner).ok().map(|at| &self.holds[at])
    }

    /// [`Full::find`] for changes; the owner must stay the same.
    pub fn find_mut(&mut self, owner: &[u8]) -> Option<&mut Hold> {
        self.place(owner).ok().map(|at| &mut self.holds[at])
    }

    /// Adds a holder with a new owner. `mode` must be the lock's, unless this is the only holder.
    pub fn add(&mut self, mode: Mode, hold: Hold) {
        debug_assert!(self.holds.is_empty() || self.mode == mode);
        self.mode = mode;
        if let Err(at) = self.place(&hold.owner) {
            self.holds.insert(at, hold);
        }
    }

    /// Removes the hold of `owner`.
    pub fn remove(&mut self, owner: &[u8]) -> Option<Hold> {
        self.place(owner).ok().map(|at| self.holds.remove(at))
    }

    /// Sets the expiry of all holds that depend on a lease.
    pub fn prolong(&mut self, lease: u64, expires_at: UnixMillis) {
        for hold in self.holds.iter_mut().filter(|hold| hold.lease == lease) {
            hold.expires_at = expires_at;
        }
    }

    /// Lets all holds, and the lock-delay, end later.
    pub fn lengthen(&mut self, by_ms: i64) {
        let delay = Some(&mut self.delay_until).filter(|until| until.0 != 0);
        for end in self.holds.iter_mut().map(|hold| &mut hold.expires_at).chain(delay) {
            end.0 = end.0.saturating_add(by_ms);
        }
    }

    /// Removes all holds that depend on a lease.
    pub fn revoke(&mut self, lease: u64) {
        self.holds.retain(|hold| hold.lease != lease);
    }

    /// Removes the holds that have expired at `now`, which begins their lock-delays. Returns their
    /// number.
    pub fn purge(&mut self, now: UnixMillis) -> usize {
        let before = self.holds.len();
        let mut until = self.delay_until;
        self.holds.retain(|hold| {
            let live = hold.expires_at > now;
            if !live && hold.delay_ms > 0 {
                until = until.max(hold.closes_until());
            }
            live
        });
        self.delay_until = until;
        before - self.holds.len()
    }

    /// Total number of permits of all holders.
    #[must_use]
    pub fn permits_held(&self) -> u64 {
        self.holds.iter().map(|hold| u64::from(hold.permits)).sum()
    }

    /// When the first hold or the lock-delay ends.
    #[must_use]
    pub fn next_change(&self, now: UnixMillis) -> Option<UnixMillis> {
        let first = self.holds.iter().map(|hold| hold.expires_at).min();
        first.into_iter().chain(self.delayed_until(now)).min()
    }

    /// When the first hold expires, unless the lock ends with it.
    #[must_use]
    pub fn first_purge(&self) -> Option<UnixMillis> {
        self.holds.iter().map(|hold| hold.expires_at).min().filter(|first| *first < self.ends_at())
    }

    /// When the lock ends if no hold is renewed. This is the record's expiry.
    #[must_use]
    pub fn ends_at(&self) -> UnixMillis {
        let last = self.holds.iter().map(Hold::closes_until).max();
        last.unwrap_or_default().max(self.delay_until)
    }

    pub(super) fn digest(&self, hasher: &mut impl Hasher) {
        for hold in &self.holds {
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
        size_of::<Self>()
            + self.holds.capacity() * size_of::<Hold>()
            + self.holds.iter().map(behind).sum::<usize>()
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
        Self::from_parts(self.mode, self.holds.clone(), self.delay_until)
    }
}

impl Drop for Full {
    fn drop(&mut self) {
        COUNT.fetch_sub(1, Relaxed);
    }
}
