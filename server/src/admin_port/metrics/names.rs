//! Metrics of what INFO shows, under the names that redis_exporter gives them.

use super::family::{Families, Labels, Sample};

/// Fields of INFO that may fall, and their metrics. Some of them count up, but redis_exporter's
/// names for these do not end in `_total`, which OpenMetrics requires of counters.
const GAUGES: &[(&str, &str)] = &[
    ("uptime_in_seconds", "redis_uptime_in_seconds"),
    ("process_id", "redis_process_id"),
    ("io_threads_active", "redis_io_threads_active"),
    ("hz", "redis_hz"),
    ("configured_hz", "redis_configured_hz"),
    ("connected_clients", "redis_connected_clients"),
    ("blocked_clients", "redis_blocked_clients"),
    ("maxclients", "redis_max_clients"),
    ("tracking_clients", "redis_tracking_clients"),
    ("clients_in_timeout_table", "redis_clients_in_timeout_table"),
    ("pubsub_clients", "redis_pubsub_clients"),
    ("watching_clients", "redis_watching_clients"),
    ("total_watched_keys", "redis_total_watched_keys"),
    ("total_blocking_keys", "redis_total_blocking_keys"),
    ("total_blocking_keys_on_nokey", "redis_total_blocking_keys_on_nokey"),
    ("client_recent_max_output_buffer", "redis_client_recent_max_output_buffer_bytes"),
    ("client_recent_max_input_buffer", "redis_client_recent_max_input_buffer_bytes"),
    ("allocator_active", "redis_allocator_active_bytes"),
    ("allocator_allocated", "redis_allocator_allocated_bytes"),
    ("allocator_resident", "redis_allocator_resident_bytes"),
    ("allocator_frag_ratio", "redis_allocator_frag_ratio"),
    ("allocator_frag_bytes", "redis_allocator_frag_bytes"),
    ("allocator_muzzy", "redis_allocator_muzzy_bytes"),
    ("allocator_rss_ratio", "redis_allocator_rss_ratio"),
    ("allocator_rss_bytes", "redis_allocator_rss_bytes"),
    ("used_memory", "redis_memory_used_bytes"),
    ("used_memory_rss", "redis_memory_used_rss_bytes"),
    ("used_memory_peak", "redis_memory_used_peak_bytes"),
    ("used_memory_lua", "redis_memory_used_lua_bytes"),
    ("used_memory_vm_eval", "redis_memory_used_vm_eval_bytes"),
    ("used_memory_scripts_eval", "redis_memory_used_scripts_eval_bytes"),
    ("used_memory_overhead", "redis_memory_used_overhead_bytes"),
    ("used_memory_startup", "redis_memory_used_startup_bytes"),
    ("used_memory_dataset", "redis_memory_used_dataset_bytes"),
    ("number_of_cached_scripts", "redis_number_of_cached_scripts"),
    ("number_of_functions", "redis_number_of_functions"),
    ("number_of_libraries", "redis_number_of_libraries"),
    ("used_memory_vm_functions", "redis_memory_used_vm_functions_bytes"),
    ("used_memory_scripts", "redis_memory_used_scripts_bytes"),
    ("used_memory_functions", "redis_memory_used_functions_bytes"),
    ("used_memory_vm_total", "redis_memory_used_vm_total"),
    ("maxmemory", "redis_memory_max_bytes"),
    ("total_system_memory", "redis_total_system_memory_bytes"),
    ("mem_fragmentation_ratio", "redis_mem_fragmentation_ratio"),
    ("mem_fragmentation_bytes", "redis_mem_fragmentation_bytes"),
    ("mem_clients_slaves", "redis_mem_clients_slaves"),
    ("mem_clients_normal", "redis_mem_clients_normal"),
    ("cluster_connections", "redis_cluster_connections"),
    ("mem_cluster_links", "redis_mem_cluster_links_bytes"),
    ("mem_aof_buffer", "redis_mem_aof_buffer_bytes"),
    ("mem_replication_backlog", "redis_mem_replication_backlog_bytes"),
    ("mem_not_counted_for_evict", "redis_mem_not_counted_for_eviction_bytes"),
    ("mem_total_replication_buffers", "redis_mem_total_replication_buffers_bytes"),
    ("mem_overhead_db_hashtable_rehashing", "redis_mem_overhead_db_hashtable_rehashing_bytes"),
    ("expired_stale_perc", "redis_expired_stale_percentage"),
    ("lazyfree_pending_objects", "redis_lazyfree_pending_objects"),
    ("lazyfreed_objects", "redis_lazyfreed_objects"),
    ("active_defrag_running", "redis_active_defrag_running"),
    ("active_defrag_hits", "redis_defrag_hits"),
    ("active_defrag_misses", "redis_defrag_misses"),
    ("active_defrag_key_hits", "redis_defrag_key_hits"),
    ("active_defrag_key_misses", "redis_defrag_key_misses"),
    ("loading", "redis_loading_dump_file"),
    ("async_loading", "redis_async_loading"),
    ("rdb_changes_since_last_save", "redis_rdb_changes_since_last_save"),
    ("rdb_bgsave_in_progress", "redis_rdb_bgsave_in_progress"),
    ("rdb_last_save_time", "redis_rdb_last_save_timestamp_seconds"),
    ("rdb_last_bgsave_status", "redis_rdb_last_bgsave_status"),
    ("rdb_last_bgsave_time_sec", "redis_rdb_last_bgsave_duration_sec"),
    ("rdb_current_bgsave_time_sec", "redis_rdb_current_bgsave_duration_sec"),
    ("rdb_last_cow_size", "redis_rdb_last_cow_size_bytes"),
    ("rdb_last_load_keys_expired", "redis_rdb_last_load_expired_keys"),
    ("rdb_last_load_keys_loaded", "redis_rdb_last_load_loaded_keys"),
    ("aof_enabled", "redis_aof_enabled"),
    ("aof_rewrite_in_progress", "redis_aof_rewrite_in_progress"),
    ("aof_rewrite_scheduled", "redis_aof_rewrite_scheduled"),
    ("aof_last_rewrite_time_sec", "redis_aof_last_rewrite_duration_sec"),
    ("aof_current_rewrite_time_sec", "redis_aof_current_rewrite_duration_sec"),
    ("aof_last_cow_size", "redis_aof_last_cow_size_bytes"),
    ("aof_current_size", "redis_aof_current_size_bytes"),
    ("aof_base_size", "redis_aof_base_size_bytes"),
    ("aof_pending_rewrite", "redis_aof_pending_rewrite"),
    ("aof_buffer_length", "redis_aof_buffer_length"),
    ("aof_pending_bio_fsync", "redis_aof_pending_bio_fsync"),
    ("aof_delayed_fsync", "redis_aof_delayed_fsync"),
    ("aof_last_bgrewrite_status", "redis_aof_last_bgrewrite_status"),
    ("aof_last_write_status", "redis_aof_last_write_status"),
    ("module_fork_in_progress", "redis_module_fork_in_progress"),
    ("module_fork_last_cow_size", "redis_module_fork_last_cow_size"),
    ("current_eviction_exceeded_time", "redis_current_eviction_exceeded_time_ms"),
    ("pubsub_channels", "redis_pubsub_channels"),
    ("pubsub_patterns", "redis_pubsub_patterns"),
    ("pubsubshard_channels", "redis_pubsubshard_channels"),
    ("latest_fork_usec", "redis_latest_fork_usec"),
    ("tracking_total_keys", "redis_tracking_total_keys"),
    ("tracking_total_items", "redis_tracking_total_items"),
    ("tracking_total_prefixes", "redis_tracking_total_prefixes"),
    ("instantaneous_eventloop_cycles_per_sec", "redis_instantaneous_eventloop_cycles_per_sec"),
    ("instantaneous_eventloop_duration_usec", "redis_instantaneous_eventloop_duration_usec"),
    ("connected_slaves", "redis_connected_slaves"),
    ("repl_backlog_size", "redis_replication_backlog_bytes"),
    ("repl_backlog_active", "redis_repl_backlog_is_active"),
    ("repl_backlog_first_byte_offset", "redis_repl_backlog_first_byte_offset"),
    ("repl_backlog_histlen", "redis_repl_backlog_history_bytes"),
    ("master_repl_offset", "redis_master_repl_offset"),
    ("second_repl_offset", "redis_second_repl_offset"),
    ("slave_expires_tracked_keys", "redis_slave_expires_tracked_keys"),
    ("slave_priority", "redis_slave_priority"),
    ("sync_full", "redis_replica_resyncs_full"),
    ("sync_partial_ok", "redis_replica_partial_resync_accepted"),
    ("sync_partial_err", "redis_replica_partial_resync_denied"),
    ("cluster_enabled", "redis_cluster_enabled"),
    ("unexpected_error_replies", "redis_unexpected_error_replies"),
    ("total_error_replies", "redis_total_error_replies"),
    ("dump_payload_sanitizations", "redis_dump_payload_sanitizations"),
    ("total_reads_processed", "redis_total_reads_processed"),
    ("total_writes_processed", "redis_total_writes_processed"),
    ("io_threaded_reads_processed", "redis_io_threaded_reads_processed"),
    ("io_threaded_writes_processed", "redis_io_threaded_writes_processed"),
    ("tls_server_cert_expires_in_seconds", "redis_tls_server_cert_expires_in_seconds"),
];

/// Fields of INFO that only grow, and their metrics.
const COUNTERS: &[(&str, &str)] = &[
    ("migrate_cached_sockets", "redis_migrate_cached_sockets_total"),
    ("rdb_saves", "redis_rdb_saves_total"),
    ("total_connections_received", "redis_connections_received_total"),
    ("total_commands_processed", "redis_commands_processed_total"),
    ("rejected_connections", "redis_rejected_connections_total"),
    ("total_net_input_bytes", "redis_net_input_bytes_total"),
    ("total_net_output_bytes", "redis_net_output_bytes_total"),
    ("total_net_repl_input_bytes", "redis_net_repl_input_bytes_total"),
    ("total_net_repl_output_bytes", "redis_net_repl_output_bytes_total"),
    ("expired_keys", "redis_expired_keys_total"),
    ("expired_time_cap_reached_count", "redis_expired_time_cap_reached_total"),
    ("expire_cycle_cpu_milliseconds", "redis_expire_cycle_cpu_time_ms_total"),
    ("evicted_keys", "redis_evicted_keys_total"),
    ("evicted_clients", "redis_evicted_clients_total"),
    ("evicted_scripts", "redis_evicted_scripts_total"),
    ("total_eviction_exceeded_time", "redis_eviction_exceeded_time_ms_total"),
    ("keyspace_hits", "redis_keyspace_hits_total"),
    ("keyspace_misses", "redis_keyspace_misses_total"),
    ("eventloop_cycles", "redis_eventloop_cycles_total"),
    ("eventloop_duration_sum", "redis_eventloop_duration_sum_usec_total"),
    ("eventloop_duration_cmd_sum", "redis_eventloop_duration_cmd_sum_usec_total"),
    ("used_cpu_sys", "redis_cpu_sys_seconds_total"),
    ("used_cpu_user", "redis_cpu_user_seconds_total"),
    ("used_cpu_sys_children", "redis_cpu_sys_children_seconds_total"),
    ("used_cpu_user_children", "redis_cpu_user_children_seconds_total"),
    ("used_cpu_sys_main_thread", "redis_cpu_sys_main_thread_seconds_total"),
    ("used_cpu_user_main_thread", "redis_cpu_user_main_thread_seconds_total"),
    (
        "client_query_buffer_limit_disconnections",
        "redis_client_query_buffer_limit_disconnections_total",
    ),
    (
        "client_output_buffer_limit_disconnections",
        "redis_client_output_buffer_limit_disconnections_total",
    ),
    ("reply_buffer_shrinks", "redis_reply_buffer_shrinks_total"),
    ("reply_buffer_expands", "redis_reply_buffer_expands_total"),
    ("acl_access_denied_auth", "redis_acl_access_denied_auth_total"),
    ("acl_access_denied_cmd", "redis_acl_access_denied_cmd_total"),
    ("acl_access_denied_key", "redis_acl_access_denied_key_total"),
    ("acl_access_denied_channel", "redis_acl_access_denied_channel_total"),
];

/// The fields of INFO that describe the server, as labels of `redis_instance_info`.
const INSTANCE: &[&str] = &[
    "role",
    "redis_version",
    "redis_build_id",
    "redis_mode",
    "os",
    "maxmemory_policy",
    "tcp_port",
    "run_id",
    "process_id",
    "master_replid",
];

/// The value of a field of INFO. A status is 1 if it is `ok`.
fn number(text: &str) -> Option<f64> {
    match text {
        "ok" | "yes" | "up" => Some(1.0),
        "err" | "fail" | "no" | "down" => Some(0.0),
        _ => text.parse().ok().filter(|value: &f64| value.is_finite()),
    }
}

/// The value of `name` in `name=value,name=value`.
fn part<'a>(fields: &'a str, name: &str) -> Option<&'a str> {
    fields.split(',').find_map(|field| field.strip_prefix(name)?.strip_prefix('='))
}

/// Adds the metrics of a text of INFO. `now_s` is the present time in Unix seconds.
pub(super) fn collect(info: &str, now_s: u64, out: &mut Families) {
    let fields: Vec<(&str, &str)> = info.lines().filter_map(|line| line.split_once(':')).collect();
    let field = |name: &str| {
        let found = fields.iter().find(|(other, _)| *other == name);
        found.map(|(_, value)| value.trim_end())
    };
    out.gauge("redis_up", "Whether the server answers", 1.0);
    let labels = INSTANCE.iter().map(|name| (*name, field(name).unwrap_or("").to_owned()));
    let instance = vec![(labels.collect(), Sample::Gauge(1.0))];
    out.add_all("redis_instance_info", "The server", instance);
    for (name, metric) in GAUGES {
        if let Some(value) = field(name).and_then(number) {
            out.gauge(metric, "A field of INFO", value);
        }
    }
    for (name, metric) in COUNTERS {
        if let Some(value) = field(name).and_then(number) {
            out.add(metric, "A field of INFO", Sample::Counter(value));
        }
    }
    if let Some(uptime_s) = field("uptime_in_seconds").and_then(number) {
        let started_s = now_s as f64 - uptime_s;
        out.gauge("redis_start_time_seconds", "When the server started, Unix time", started_s);
    }
    if let Some(fork_us) = field("latest_fork_usec").and_then(number) {
        out.gauge("redis_latest_fork_seconds", "A field of INFO", fork_us / 1e6);
    }
    master(&field, out);
    databases(&fields, out);
    commands(&fields, out);
    percentiles(&fields, out);
    let errors = fields.iter().filter_map(|(name, value)| {
        let code = name.strip_prefix("errorstat_")?.to_owned();
        Some((vec![("err", code)], Sample::Counter(number(part(value, "count")?)?)))
    });
    out.add_all("redis_errors_total", "Error replies by code", errors.collect());
}

/// What a follower knows of its leader, and the leader of its followers.
fn master<'a>(field: &impl Fn(&str) -> Option<&'a str>, out: &mut Families) {
    if let (Some(host), Some(port)) = (field("master_host"), field("master_port")) {
        for (name, metric, help) in [
            ("master_link_status", "redis_master_link_up", "Whether the leader is known"),
            (
                "master_last_io_seconds_ago",
                "redis_master_last_io_seconds_ago",
                "Time since the leader was heard of",
            ),
            (
                "master_sync_in_progress",
                "redis_master_sync_in_progress",
                "Whether a snapshot is being received",
            ),
            ("slave_repl_offset", "redis_slave_repl_offset", "The last entry of the log here"),
        ] {
            if let Some(value) = field(name).and_then(number) {
                let labels =
                    vec![("master_host", host.to_owned()), ("master_port", port.to_owned())];
                out.add_all(metric, help, vec![(labels, Sample::Gauge(value))]);
            }
        }
    }
    let (mut offsets, mut lags) = (Vec::new(), Vec::new());
    for place in 0.. {
        let Some(slave) = field(&format!("slave{place}")) else { break };
        let text = |name| part(slave, name).unwrap_or("").to_owned();
        let labels: Labels = vec![
            ("slave_ip", text("ip")),
            ("slave_port", text("port")),
            ("slave_state", text("state")),
        ];
        let value = |name| part(slave, name).and_then(number).map(Sample::Gauge);
        offsets.extend(value("offset").map(|value| (labels.clone(), value)));
        lags.extend(value("lag").map(|value| (labels, value)));
    }
    out.add_all("redis_connected_slave_offset_bytes", "The last entry of a follower", offsets);
    out.add_all("redis_connected_slave_lag_seconds", "Time since a follower answered", lags);
}

fn databases(fields: &[(&str, &str)], out: &mut Families) {
    for (name, metric, help, scale) in [
        ("keys", "redis_db_keys", "Keys of a database", 1.0),
        ("expires", "redis_db_keys_expiring", "Keys with an expiry", 1.0),
        ("avg_ttl", "redis_db_avg_ttl_seconds", "Average time to live", 0.001),
    ] {
        let samples = fields.iter().filter_map(|(db, value)| {
            let is_db = db.strip_prefix("db")?.parse::<u16>().is_ok();
            let value = number(part(value.trim_end(), name)?).filter(|_| is_db)?;
            Some((vec![("db", (*db).to_owned())], Sample::Gauge(value * scale)))
        });
        out.add_all(metric, help, samples.collect());
    }
}

/// Fields of the form `latency_percentiles_usec_get:p50=1.503,p99=3.007`.
fn percentiles(fields: &[(&str, &str)], out: &mut Families) {
    let samples = fields.iter().filter_map(|(name, values)| {
        let command = name.strip_prefix("latency_percentiles_usec_")?;
        Some(values.trim_end().split(',').filter_map(move |value| {
            let (percent, us) = value.strip_prefix('p')?.split_once('=')?;
            let labels = vec![("cmd", command.to_owned()), ("quantile", percent.to_owned())];
            Some((labels, Sample::Gauge(number(us)?)))
        }))
    });
    let help = "Latency in microseconds that `quantile` percent of the calls do not exceed";
    out.add_all("redis_latency_percentiles_usec", help, samples.flatten().collect());
}

fn commands(fields: &[(&str, &str)], out: &mut Families) {
    for (name, metric, help, scale) in [
        ("calls", "redis_commands_total", "Calls of a command", 1.0),
        (
            "usec",
            "redis_commands_duration_seconds_total",
            "Time that a command has run, over all calls",
            1e-6,
        ),
        (
            "rejected_calls",
            "redis_commands_rejected_calls_total",
            "Calls that were refused before the command ran",
            1.0,
        ),
        (
            "failed_calls",
            "redis_commands_failed_calls_total",
            "Calls that ran and ended with an error",
            1.0,
        ),
    ] {
        let samples = fields.iter().filter_map(|(command, value)| {
            let command = command.strip_prefix("cmdstat_")?.to_owned();
            let value = number(part(value.trim_end(), name)?)?;
            Some((vec![("cmd", command)], Sample::Counter(value * scale)))
        });
        out.add_all(metric, help, samples.collect());
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parts_are_found_by_their_whole_name() {
        let fields = "calls=4,usec=5,usec_per_call=1.25,rejected_calls=1";
        assert_eq!(part(fields, "usec"), Some("5"));
        assert_eq!(part(fields, "calls"), Some("4"));
        assert_eq!(part(fields, "rejected_calls"), Some("1"));
        assert_eq!(part(fields, "none"), None);
    }

    #[test]
    fn a_status_is_a_number() {
        assert_eq!(
            [number("ok"), number("err"), number("1.50")],
            [Some(1.0), Some(0.0), Some(1.5)]
        );
        assert_eq!(number("volatile-lru"), None);
    }
}
