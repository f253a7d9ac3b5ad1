# Prometheus' alert rules for the members. Those for backups are in docs/backup-alerts.yaml.
groups:
  - name: varve
    rules:
      # A dead member exports nothing. So these two rules know a cluster by the name of its job, or by its metrics of
      # the last day.
      - alert: VarveMemberIsDown
        expr: up == 0 and on (job) (up{job=~"varve|etcd"} or last_over_time(etcd_server_has_leader[1d]))
        for: 2m
        labels:
          severity: critical
        annotations:
          summary: Member {{ $labels.instance }} does not answer Prometheus.
      - alert: VarveHasNoQuorum
        expr: group by (job) (up{job=~"varve|etcd"} or last_over_time(etcd_server_has_leader[1d])) unless on (job) etcd_server_has_leader == 1
        for: 1m
        labels:
          severity: critical
        annotations:
          summary: No member of {{ $labels.job }} reports a leader. The cluster serves no writes, or Prometheus cannot reach it.
      # Before cluster version 4, a follower is connected to the leader only.
      - alert: VarveLacksAPeer
        expr: varve_active_peers < on (job, instance) (count by (job, instance) (etcd_network_known_peers) - 1) unless on (job, instance) varve_cluster_version{cluster_version=~"[123]"}
        for: 3m
        labels:
          severity: warning
        annotations:
          summary: Member {{ $labels.instance }} is not connected to all other members. See `varvectl top`.
      - alert: VarveLosesPeerMessages
        expr: sum by (job, instance, To) (increase(etcd_network_peer_sent_failures_total[3m])) > 0
        for: 10m
        labels:
          severity: warning
        annotations:
          summary: Member {{ $labels.instance }} keeps losing messages to member {{ $labels.To }}.
      - alert: VarveRequestsFail
        expr: sum by (job, instance) (rate(grpc_server_handled_total{grpc_service=~"etcdserverpb.*", grpc_type="unary", grpc_code=~"Unknown|ResourceExhausted|Internal|Unavailable|DataLoss|DeadlineExceeded"}[3m])) / sum by (job, instance) (rate(grpc_server_handled_total{grpc_service=~"etcdserverpb.*", grpc_type="unary"}[3m])) > 0.05
        for: 5m
        labels:
          severity: critical
        annotations:
          summary: Over 5 % of the requests to member {{ $labels.instance }} fail, and not by a fault of their clients.
      - alert: VarveHasNoLeader
        expr: etcd_server_has_leader == 0
        for: 1m
        labels:
          severity: critical
        annotations:
          summary: Member {{ $labels.instance }} knows no leader.
      - alert: VarveIsIsolated
        expr: varve_raft_isolated == 1
        for: 1m
        labels:
          severity: critical
        annotations:
          summary: Member {{ $labels.instance }} reaches neither a leader nor a quorum.
      - alert: VarveHandsOverOften
        expr: increase(varve_raft_hand_overs_total[1h]) > 3
        labels:
          severity: warning
        annotations:
          summary: Member {{ $labels.instance }} keeps handing over its leadership. Its log names the reason.
      - alert: VarveDiskIsSlow
        expr: histogram_quantile(0.99, rate(etcd_disk_wal_fsync_duration_seconds_bucket[5m])) > 0.5
        for: 10m
        labels:
          severity: warning
        annotations:
          summary: Member {{ $labels.instance }} needs over 500 ms for 1 % of its log writes.
      - alert: VarveDiskIsStuck
        expr: varve_disk_stuck == 1
        for: 1m
        labels:
          severity: critical
        annotations:
          summary: Member {{ $labels.instance }} has writes that its disk does not complete.
      - alert: VarveDiskIsFull
        expr: varve_disk_full == 1
        for: 1m
        labels:
          severity: critical
        annotations:
          summary: Member {{ $labels.instance }} waits for disk space.
      - alert: VarveLacksIoUring
        expr: varve_disk_info{fallback="1"}
        for: 1h
        labels:
          severity: info
        annotations:
          summary: Member {{ $labels.instance }} may not use io_uring.
      - alert: VarveRefusesForMemory
        expr: increase(varve_client_memory_refusals_total[10m]) > 0
        for: 10m
        labels:
          severity: warning
        annotations:
          summary: Member {{ $labels.instance }} refuses requests at the limit of --client-memory-mib.
      - alert: VarveQuotaIsNearlyUsedUp
        expr: varve_quota_counted_bytes / (etcd_server_quota_backend_bytes > 0) > 0.9
        for: 10m
        labels:
          severity: critical
        annotations:
          summary: Member {{ $labels.instance }} has used 90 % of its quota.
      - alert: VarveQuotaRunsOut
        expr: varve_quota_seconds_left < 4 * 3600
        for: 30m
        labels:
          severity: warning
        annotations:
          summary: Member {{ $labels.instance }} will use up its quota within 4 hours.
      - alert: VarveCutsHistoryShort
        expr: increase(varve_early_compactions_total[1h]) > 0 and varve_history_has_retention == 1
        labels:
          severity: warning
        annotations:
          summary: Member {{ $labels.instance }} keeps less history than its retention, to stay within its quota.
      - alert: VarveHasAnAlarm
        expr: varve_alarms > 0
        for: 1m
        labels:
          severity: critical
        annotations:
          summary: Member {{ $labels.instance }} has an active alarm. See `varvectl alarm list`.
      - alert: VarveIsDamaged
        expr: varve_damaged_places > 0
        for: 5m
        labels:
          severity: critical
        annotations:
          summary: Member {{ $labels.instance }} has found damage, and has not begun to heal.
      - alert: VarveHealsSlowly
        expr: varve_healing == 1
        for: 1h
        labels:
          severity: warning
        annotations:
          summary: Member {{ $labels.instance }} has been healing for an hour.
      - alert: VarveKeepsDamagedFiles
        expr: varve_damaged_file_sets > 0
        for: 1d
        labels:
          severity: info
        annotations:
          summary: Member {{ $labels.instance }} keeps damaged files that you can delete.
      - alert: VarveJobIsOverdue
        expr: varve_job_overdue_seconds > 0
        for: 10m
        labels:
          severity: warning
        annotations:
          summary: Member {{ $labels.instance }} has not completed its job {{ $labels.task }} in time.
      - alert: VarveCertificateExpires
        expr: varve_certificate_expiry_timestamp_seconds - time() < 14 * 86400
        labels:
          severity: warning
        annotations:
          summary: Member {{ $labels.instance }} has a {{ $labels.port }} certificate {{ with $labels.of }}{{ . }} {{ end }}that expires within 14 days.
      - alert: VarveVersionsDiffer
        expr: count by (job) (count by (job, server_version) (varve_server_version)) > 1
        for: 1d
        labels:
          severity: info
        annotations:
          summary: The members of {{ $labels.job }} have run different releases for a day.
