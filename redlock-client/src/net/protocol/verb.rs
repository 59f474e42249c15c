//! What a request asks of a node, and the commands that take and release a native lock.

use bytes::BytesMut;

use crate::base::{BootInstant, Ttl};
use crate::net::address::ServerId;
use crate::net::protocol::claim::{Claim, Mode};
use crate::net::protocol::codec::encode;
use crate::net::protocol::line::Notice;
use crate::net::protocol::script::{self, Form};

/// What a request asks of the node.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Verb {
    /// Take the keys if they are free. Also restores them on a node that has forgotten them.
    Acquire(Ttl),
    /// Take only the key with this index, or renew it. See [`gather`](crate::waiting::gather).
    Reserve {
        ttl: Ttl,
        key: usize,
    },
    /// Second phase: from now on, grant only tokens greater than this one.
    Fence {
        ttl: Ttl,
        token: u64,
    },
    Extend(Ttl),
    Across(Across),
    /// Tie the lock to the session's lease on this node. The request is not sent before `asked_at`.
    Tie {
        asked_at: BootInstant,
    },
    /// Add the latch's parties to the set at its key, and report all that are in it.
    Meet(Ttl),
    /// Delete the keys if this claim owns them, or let them expire when its shortest hold ends. Sent
    /// only before `not_after`, when they must have expired by themselves.
    Release {
        not_after: BootInstant,
    },
    /// Report who holds the first key.
    Look,
    /// The same after `WRONGTYPE`, for the kind of lock that the connection's dialect does not take.
    LookAgain,
    /// Report when the first key expires.
    TimeLeft,
    /// Tell the other clients that wait for the first key.
    Announce(Notice),
    /// Answer.
    Ping,
    /// End the wait of another connection to the same server process.
    Unblock {
        client_id: i64,
        server: ServerId,
    },
}

impl Verb {
    /// The lifetime that it gives to a lock or a session.
    pub(crate) fn ttl(self) -> Option<Ttl> {
        match self {
            Self::Acquire(ttl)
            | Self::Reserve { ttl, .. }
            | Self::Fence { ttl, .. }
            | Self::Extend(ttl)
            | Self::Across(Across::Take(ttl) | Across::Retake(ttl)) => Some(ttl),
            _ => None,
        }
    }

    /// Whether it acts on every key of its claim.
    pub(crate) fn is_for_all_keys(self) -> bool {
        matches!(
            self,
            Self::Acquire(_)
                | Self::Fence { .. }
                | Self::Extend(_)
                | Self::Across(_)
                | Self::Release { .. }
        )
    }
}

/// What only a claim on keys of several groups asks. See [`across`](crate::redlock::across).
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Across {
    /// Answer whether the keys are free, and make the connection's next `Take` depend on that.
    Watch,
    /// Take the keys in one transaction. The answer is `Missing` if one has changed since `Watch`.
    Take(Ttl),
    /// Take keys again that are held or reserved, and store their description. No transaction,
    /// because that would use up another claim's `Watch`.
    Retake(Ttl),
}

/// How long a node keeps a lock.
#[derive(Clone, Copy)]
pub(crate) enum Lifetime {
    Ttl(Ttl),
    /// As long as this lease.
    Lease(u64),
}

/// Appends LOCK.ACQUIRE, or its script if there are several keys.
pub(crate) fn write_acquire(out: &mut BytesMut, form: Form, claim: &Claim, lifetime: Lifetime) {
    with_acquire_args(claim, lifetime, |args| match claim.keys.as_slice() {
        [key] => encode(out, &[&[&b"LOCK.ACQUIRE"[..], key], args].concat()),
        keys => script::LOCK_TAKE.write(out, form, keys, args),
    });
}

/// Appends LOCK.ACQUIRE for the key with this index. `more` holds further options.
pub(crate) fn write_acquire_one(
    out: &mut BytesMut,
    claim: &Claim,
    key: usize,
    ttl: Ttl,
    more: &[&[u8]],
) {
    with_acquire_args(claim, Lifetime::Ttl(ttl), |args| {
        encode(out, &[&[&b"LOCK.ACQUIRE"[..], &claim.keys[key]], args, more].concat());
    });
}

/// Appends the release of one native lock.
pub(crate) fn write_release_one(out: &mut BytesMut, claim: &Claim, key: &[u8]) {
    let owner = claim.owner.as_str().as_bytes();
    match claim.kept_ms() {
        Some(ttl) => encode(out, &[b"LOCK.RENEW", key, owner, ttl.as_bytes()]),
        None => encode(out, &[b"LOCK.RELEASE", key, owner]),
    }
}

/// Calls `write` with the arguments of LOCK.ACQUIRE that follow the key.
pub(crate) fn with_acquire_args<T>(
    claim: &Claim,
    lifetime: Lifetime,
    write: impl FnOnce(&[&[u8]]) -> T,
) -> T {
    let (count, limit, delay, number);
    let data = claim.data();
    let mut args: Vec<&[u8]> = vec![claim.owner.as_str().as_bytes()];
    match lifetime {
        Lifetime::Ttl(ttl) => number = ttl.as_millis().to_string(),
        Lifetime::Lease(lease) => {
            number = lease.to_string();
            args.push(b"LEASE");
        }
    }
    args.push(number.as_bytes());
    match claim.mode {
        Mode::Exclusive => {}
        Mode::Shared => args.push(b"SHARED"),
        Mode::Permits { count: permits, limit: most } => {
            (count, limit) = (permits.to_string(), most.to_string());
            args.extend([&b"PERMITS"[..], count.as_bytes(), b"LIMIT", limit.as_bytes()]);
        }
    }
    if let Some(data) = &data {
        args.extend([&b"DATA"[..], data]);
    }
    if let Some(time) = claim.delay {
        delay = time.as_millis().to_string();
        args.extend([&b"DELAY"[..], delay.as_bytes()]);
    }
    write(&args)
}
