# Prometheus alert rules for kevy, scraped as job "kevy". If several groups in one namespace have scopes, tell them apart by a
# target label "group". Remove KevyScopeWithoutWriter if an embedded store writes a scope, since it is not scraped.
groups:
  - name: kevy
    rules:
      - alert: KevyDown
        expr: up{job="kevy"} == 0
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "Prometheus cannot scrape {{ $labels.instance }}."
      - alert: KevyNotReady
        expr: kevy_ready == 0
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} is not ready. /readyz says why."
      - alert: KevyShardStalled
        expr: kevy_shard_report_age_seconds > 5
        for: 30s
        labels: {severity: critical}
        annotations:
          summary: "One command or script holds up shard {{ $labels.shard }} of {{ $labels.instance }}."
      - alert: KevyShardSaturated
        expr: rate(kevy_shard_busy_seconds_total[5m]) > 0.9
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "Shard {{ $labels.shard }} of {{ $labels.instance }} works more than 90 % of the time."
      - alert: KevyLogFailing
        expr: kevy_log_write_ok == 0
        for: 30s
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }} cannot write its log, and refuses writes. Check the disk."
      - alert: KevyDiskSlow
        expr: increase(kevy_log_sync_duration_seconds_sum[5m]) / increase(kevy_log_sync_duration_seconds_count[5m]) > 0.5 or increase(kevy_log_sync_delays_total[5m]) > 3
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "The disk of {{ $labels.instance }} syncs slowly, so writes may wait. Check its load and its I/O limits."
      - alert: KevySnapshotFailing
        expr: kevy_snapshot_ok == 0 or kevy_save_ok == 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "The last snapshot of {{ $labels.instance }} failed. Its log has the reason."
      - alert: KevySyncLag
        expr: kevy_shard_sync_lag_seconds > 60
        for: 2m
        labels: {severity: warning}
        annotations:
          summary: "Writes to shard {{ $labels.shard }} of {{ $labels.instance }} are not durable after a minute."
      - alert: KevyMemoryFull
        expr: increase(kevy_errors_total{code="OOM"}[5m]) > 0
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }} refuses writes because of maxmemory."
      - alert: KevyMemoryNearLimit
        expr: (kevy_memory_used_bytes - kevy_memory_not_counted_bytes) / (kevy_memory_max_bytes > 0) > 0.9 unless increase(kevy_evicted_keys_total[1h]) > 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} uses over 90 % of maxmemory, and has evicted nothing for an hour."
      - alert: KevyRejectingClients
        expr: increase(kevy_rejected_connections_total[5m]) > 0
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} refuses connections. Raise maxclients."
      - alert: KevyReplicaLinkDown
        expr: kevy_replication_link_up == 0
        for: 2m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} does not follow its primary."
      - alert: KevyReplicaLag
        expr: kevy_replication_lag_entries > 100000 or kevy_scope_follower_lag_records > 100000
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "Replication at {{ $labels.instance }} is more than 100,000 writes behind."
      - alert: KevyNoPrimary
        expr: sum without (member) (kevy_member_primary) == 0
        for: 30s
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }} knows no primary. Is a majority of the members up?"
      - alert: KevyMemberDown
        expr: kevy_member_up == 0
        for: 2m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} does not hear member {{ $labels.member }}."
      - alert: KevyFrequentElections
        expr: changes(kevy_election_epoch[15m]) > 3
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} has seen more than three failovers in 15 minutes."
      - alert: KevyScopeWithoutWriter
        expr: sum by (job, namespace, group) (kevy_scopes_open) < max by (job, namespace, group) (kevy_scopes)
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "A scope has no writer among the scraped servers. See SCOPE LIST."
      - alert: KevyUnreplicatedKeys
        expr: kevy_scope_unreplicated_keys > 0
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "A resync of {{ $labels.instance }} saved keys in an unreplicated file. Review it."
      - alert: KevyBitRot
        expr: kevy_scrub_damaged_files_total > 0
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "The scrub of {{ $labels.instance }} has found damaged files. Check the disk."
      - alert: KevyHistoryShort
        expr: kevy_history_short == 1
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "The history of {{ $labels.instance }} is shorter than history-seconds, for lack of disk space or by its limit of size or files. kevy status says which."
      - alert: KevyDataSetAside
        expr: kevy_sync_copies_set_aside_total > 0
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "A full sync of {{ $labels.instance }} moved writes that the primary lacks to a kevy.replaced directory. Review it."
