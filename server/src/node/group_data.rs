//! This node's copy of the data of one Raft group, and what belongs to it: the log's time, Raft
//! itself, and the clients that wait for its keys.
//!
//! A server without Raft has one of these, too. A node has one for each of its groups, so state of
//! a group must be here and not in [`Process`](super::Process).

use std::sync::atomic::AtomicBool;
use std::sync::{Arc, OnceLock};
use std::time::{Duration, Instant};

use holdfast_blocking::Queues;
use holdfast_cluster::{Applied, LocalGroup};
use holdfast_commands::table;
use holdfast_engine::engine::Engine;
use holdfast_engine::time::DbIndex;

use super::mode::Mode;
use crate::acl::edits::Record;

/// When a member last knew that it had missed no change of users.
#[derive(Debug, Default)]
pub struct Contact(parking_lot::Mutex<Option<Instant>>);

impl Contact {
    /// Less than the silence after which an ACL command stops waiting for a node.
    const LOST_AFTER: Duration = Duration::from_secs(1);

    /// Notes that it had all changes at this time.
    pub fn note(&self, at: Instant) {
        let mut last = self.0.lock();
        *last = Some(at).max(*last);
    }

    /// That time, if it is so long ago that a change may have been acknowledged without this node.
    pub fn lost_since(&self) -> Option<Instant> {
        self.0.lock().filter(|at| at.elapsed() > Self::LOST_AFTER)
    }
}

/// One copy of a data set.
#[derive(Debug)]
pub struct GroupData {
    /// The data.
    pub engine: Arc<Engine>,
    /// Clients that wait for its keys.
    pub blocked: Arc<Queues>,
    /// Names and values of the shared settings that CONFIG SET has changed before its log began.
    /// Locked while the node founds or joins a cluster.
    pub early_settings: tokio::sync::Mutex<Vec<(Vec<u8>, Vec<u8>)>>,
    /// Whether this start has applied the users or settings of a restored backup.
    pub has_restored_profile: AtomicBool,
    /// Whether this member has learned the cluster's users since its start, or has found nobody to ask.
    pub has_users: AtomicBool,
    /// What a member knew of its users before this start, until the edits of its files are in force.
    pub earlier_users: parking_lot::Mutex<Option<Record>>,
    /// Whether this node has begun to join, and has not yet checked its clients against the cluster's users.
    pub distrusts_logins: AtomicBool,
    /// Whether its users are current.
    pub contact: Contact,
    /// The keys that clients have read here, until the leader is told.
    pub used: parking_lot::Mutex<Vec<(DbIndex, Vec<u8>)>>,
    /// The log's time, if it is replicated through Raft.
    pub(super) log_time: Option<Arc<Applied>>,
    raft: OnceLock<Arc<LocalGroup>>,
}

impl GroupData {
    /// Creates an empty data set. `hash_seed` determines the order in which keys are kept.
    #[must_use]
    pub fn new(databases: u16, hash_seed: u64, log_time: Option<Arc<Applied>>) -> Self {
        let engine = Arc::new(Engine::new(table(), databases, hash_seed));
        engine.keyspace().limits().set("lua-counts-allocations", log_time.is_some().into());
        let (blocked, early_settings, has_restored_profile, used) = Default::default();
        Self {
            engine,
            blocked,
            early_settings,
            has_restored_profile,
            has_users: AtomicBool::default(),
            earlier_users: parking_lot::Mutex::default(),
            distrusts_logins: AtomicBool::default(),
            contact: Contact::default(),
            used,
            log_time,
            raft: OnceLock::new(),
        }
    }

    /// What replicates it at this moment.
    #[inline]
    pub(super) fn mode(&self) -> Mode<'_> {
        let Some(applied) = &self.log_time else { return Mode::Single };
        let Some(raft) = self.raft.get() else { return Mode::Opening(applied) };
        raft.running().map_or(Mode::Unformed(raft), |running| Mode::Member(raft, running))
    }

    /// Sets the Raft node that replicates it. Has an effect once.
    pub(crate) fn set_raft(&self, raft: Arc<LocalGroup>) {
        let _ = self.raft.set(raft);
    }
}
