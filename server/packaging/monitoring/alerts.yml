# Alerts for Prometheus. `critical` means that clients are refused or will be soon, `warning` that
# somebody should look today. docs/operating/recovery.md has the procedures.
groups:
  - name: holdfast
    rules:
      - alert: HoldfastDown
        expr: up{job="holdfast"} == 0 or redis_up{job="holdfast"} == 0
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }} does not answer"
          description: A cluster goes on while a majority of its members answers.

      - alert: HoldfastLoading
        expr: redis_loading_dump_file == 1
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} has been loading its data for 15 minutes"

      - alert: HoldfastMemoryFull
        expr: (redis_memory_used_bytes - redis_mem_not_counted_for_eviction_bytes) / (redis_memory_max_bytes > 0) > 0.9
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} uses {{ $value | humanizePercentage }} of maxmemory"
          description: At maxmemory, keys are evicted as maxmemory-policy and evictable-keys allow. If none can be, commands that need memory are refused.

      - alert: HoldfastConnectionsRefused
        expr: increase(redis_rejected_connections_total[5m]) > 0
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} refuses connections, because maxclients is reached"

      - alert: HoldfastSaveFailed
        expr: redis_rdb_last_bgsave_status == 0 or redis_aof_last_write_status == 0
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }} could not write its data to disk"

      - alert: HoldfastFilesDeleted
        expr: holdfast_files_deleted == 1
        labels: {severity: critical}
        annotations:
          summary: "The files of {{ $labels.instance }} were deleted while it ran"
          description: Its memory may hold the only copy of the data, so do not kill it. See "Deleted files" in docs/operating/recovery.md.

      - alert: HoldfastDiskFull
        expr: holdfast_disk_free_bytes / holdfast_disk_size_bytes < 0.1
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }} has {{ $value | humanizePercentage }} of its disk left"
          description: A member without room for its log stops writing and hands over leadership.

      - alert: HoldfastCertificateExpires
        expr: redis_tls_server_cert_expires_in_seconds < 14 * 86400
        labels: {severity: warning}
        annotations:
          summary: "The certificate of {{ $labels.instance }} expires in {{ $value | humanizeDuration }}"
          description: Replace the files and send SIGHUP. No connection is lost.

      - alert: HoldfastBackupStale
        expr: holdfast_backup_age_seconds > holdfast_backup_lag_target_seconds + 300
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "The backup of {{ $labels.instance }} is {{ $value | humanizeDuration }} old"
          description: A restore would lack the writes since then. The console and the log name the cause.

      - alert: HoldfastBackupFailing
        expr: holdfast_backup_failing == 1
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "The backup of {{ $labels.instance }} has an error"
          description: It may have forked, or its store fails. See backup_error in INFO persistence.

      - alert: HoldfastTaskPanicked
        expr: holdfast_panics_total > 0
        labels: {severity: warning}
        annotations:
          summary: "A task of {{ $labels.instance }} has panicked"
          description: Its work may have stopped. Restart the node, and report the line of its log.

  - name: holdfast-raft
    rules:
      - alert: HoldfastNoLeader
        expr: holdfast_raft_has_leader == 0
        for: 10s
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }} knows of no leader"
          description: Its clients are not served. Bring back a majority of the members.

      - alert: HoldfastClockOffset
        expr: abs(holdfast_raft_clock_offset_seconds) > 1
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "The cluster's clock is {{ $value }} s from the wall clock of {{ $labels.instance }}"
          description: If only this node says so, set its clock. If all do, TIME, EXPIREAT and stream ids are off by as much. The cluster closes a gap of over 5 s within a minute, and a smaller one by 1.8 s per hour.

      - alert: HoldfastGroupDown
        expr: holdfast_raft_group_has_quorum == 0
        for: 10s
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }} sees no majority in group {{ $labels.group }}"
          description: Its keys are not served. RAFT.GROUP LIST names the nodes to bring back.

      - alert: HoldfastMemberLost
        expr: holdfast_raft_peer_last_contact_seconds > 30
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.addr }} has not answered the leader for {{ $value | humanizeDuration }}"

      - alert: HoldfastLinkStuck
        expr: holdfast_raft_stuck_links > 0
        for: 30s
        labels: {severity: critical}
        annotations:
          summary: "Links of {{ $labels.instance }} carry heartbeats, but no entries"
          description: Large packets are probably lost. The log names the links. Compare the MTU of their machines with that of the network.

      - alert: HoldfastAutopilotPaused
        expr: holdfast_autopilot_paused == 1
        for: 2h
        labels: {severity: warning}
        annotations:
          summary: "The autopilot of {{ $labels.instance }} has been paused for two hours"
          description: Lost members are not replaced until RAFT.AUTOPILOT RESUME.

      - alert: HoldfastLeaderChanges
        expr: increase(holdfast_raft_leader_changes_seen_total[15m]) > 3
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} has seen {{ $value | humanize }} changes of leader in 15 minutes"
          description: Look at the latency of disk and network, and at raft-election-timeout.

      - alert: HoldfastProposalsFail
        expr: rate(holdfast_raft_proposals_failed_total[5m]) > 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "Writes fail on {{ $labels.instance }}"

      - alert: HoldfastSlowSync
        expr: >-
          histogram_quantile(0.99, sum by (instance, le)
          (rate(holdfast_raft_wal_fsync_duration_seconds_bucket[5m]))) > 0.1
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "One sync of the log in a hundred takes {{ $value | humanizeDuration }} on {{ $labels.instance }}"
          description: Every write waits for a sync on a majority of the members.

      - alert: HoldfastMemberHeld
        expr: holdfast_raft_is_held == 1
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }} applies no entries, because one of them crashes it"
          description: See "An entry that crashes every node" in docs/operating/recovery.md.

      - alert: HoldfastMemberDiffered
        expr: increase(holdfast_raft_differences_total[1h]) > 0
        labels: {severity: warning}
        annotations:
          summary: "The data of {{ $labels.instance }} has differed from the leader's"
          description: See "A member that differs" in docs/operating/recovery.md.

      - alert: HoldfastSettingsDiffer
        expr: holdfast_raft_differing_settings > 0
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "The settings of the members differ, as {{ $labels.instance }} sees them"
          description: The console and the log name the values, and how to settle them.

  - name: holdfast-locks
    rules:
      - alert: HoldfastLocksExpire
        expr: increase(holdfast_locks_expired_under_client_total[5m]) > 0
        labels: {severity: warning}
        annotations:
          summary: "{{ $value | humanize }} locks on {{ $labels.instance }} expired in 5 minutes"
          description: >-
            Their holders came too late to renew or release them, and so have worked without the lock. They need
            a longer lease, or must renew it in time.

      - alert: HoldfastLockQuarantine
        expr: holdfast_lock_quarantine_left_seconds > 0
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} refuses locks for another {{ $value | humanizeDuration }}"
          description: It may have forgotten locks in a crash. A synced journal or a cluster avoids this.
