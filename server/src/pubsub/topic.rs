//! One channel or pattern: its subscribers, and the lock held while they receive messages.

use std::sync::Arc;

use parking_lot::{Mutex, MutexGuard};
use smallvec::SmallVec;

use super::message::PushMessage;

/// Receives a subscriber's messages: the outbox of `net`.
pub trait PushSink: Send + Sync {
    /// Takes one message.
    ///
    /// Invariant: it never waits and never calls back into the registry, because it is called under
    /// the topic's lock. A full outbox marks its client to be closed and returns.
    fn push(&self, message: Arc<PushMessage>);
}

#[derive(Clone)]
struct Subscriber {
    client_id: u64,
    sink: Arc<dyn PushSink>,
}

/// The subscribers of one channel or pattern.
///
/// The lock is held while a message is delivered to all subscribers. Therefore (1) all of them see
/// concurrent publishers in the same order, as in Redis; (2) the messages of one publisher keep
/// their order; (3) nothing arrives after a client has unsubscribed, which a RESP2 client relies on
/// when it goes back to ordinary commands. Each topic has its own lock, so topics do not delay one
/// another.
#[derive(Default)]
pub(super) struct Topic {
    state: Mutex<State>,
}

#[derive(Default)]
struct State {
    /// Most channels have one subscriber, which is stored inline.
    subscribers: SmallVec<Subscriber, 1>,
    /// The topic was removed from its map. Threads that still hold it must look it up again.
    closed: bool,
}

/// Result of entering a topic.
pub(super) enum Entered {
    Yes,
    /// The topic was being removed: look it up again.
    Closed,
}

impl Topic {
    fn state(&self) -> MutexGuard<'_, State> {
        // A panic in a sink does not damage the list.
        self.state.lock()
    }

    /// Adds a client, which must not be in yet.
    pub(super) fn enter(&self, client_id: u64, sink: &Arc<dyn PushSink>) -> Entered {
        let mut state = self.state();
        if state.closed {
            return Entered::Closed;
        }
        debug_assert!(state.subscribers.iter().all(|other| other.client_id != client_id));
        state.subscribers.push(Subscriber { client_id, sink: Arc::clone(sink) });
        Entered::Yes
    }

    /// Removes a client. Returns `true` if none is left and the caller must remove the topic from
    /// its map.
    pub(super) fn leave(&self, client_id: u64) -> bool {
        let mut state = self.state();
        if let Some(at) = state.subscribers.iter().position(|other| other.client_id == client_id) {
            state.subscribers.swap_remove(at);
        }
        state.closed = state.subscribers.is_empty();
        state.closed
    }

    /// Delivers the message that `make` builds, if there are subscribers. Returns their number.
    pub(super) fn publish(&self, make: impl FnOnce() -> PushMessage) -> usize {
        let state = self.state();
        if state.subscribers.is_empty() {
            return 0;
        }
        let message = Arc::new(make());
        for subscriber in &state.subscribers {
            subscriber.sink.push(Arc::clone(&message));
        }
        state.subscribers.len()
    }

    /// Delivers to each subscriber the message that `make` builds for its id.
    pub(super) fn publish_each(&self, make: impl Fn(u64) -> PushMessage) {
        for subscriber in &self.state().subscribers {
            subscriber.sink.push(Arc::new(make(subscriber.client_id)));
        }
    }

    /// The ids of its subscribers.
    pub(super) fn client_ids(&self) -> Vec<u64> {
        self.state().subscribers.iter().map(|subscriber| subscriber.client_id).collect()
    }

    pub(super) fn len(&self) -> usize {
        self.state().subscribers.len()
    }
}
