//! The queue inside the client: tasks that want the same lock wait here, and only the first of them
//! talks to the servers.
//!
//! So the load on the servers depends on the number of clients and not on that of their tasks. The
//! first task passes its place on as soon as it has the lock or gives up. The next one then waits
//! for the release: where the servers have queues, here for a moment and after that in those
//! queues.

use std::collections::HashMap;
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use bytes::Bytes;
use tokio::sync::{OwnedSemaphorePermit, Semaphore, watch};
use tokio::time::{Instant, timeout_at};

use crate::base::{Error, Term, locked};
use crate::net::protocol::Mode;

/// How long the first task waits for a release by this client before it goes to the servers'
/// queues. A lock that is held for longer is worth the additional round trip, and other clients
/// must not be served out of order.
const RELEASE_PATIENCE: Duration = Duration::from_millis(10);
/// How long to assume that other clients wait for the lock, after a node refused it to this one.
/// Meanwhile the first task goes to the servers' queues at once, so that all clients take turns.
pub(crate) const RIVALS_REMEMBERED: Duration = Duration::from_secs(1);

/// How often the tasks of one client get a lock in a row before they let others in, where the
/// servers have no queues.
const TIMES_IN_A_ROW: u64 = 16;

/// Tasks wait for the same thing only if they want the same key in the same mode.
type Key = (Bytes, Mode);

/// The queues of one client.
#[derive(Default)]
pub(crate) struct LocalQueues {
    by_key: Arc<Mutex<HashMap<Key, Arc<Shared>>>>,
}

struct Shared {
    /// Number of handles.
    users: AtomicUsize,
    /// One permit: the right to talk to the servers. The semaphore is fair.
    first: Arc<Semaphore>,
    /// Number of the guard that holds the lock, 0 if none of this client does.
    holder: watch::Sender<u64>,
    holders: AtomicU64,
    /// Whether a node has refused the lock since the last look.
    refused: Arc<AtomicBool>,
    notes: Mutex<Notes>,
}

#[derive(Default)]
struct Notes {
    refused_at: Option<Instant>,
    /// When the lock of the latest guard ends. A program may keep a guard long after that.
    term: Option<watch::Receiver<Term>>,
    /// Why the lock was not to be had when a task last found out.
    why: Option<Error>,
}

/// A task's handle of one queue. The last one to go removes the queue.
pub(crate) struct LocalQueue {
    key: Key,
    shared: Arc<Shared>,
    by_key: Arc<Mutex<HashMap<Key, Arc<Shared>>>>,
}

/// The first place in a queue. Dropping it lets the next task advance.
pub(crate) struct First {
    queue: LocalQueue,
    _permit: Option<OwnedSemaphorePermit>,
}

/// Held by a guard until its lock is released.
pub(crate) struct Holding {
    queue: LocalQueue,
    number: u64,
}

impl LocalQueues {
    /// Returns the queue for this key and mode.
    pub(crate) fn of(&self, key: &Bytes, mode: Mode) -> LocalQueue {
        let key = (key.clone(), mode);
        let mut by_key = locked(&self.by_key);
        let shared = by_key.entry(key.clone()).or_insert_with(|| {
            Arc::new(Shared {
                users: AtomicUsize::new(0),
                first: Arc::new(Semaphore::new(1)),
                holder: watch::Sender::new(0),
                holders: AtomicU64::new(0),
                refused: Arc::default(),
                notes: Mutex::default(),
            })
        });
        shared.users.fetch_add(1, Ordering::SeqCst);
        LocalQueue { key, shared: Arc::clone(shared), by_key: Arc::clone(&self.by_key) }
    }
}

impl LocalQueue {
    /// Whether a task is first, and others may wait behind it.
    pub(crate) fn is_busy(&self) -> bool {
        self.shared.first.available_permits() == 0
    }

    /// Waits for the first place, in order of arrival.
    ///
    /// # Cancel safety
    /// Dropping the future leaves the queue.
    pub(crate) async fn first(&self) -> First {
        // The semaphore is never closed.
        let permit = Arc::clone(&self.shared.first).acquire_owned().await.ok();
        First { queue: self.clone(), _permit: permit }
    }

    /// Whether a guard of this client has the lock.
    pub(crate) fn is_held_here(&self) -> bool {
        let has_guard = *self.shared.holder.borrow() != 0;
        let is_running = |term: &watch::Receiver<Term>| !term.borrow().left().is_zero();
        has_guard && locked(&self.shared.notes).term.as_ref().is_none_or(is_running)
    }

    /// The flag to set when a node refuses the lock.
    pub(crate) fn refused(&self) -> Arc<AtomicBool> {
        Arc::clone(&self.shared.refused)
    }

    /// Records why the lock is not to be had. Tasks that give up before it is their turn report
    /// this.
    pub(crate) fn explain(&self, why: Error) {
        locked(&self.shared.notes).why = Some(why);
    }

    /// Why the lock is not to be had, if a task has found out.
    pub(crate) fn why(&self) -> Option<Error> {
        locked(&self.shared.notes).why.clone()
    }
}

impl Clone for LocalQueue {
    fn clone(&self) -> Self {
        self.shared.users.fetch_add(1, Ordering::SeqCst);
        Self {
            key: self.key.clone(),
            shared: Arc::clone(&self.shared),
            by_key: Arc::clone(&self.by_key),
        }
    }
}

impl Drop for LocalQueue {
    fn drop(&mut self) {
        let mut by_key = locked(&self.by_key);
        // Handles are made from the map, under its lock, or from another handle. So nobody can
        // begin to use the queue after its last user has gone.
        if self.shared.users.fetch_sub(1, Ordering::SeqCst) == 1 {
            by_key.remove(&self.key);
        }
    }
}

impl First {
    /// Returns whether the lock is free as far as this client knows. First waits a moment for a
    /// guard of this client to release it.
    ///
    /// # Cancel safety
    /// Safe to drop.
    pub(crate) async fn may_be_free(&self, until: Option<Instant>) -> bool {
        let shared = &self.queue.shared;
        let now = Instant::now();
        {
            let mut notes = locked(&shared.notes);
            if shared.refused.swap(false, Ordering::SeqCst) {
                notes.refused_at = Some(now);
            }
            if notes.refused_at.is_some_and(|at| now.duration_since(at) < RIVALS_REMEMBERED) {
                return false;
            }
        }
        let mut holder = shared.holder.subscribe();
        let until = until.map_or(now + RELEASE_PATIENCE, |until| until.min(now + RELEASE_PATIENCE));
        timeout_at(until, holder.wait_for(|number| *number == 0)).await.is_ok()
    }

    /// Whether this client has had the lock so often in a row that others should have a chance.
    pub(crate) fn is_due_to_pause(&self) -> bool {
        // A queue that nobody uses is removed, and the count with it.
        let times = self.queue.shared.holders.load(Ordering::SeqCst);
        times > 0 && times.is_multiple_of(TIMES_IN_A_ROW)
    }

    /// Whether a guard of this client has the lock.
    pub(crate) fn is_held_here(&self) -> bool {
        self.queue.is_held_here()
    }

    /// Waits until no guard of this client has the lock.
    ///
    /// # Cancel safety
    /// Safe to drop.
    pub(crate) async fn released(&self) {
        // The sender lives as long as the queue, so this cannot fail.
        let _ = self.queue.shared.holder.subscribe().wait_for(|number| *number == 0).await;
    }

    /// Records that this task has got the lock.
    pub(crate) fn holds(&self, why_others_wait: Error) -> Holding {
        let number = self.queue.shared.holders.fetch_add(1, Ordering::SeqCst) + 1;
        self.queue.explain(why_others_wait);
        locked(&self.queue.shared.notes).term = None;
        self.queue.shared.holder.send_replace(number);
        Holding { queue: self.queue.clone(), number }
    }
}

impl Holding {
    /// Lets the lock count as held only until `term` ends.
    pub(crate) fn until(&self, term: watch::Receiver<Term>) {
        locked(&self.queue.shared.notes).term = Some(term);
    }
}

impl Drop for Holding {
    fn drop(&mut self) {
        // A guard that lost its lock may be dropped after the next one got it.
        self.queue.shared.holder.send_if_modified(|holder| {
            let ours = *holder == self.number;
            if ours {
                *holder = 0;
            }
            ours
        });
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn queue(queues: &LocalQueues) -> LocalQueue {
        queues.of(&Bytes::from_static(b"k"), Mode::Exclusive)
    }

    #[tokio::test]
    async fn tasks_advance_in_order_and_leave_no_queue_behind() {
        let queues = LocalQueues::default();
        let first = queue(&queues).first().await;
        let mut second = Box::pin({
            let queue = queue(&queues);
            async move { queue.first().await }
        });
        let mut third = Box::pin({
            let queue = queue(&queues);
            async move { queue.first().await }
        });
        let waits = Duration::from_millis(1);
        assert!(tokio::time::timeout(waits, &mut second).await.is_err());
        assert!(tokio::time::timeout(waits, &mut third).await.is_err());
        drop(first);
        assert!(tokio::time::timeout(waits, &mut third).await.is_err(), "it overtook");
        // The second has the place, though it was not polled since. It gives up.
        drop(second);
        drop(third.await);
        assert!(locked(&queues.by_key).is_empty());
    }

    #[tokio::test]
    async fn the_first_waits_for_a_release_but_not_for_one_that_was_overtaken() {
        let queues = LocalQueues::default();
        let why = || Error::Lost;
        let first = queue(&queues).first().await;
        assert!(first.may_be_free(None).await);
        let lost = first.holds(why());
        assert!(!first.may_be_free(None).await);
        let held = first.holds(why());
        drop(lost);
        assert!(!first.may_be_free(None).await, "the second guard still holds it");
        let release = async {
            tokio::task::yield_now().await;
            drop(held);
        };
        let (free, ()) = tokio::join!(first.may_be_free(None), release);
        assert!(free);
        // After a refusal, other clients are assumed to wait.
        first.queue.refused().store(true, Ordering::SeqCst);
        assert!(!first.may_be_free(None).await);
    }
}
