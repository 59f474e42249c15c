//! Who holds a lock, and how.

use std::sync::atomic::AtomicI64;

use holdfast_alloc::cow::CowBytes;

use crate::time::ClockMillis;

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
    pub expires_at: ClockMillis,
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

/// The data of a hold. Few have any, so it is behind a single word.
#[derive(Clone)]
pub struct Data(CowBytes);

impl From<&[u8]> for Data {
    fn from(bytes: &[u8]) -> Self {
        Self(CowBytes::concat(&[bytes]))
    }
}

impl std::ops::Deref for Data {
    type Target = [u8];

    fn deref(&self) -> &[u8] {
        &self.0
    }
}

impl PartialEq for Data {
    fn eq(&self, other: &Self) -> bool {
        **self == **other
    }
}

impl Eq for Data {}

impl std::fmt::Debug for Data {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "\"{}\"", self.escape_ascii())
    }
}

/// One holder.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Hold {
    /// The unique bytes that the client sent with LOCK.ACQUIRE.
    pub owner: Box<[u8]>,
    /// Its fencing token.
    pub token: u64,
    /// When the hold ends unless it is renewed.
    pub expires_at: ClockMillis,
    /// Number of permits; 1 in the other modes.
    pub permits: u32,
    /// The lease that the hold depends on; 0 if none.
    pub lease: u64,
    /// Lock-delay: how long the lock stays closed after this hold expires, ms.
    pub delay_ms: i64,
    /// Data that the holder published for others.
    pub data: Option<Data>,
    /// See [`Holder::is_unconfirmed`].
    pub is_unconfirmed: bool,
}

impl Hold {
    /// A hold with only an owner, a token and an expiry.
    #[must_use]
    pub fn plain(owner: &[u8], token: u64, expires_at: ClockMillis) -> Self {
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
    pub(super) fn closes_until(&self) -> ClockMillis {
        ClockMillis(self.expires_at.0.saturating_add(self.delay_ms))
    }
}
