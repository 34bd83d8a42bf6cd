# For `promtool test rules`: a healthy server raises no alert, and one with every fault raises each.
rule_files: [../../docs/deploy/alerts.yml]
tests:
  - interval: 1m
    input_series:
      - {series: 'up{job="kevy",instance="x"}', values: 1x30}
      - {series: 'kevy_ready{job="kevy",instance="x"}', values: 1x30}
      - {series: 'kevy_shard_report_age_seconds{job="kevy",instance="x",shard="0"}', values: 0.1x30}
      - {series: 'kevy_shard_busy_seconds_total{job="kevy",instance="x",shard="0"}', values: 0+30x30}
      - {series: 'kevy_log_write_ok{job="kevy",instance="x"}', values: 1x30}
      - {series: 'kevy_log_sync_duration_seconds_sum{job="kevy",instance="x"}', values: 0+12x30}
      - {series: 'kevy_log_sync_duration_seconds_count{job="kevy",instance="x"}', values: 0+60x30}
      - {series: 'kevy_log_sync_delays_total{job="kevy",instance="x"}', values: 0x20 1x10}
      - {series: 'kevy_snapshot_ok{job="kevy",instance="x"}', values: 1x30}
      - {series: 'kevy_save_ok{job="kevy",instance="x"}', values: 1x30}
      - {series: 'kevy_shard_sync_lag_seconds{job="kevy",instance="x",shard="0"}', values: 1x30}
      - {series: 'kevy_errors_total{job="kevy",instance="x",code="OOM"}', values: 4x30}
      - {series: 'kevy_memory_used_bytes{job="kevy",instance="x"}', values: 100x30}
      - {series: 'kevy_memory_not_counted_bytes{job="kevy",instance="x"}', values: 5x30}
      - {series: 'kevy_memory_max_bytes{job="kevy",instance="x"}', values: 0x30}
      - {series: 'kevy_evicted_keys_total{job="kevy",instance="x"}', values: 0x30}
      - {series: 'kevy_rejected_connections_total{job="kevy",instance="x"}', values: 2x30}
      - {series: 'kevy_replication_link_up{job="kevy",instance="x"}', values: 1x30}
      - {series: 'kevy_replication_lag_entries{job="kevy",instance="x"}', values: 50x30}
      - {series: 'kevy_member_primary{job="kevy",instance="x",member="a"}', values: 1x30}
      - {series: 'kevy_member_up{job="kevy",instance="x",member="a"}', values: 1x30}
      - {series: 'kevy_election_epoch{job="kevy",instance="x"}', values: 1x20 2x10}
      - {series: 'kevy_scopes_open{job="kevy",instance="x"}', values: 1x30}
      - {series: 'kevy_scopes_open{job="kevy",instance="y",pod="y"}', values: 1x30}
      - {series: 'kevy_scopes{job="kevy",instance="x"}', values: 2x30}
      - {series: 'kevy_scope_unreplicated_keys{job="kevy",instance="x"}', values: 0x30}
    promql_expr_test:
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 25m
        exp_samples: []
  - interval: 1m
    input_series:
      - {series: 'up{job="kevy",instance="x"}', values: 0x30}
      - {series: 'kevy_ready{job="kevy",instance="x"}', values: 0x30}
      - {series: 'kevy_shard_report_age_seconds{job="kevy",instance="x",shard="0"}', values: 9x30}
      - {series: 'kevy_shard_busy_seconds_total{job="kevy",instance="x",shard="0"}', values: 0+59x30}
      - {series: 'kevy_log_write_ok{job="kevy",instance="x"}', values: 0x30}
      - {series: 'kevy_snapshot_ok{job="kevy",instance="x"}', values: 1x30}
      - {series: 'kevy_log_sync_duration_seconds_sum{job="kevy",instance="x"}', values: 0+60x30}
      - {series: 'kevy_log_sync_duration_seconds_count{job="kevy",instance="x"}', values: 0+30x30}
      - {series: 'kevy_save_ok{job="kevy",instance="x"}', values: 0x30}
      - {series: 'kevy_shard_sync_lag_seconds{job="kevy",instance="x",shard="0"}', values: 90x30}
      - {series: 'kevy_errors_total{job="kevy",instance="x",code="OOM"}', values: 0+1x30}
      - {series: 'kevy_memory_used_bytes{job="kevy",instance="x"}', values: 100x30}
      - {series: 'kevy_memory_not_counted_bytes{job="kevy",instance="x"}', values: 5x30}
      - {series: 'kevy_memory_max_bytes{job="kevy",instance="x"}', values: 100x30}
      - {series: 'kevy_evicted_keys_total{job="kevy",instance="x"}', values: 0x30}
      - {series: 'kevy_rejected_connections_total{job="kevy",instance="x"}', values: 0+1x30}
      - {series: 'kevy_replication_link_up{job="kevy",instance="x"}', values: 0x30}
      - {series: 'kevy_replication_lag_entries{job="kevy",instance="x"}', values: 200000x30}
      - {series: 'kevy_member_primary{job="kevy",instance="x",member="a"}', values: 0x30}
      - {series: 'kevy_member_up{job="kevy",instance="x",member="a"}', values: 0x30}
      - {series: 'kevy_election_epoch{job="kevy",instance="x"}', values: 0+1x30}
      - {series: 'kevy_scopes_open{job="kevy",instance="x"}', values: 1x30}
      - {series: 'kevy_scopes{job="kevy",instance="x"}', values: 2x30}
      - {series: 'kevy_scope_unreplicated_keys{job="kevy",instance="x"}', values: 3x30}
      - {series: 'kevy_scrub_damaged_files_total{job="kevy",instance="x"}', values: 1x30}
      - {series: 'kevy_history_short{job="kevy",instance="x"}', values: 1x30}
      - {series: 'kevy_sync_copies_set_aside_total{job="kevy",instance="x"}', values: 1x30}
    promql_expr_test:
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 25m
        exp_samples:
          - {labels: '{alertname="KevyDown"}', value: 1}
          - {labels: '{alertname="KevyNotReady"}', value: 1}
          - {labels: '{alertname="KevyShardStalled"}', value: 1}
          - {labels: '{alertname="KevyShardSaturated"}', value: 1}
          - {labels: '{alertname="KevyLogFailing"}', value: 1}
          - {labels: '{alertname="KevyDiskSlow"}', value: 1}
          - {labels: '{alertname="KevySnapshotFailing"}', value: 1}
          - {labels: '{alertname="KevySyncLag"}', value: 1}
          - {labels: '{alertname="KevyMemoryFull"}', value: 1}
          - {labels: '{alertname="KevyMemoryNearLimit"}', value: 1}
          - {labels: '{alertname="KevyRejectingClients"}', value: 1}
          - {labels: '{alertname="KevyReplicaLinkDown"}', value: 1}
          - {labels: '{alertname="KevyReplicaLag"}', value: 1}
          - {labels: '{alertname="KevyNoPrimary"}', value: 1}
          - {labels: '{alertname="KevyMemberDown"}', value: 1}
          - {labels: '{alertname="KevyFrequentElections"}', value: 1}
          - {labels: '{alertname="KevyScopeWithoutWriter"}', value: 1}
          - {labels: '{alertname="KevyUnreplicatedKeys"}', value: 1}
          - {labels: '{alertname="KevyBitRot"}', value: 1}
          - {labels: '{alertname="KevyHistoryShort"}', value: 1}
          - {labels: '{alertname="KevyDataSetAside"}', value: 1}
