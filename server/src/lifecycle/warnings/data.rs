//! Settings under which data can be lost, or a cluster stops unnoticed.

use holdfast_config::Config;
use holdfast_config::plan::MACHINES_MIN;
use holdfast_config::settings::EvictionPolicy;

use super::addresses::spans_machines;

pub(super) fn warnings(config: &Config) -> Vec<String> {
    let settings = config.settings();
    let mut risks = vec![
        (
            settings.raft() && settings.appendonly(),
            "'appendonly yes' has no effect on a member of a cluster: its Raft log keeps every write",
        ),
        (
            settings.eviction_policy() != settings.maxmemory_policy()
                && settings.evictable_keys().is_all(),
            "'evictable-keys-policy' evicts nothing until 'evictable-keys' names the cache's keys",
        ),
        (
            !settings.raft() && settings.redeliver_keys().has_named(),
            "'redeliver-keys' has no effect on a single server: it needs 'raft yes', even if with one member",
        ),
    ];
    if spans_machines(settings) {
        let evicts = settings.maxmemory_policy() != EvictionPolicy::NoEviction;
        risks.extend([
            (
                settings.raft_peers().is_empty(),
                "without 'raft-peers' the cluster does not heal by itself: list all nodes there",
            ),
            (
                (1..MACHINES_MIN).contains(&settings.raft_expect()),
                "a cluster of fewer than three nodes stops when one fails: give 'raft-peers' three or five",
            ),
            (
                settings.raft_expect() > MACHINES_MIN && settings.zone().is_empty(),
                "a majority of the voters may end up in one zone: set 'availability-zone'",
            ),
            (
                settings.backup_url().is_empty(),
                "there is no continuous backup, and Raft replicates a mistaken FLUSHALL too: set 'backup-url'",
            ),
            (
                settings.maxmemory() == 0,
                "all members hold the same data, and would run out of memory together: set 'maxmemory'",
            ),
            (
                settings.maxmemory() > 0 && !settings.activedefrag(),
                "fragmentation can take the process far beyond 'maxmemory': set 'activedefrag yes'",
            ),
            (
                evicts && config.get("evictable-keys").unwrap_or_default().is_empty(),
                "'maxmemory-policy' may evict jobs, and locks that are plain keys: name the cache's keys in \
                 'evictable-keys', or '*' for all",
            ),
            (
                settings.admin_port() == 0,
                "there are no health checks and no metrics for alerts: set 'admin-port'",
            ),
        ]);
    }
    risks.into_iter().filter(|(applies, _)| *applies).map(|(_, text)| text.to_owned()).collect()
}
