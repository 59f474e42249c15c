//! A claim: what one acquisition asks of the nodes, and what is known about each node.

use std::sync::atomic::{AtomicBool, AtomicU8, AtomicU32, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, OnceLock};
use std::time::Duration;

use bytes::Bytes;
use tokio::sync::Notify;

use crate::base::{BootInstant, Error, NodeCause, Owner, Ttl, locked, quorum, semaphore_quorum};
use crate::net::protocol::votes::SharedVotes;

/// Longest description in bytes. The servers have the same limit.
const DESCRIPTION_LEN_MAX: usize = 4096;

/// For how long a request can still take effect after its connection was given up. Behind the
/// packaged proxy, or between the members of a cluster, the limit is 7 s.
const STRAY_TIME: Duration = Duration::from_secs(10);

/// Refuses a description that the servers would refuse.
pub(crate) fn check_description(text: &[u8]) -> Result<(), Error> {
    if text.len() > DESCRIPTION_LEN_MAX {
        return Err(Error::Config(format!(
            "the description has {} bytes: use at most {DESCRIPTION_LEN_MAX}",
            text.len()
        )));
    }
    Ok(())
}

/// Whom a held lock excludes.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug, Default)]
pub(crate) enum Mode {
    /// Everybody else.
    #[default]
    Exclusive,
    /// Exclusive owners.
    Shared,
    /// Owners that want more permits than are left.
    Permits { count: u32, limit: u32 },
    /// Nobody: the claim is for a lease on each node, to which locks can be tied.
    Session,
}

impl Mode {
    /// Number of nodes, out of `nodes`, that must grant a lock of this mode.
    pub(crate) fn quorum(self, nodes: usize) -> usize {
        match self {
            Self::Exclusive | Self::Shared | Self::Session => quorum(nodes),
            Self::Permits { limit, .. } => semaphore_quorum(nodes, limit),
        }
    }
}

/// What one acquisition has asked of the nodes. Shared by all tasks that act on it.
pub(crate) struct Claim {
    pub(crate) keys: Vec<Bytes>,
    pub(crate) owner: Owner,
    pub(crate) mode: Mode,
    /// Whether the keys may be in several Raft groups, now or after a split.
    pub(crate) by_key: bool,
    /// Whether the keys are reserved one by one before the attempt.
    pub(crate) is_gathered: bool,
    /// The text that LOCK.INFO shows beside the owner.
    data: Mutex<Option<Bytes>>,
    /// For how long the nodes refuse other owners after this one has lost the lock.
    pub(crate) delay: Option<Duration>,
    /// For how long such a lock can keep others out without a renewal. A node that may have lost
    /// locks more recently than this does not count.
    pub(crate) span: Duration,
    /// The parties that have arrived at a latch.
    pub(crate) parties: Vec<Bytes>,
    /// Set when a node refuses this claim because of another owner.
    pub(crate) refused: Option<Arc<AtomicBool>>,
    /// Where to record the answers of the nodes, if the program wants them.
    pub(crate) votes: Option<SharedVotes>,
    /// A release before this time only makes the keys expire then.
    kept_until: OnceLock<BootInstant>,
    /// Once set, only releases are written, even if other requests were queued before.
    abandoned: AtomicBool,
    abandonment: Notify,
    nodes: Box<[Part]>,
}

/// The state of the claim on one node.
struct Part {
    /// A set of [`SENT`], [`SUSPECT`] and [`FREED`].
    marks: AtomicU8,
    /// Number of requests that were written to wait in the node's queues, each over a lane.
    waits: AtomicU32,
    /// How many of them are unanswered.
    open_waits: AtomicU32,
    /// The session's lease on this node; 0 if there is none.
    lease: AtomicU64,
    /// Shortest TTL in ms of an extension that was written to a connection which then broke.
    stray_extend_ms: AtomicU64,
    times: Mutex<Times>,
}

/// The times that decide whether a late request can still take the keys, or untie them.
#[derive(Default)]
struct Times {
    /// Until when an unanswered request may still take the keys.
    stray_until: Option<BootInstant>,
    /// The least time for which the client could rely on the TTL of such a request.
    stray_lifetime: Option<Duration>,
    /// When the client sent the latest request that has tied the lock to the present lease.
    tied_at: Option<BootInstant>,
}

/// A request that takes the keys was written, so the node may hold them.
const SENT: u8 = 1;
/// Such a request was written to a connection that then broke, so it may take effect later.
const SUSPECT: u8 = 2;
/// A release was written whose answer the caller does not get. It may have deleted the keys.
const FREED: u8 = 4;

impl Claim {
    pub(crate) fn new(keys: Vec<Bytes>, owner: Owner, nodes: usize) -> Self {
        let part = || Part {
            marks: AtomicU8::new(0),
            waits: AtomicU32::new(0),
            open_waits: AtomicU32::new(0),
            lease: AtomicU64::new(0),
            stray_extend_ms: AtomicU64::new(u64::MAX),
            times: Mutex::default(),
        };
        Self {
            keys,
            owner,
            mode: Mode::Exclusive,
            by_key: false,
            is_gathered: false,
            data: Mutex::new(None),
            delay: None,
            span: Duration::ZERO,
            parties: Vec::new(),
            refused: None,
            votes: None,
            kept_until: OnceLock::new(),
            abandoned: AtomicBool::new(false),
            abandonment: Notify::new(),
            nodes: (0..nodes).map(|_| part()).collect(),
        }
    }

    /// Records whether the node has granted the claim.
    pub(crate) fn record_vote(&self, node: usize, vote: impl FnOnce() -> Result<(), NodeCause>) {
        if let Some(votes) = &self.votes {
            locked(votes).nodes[node] = Some(vote());
        }
    }

    pub(crate) fn data(&self) -> Option<Bytes> {
        locked(&self.data).clone()
    }

    pub(crate) fn set_data(&self, data: Option<Bytes>) {
        *locked(&self.data) = data;
    }

    /// Number of nodes that must grant this claim.
    pub(crate) fn quorum(&self) -> usize {
        self.mode.quorum(self.nodes.len())
    }

    /// Makes the claim's releases leave the keys taken until `end`.
    pub(crate) fn keep_until(&self, end: BootInstant) {
        self.kept_until.get_or_init(|| end);
    }

    /// For how long a release that is written now leaves the keys; `None` if it deletes them.
    pub(crate) fn kept_for(&self) -> Option<Duration> {
        Some(self.kept_until.get()?.since(BootInstant::now())).filter(|left| !left.is_zero())
    }

    /// The same time as an argument of a command, rounded up.
    pub(crate) fn kept_ms(&self) -> Option<String> {
        self.kept_for().map(|left| left.as_nanos().div_ceil(1_000_000).to_string())
    }

    pub(crate) fn abandon(&self) {
        self.abandoned.store(true, Ordering::SeqCst);
        self.abandonment.notify_waiters();
    }

    /// Waits until the claim is abandoned.
    pub(crate) async fn abandoned(&self) {
        let notified = self.abandonment.notified();
        // `notified` counts from its creation, so a call between the two lines is not missed.
        if !self.is_abandoned() {
            notified.await;
        }
    }

    /// Records that a node refused the claim because of another owner.
    pub(crate) fn mark_refused(&self) {
        if let Some(refused) = &self.refused {
            refused.store(true, Ordering::SeqCst);
        }
    }

    pub(crate) fn is_abandoned(&self) -> bool {
        self.abandoned.load(Ordering::SeqCst)
    }

    fn mark(&self, node: usize, mark: u8) {
        self.nodes[node].marks.fetch_or(mark, Ordering::SeqCst);
    }

    fn times(&self, node: usize) -> MutexGuard<'_, Times> {
        locked(&self.nodes[node].times)
    }

    pub(crate) fn mark_sent(&self, node: usize) {
        self.mark(node, SENT);
    }

    /// Records that the node has refused the claim's only request, and so needs no release.
    pub(crate) fn unmark_sent(&self, node: usize) {
        self.nodes[node].marks.fetch_and(!SENT, Ordering::SeqCst);
    }

    pub(crate) fn is_sent(&self, node: usize) -> bool {
        self.nodes[node].marks.load(Ordering::SeqCst) & SENT != 0
    }

    pub(crate) fn mark_suspect(&self, node: usize) {
        self.mark(node, SUSPECT);
    }

    /// Records that a request which takes the keys will get no answer, and may still arrive.
    pub(crate) fn mark_stray(&self, node: usize, ttl: Option<Ttl>) {
        self.mark_suspect(node);
        let mut times = self.times(node);
        times.stray_until = Some(BootInstant::now().after(STRAY_TIME));
        times.stray_lifetime = ttl.map(Ttl::usable).into_iter().chain(times.stray_lifetime).min();
    }

    /// Whether such a request may still arrive.
    pub(crate) fn has_stray(&self, node: usize) -> bool {
        self.times(node).stray_until.is_some_and(|until| BootInstant::now() < until)
    }

    /// Records that a request is about to wait in the node's queue, over its own connection.
    pub(crate) fn mark_asked(&self, node: usize) {
        self.nodes[node].waits.fetch_add(1, Ordering::SeqCst);
        self.nodes[node].open_waits.fetch_add(1, Ordering::SeqCst);
        self.mark(node, SENT);
    }

    /// Number of such requests so far.
    pub(crate) fn waits(&self, node: usize) -> u32 {
        self.nodes[node].waits.load(Ordering::SeqCst)
    }

    /// Records that the node has answered one of them.
    pub(crate) fn mark_answered(&self, node: usize) {
        // A release may have cleared the count.
        let open = &self.nodes[node].open_waits;
        let _ = open.try_update(Ordering::SeqCst, Ordering::SeqCst, |open| open.checked_sub(1));
    }

    /// Records that a release may have deleted the keys without the caller getting its answer.
    pub(crate) fn mark_freed(&self, node: usize) {
        self.mark(node, FREED);
    }

    /// Whether missing keys can be the work of this claim's own release, and so prove no loss.
    pub(crate) fn may_be_freed(&self, node: usize) -> bool {
        self.nodes[node].marks.load(Ordering::SeqCst) & FREED != 0
    }

    /// Whether a request may take effect on the node after a release. Clears the marks, but a stray
    /// request counts for as long as it may arrive.
    pub(crate) fn take_suspect(&self, node: usize) -> bool {
        let marks = self.nodes[node].marks.fetch_and(!SUSPECT, Ordering::SeqCst);
        self.nodes[node].open_waits.swap(0, Ordering::SeqCst) > 0
            || marks & SUSPECT != 0
            || self.has_stray(node)
    }

    /// The session's lease on this node.
    pub(crate) fn lease(&self, node: usize) -> Option<u64> {
        Some(self.nodes[node].lease.load(Ordering::SeqCst)).filter(|lease| *lease != 0)
    }

    /// Sets the session's lease on this node. The lock is not tied to a new one yet.
    pub(crate) fn set_lease(&self, node: usize, lease: Option<u64>) {
        if self.lease(node) != lease {
            self.times(node).tied_at = None;
            self.nodes[node].lease.store(lease.unwrap_or(0), Ordering::SeqCst);
        }
    }

    /// Records that the node has tied the lock to its lease.
    pub(crate) fn mark_tied(&self, node: usize, asked_at: BootInstant) {
        self.times(node).tied_at = Some(asked_at);
    }

    /// The earliest end of the lock if a stray request arrives after the latest tie, and replaces
    /// the lease by its own TTL. `None` if that cannot happen.
    pub(crate) fn end_if_untied(&self, node: usize) -> Option<BootInstant> {
        let times = self.times(node);
        let tied_at = times.tied_at?;
        (tied_at < times.stray_until?).then_some(tied_at.after(times.stray_lifetime?))
    }

    /// Whether this claim on the node ends with the lease that `session` has there.
    pub(crate) fn is_kept_by(&self, session: &Self, node: usize) -> bool {
        let is_tied = self.mode == Mode::Session || self.times(node).tied_at.is_some();
        is_tied && self.lease(node).is_some() && self.lease(node) == session.lease(node)
    }

    /// Records that an extension by `ttl` was written to a connection which then broke. It may
    /// still arrive.
    pub(crate) fn mark_stray_extend(&self, node: usize, ttl: Ttl) {
        let ttl_ms = u64::try_from(ttl.as_millis()).unwrap_or(u64::MAX);
        self.nodes[node].stray_extend_ms.fetch_min(ttl_ms, Ordering::SeqCst);
    }

    /// Whether an earlier extension could still arrive and shorten one by `ttl`.
    pub(crate) fn may_be_cut_short(&self, node: usize, ttl: Ttl) -> bool {
        u128::from(self.nodes[node].stray_extend_ms.load(Ordering::SeqCst)) < ttl.as_millis()
    }
}
