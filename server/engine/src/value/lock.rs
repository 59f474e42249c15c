//! Locks: the holders of a key, their mode, expiry and fencing tokens.
//!
//! The usual lock, one exclusive hold with a short owner, is stored inside the object as a
//! [`Short`]; its expiry is the record's. Every other lock (several holders, leases, data,
//! lock-delay) is a [`Full`]. This module knows neither clocks, queues nor keys: `commands::lock`
//! does. Start at [`Lock`]; [`codec`] encodes a lock as bytes.

pub mod codec;
mod filter;
pub mod full;
mod holder;
mod holds;
mod object;
#[cfg(test)]
mod tests;

use std::sync::atomic::Ordering::Relaxed;

pub use full::Full;
use holder::{COUNT, UNCONFIRMED};
pub use holder::{Data, Hold, Holder, Mode};
pub use holds::Totals;
pub use object::{confirm, exclusive, full_mut, with_hold};

use crate::time::ClockMillis;

/// Longest owner in bytes that needs no allocation of its own.
pub const OWNER_INLINE_MAX: usize = 22;

/// Approximate number of locks.
#[must_use]
pub fn count() -> i64 {
    COUNT.load(Relaxed).max(0)
}

/// An exclusive hold with only an owner and a token. Its expiry is the record's.
///
/// No field is aligned to more than a byte, so that `Object` has 32 bytes including its tag.
#[derive(PartialEq, Eq)]
pub struct Short {
    len: u8,
    /// With the bit [`UNCONFIRMED`].
    token: [u8; 8],
    owner: [u8; OWNER_INLINE_MAX],
}

impl Short {
    fn new(owner: &[u8], token: u64) -> Self {
        let mut room = [0; OWNER_INLINE_MAX];
        room[..owner.len()].copy_from_slice(owner);
        COUNT.fetch_add(1, Relaxed);
        Self { len: owner.len() as u8, token: token.to_le_bytes(), owner: room }
    }

    fn owner(&self) -> &[u8] {
        &self.owner[..usize::from(self.len)]
    }

    fn token(&self) -> u64 {
        self.marked_token() & !UNCONFIRMED
    }

    fn is_unconfirmed(&self) -> bool {
        self.marked_token() & UNCONFIRMED != 0
    }

    fn marked_token(&self) -> u64 {
        u64::from_le_bytes(self.token)
    }
}

impl Clone for Short {
    fn clone(&self) -> Self {
        Self::new(self.owner(), self.marked_token())
    }
}

impl Drop for Short {
    fn drop(&mut self) {
        COUNT.fetch_sub(1, Relaxed);
    }
}

impl std::fmt::Debug for Short {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "\"{}\"={}", self.owner().escape_ascii(), self.token())
    }
}

/// A lock in either form. Invariant: it has a holder, or its lock-delay is not over. Other locks
/// are removed.
#[derive(Debug, Clone, Copy)]
pub enum Lock<'a> {
    /// One exclusive holder whose expiry is the record's.
    Short(&'a Short),
    /// Any lock.
    Full(&'a Full),
}

impl<'a> Lock<'a> {
    /// The mode of the holders.
    #[must_use]
    pub fn mode(self) -> Mode {
        match self {
            Self::Short(_) => Mode::Exclusive,
            Self::Full(full) => full.mode(),
        }
    }

    /// The holders at `now`; `expires_at` is the record's expiry.
    pub fn holders(
        self,
        expires_at: ClockMillis,
        now: ClockMillis,
    ) -> impl Iterator<Item = Holder<'a>> {
        let (short, full) = match self {
            Self::Short(short) => (Some(short), None),
            Self::Full(full) => (None, Some(full)),
        };
        let short = short.map(move |short| Holder {
            owner: short.owner(),
            token: short.token(),
            expires_at,
            permits: 1,
            lease: None,
            delay_ms: 0,
            data: None,
            is_unconfirmed: short.is_unconfirmed(),
        });
        let full = full.into_iter().flat_map(|full| full.holds()).map(Hold::holder);
        short.into_iter().chain(full).filter(move |holder| holder.expires_at > now)
    }

    /// The hold of `owner` at `now`; `expires_at` is the record's expiry.
    #[must_use]
    pub fn find(
        self,
        owner: &[u8],
        expires_at: ClockMillis,
        now: ClockMillis,
    ) -> Option<Holder<'a>> {
        match self {
            Self::Short(short) if short.owner() == owner => self.holders(expires_at, now).next(),
            Self::Short(_) => None,
            Self::Full(full) => {
                full.find(owner).map(Hold::holder).filter(|holder| holder.expires_at > now)
            }
        }
    }

    /// Whether a holder at `now` has this token; `expires_at` is the record's expiry.
    #[must_use]
    pub fn has_token(self, token: u64, expires_at: ClockMillis, now: ClockMillis) -> bool {
        match self {
            Self::Short(short) => short.token() == token && expires_at > now,
            Self::Full(full) => full.has_token(token, now),
        }
    }

    /// Whether a holder at `now` depends on this lease.
    #[must_use]
    pub fn has_lease(self, lease: u64, now: ClockMillis) -> bool {
        matches!(self, Self::Full(full) if full.has_lease(lease, now))
    }

    /// The holders at `now` that depend on a lease, by owner.
    #[must_use]
    pub fn tied(self, lease: u64, now: ClockMillis) -> Vec<Holder<'a>> {
        let Self::Full(full) = self else { return Vec::new() };
        let live = full.tied(lease).into_iter().filter(|hold| hold.expires_at > now);
        live.map(Hold::holder).collect()
    }

    /// The name OBJECT ENCODING gives.
    #[must_use]
    pub const fn encoding(self) -> &'static str {
        match self {
            Self::Short(_) => "holder",
            Self::Full(_) => "holders",
        }
    }

    /// Feeds the content to `hasher`.
    pub fn digest(self, hasher: &mut impl std::hash::Hasher) {
        match self {
            // The full form of the same hold feeds the same bytes. The expiry belongs to the
            // record.
            Self::Short(short) => full::digest_holder(short.owner(), short.marked_token(), hasher),
            Self::Full(full) => full.digest(hasher),
        }
    }
}
