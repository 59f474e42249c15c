//! Remembers for which locks other clients have recently waited.
//!
//! A lock with a queue is never free. Asking for it first would cost each node two commands, and
//! the nodes would take this client for one that polls, and keep the lock idle for it.

use std::collections::HashMap;
use std::sync::Mutex;

use bytes::Bytes;
use tokio::time::Instant;

use crate::base::locked;
use crate::waiting::local_queue::RIVALS_REMEMBERED;

/// A client can wait in the queues of only a few locks at a time, so more would be of no use.
const KEYS_MAX: usize = 64;

/// When each lock was last found contended.
#[derive(Default)]
pub(crate) struct Rivals(Mutex<HashMap<Bytes, Instant>>);

impl Rivals {
    pub(crate) fn note(&self, key: &Bytes) {
        let mut seen = locked(&self.0);
        seen.retain(|other, at| other != key && at.elapsed() < RIVALS_REMEMBERED);
        if seen.len() < KEYS_MAX {
            seen.insert(key.clone(), Instant::now());
        }
    }

    pub(crate) fn want(&self, key: &Bytes) -> bool {
        locked(&self.0).get(key).is_some_and(|at| at.elapsed() < RIVALS_REMEMBERED)
    }
}
