//! What a request is about.

use std::slice;
use std::sync::Arc;

use bytes::Bytes;

use crate::net::protocol::claim::Claim;
use crate::net::protocol::tracker::Tracker;

/// What a request is about.
#[derive(Clone)]
pub(crate) enum Subject {
    /// One acquisition of a lock.
    Lock(Arc<Claim>),
    /// A lease on each node, to which locks can be tied.
    Session(Arc<Tracker>),
    Latch(Arc<Arrivals>),
    /// A key that is only looked at, or named to those who wait for it.
    Key(Bytes),
    /// Only whether the node answers.
    Node,
}

/// The parties that have arrived at the latch with this key.
pub(crate) struct Arrivals {
    pub(crate) key: Bytes,
    pub(crate) parties: Vec<Bytes>,
}

impl Subject {
    pub(crate) fn keys(&self) -> &[Bytes] {
        match self {
            Self::Lock(claim) => &claim.keys,
            Self::Latch(arrivals) => slice::from_ref(&arrivals.key),
            Self::Key(key) => slice::from_ref(key),
            Self::Session(_) | Self::Node => &[],
        }
    }

    pub(crate) fn claim(&self) -> Option<&Arc<Claim>> {
        if let Self::Lock(claim) = self { Some(claim) } else { None }
    }

    /// `None` if it needs no release.
    pub(crate) fn tracker(&self) -> Option<&Tracker> {
        match self {
            Self::Lock(claim) => Some(&claim.tracker),
            Self::Session(leases) => Some(leases),
            Self::Latch(_) | Self::Key(_) | Self::Node => None,
        }
    }

    pub(crate) fn is_session(&self) -> bool {
        matches!(self, Self::Session(_))
    }
}

impl From<Arc<Claim>> for Subject {
    fn from(claim: Arc<Claim>) -> Self {
        Self::Lock(claim)
    }
}
