//! Keeps the engine's copies of configured limits up to date.

use std::sync::Arc;

use holdfast_cluster::take_own_limits;
use holdfast_config::settings::Settings;
use holdfast_engine::access;
use holdfast_engine::limits::Limits;
use holdfast_raft::log::fit_cache_to;

use crate::node::Node;
use crate::route::live::Live;

/// Directives whose values the engine keeps a copy of.
const ENGINE_LIMITS: &[&str] = &[
    "proto-max-bulk-len",
    "hash-max-listpack-entries",
    "hash-max-listpack-value",
    "list-max-listpack-size",
    "set-max-intset-entries",
    "set-max-listpack-entries",
    "set-max-listpack-value",
    "zset-max-listpack-entries",
    "zset-max-listpack-value",
    "stream-node-max-bytes",
    "stream-node-max-entries",
    "hll-sparse-max-bytes",
    "lua-memory-limit",
    "maxmemory-policy",
    "evictable-keys-policy",
    "lfu-log-factor",
    "lfu-decay-time",
    "compat-version",
];

/// Gives the engine its limits, now and after every CONFIG SET, and also keeps the recorded
/// keyspace events and the password of `default` up to date.
pub(crate) fn keep(node: &Arc<Node>) {
    let weak = Arc::downgrade(node);
    node.config.on_change(&["notify-keyspace-events"], move |_| {
        if let Some(node) = weak.upgrade() {
            node.refresh_events();
        }
        Ok(())
    });
    let weak = Arc::downgrade(node);
    node.config.on_change(&["requirepass"], move |settings| {
        if let Some(node) = weak.upgrade() {
            node.acl.set_default_password(&settings.requirepass());
        }
        Ok(())
    });
    if !node.mode().is_single() {
        // A founder proposes its values later; see `member::forming::enter`.
        node.config.use_defaults(|row| row.is_reset_on_members);
    }
    fit_cache_to(node.settings.maxmemory());
    node.config.on_change(&["maxmemory"], |settings| {
        fit_cache_to(settings.maxmemory());
        Ok(())
    });
    hand_over(node, &node.settings);
    let weak = Arc::downgrade(node);
    node.config.on_change(ENGINE_LIMITS, move |settings| {
        let Some(node) = weak.upgrade() else { return Ok(()) };
        // A member must not fail to apply a setting of the log, and its journal records nothing.
        let is_member = node.mode().is_member();
        if is_member || !node.persist.journal.is_on() {
            hand_over(&node, settings);
            return Ok(());
        }
        // Journal the change at the cut between two commands, so that a replay changes the limits
        // there.
        let changed = node.replica.engine.keyspace().at_rest(&Live::new(&node), || {
            hand_over(&node, settings);
            node.persist.record_limits(&node.replica.engine);
        });
        changed.map_err(|error| error.text().to_owned())
    });
}

/// Gives the engine its limits as configured.
pub(crate) fn hand_over(node: &Node, settings: &Settings) {
    let limits = node.replica.engine.keyspace().limits();
    let clamp = |n: usize| i64::try_from(n).unwrap_or(i64::MAX);
    let use_recorded = match settings.eviction_policy() {
        policy if policy.is_lfu() => access::FREQUENCY,
        policy if policy.is_lrm() => access::LAST_CHANGE,
        _ => access::LAST_USE,
    };
    // In a cluster these two are the same on all members, whatever a replayed journal has set.
    let in_cluster = !node.mode().is_single();
    let string_len_max = match in_cluster {
        true => Limits::default().proto_max_bulk_len(),
        false => clamp(settings.proto_max_bulk_len()),
    };
    for (name, value) in [
        ("proto-max-bulk-len", string_len_max),
        ("lua-counts-allocations", in_cluster.into()),
        ("hash-max-listpack-entries", clamp(settings.hash_max_listpack_entries())),
        ("hash-max-listpack-value", clamp(settings.hash_max_listpack_value())),
        ("list-max-listpack-size", i64::from(settings.list_max_listpack_size())),
        ("set-max-intset-entries", clamp(settings.set_max_intset_entries())),
        ("set-max-listpack-entries", clamp(settings.set_max_listpack_entries())),
        ("set-max-listpack-value", clamp(settings.set_max_listpack_value())),
        ("zset-max-listpack-entries", clamp(settings.zset_max_listpack_entries())),
        ("zset-max-listpack-value", clamp(settings.zset_max_listpack_value())),
        ("stream-node-max-bytes", clamp(settings.stream_node_max_bytes())),
        ("stream-node-max-entries", clamp(settings.stream_node_max_entries())),
        ("hll-sparse-max-bytes", clamp(settings.hll_sparse_max_bytes())),
        ("lua-memory-limit", clamp(settings.lua_memory_limit())),
        ("use-recorded", use_recorded),
        ("compat-version", i64::from(settings.compat_version())),
        ("lfu-log-factor", i64::from(settings.lfu_log_factor())),
        ("lfu-decay-time", i64::from(settings.lfu_decay_time_min())),
    ] {
        let known = limits.set(name, value);
        debug_assert!(known, "the engine has no limit {name}");
    }
    if let Some(cluster) = node.groups.get() {
        cluster
            .groups
            .replicas()
            .iter()
            .filter(|raft| !raft.is_home())
            .for_each(|raft| take_own_limits(cluster.home(), raft));
    }
}
