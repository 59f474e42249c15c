//! Which snapshot a replica receives, and how much of it has arrived.

use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;

use tokio::sync::{Mutex, watch};

use crate::types::LeaderId;

/// The transfer of a snapshot to one replica.
#[derive(Debug, Default)]
pub struct Transfer {
    /// Held during a transfer, because two could write to the same file.
    pub turn: Mutex<()>,
    /// The latest leader that has announced a snapshot, and the number of its latest announcement.
    /// Earlier transfers give way to that one: their senders may hang, or be cut off silently.
    pub latest: watch::Sender<Option<(LeaderId, u64)>>,
    have: AtomicU64,
    len: AtomicU64,
}

impl Transfer {
    /// The bytes that have arrived of a snapshot, and its length. 0 without one.
    pub fn progress(&self) -> (u64, u64) {
        (self.have.load(Relaxed), self.len.load(Relaxed))
    }

    /// Notes a new transfer. Returns its rank among all.
    pub fn announce(&self, leader: LeaderId) -> Option<(LeaderId, u64)> {
        let mut rank = None;
        self.latest.send_modify(|latest| {
            rank = Some((leader, latest.map_or(0, |(_, number)| number + 1)));
            *latest = rank.max(*latest);
        });
        rank
    }
}

/// Shows how much of a snapshot has arrived, until it is dropped.
pub struct Progress<'r>(pub &'r Transfer);

impl Progress<'_> {
    /// Notes that `have` of `len` bytes have arrived.
    pub fn note(&self, have: u64, len: u64) {
        self.0.have.store(have, Relaxed);
        self.0.len.store(len, Relaxed);
    }
}

impl Drop for Progress<'_> {
    fn drop(&mut self) {
        self.note(0, 0);
    }
}
