//! The operator's settings, in the units that a cluster uses.

use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use holdfast_config::Config;
use holdfast_config::settings::Outage;
use holdfast_config::table::{find, rows};
use holdfast_engine::job_keys::JobKeys;
use holdfast_raft::transport::handshake::Secret;
use holdfast_raft::transport::socket::Encryption;

use crate::entry::first_release::INSTRUCTION_LIMIT_MAX;

/// The settings that are fixed at the start.
#[derive(Debug, Clone)]
pub struct Options {
    /// The directory of log, snapshots and identity.
    pub dir: PathBuf,
    /// The cluster's secret.
    pub secret: Secret,
    /// Whether members use TLS.
    pub encryption: Encryption,
    /// The port for other members.
    pub raft_port: u16,
    /// The port for clients.
    pub client_port: u16,
    /// The host that this node announces. If empty, the address of the connection is used.
    pub announce: String,
    /// Seed of the keyspace's iteration order.
    pub seed: u64,
    /// A snapshot is made after this many bytes of new log entries.
    pub snapshot_log_len: u64,
    /// The number of databases.
    pub databases: u32,
}

/// The settings of the autopilot.
#[derive(Debug, Clone, Copy)]
pub struct Autopilot {
    /// `raft-expect`: the number of nodes.
    pub expect: usize,
    /// `raft-replace-after`; `None` for never.
    pub replace_after: Option<Duration>,
    /// `raft-split-size`; 0 for none.
    pub split_len: u64,
    /// RAFT.AUTOPILOT PAUSE
    pub is_paused: bool,
}

impl Autopilot {
    /// How many of these nodes should vote in group 0. A fourth voter would allow for no further failure.
    pub(crate) fn voters_among(self, nodes: usize) -> usize {
        if nodes.max(self.expect) < 5 { 3 } else { 5 }
    }
}

/// Which commands of a pipeline take effect in the order in which they were sent.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum PipelineOrder {
    /// All of them.
    Total,
    /// Those of one group. The groups work side by side.
    PerGroup,
}

/// The settings that CONFIG SET can change. Each call reads the current value.
#[derive(Clone)]
pub struct Settings(Arc<holdfast_config::Settings>);

impl From<&Config> for Settings {
    fn from(config: &Config) -> Self {
        Self(Arc::clone(config.settings()))
    }
}

impl Settings {
    /// All timers of a node follow from it.
    pub(crate) fn election_timeout(&self) -> Duration {
        Duration::from_millis(self.0.raft_election_timeout_ms())
    }

    /// How long a client's command may wait for the cluster.
    pub(crate) fn wait_timeout(&self) -> Duration {
        Duration::from_millis(self.0.raft_wait_timeout_ms())
    }

    /// Whether a client whose command is given up is disconnected, and so may send it again.
    pub(crate) fn disconnects_at_outage(&self) -> bool {
        self.0.raft_outage() == Outage::Disconnect
    }

    /// Whether SLOWLOG or LATENCY wants a command that has run for this long.
    #[inline]
    pub(crate) fn is_slow(&self, took_us: u64) -> bool {
        self.0.is_slow(took_us)
    }

    /// Whether this node asks for a lease while it leads.
    pub(crate) fn lease_reads(&self) -> bool {
        self.0.raft_lease_reads()
    }

    /// Whether clients may read a follower's data without asking the leader.
    pub(crate) fn stale_reads(&self) -> bool {
        self.0.raft_stale_reads()
    }

    /// The least time from one comparison of all data to the next; 0 for none.
    pub(crate) fn compare_interval(&self) -> Duration {
        Duration::from_secs(self.0.raft_compare_interval_s())
    }

    /// `None` without `raft-peers`.
    #[must_use]
    pub fn autopilot(&self) -> Option<Autopilot> {
        let settings = &self.0;
        (!settings.raft_peers().is_empty()).then(|| Autopilot {
            expect: settings.raft_expect(),
            replace_after: Some(Duration::from_secs(settings.raft_replace_after_s()))
                .filter(|time| !time.is_zero()),
            split_len: settings.raft_split_size(),
            is_paused: settings.raft_autopilot_paused(),
        })
    }

    /// How long entries that Raft no longer needs stay readable for the backup.
    pub(crate) fn backup_hold(&self) -> Duration {
        /// Enough for an election and a few retries of the store.
        const SPARE_S: u64 = 25;
        let settings = &self.0;
        Duration::from_secs(if settings.backup_url().is_empty() {
            0
        } else {
            settings.backup_lag_s() + SPARE_S
        })
    }

    /// Maximum number of instructions for a script that every member runs.
    pub(crate) fn instruction_limit(&self) -> u64 {
        match self.0.lua_instruction_limit() {
            0 => INSTRUCTION_LIMIT_MAX,
            limit => limit.min(INSTRUCTION_LIMIT_MAX),
        }
    }

    /// The keys that hold jobs.
    pub(crate) fn redeliver_keys(&self) -> Arc<JobKeys> {
        self.0.redeliver_keys()
    }

    pub(crate) fn zone(&self) -> String {
        self.0.zone()
    }

    /// The zone that should lead; empty for none.
    pub(crate) fn preferred_zone(&self) -> String {
        self.0.preferred_zone()
    }

    /// Until when an operator's transfer holds against that preference.
    pub(crate) fn preference_paused_until_ms(&self) -> i64 {
        self.0.raft_preferred_zone_paused_until_ms()
    }

    /// How many nodes should hold each group.
    pub(crate) fn replicas_per_group(&self) -> usize {
        self.0.raft_replicas() as usize
    }

    /// Whether the cluster replicates another server.
    pub(crate) fn has_source(&self) -> bool {
        !self.0.replicaof_state().is_empty()
    }

    pub(crate) fn spread_keys(&self) -> Vec<Bytes> {
        self.0.raft_spread_keys().into_iter().map(Bytes::from).collect()
    }

    pub(crate) fn token_floor(&self) -> u64 {
        self.0.lock_token_floor()
    }

    /// Whether a command may access several slots.
    pub(crate) fn crosses_slots(&self) -> bool {
        self.0.cross_slot()
    }

    pub(crate) fn pipeline_order(&self) -> PipelineOrder {
        if self.0.raft_ordered_pipelines() { PipelineOrder::Total } else { PipelineOrder::PerGroup }
    }
}

/// Whether a shared setting decides what entries do.
pub(crate) fn decides_entries(name: &[u8]) -> bool {
    find(name).is_some_and(|index| rows()[index].decides_results)
}

/// Whether two names are those of one setting.
pub(crate) fn is_same_setting(one: &[u8], other: &[u8]) -> bool {
    find(one).is_some_and(|index| rows()[index].is_named(other))
}
