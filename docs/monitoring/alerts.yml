# Alert rules for Prometheus, with thresholds that suit SD cards. alerts_test.yml tests each of them.
groups:
  - name: bramble
    rules:
      - alert: BrambleDown
        expr: up{job=~"bramble.*"} == 0
        for: 2m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }} is unreachable"
          description: "On the board: systemctl status bramble; journalctl -u bramble -n 50"
      # One rule per severity, so that the findings of later releases fire too.
      - alert: BrambleFindingCritical
        expr: bramble_health_findings{job=~"bramble.*", severity="critical"} > 0
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }} reports {{ $labels.id }}"
          description: "On the board, bramble status names the cause and the remedy. See docs/status.md."
      - alert: BrambleFindingWarning
        expr: bramble_health_findings{job=~"bramble.*", severity="warning"} > 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} reports {{ $labels.id }}"
          description: "On the board, bramble status names the cause and the remedy. See docs/status.md."
      - alert: BrambleFindingNote
        expr: bramble_health_findings{job=~"bramble.*", severity="note"} > 0
        for: 15m
        labels: {severity: info}
        annotations:
          summary: "{{ $labels.instance }} reports {{ $labels.id }}"
          description: "On the board, bramble status names the cause and the remedy. See docs/status.md."
      # Covers findings that keep returning, each time too briefly for the rules above.
      - alert: BrambleHealthFlapping
        expr: changes(bramble_health_status{job=~"bramble.*"}[1h]) > 5
        labels: {severity: warning}
        annotations:
          summary: "The health of {{ $labels.instance }} has changed {{ $value }} times within an hour"
          description: "The dashboard's Findings panel shows the cause."
      # A cluster of one or two voters never had any tolerance.
      - alert: BrambleFailureToleranceLost
        expr: bramble_failure_tolerance{job=~"bramble.*"} == 0 and max_over_time(bramble_failure_tolerance{job=~"bramble.*"}[1d]) > 0
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "The cluster of {{ $labels.instance }} cannot survive another failure"
          description: "bramble status names the members that are down or failing."
      - alert: BrambleNoLeader
        expr: etcd_server_has_leader{job=~"bramble.*"} == 0
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }} has no leader, so writes fail"
      - alert: BrambleRestarts
        expr: changes(process_start_time_seconds{job=~"bramble.*"}[1h]) > 3
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} has started {{ $value }} times within an hour"
          description: "journalctl -u bramble names the reason. Also check the power supply."
      - alert: BrambleNearQuota
        expr: etcd_mvcc_db_total_size_in_use_in_bytes{job=~"bramble.*"} / etcd_server_quota_backend_bytes > 0.8
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} has {{ $value | humanizePercentage }} of its quota in use"
          description: "At 100 % writes are refused. Delete keys and compact, or raise --quota-backend-bytes."
      - alert: BrambleSlowDisk
        expr: histogram_quantile(0.99, sum by (instance, le) (rate(etcd_disk_wal_fsync_duration_seconds_bucket{job=~"bramble.*"}[10m]))) > 1
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "Syncs of {{ $labels.instance }} take {{ $value | humanizeDuration }}"
          description: "Kubernetes loses its leases at about ten seconds. A card that becomes slow may be worn: docs/durability.md."
      - alert: BrambleDiskHung
        expr: bramble_wal_sync_pending_seconds{job=~"bramble.*"} > 15
        labels: {severity: critical}
        annotations:
          summary: "The disk of {{ $labels.instance }} has completed no write for {{ $value | humanizeDuration }}"
          description: "Check the power supply and the card (dmesg), and reboot the board."
      - alert: BrambleWritesMuch
        expr: increase(etcd_disk_wal_write_bytes_total{job=~"bramble.*"}[1d]) > 5e9
        labels: {severity: info}
        annotations:
          summary: "{{ $labels.instance }} has written {{ $value | humanize1024 }}B to its WAL within a day"
          description: "An idle Kubernetes writes about 0.1 GB. bramble registry top shows the most written objects."
      - alert: BrambleFailingRequests
        expr: sum by (job, instance) (rate(grpc_server_handled_total{job=~"bramble.*", grpc_code=~"ResourceExhausted|Unavailable"}[15m])) > 0.1
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} refuses writes"
      - alert: BrambleRejectsRequests
        expr: increase(bramble_rejected_requests_total{job=~"bramble.*"}[15m]) > 0
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} rejects requests with \"too many requests\": {{ $labels.reason }}"
          description: "The log names the cause and the remedy."
      - alert: BrambleEvictsConnections
        expr: increase(bramble_evicted_connections_total{job=~"bramble.*"}[15m]) > 0
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} closes client connections to free memory: {{ $labels.reason }}"
          description: "The log names the cause and the remedy."
      - alert: BrambleCorruptionFound
        expr: bramble_corruptions_total{job=~"bramble.*"} > 0 and time() - bramble_corruption_last_found_timestamp_seconds < 86400
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} has found corrupt data, {{ $value }} times so far"
          description: "bramble status names the cause and the repair. If it happens again, replace the card."
      - alert: BrambleCorruptionUnrepaired
        expr: bramble_corruption_unrepaired{job=~"bramble.*"} == 1
        for: 30m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }} has corrupt data that it cannot repair"
          description: "bramble status names the cause. See docs/recovery.md."
      - alert: BrambleCorruptAlarm
        expr: max by (job) (etcd_debugging_server_alarms{job=~"bramble.*", alarm_type="CORRUPT"}) == 1
        labels: {severity: critical}
        annotations:
          summary: "The CORRUPT alarm is raised in {{ $labels.job }}, so requests fail"
          description: "The members' data differs. Compare them with bramble endpoint hashkv --cluster. See docs/recovery.md."
      - alert: BrambleBackupFailing
        expr: bramble_backup_failing{job=~"bramble.*"} == 1
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "Scheduled backups of {{ $labels.instance }} fail"
          description: "bramble status names the cause."
      - alert: BrambleBackupStale
        expr: bramble_backup_age_seconds{job=~"bramble.*"} > 2 * bramble_backup_interval_seconds
        for: 15m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }} has had no good backup for {{ $value | humanizeDuration }}"
      - alert: BrambleBackupLogBehind
        expr: bramble_backup_unsaved_seconds{job=~"bramble.*"} > 2 * bramble_backup_log_interval_seconds
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "The backup log of {{ $labels.instance }} is behind"
      - alert: BrambleCertificateExpiring
        expr: bramble_certificate_expiry_timestamp_seconds{job=~"bramble.*"} - time() < 30 * 86400
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.file }} on {{ $labels.instance }} expires within 30 days"
