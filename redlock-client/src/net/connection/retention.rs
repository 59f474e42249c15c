//! Whether a node keeps its locks: for how long it has lost none, and whether it can drop one.
//!
//! Invariant: an age is never greater than the true one, and comes from the server. A proxy keeps
//! the client's connection while the servers behind it restart.

use std::sync::Mutex;
use std::time::Duration;

use crate::base::{BootInstant, Risk, locked};
use crate::net::address::{Identity, NodeKind, RaftState, ServerId};
use crate::net::protocol::Dialect;

/// How CLIENT LIST shows a Holdfast replica that declines every failover, as during a migration.
const COPY: &str = " name=holdfast-copy ";

/// What a server has said in the handshake.
#[derive(Clone, Copy, Default)]
pub(crate) struct Report {
    uptime: Option<Duration>,
    native_age: Option<Duration>,
    classic_age: Option<Duration>,
    has_memory_limit: Option<bool>,
    has_eviction_policy: Option<bool>,
    /// The replicas in INFO that serve clients. A backup tool names no port.
    listed_replicas: usize,
    /// The replicas that can take over, if the server has counted them itself.
    failover_replicas: Option<usize>,
    is_replica: bool,
    /// Whether it continues the history of another master.
    has_taken_over: bool,
}

impl Report {
    /// Reads further lines of INFO or RAFT.CLUSTER IDENTIFY.
    pub(crate) fn read(&mut self, info: &str) {
        for (name, value) in info.lines().filter_map(|line| line.split_once(':')) {
            let number = || value.parse::<u64>().ok();
            match name {
                // It is the difference of two whole seconds, and so up to a second too great.
                "uptime_in_seconds" => {
                    self.uptime = number().map(|s| Duration::from_secs(s.saturating_sub(1)));
                }
                "native_locks_age_ms" => self.native_age = number().map(Duration::from_millis),
                "classic_locks_age_ms" => self.classic_age = number().map(Duration::from_millis),
                "maxmemory" => self.has_memory_limit = number().map(|bytes| bytes > 0),
                "maxmemory_policy" => self.has_eviction_policy = Some(value != "noeviction"),
                "failover_replicas" => self.failover_replicas = value.parse().ok(),
                "role" => self.is_replica = value != "master",
                "second_repl_offset" => self.has_taken_over = number().is_some(),
                _ if name.starts_with("slave") && value.starts_with("ip=") => {
                    self.listed_replicas += usize::from(!value.contains(",port=0,"));
                }
                _ => {}
            }
        }
    }

    /// Whether only CLIENT LIST can tell which replicas can take over.
    pub(crate) fn has_unknown_replicas(&self) -> bool {
        self.failover_replicas.is_none() && self.listed_replicas > 0
    }

    /// Reads the reply to `CLIENT LIST TYPE replica`.
    pub(crate) fn read_replicas(&mut self, clients: &str) {
        let copies = clients.lines().filter(|line| line.contains(COPY)).count();
        self.failover_replicas = Some(self.listed_replicas.saturating_sub(copies));
    }

    fn age(&self, dialect: Dialect) -> Option<Duration> {
        match dialect {
            Dialect::Native => self.native_age.or(self.uptime),
            Dialect::Plain => self.classic_age.or(self.uptime),
        }
    }

    /// Why the server could drop a lock by itself.
    fn own_risk(&self, dialect: Dialect) -> Option<Risk> {
        match (dialect, self.has_memory_limit, self.has_eviction_policy) {
            _ if self.age(dialect).is_none() => Some(Risk::UnknownAge),
            (Dialect::Native, ..) | (_, Some(false), _) | (.., Some(false)) => None,
            (_, Some(true), Some(true)) => Some(Risk::Eviction),
            _ => Some(Risk::UnknownEviction),
        }
    }

    fn has_replicas(&self) -> bool {
        self.failover_replicas.unwrap_or(self.listed_replicas) > 0
    }
}

/// What the node's latest main connection has found out.
#[derive(Default)]
pub(crate) struct Retention(Mutex<Option<Known>>);

#[derive(Clone, Copy)]
pub(crate) struct Known {
    /// The server process, unless it was a replica.
    master: Option<ServerId>,
    age: Duration,
    pub(crate) seen_at: BootInstant,
    /// When the client found that a replica had taken the place of the server that it knew.
    pub(crate) failed_over_at: Option<BootInstant>,
    /// Why it can drop a held lock at any time.
    pub(crate) risk: Option<Risk>,
    /// Whether this process had a replica whenever the client has asked.
    is_replicated: bool,
}

impl Known {
    /// For how long before `now` the server has lost no lock in a restart.
    pub(crate) fn age(&self, now: BootInstant) -> Duration {
        self.age.saturating_add(now.since(self.seen_at))
    }
}

impl Retention {
    /// Records the server of a new main connection, before any request is written to it.
    ///
    /// A replica that attaches to a server which the client has known without one is no risk yet:
    /// migrations and backups do that for a while. If it does take over, the client notices.
    pub(crate) fn note(
        &self,
        kind: NodeKind,
        dialect: Dialect,
        identity: Identity,
        report: Report,
    ) {
        let now = BootInstant::now();
        let master = identity.server.filter(|_| !report.is_replica);
        let mut known = locked(&self.0);
        let same_process = known.filter(|earlier| master.is_some() && earlier.master == master);
        // A Raft cluster can answer as Sentinels, a Redis Cluster or a master do, but loses no write.
        let is_raft = identity.cluster.is_some() && identity.state != Some(RaftState::Off);
        let is_replicated =
            report.has_replicas() && same_process.is_none_or(|earlier| earlier.is_replicated);
        let risk = match report.own_risk(dialect) {
            own if is_raft => own,
            _ if kind.may_forget() => Some(Risk::Failover),
            own => own.or(is_replicated.then_some(Risk::Replica)),
        };
        let failed_over_at = match same_process {
            Some(earlier) => earlier.failed_over_at,
            None => (known.is_some() && report.has_taken_over && !is_raft).then_some(now),
        };
        let counted = same_process.map(|earlier| earlier.age(now));
        let age = report.age(dialect).max(counted).unwrap_or_default();
        *known = Some(Known { master, age, seen_at: now, failed_over_at, risk, is_replicated });
    }

    /// `None` until the node has answered.
    pub(crate) fn get(&self) -> Option<Known> {
        *locked(&self.0)
    }
}
