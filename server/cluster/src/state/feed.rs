//! The keys that a replica changes, for nodes that have tracking clients and no replica.
//!
//! Such a node subscribes under a random number, and asks again and again. Invariant: a subscription
//! has all changes since it began, in the order of the log. One that cannot keep them is dropped.
//! The next request then begins it anew, and the answer says so.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, Ordering::SeqCst};
use std::sync::{Mutex, PoisonError};
use std::time::Duration;

use bytes::Bytes;
use holdfast_raft::types::NodeId;
use tokio::sync::Notify;
use tokio::time::{Instant, timeout};

use crate::entry::codec::{Wire, wire_struct};

/// Maximum number of bytes that wait for one subscriber.
const WAITING_LEN_MAX: usize = 1 << 20;

/// A subscription is dropped if nobody has asked for it within this time.
const UNUSED_MAX: Duration = Duration::from_secs(5);

/// A request is answered after this time even without changes, which shows that the leader lives.
const WAIT_MAX: Duration = Duration::from_millis(500);

/// What one proposal of a tracking client has done, or any number of other proposals.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Changes {
    /// The node and the id of that client.
    pub client: Option<(NodeId, u64)>,
    /// The keys of its commands in order, each with whether the command only reads.
    pub used: Vec<(Bytes, bool)>,
    /// The changed keys, each with whether it has expired.
    pub changed: Vec<(Bytes, bool)>,
    /// Whether any other key may have changed, too.
    pub is_flush: bool,
}

wire_struct!(Changes: client, used, changed, is_flush);

#[derive(Debug)]
struct Subscription {
    /// Encoded [`Changes`].
    waiting: Vec<u8>,
    asked_at: Instant,
}

/// The subscriptions to one replica.
#[derive(Debug, Default)]
pub struct Feed {
    subscriptions: Mutex<BTreeMap<u64, Subscription>>,
    is_wanted: AtomicBool,
    recorded: Notify,
}

impl Feed {
    /// Whether changes must be recorded. It is enough to ask before each entry: an entry that is
    /// being applied when a subscription begins is committed, so every later read sees it.
    #[inline]
    #[must_use]
    pub fn is_wanted(&self) -> bool {
        self.is_wanted.load(SeqCst)
    }

    /// Keeps changes for all subscribers.
    pub fn record(&self, changes: &Changes) {
        let bytes = changes.encoded();
        self.with_subscriptions(|all| {
            all.retain(|_, one| {
                one.waiting.len() + bytes.len() <= WAITING_LEN_MAX
                    && one.asked_at.elapsed() < UNUSED_MAX
            });
            all.values_mut().for_each(|one| one.waiting.extend_from_slice(&bytes));
        });
        self.recorded.notify_waiters();
    }

    /// Waits briefly for changes, and returns them encoded. `None` if the subscription begins now.
    pub(crate) async fn next(&self, id: u64) -> Option<Vec<u8>> {
        let recorded = self.recorded.notified();
        let waiting = self.take(id)?;
        if !waiting.is_empty() {
            return Some(waiting);
        }
        let _ = timeout(WAIT_MAX, recorded).await;
        self.take(id)
    }

    fn take(&self, id: u64) -> Option<Vec<u8>> {
        let empty = Subscription { waiting: Vec::new(), asked_at: Instant::now() };
        self.with_subscriptions(|all| {
            all.retain(|_, one| one.asked_at.elapsed() < UNUSED_MAX);
            all.insert(id, empty).map(|before| before.waiting)
        })
    }

    fn with_subscriptions<T>(&self, work: impl FnOnce(&mut BTreeMap<u64, Subscription>) -> T) -> T {
        let mut all = self.subscriptions.lock().unwrap_or_else(PoisonError::into_inner);
        let done = work(&mut all);
        self.is_wanted.store(!all.is_empty(), SeqCst);
        done
    }
}
