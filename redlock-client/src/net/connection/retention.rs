//! Whether a node keeps its locks: for how long it has lost none, and whether it can drop one.
//!
//! Invariant: an age is never greater than the true one, and comes from the server. A proxy keeps
//! the client's connection while the servers behind it restart.

use std::sync::Mutex;
use std::time::Duration;

use crate::base::{BootInstant, Risk, locked};
use crate::net::address::{Identity, NodeKind, ServerId};
use crate::net::protocol::Dialect;

/// How CLIENT LIST shows a Holdfast replica that declines every failover, as during a migration.
const COPY: &str = " name=holdfast-copy ";
/// How it shows a download, such as that of `redis-cli --rdb`. Replicas send PSYNC.
const DOWNLOAD: &str = " cmd=sync ";

/// What a server has said in the handshake.
#[derive(Clone, Copy, Default)]
pub(crate) struct Report {
    uptime: Option<Duration>,
    native_age: Option<Duration>,
    classic_age: Option<Duration>,
    has_memory_limit: Option<bool>,
    has_eviction_policy: Option<bool>,
    online_replicas: usize,
    /// The others in INFO, which still receive their snapshot. A download never gets further.
    syncing_replicas: usize,
    /// The replicas that can take over, if the server has counted them itself.
    failover_replicas: Option<usize>,
    is_replica: bool,
    /// Whether it continues the history of another process, after a promotion or from a snapshot.
    continues_history: bool,
    /// Whether this process has been a replica. Redis 6 does not tell.
    has_replicated: bool,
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
                "second_repl_offset" => self.continues_history = number().is_some(),
                "total_net_repl_input_bytes" => self.has_replicated = number() > Some(0),
                _ if name.starts_with("slave") && value.starts_with("ip=") => {
                    let is_online = value.contains(",state=online");
                    self.online_replicas += usize::from(is_online);
                    self.syncing_replicas += usize::from(!is_online);
                }
                _ => {}
            }
        }
    }

    /// Whether only CLIENT LIST can tell which replicas can take over.
    pub(crate) fn has_unknown_replicas(&self) -> bool {
        self.failover_replicas.is_none() && self.online_replicas > 0
    }

    /// Reads the replies to `INFO replication` and `CLIENT LIST TYPE replica`.
    pub(crate) fn read_replicas(&mut self, info: &str, clients: &str) {
        (self.online_replicas, self.syncing_replicas) = (0, 0);
        self.read(info);
        let count = |field| clients.matches(field).count();
        // The list has no states, and a copy that is not online must not excuse a replica that is.
        let may_be_copies = self.syncing_replicas.saturating_sub(count(DOWNLOAD));
        let online_copies = count(COPY).saturating_sub(may_be_copies);
        self.failover_replicas = Some(self.online_replicas.saturating_sub(online_copies));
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
        self.failover_replicas.unwrap_or(self.online_replicas) > 0
    }

    /// Whether it is a former replica, if the server that it replaces has not answered for `silence`.
    /// One that has started since then has only loaded a snapshot.
    fn was_promoted(&self, silence: Duration) -> bool {
        self.continues_history && (self.has_replicated || self.uptime > Some(silence))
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
    answered_at: BootInstant,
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
        let is_raft = identity.is_raft();
        let is_replicated =
            report.has_replicas() && same_process.is_none_or(|earlier| earlier.is_replicated);
        let risk = match report.own_risk(dialect) {
            own if is_raft => own,
            _ if kind.may_forget() => Some(Risk::Failover),
            own => own.or(is_replicated.then_some(Risk::Replica)),
        };
        let failed_over_at = known.and_then(|earlier| {
            let is_new = same_process.is_none() && !is_raft;
            let is_promoted = is_new && report.was_promoted(now.since(earlier.answered_at));
            is_promoted.then_some(now).or(earlier.failed_over_at)
        });
        let counted = same_process.map(|earlier| earlier.age(now));
        let age = report.age(dialect).max(counted).unwrap_or_default();
        *known = Some(Known {
            master,
            age,
            seen_at: now,
            answered_at: now,
            failed_over_at,
            risk,
            is_replicated,
        });
    }

    /// Records that the server has answered on the main connection.
    pub(crate) fn note_answer(&self) {
        if let Some(known) = &mut *locked(&self.0) {
            known.answered_at = BootInstant::now();
        }
    }

    /// `None` until the node has answered.
    pub(crate) fn get(&self) -> Option<Known> {
        *locked(&self.0)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_replicas_that_are_online_and_no_copies_count() {
        let copy = "id=5 name=holdfast-copy flags=S cmd=psync user=default\n";
        let download = "id=6 name= flags=S cmd=sync user=default\n";
        for (states, clients, counts) in [
            (&["online"][..], &[][..], true),
            (&["online"], &[download], true),
            (&["online"], &[copy], false),
            (&["wait_bgsave", "send_bulk"], &[], false),
            (&["online", "send_bulk"], &[copy, download], false),
            (&["online", "send_bulk"], &[copy], true),
            (&["online", "send_bulk", "send_bulk"], &[copy, download], true),
        ] {
            let line = |state| format!("slave0:ip=0.0.0.0,port=0,state={state},offset=0,lag=0\n");
            let mut report = Report::default();
            // The greeting has seen a download that is over by now.
            report.read(&(line("online") + &line("wait_bgsave")));
            let info: String = states.iter().copied().map(line).collect();
            report.read_replicas(&info, &clients.concat());
            assert_eq!(report.has_replicas(), counts, "{states:?} {clients:?}");
        }
    }

    #[test]
    fn a_process_that_has_started_since_the_last_answer_is_promoted_only_if_it_has_replicated() {
        for (info, is_promoted) in [
            ("second_repl_offset:15\nuptime_in_seconds:60", false),
            ("second_repl_offset:15\nuptime_in_seconds:62", true),
            ("second_repl_offset:-1\nuptime_in_seconds:62", false),
            ("second_repl_offset:15\nuptime_in_seconds:9\ntotal_net_repl_input_bytes:0", false),
            ("second_repl_offset:15\nuptime_in_seconds:9\ntotal_net_repl_input_bytes:99", true),
        ] {
            let mut report = Report::default();
            report.read(info);
            assert_eq!(report.was_promoted(Duration::from_secs(60)), is_promoted, "{info}");
        }
    }
}
