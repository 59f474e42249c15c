//! The open connections between members, for CLUSTER LINKS and INFO.

use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicU64, AtomicUsize};
use std::sync::{Arc, Weak};
use std::time::{SystemTime, UNIX_EPOCH};

use parking_lot::{Mutex, MutexGuard};

use crate::types::NodeId;

/// Which side opened a connection.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Direction {
    /// This node.
    To,
    /// The other member.
    From,
}

/// A connection to another member.
#[derive(Debug)]
pub struct Link {
    /// Which side opened it.
    pub direction: Direction,
    /// The other member.
    pub peer: NodeId,
    /// When it was opened.
    pub since_unix_ms: u64,
    /// Capacity of the send buffer in bytes.
    pub buffer_room: AtomicUsize,
    /// Bytes in the send buffer.
    pub buffer_used: AtomicUsize,
}

static LINKS: Mutex<Vec<Weak<Link>>> = Mutex::new(Vec::new());

/// Bytes received from and sent to other members.
static RECEIVED: AtomicU64 = AtomicU64::new(0);
static SENT: AtomicU64 = AtomicU64::new(0);

fn links() -> MutexGuard<'static, Vec<Weak<Link>>> {
    LINKS.lock()
}

impl Link {
    /// Registers a connection for as long as the returned value lives.
    #[must_use]
    pub fn enter(direction: Direction, peer: NodeId) -> Arc<Self> {
        let now = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
        let link = Arc::new(Self {
            direction,
            peer,
            since_unix_ms: u64::try_from(now.as_millis()).unwrap_or(u64::MAX),
            buffer_room: AtomicUsize::new(0),
            buffer_used: AtomicUsize::new(0),
        });
        let mut links = links();
        if links.len() == links.capacity() {
            links.retain(|link| link.strong_count() > 0);
        }
        links.push(Arc::downgrade(&link));
        link
    }

    /// Records the length and the capacity of the send buffer.
    pub(super) fn note_buffer(&self, buffer: &[u8], room: usize) {
        self.buffer_used.store(buffer.len(), Relaxed);
        self.buffer_room.store(room, Relaxed);
    }
}

/// Every connection that is open.
#[must_use]
pub fn open_links() -> Vec<Arc<Link>> {
    links().iter().filter_map(Weak::upgrade).collect()
}

pub(super) fn count_received(len: usize) {
    RECEIVED.fetch_add(len as u64, Relaxed);
}

pub(super) fn count_sent(len: usize) {
    SENT.fetch_add(len as u64, Relaxed);
}

/// Bytes received from and sent to other members since the start.
#[must_use]
pub fn traffic() -> (u64, u64) {
    (RECEIVED.load(Relaxed), SENT.load(Relaxed))
}
