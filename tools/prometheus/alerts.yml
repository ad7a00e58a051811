# Alert rules for Prometheus. docs/operating/monitoring.md has the remedy for each.
groups:
  - name: pinion
    rules:
      - alert: PinionDown
        expr: up{job="pinion"} == 0
        for: 1m
        labels: {severity: critical}
        annotations: {summary: "The node does not answer scrapes"}
      - alert: PinionNotReady
        expr: pinion_ready == 0
        for: 5m
        labels: {severity: warning}
        annotations: {summary: "/readyz fails"}
      - alert: PinionCoreStalled
        expr: count without (core) (pinion_core_up == 0)
        for: 1m
        labels: {severity: critical}
        annotations: {summary: "A core does not respond"}
      - alert: PinionNoMajority
        expr: pinion_outage{cause="no_majority"} > 0
        for: 1m
        labels: {severity: critical}
        annotations: {summary: "The node reaches no majority"}
      - alert: PinionUsersUnconfirmed
        expr: pinion_outage{cause="unconfirmed_users"} > 0
        for: 1m
        labels: {severity: critical}
        annotations: {summary: "The node cannot confirm that its users are current"}
      - alert: PinionGroupLeaderless
        expr: count without (group) (pinion_group_leaderless > 0)
        for: 1m
        labels: {severity: critical}
        annotations: {summary: "A group has no leader"}
      - alert: PinionNodeRemoved
        expr: pinion_outage{cause="removed"} > 0
        for: 10m
        labels: {severity: warning}
        annotations: {summary: "A removed node still runs"}
      - alert: PinionMemberUnreachable
        expr: pinion_members_unreachable > 0
        for: 2m
        labels: {severity: warning}
        annotations: {summary: "The node cannot reach a member"}
      - alert: PinionReplicasMissing
        expr: pinion_replicas_missing > 0
        for: 15m
        labels: {severity: warning}
        annotations: {summary: "Ranges have too few reachable replicas"}
      - alert: PinionFollowerLagging
        expr: count without (group) (pinion_group_lag_entries > 10000)
        for: 10m
        labels: {severity: warning}
        annotations: {summary: "A follower lacks over 10,000 entries"}
      - alert: PinionDiskHung
        expr: pinion_outage{cause="hung_disk"} > 0
        for: 1m
        labels: {severity: critical}
        annotations: {summary: "The disk does not complete an operation"}
      - alert: PinionDiskFull
        expr: count without (core) (max_over_time(pinion_cores_without_space[2m]) > 0)
        labels: {severity: critical}
        annotations: {summary: "The disk is full"}
      - alert: PinionDiskFilling
        expr: pinion_disk_free_bytes / pinion_disk_size_bytes < 0.15 or pinion_volume_free_bytes / pinion_volume_size_bytes < 0.15
        for: 5m
        labels: {severity: warning}
        annotations: {summary: "Less than 15 % of the disk is free"}
      - alert: PinionDataDamaged
        expr: count without (core) (pinion_groups_damaged + pinion_groups_halted + pinion_tables_damaged > 0)
        for: 5m
        labels: {severity: critical}
        annotations: {summary: "Data is damaged, or a group has halted"}
      - alert: PinionWritesThrottled
        expr: count without (core) (rate(pinion_writes_held_micros_total[5m]) > 100000)
        for: 10m
        labels: {severity: warning}
        annotations: {summary: "Writes wait for flushes or compactions"}
      - alert: PinionClockWrong
        expr: count without (core) (pinion_expiry_time_ahead_millis + pinion_expiry_time_behind_millis > 5000)
        for: 2m
        labels: {severity: warning}
        annotations: {summary: "Expiry time is over 5 seconds from the wall clock"}
      - alert: PinionCertificateExpiring
        expr: pinion_certificate_expiry_timestamp_seconds - time() < 21 * 86400
        labels: {severity: warning}
        annotations: {summary: "A certificate expires within 21 days"}
      - alert: PinionBackupOld
        expr: time() - pinion_backup_timestamp_seconds > 26 * 3600
        labels: {severity: warning}
        annotations: {summary: "The newest restore point is over 26 hours old"}
