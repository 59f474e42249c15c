//! The way of a client's messages to its outbox, while it listens early.
//!
//! A SUBSCRIBE in a cluster may have to wait until its node has delivered the old messages of the log. Its client listens
//! early meanwhile, so that it misses no new ones. They are kept here until the confirmations are written.
//!
//! Invariant: an early subscription begins with a message that has bypassed the log, and has no gap from there on.
//! Invariant: once a message is kept, all later ones are too, so that the order across channels stays.

use std::collections::HashSet;
use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::{Acquire, Release};

use parking_lot::Mutex;
use tokio::sync::Notify;

use super::message::{Carrier, PushMessage};
use super::name::Name;
use super::topic::PushSink;

/// Receives the messages of all subscriptions of one client.
pub(super) struct Inlet {
    outbox: Arc<dyn PushSink>,
    /// Whether `early` is set. Nearly all messages pass without its lock.
    is_early: AtomicBool,
    early: Mutex<Option<Box<Early>>>,
    wakeup: Notify,
}

#[derive(Default)]
struct Early {
    /// The early subscriptions that have not begun. What the log brings them may be old.
    silent: HashSet<Name>,
    kept: Vec<(Name, Arc<PushMessage>)>,
}

impl Inlet {
    pub(super) fn new(outbox: Arc<dyn PushSink>) -> Self {
        let (is_early, early, wakeup) = Default::default();
        Self { outbox, is_early, early, wakeup }
    }

    /// Prepares for the messages of an early subscription, before that is registered.
    pub(super) fn expect(&self, name: Name) {
        self.early.lock().get_or_insert_default().silent.insert(name);
        self.is_early.store(true, Release);
    }

    /// Notes that the command of an early subscription has run, so that all its messages count.
    pub(super) fn admit(&self, name: &Name) {
        if let Some(early) = &mut *self.early.lock() {
            early.silent.remove(name);
        }
    }

    /// Ends once a message is kept.
    pub(super) async fn until_message(&self) {
        while self.early.lock().as_ref().is_none_or(|early| early.kept.is_empty()) {
            self.wakeup.notified().await;
        }
    }

    /// Passes on the kept messages of the subscriptions that the client still has, and keeps no more.
    pub(super) fn release(&self, is_subscribed: impl Fn(&Name) -> bool) {
        // The lock makes later messages wait for these.
        let mut early = self.early.lock();
        for (name, message) in early.take().into_iter().flat_map(|early| early.kept) {
            if is_subscribed(&name) {
                self.outbox.push(message);
            }
        }
        self.is_early.store(false, Release);
    }
}

impl PushSink for Inlet {
    fn push(&self, message: Arc<PushMessage>) {
        if !self.is_early.load(Acquire) {
            return self.outbox.push(message);
        }
        let mut early = self.early.lock();
        let (Some(early), Some(name)) = (&mut *early, message.subscription()) else {
            return self.outbox.push(message);
        };
        if message.carrier() == Carrier::Log && early.silent.contains(&name) {
            return;
        }
        if early.silent.remove(&name) || !early.kept.is_empty() {
            early.kept.push((name, message));
            self.wakeup.notify_one();
        } else {
            self.outbox.push(message);
        }
    }
}
