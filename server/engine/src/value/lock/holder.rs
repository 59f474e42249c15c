//! Who holds a lock, and how.

use std::sync::atomic::AtomicI64;

use crate::time::UnixMillis;

/// Number of locks in this process, including copies in snapshots. INFO shows it, and at 0 a
/// process skips all work for locks.
pub(super) static COUNT: AtomicI64 = AtomicI64::new(0);

/// The bit of a stored token that stands for [`Holder::is_unconfirmed`]. No token is as great.
pub(super) const UNCONFIRMED: u64 = 1 << 63;

/// A token as it is stored.
pub(super) fn marked(token: u64, is_unconfirmed: bool) -> u64 {
    if is_unconfirmed { token | UNCONFIRMED } else { token }
}

/// How the holders of a lock share it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum Mode {
    /// One holder.
    Exclusive,
    /// Any number of readers.
    Shared,
    /// A number of permits, shared out among the holders.
    Permits(u32),
}

impl Mode {
    /// The name LOCK.INFO gives.
    #[must_use]
    pub const fn name(self) -> &'static str {
        match self {
            Self::Exclusive => "exclusive",
            Self::Shared => "shared",
            Self::Permits(_) => "permits",
        }
    }
}

/// One holder, as LOCK.INFO and other readers see it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Holder<'a> {
    /// The unique bytes that the client sent with LOCK.ACQUIRE.
    pub owner: &'a [u8],
    /// Its fencing token.
    pub token: u64,
    /// When the hold ends unless it is renewed.
    pub expires_at: UnixMillis,
    /// Number of permits; 1 in the other modes.
    pub permits: u32,
    /// The lease that the hold depends on.
    pub lease: Option<u64>,
    /// Lock-delay: how long the lock stays closed after this hold expires, ms.
    pub delay_ms: i64,
    /// Data that the holder published for others.
    pub data: Option<&'a [u8]>,
    /// Whether it was granted to a command that may wait, and the owner has neither asked again nor
    /// renewed it. Only the reply to that command can have told the owner of it.
    pub is_unconfirmed: bool,
}
