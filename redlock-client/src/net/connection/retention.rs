//! Whether a node keeps its locks: for how long it has lost none, and whether it can drop one.
//!
//! Invariant: an age is never greater than the true one. What a server does not say counts as zero, so
//! the client then counts from its own connection.

use std::sync::Mutex;
use std::time::Duration;

use crate::base::{BootInstant, locked};
use crate::net::address::{Identity, NodeKind, ServerId};
use crate::net::protocol::Dialect;

/// What a server has said in the handshake.
#[derive(Clone, Copy, Default)]
pub(crate) struct Report {
    uptime: Duration,
    native_age: Option<Duration>,
    classic_age: Option<Duration>,
    has_memory_limit: bool,
    has_eviction_policy: bool,
}

impl Report {
    /// Reads further lines of INFO or RAFT.CLUSTER IDENTIFY.
    pub(crate) fn read(&mut self, info: &str) {
        for (name, value) in info.lines().filter_map(|line| line.split_once(':')) {
            let number = || value.parse::<u64>().unwrap_or(0);
            match name {
                // It is the difference of two whole seconds, and so up to a second too great.
                "uptime_in_seconds" => {
                    self.uptime = Duration::from_secs(number().saturating_sub(1))
                }
                "native_locks_age_ms" => self.native_age = Some(Duration::from_millis(number())),
                "classic_locks_age_ms" => self.classic_age = Some(Duration::from_millis(number())),
                "maxmemory" => self.has_memory_limit = number() > 0,
                "maxmemory_policy" => self.has_eviction_policy = value != "noeviction",
                _ => {}
            }
        }
    }
}

/// What the node's latest main connection has found out.
#[derive(Default)]
pub(crate) struct Retention(Mutex<Option<Known>>);

#[derive(Clone, Copy)]
pub(crate) struct Known {
    server: Option<ServerId>,
    age: Duration,
    pub(crate) seen_at: BootInstant,
    /// Whether a failover or an eviction can remove a held lock.
    pub(crate) may_drop: bool,
}

impl Known {
    /// For how long before `now` the server has lost no lock in a restart.
    pub(crate) fn age(&self, now: BootInstant) -> Duration {
        self.age.saturating_add(now.since(self.seen_at))
    }
}

impl Retention {
    /// Records the server of a new main connection, before any request is written to it.
    pub(crate) fn note(
        &self,
        kind: NodeKind,
        dialect: Dialect,
        identity: Identity,
        report: Report,
    ) {
        let (told, may_evict) = match dialect {
            Dialect::Native => (report.native_age, false),
            Dialect::Plain => {
                (report.classic_age, report.has_memory_limit && report.has_eviction_policy)
            }
        };
        // A Raft cluster can answer as Sentinels or a Redis Cluster do, but loses no write.
        let may_drop = may_evict || kind.may_forget() && identity.cluster.is_none();
        let (now, server) = (BootInstant::now(), identity.server);
        let mut known = locked(&self.0);
        let same_process = known.filter(|earlier| server.is_some() && earlier.server == server);
        let counted = same_process.map(|earlier| earlier.age(now)).unwrap_or_default();
        let age = told.unwrap_or(report.uptime).max(counted);
        *known = Some(Known { server, age, seen_at: now, may_drop });
    }

    /// `None` until the node has answered.
    pub(crate) fn get(&self) -> Option<Known> {
        *locked(&self.0)
    }
}
