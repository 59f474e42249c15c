# `promtool test rules alerts.test.yml` runs these.
rule_files: [alerts.yml]
evaluation_interval: 10s
tests:
  - interval: 10s
    input_series:
      - series: holdfast_raft_has_leader{instance="a"}
        values: 1x3 0x6
      - series: holdfast_raft_has_leader{instance="b"}
        values: 1x9
    alert_rule_test:
      - eval_time: 30s
        alertname: HoldfastNoLeader
        exp_alerts: []
      - eval_time: 60s
        alertname: HoldfastNoLeader
        exp_alerts:
          - exp_labels: {severity: critical, instance: a}
            exp_annotations:
              summary: a knows of no leader
              description: Its clients are not served. Bring back a majority of the members.
  - interval: 10s
    input_series:
      - series: holdfast_files_deleted{instance="a"}
        values: 0 1
      - series: holdfast_files_deleted{instance="b"}
        values: 0 0
    alert_rule_test:
      - eval_time: 10s
        alertname: HoldfastFilesDeleted
        exp_alerts:
          - exp_labels: {severity: critical, instance: a}
            exp_annotations:
              summary: The files of a were deleted while it ran
              description: Its memory may hold the only copy of the data, so do not kill it. See "Deleted files" in docs/operating/recovery.md.
  # A link of a stays stuck, and one of b works again.
  - interval: 10s
    input_series:
      - series: holdfast_raft_stuck_links{instance="a"}
        values: 0 2x6
      - series: holdfast_raft_stuck_links{instance="b"}
        values: 0 1 0x5
    alert_rule_test:
      - eval_time: 60s
        alertname: HoldfastLinkStuck
        exp_alerts:
          - exp_labels: {severity: critical, instance: a}
            exp_annotations:
              summary: Links of a carry heartbeats, but no entries
              description: Large packets are probably lost. The log names the links. Compare the MTU of their machines with that of the network.
  # Without maxmemory there is no limit that memory could reach.
  - interval: 1m
    input_series:
      - series: redis_memory_used_bytes{instance="a"}
        values: 125x10
      - series: redis_mem_not_counted_for_eviction_bytes{instance="a"}
        values: 30x10
      - series: redis_memory_max_bytes{instance="a"}
        values: 100x10
      - series: redis_memory_used_bytes{instance="b"}
        values: 125x10
      - series: redis_mem_not_counted_for_eviction_bytes{instance="b"}
        values: 30x10
      - series: redis_memory_max_bytes{instance="b"}
        values: 0x10
    alert_rule_test:
      - eval_time: 10m
        alertname: HoldfastMemoryFull
        exp_alerts:
          - exp_labels: {severity: warning, instance: a}
            exp_annotations:
              summary: a uses 95% of maxmemory
              description: At maxmemory, keys are evicted as maxmemory-policy and evictable-keys allow. If none can be, commands that need memory are refused.
  - interval: 1m
    input_series:
      - series: holdfast_raft_clock_offset_seconds{instance="a"}
        values: -39x3
      - series: holdfast_raft_clock_offset_seconds{instance="b"}
        values: 0.2x3
    alert_rule_test:
      - eval_time: 3m
        alertname: HoldfastClockOffset
        exp_alerts:
          - exp_labels: {severity: warning, instance: a}
            exp_annotations:
              summary: The cluster's clock is 39 s from the wall clock of a
              description: If only this node says so, set its clock. If all do, TIME, EXPIREAT and stream ids are off by as much. The cluster closes a gap of over 5 s within a minute, and a smaller one by 1.8 s per hour.
  # The backup of a has forked, and that of b fails for a moment.
  - interval: 1m
    input_series:
      - series: holdfast_backup_failing{instance="a"}
        values: 1x8
      - series: holdfast_backup_failing{instance="b"}
        values: 0x6 1 1
    alert_rule_test:
      - eval_time: 8m
        alertname: HoldfastBackupFailing
        exp_alerts:
          - exp_labels: {severity: warning, instance: a}
            exp_annotations:
              summary: The backup of a has an error
              description: It may have forked, or its store fails. See backup_error in INFO persistence.
  # The store of a is down, b has a long backup-lag, and c catches up after a short outage.
  - interval: 1m
    input_series:
      - series: holdfast_backup_age_seconds{instance="a"}
        values: 0+60x12
      - series: holdfast_backup_lag_target_seconds{instance="a"}
        values: 5x12
      - series: holdfast_backup_age_seconds{instance="b"}
        values: 0+60x12
      - series: holdfast_backup_lag_target_seconds{instance="b"}
        values: 3600x12
      - series: holdfast_backup_age_seconds{instance="c"}
        values: 0+60x8 3x3
      - series: holdfast_backup_lag_target_seconds{instance="c"}
        values: 5x12
    alert_rule_test:
      - eval_time: 8m
        alertname: HoldfastBackupStale
        exp_alerts: []
      - eval_time: 12m
        alertname: HoldfastBackupStale
        exp_alerts:
          - exp_labels: {severity: warning, instance: a}
            exp_annotations:
              summary: The backup of a is 12m 0s old
              description: A restore would lack the writes since then. The console and the log name the cause.
  - interval: 1m
    input_series:
      - series: holdfast_autopilot_paused{instance="a"}
        values: 1x125
      - series: holdfast_autopilot_paused{instance="b"}
        values: 0x60 1x64
    alert_rule_test:
      - eval_time: 125m
        alertname: HoldfastAutopilotPaused
        exp_alerts:
          - exp_labels: {severity: warning, instance: a}
            exp_annotations:
              summary: The autopilot of a has been paused for two hours
              description: Lost members are not replaced until RAFT.AUTOPILOT RESUME.
  - interval: 1m
    input_series:
      - series: holdfast_raft_differing_settings{instance="a"}
        values: 1x12
      - series: holdfast_raft_differing_settings{instance="b"}
        values: 0x8 1x3
    alert_rule_test:
      - eval_time: 12m
        alertname: HoldfastSettingsDiffer
        exp_alerts:
          - exp_labels: {severity: warning, instance: a}
            exp_annotations:
              summary: The settings of the members differ, as a sees them
              description: The console and the log name the values, and how to settle them.
