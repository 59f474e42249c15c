//! What the requests for one lock or session may have done on each node, so that its release leaves nothing behind.

use std::ops::Index;
use std::sync::atomic::{AtomicBool, AtomicU8, AtomicU32, AtomicU64, Ordering};
use std::sync::{Mutex, MutexGuard};
use std::time::Duration;

use tokio::sync::Notify;

use crate::base::{BootInstant, Ttl, locked};

/// For how long a request can still take effect after its connection was given up. Behind the
/// packaged proxy, or between the members of a cluster, the limit is 7 s.
const STRAY_TIME: Duration = Duration::from_secs(10);

/// The state on each node, indexed by its number.
pub(crate) struct Tracker {
    /// Once set, only releases are written, even if other requests were queued before.
    abandoned: AtomicBool,
    abandonment: Notify,
    nodes: Box<[NodeState]>,
}

impl Tracker {
    pub(crate) fn new(nodes: usize) -> Self {
        let state = |_| NodeState { stray_extend_ms: u64::MAX.into(), ..NodeState::default() };
        Self {
            abandoned: AtomicBool::new(false),
            abandonment: Notify::new(),
            nodes: (0..nodes).map(state).collect(),
        }
    }

    pub(crate) fn node_count(&self) -> usize {
        self.nodes.len()
    }

    pub(crate) fn abandon(&self) {
        self.abandoned.store(true, Ordering::SeqCst);
        self.abandonment.notify_waiters();
    }

    /// Waits until the lock or session is abandoned.
    pub(crate) async fn abandoned(&self) {
        let notified = self.abandonment.notified();
        // `notified` counts from its creation, so a call between the two lines is not missed.
        if !self.is_abandoned() {
            notified.await;
        }
    }

    pub(crate) fn is_abandoned(&self) -> bool {
        self.abandoned.load(Ordering::SeqCst)
    }
}

impl Index<usize> for Tracker {
    type Output = NodeState;

    fn index(&self, node: usize) -> &NodeState {
        &self.nodes[node]
    }
}

/// The state of a lock or a session on one node.
#[derive(Default)]
pub(crate) struct NodeState {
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

impl NodeState {
    fn mark(&self, mark: u8) {
        self.marks.fetch_or(mark, Ordering::SeqCst);
    }

    fn times(&self) -> MutexGuard<'_, Times> {
        locked(&self.times)
    }

    pub(crate) fn mark_sent(&self) {
        self.mark(SENT);
    }

    /// Records that the node has refused the only request, and so needs no release.
    pub(crate) fn unmark_sent(&self) {
        self.marks.fetch_and(!SENT, Ordering::SeqCst);
    }

    pub(crate) fn is_sent(&self) -> bool {
        self.marks.load(Ordering::SeqCst) & SENT != 0
    }

    pub(crate) fn mark_suspect(&self) {
        self.mark(SUSPECT);
    }

    /// Records that a request which takes the keys will get no answer, and may still arrive.
    pub(crate) fn mark_stray(&self, ttl: Option<Ttl>) {
        self.mark_suspect();
        let mut times = self.times();
        times.stray_until = Some(BootInstant::now().after(STRAY_TIME));
        times.stray_lifetime = ttl.map(Ttl::usable).into_iter().chain(times.stray_lifetime).min();
    }

    /// Whether such a request may still arrive.
    pub(crate) fn has_stray(&self) -> bool {
        self.times().stray_until.is_some_and(|until| BootInstant::now() < until)
    }

    /// Records that a request is about to wait in the node's queue, over its own connection.
    pub(crate) fn mark_asked(&self) {
        self.waits.fetch_add(1, Ordering::SeqCst);
        self.open_waits.fetch_add(1, Ordering::SeqCst);
        self.mark(SENT);
    }

    /// Number of such requests so far.
    pub(crate) fn waits(&self) -> u32 {
        self.waits.load(Ordering::SeqCst)
    }

    /// Records that the node has answered one of them.
    pub(crate) fn mark_answered(&self) {
        // A release may have cleared the count.
        let open = &self.open_waits;
        let _ = open.try_update(Ordering::SeqCst, Ordering::SeqCst, |open| open.checked_sub(1));
    }

    /// Records that a release may have deleted the keys without the caller getting its answer.
    pub(crate) fn mark_freed(&self) {
        self.mark(FREED);
    }

    /// Whether missing keys can be the work of our own release, and so prove no loss.
    pub(crate) fn may_be_freed(&self) -> bool {
        self.marks.load(Ordering::SeqCst) & FREED != 0
    }

    /// Whether a request may take effect on the node after a release. Clears the marks, but a stray
    /// request counts for as long as it may arrive.
    pub(crate) fn take_suspect(&self) -> bool {
        let marks = self.marks.fetch_and(!SUSPECT, Ordering::SeqCst);
        self.open_waits.swap(0, Ordering::SeqCst) > 0 || marks & SUSPECT != 0 || self.has_stray()
    }

    /// The session's lease on this node.
    pub(crate) fn lease(&self) -> Option<u64> {
        Some(self.lease.load(Ordering::SeqCst)).filter(|lease| *lease != 0)
    }

    /// Sets the session's lease on this node. The lock is not tied to a new one yet.
    pub(crate) fn set_lease(&self, lease: Option<u64>) {
        if self.lease() != lease {
            self.times().tied_at = None;
            self.lease.store(lease.unwrap_or(0), Ordering::SeqCst);
        }
    }

    /// Records that the node has tied the lock to its lease.
    pub(crate) fn mark_tied(&self, asked_at: BootInstant) {
        self.times().tied_at = Some(asked_at);
    }

    /// The earliest end of the lock if a stray request arrives after the latest tie, and replaces
    /// the lease by its own TTL. `None` if that cannot happen.
    pub(crate) fn end_if_untied(&self) -> Option<BootInstant> {
        let times = self.times();
        let tied_at = times.tied_at?;
        (tied_at < times.stray_until?).then_some(tied_at.after(times.stray_lifetime?))
    }

    /// Whether this ends with the lease that `session` has on the node. The session itself needs no tie.
    pub(crate) fn is_kept_by(&self, session: &Self) -> bool {
        let is_tied = std::ptr::eq(self, session) || self.times().tied_at.is_some();
        is_tied && self.lease().is_some() && self.lease() == session.lease()
    }

    /// Records that an extension by `ttl` was written to a connection which then broke. It may
    /// still arrive.
    pub(crate) fn mark_stray_extend(&self, ttl: Ttl) {
        let ttl_ms = u64::try_from(ttl.as_millis()).unwrap_or(u64::MAX);
        self.stray_extend_ms.fetch_min(ttl_ms, Ordering::SeqCst);
    }

    /// Whether an earlier extension could still arrive and shorten one by `ttl`.
    pub(crate) fn may_be_cut_short(&self, ttl: Ttl) -> bool {
        u128::from(self.stray_extend_ms.load(Ordering::SeqCst)) < ttl.as_millis()
    }
}
