//! What the leader knows of the members: when each last answered, how far it is, and how it is.
//! `watch` keeps it up to date on every member.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::Instant;

use crate::types::NodeId;

/// What the leader knows of a member.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Report {
    /// Its id.
    pub id: NodeId,
    /// Time since it last answered the leader, in ms; 0 for the leader itself.
    pub silent_ms: u64,
    /// What it lacks of the log.
    pub lag: Lag,
    /// What it has told about itself; empty until then.
    pub own: Own,
}

/// What a member tells about itself.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Own {
    /// Its release.
    pub version: String,
    /// How long a sync of its log takes, in µs: half of them, and 99 of 100. 0 if unknown.
    pub sync_us: (u64, u64),
    /// Free space on the disk of its log, in bytes.
    pub disk_free: u64,
    /// Of a snapshot that the leader is sending to it: the bytes it has, and all. 0 without one.
    pub receives: (u64, u64),
}

/// What a member lacks of the leader's log.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct Lag {
    /// Entries.
    pub entries: u64,
    /// Their bytes. Entries that the leader has purged do not count: a snapshot replaces them.
    pub bytes: u64,
}

/// What is known of the members.
#[derive(Debug, Default)]
pub struct Contacts {
    /// By id, with the time of the last answer.
    heard: Mutex<BTreeMap<NodeId, (Instant, Report)>>,
    /// What members have told this node about themselves while it led, and when.
    told: Mutex<BTreeMap<NodeId, (Instant, Own)>>,
    /// Members whose loss has been logged.
    pub lost: Mutex<BTreeSet<NodeId>>,
    /// When each node last sent news to this one, if there are several groups.
    news: Mutex<BTreeMap<NodeId, Instant>>,
    /// When the leader last sent something to this node.
    leader: Mutex<Option<Instant>>,
}

impl Contacts {
    /// Time since a member last answered the leader; `None` if unknown.
    #[must_use]
    pub fn silent_for(&self, id: NodeId) -> Option<Duration> {
        let heard = self.heard.lock();
        heard.get(&id).map(|(at, _)| at.elapsed())
    }

    /// What the leader last reported about a member.
    #[must_use]
    pub fn report(&self, id: NodeId) -> Option<Report> {
        let heard = self.heard.lock();
        heard.get(&id).map(|(_, report)| report.clone())
    }

    /// Notes that news of a node have just arrived.
    pub fn note_news(&self, id: NodeId) {
        self.news.lock().insert(id, Instant::now());
    }

    /// Whether a node has sent news within this time. That is known even while group 0 has no leader.
    pub fn has_news_within(&self, id: NodeId, time: Duration) -> bool {
        let news = self.news.lock();
        news.get(&id).is_some_and(|at| at.elapsed() < time)
    }

    /// Notes that the leader has sent something.
    pub fn note_leader(&self) {
        *self.leader.lock() = Some(Instant::now());
    }

    /// Time since the leader last sent something to this node, or since `began` if that is later.
    pub fn leader_silent_for(&self, began: Instant) -> Duration {
        let heard = *self.leader.lock();
        heard.map_or(began, |heard| heard.max(began)).elapsed()
    }

    /// Notes what a member tells about itself.
    pub fn note_own(&self, id: NodeId, own: Own) {
        self.told.lock().insert(id, (Instant::now(), own));
    }

    /// What a member has told this node about itself; empty if it has not.
    pub fn own_of(&self, id: NodeId) -> Own {
        let told = self.told.lock();
        told.get(&id).map(|(_, own)| own.clone()).unwrap_or_default()
    }

    /// Whether a member has told this node about itself within this time.
    pub fn has_told_within(&self, id: NodeId, time: Duration) -> bool {
        let told = self.told.lock();
        told.get(&id).is_some_and(|(at, _)| at.elapsed() < time)
    }

    /// Replaces what is known by the leader's reports.
    pub fn note(&self, reports: Vec<Report>) {
        let now = Instant::now();
        let heard = reports.into_iter().filter_map(|report| {
            let at = now.checked_sub(Duration::from_millis(report.silent_ms))?;
            Some((report.id, (at, report)))
        });
        *self.heard.lock() = heard.collect();
    }
}
