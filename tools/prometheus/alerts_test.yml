# Run `promtool test rules alerts_test.yml`. Each node is healthy for 20 minutes, and then has one fault.
rule_files: [alerts.yml]
tests:
  - interval: 1m
    input_series:
      - {series: 'up{job="pinion", instance="down"}', values: 1x20 0x20}
      - {series: 'pinion_ready{instance="not-ready"}', values: 1x20 0x20}
      - {series: 'pinion_core_up{instance="core-stalled"}', values: 1x20 0x20}
      - {series: 'pinion_outage{cause="no_majority", instance="no-majority"}', values: 0x20 1x20}
      - {series: 'pinion_outage{cause="unconfirmed_users", instance="users-unconfirmed"}', values: 0x20 1x20}
      - {series: 'pinion_group_leaderless{instance="group-leaderless"}', values: 0x20 1x20}
      - {series: 'pinion_outage{cause="removed", instance="node-removed"}', values: 0x20 1x20}
      - {series: 'pinion_members_unreachable{instance="member-unreachable"}', values: 0x20 1x20}
      - {series: 'pinion_replicas_missing{instance="replicas-missing"}', values: 0x20 3x20}
      - {series: 'pinion_group_lag_entries{instance="follower-lagging"}', values: 50x20 20000x20}
      - {series: 'pinion_outage{cause="hung_disk", instance="disk-hung"}', values: 0x20 1x20}
      - {series: 'pinion_cores_without_space{instance="disk-full"}', values: 0x20 1x20}
      - {series: 'pinion_disk_free_bytes{instance="disk-filling"}', values: 20x20 10x20}
      - {series: 'pinion_disk_size_bytes{instance="disk-filling"}', values: 100x20 100x20}
      - {series: 'pinion_volume_free_bytes{instance="volume-filling", path="/mnt/b"}', values: 20x20 10x20}
      - {series: 'pinion_volume_size_bytes{instance="volume-filling", path="/mnt/b"}', values: 100x20 100x20}
      - {series: 'pinion_groups_damaged{instance="data-damaged"}', values: 0x20 0x20}
      - {series: 'pinion_groups_halted{instance="data-damaged"}', values: 0x20 0x20}
      - {series: 'pinion_tables_damaged{instance="data-damaged"}', values: 0x20 1x20}
      - {series: 'pinion_writes_held_micros_total{instance="writes-throttled"}', values: 0x20 0+30000000x20}
      - {series: 'pinion_expiry_time_ahead_millis{instance="clock-wrong"}', values: 100x20 0x20}
      - {series: 'pinion_expiry_time_behind_millis{instance="clock-wrong"}', values: 0x20 9000x20}
      - {series: 'pinion_certificate_expiry_timestamp_seconds{instance="certificate-expiring"}', values: 1900800x20 1728000x20}
      - {series: 'pinion_backup_timestamp_seconds{instance="backup-old"}', values: -86400x20 -97200x20}
    promql_expr_test:
      - {expr: ALERTS, eval_time: 20m, exp_samples: []}
      - expr: count by (alertname, instance) (ALERTS{alertstate="firing"})
        eval_time: 40m
        exp_samples:
          - {labels: '{alertname="PinionDown", instance="down"}', value: 1}
          - {labels: '{alertname="PinionNotReady", instance="not-ready"}', value: 1}
          - {labels: '{alertname="PinionCoreStalled", instance="core-stalled"}', value: 1}
          - {labels: '{alertname="PinionNoMajority", instance="no-majority"}', value: 1}
          - {labels: '{alertname="PinionUsersUnconfirmed", instance="users-unconfirmed"}', value: 1}
          - {labels: '{alertname="PinionGroupLeaderless", instance="group-leaderless"}', value: 1}
          - {labels: '{alertname="PinionNodeRemoved", instance="node-removed"}', value: 1}
          - {labels: '{alertname="PinionMemberUnreachable", instance="member-unreachable"}', value: 1}
          - {labels: '{alertname="PinionReplicasMissing", instance="replicas-missing"}', value: 1}
          - {labels: '{alertname="PinionFollowerLagging", instance="follower-lagging"}', value: 1}
          - {labels: '{alertname="PinionDiskHung", instance="disk-hung"}', value: 1}
          - {labels: '{alertname="PinionDiskFull", instance="disk-full"}', value: 1}
          - {labels: '{alertname="PinionDiskFilling", instance="disk-filling"}', value: 1}
          - {labels: '{alertname="PinionDiskFilling", instance="volume-filling"}', value: 1}
          - {labels: '{alertname="PinionDataDamaged", instance="data-damaged"}', value: 1}
          - {labels: '{alertname="PinionWritesThrottled", instance="writes-throttled"}', value: 1}
          - {labels: '{alertname="PinionClockWrong", instance="clock-wrong"}', value: 1}
          - {labels: '{alertname="PinionCertificateExpiring", instance="certificate-expiring"}', value: 1}
          - {labels: '{alertname="PinionBackupOld", instance="backup-old"}', value: 1}
