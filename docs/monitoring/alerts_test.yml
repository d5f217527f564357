# Each alert, made to fire and to be quiet: promtool test rules alerts_test.yml
rule_files: [alerts.yml]
evaluation_interval: 1m
tests:
  - interval: 1m
    input_series:
      - {series: 'up{job="bramble-etcd", instance="pi1"}', values: "1 0x10"}
      - {series: 'up{job="bramble-etcd", instance="pi2"}', values: "1x11"}
      - {series: 'etcd_server_has_leader{job="bramble-etcd", instance="pi1"}', values: "0x11"}
      - {series: 'etcd_server_has_leader{job="bramble-etcd", instance="pi2"}', values: "1x11"}
    alert_rule_test:
      - alertname: BrambleDown
        eval_time: 2m
        exp_alerts: []
      - alertname: BrambleDown
        eval_time: 4m
        exp_alerts:
          - exp_labels: {severity: critical, job: bramble-etcd, instance: pi1}
            exp_annotations:
              summary: "pi1 is unreachable"
              description: "On the board: systemctl status bramble; journalctl -u bramble -n 50"
      - alertname: BrambleNoLeader
        eval_time: 4m
        exp_alerts:
          - exp_labels: {severity: critical, job: bramble-etcd, instance: pi1}
            exp_annotations: {summary: "pi1 has no leader, so writes fail"}
  - interval: 10m
    input_series:
      - {series: 'process_start_time_seconds{job="bramble-etcd", instance="pi1"}', values: "1 2 3 4 5 6 7"}
      - {series: 'process_start_time_seconds{job="bramble-etcd", instance="pi2"}', values: "1 1 1 2 2 2 2"}
    alert_rule_test:
      - alertname: BrambleRestarts
        eval_time: 60m
        exp_alerts:
          - exp_labels: {severity: warning, job: bramble-etcd, instance: pi1}
            exp_annotations:
              summary: "pi1 has started 6 times within an hour"
              description: "journalctl -u bramble names the reason. Also check the power supply."
  - interval: 1m
    input_series:
      - {series: 'etcd_mvcc_db_total_size_in_use_in_bytes{job="bramble-etcd", instance="pi1"}', values: "90x40"}
      - {series: 'etcd_server_quota_backend_bytes{job="bramble-etcd", instance="pi1"}', values: "100x40"}
      - {series: 'etcd_mvcc_db_total_size_in_use_in_bytes{job="bramble-etcd", instance="pi2"}', values: "70x40"}
      - {series: 'etcd_server_quota_backend_bytes{job="bramble-etcd", instance="pi2"}', values: "100x40"}
    alert_rule_test:
      - alertname: BrambleNearQuota
        eval_time: 30m
        exp_alerts:
          - exp_labels: {severity: warning, job: bramble-etcd, instance: pi1}
            exp_annotations:
              summary: "pi1 has 90% of its quota in use"
              description: "At 100 % writes are refused. Delete keys and compact, or raise --quota-backend-bytes."
  - interval: 1m
    input_series:
      - {series: 'etcd_disk_wal_fsync_duration_seconds_bucket{job="bramble-etcd", instance="pi1", le="1.024"}', values: "0x40"}
      - {series: 'etcd_disk_wal_fsync_duration_seconds_bucket{job="bramble-etcd", instance="pi1", le="2.048"}', values: "0+60x40"}
      - {series: 'etcd_disk_wal_fsync_duration_seconds_bucket{job="bramble-etcd", instance="pi1", le="+Inf"}', values: "0+60x40"}
      - {series: 'etcd_disk_wal_fsync_duration_seconds_bucket{job="bramble-etcd", instance="pi2", le="0.008"}', values: "0+60x40"}
      - {series: 'etcd_disk_wal_fsync_duration_seconds_bucket{job="bramble-etcd", instance="pi2", le="+Inf"}', values: "0+60x40"}
      - {series: 'grpc_server_handled_total{job="bramble-etcd", instance="pi1", grpc_code="ResourceExhausted"}', values: "0+60x40"}
      - {series: 'grpc_server_handled_total{job="bramble-etcd", instance="pi2", grpc_code="ResourceExhausted"}', values: "0+1x40"}
    alert_rule_test:
      - alertname: BrambleSlowDisk
        eval_time: 30m
        exp_alerts:
          - exp_labels: {severity: warning, instance: pi1}
            exp_annotations:
              summary: "Syncs of pi1 take 2.038s"
              description: "Kubernetes loses its leases at about ten seconds. A card that becomes slow may be worn: docs/durability.md."
      - alertname: BrambleFailingRequests
        eval_time: 30m
        exp_alerts:
          - exp_labels: {severity: warning, job: bramble-etcd, instance: pi1}
            exp_annotations: {summary: "pi1 refuses writes"}
  - interval: 1h
    input_series:
      - {series: 'etcd_disk_wal_write_bytes_total{job="bramble-etcd", instance="pi1"}', values: "0+250000000x30"}
      - {series: 'etcd_disk_wal_write_bytes_total{job="bramble-etcd", instance="pi2"}', values: "0+25000000x30"}
    alert_rule_test:
      - alertname: BrambleWritesMuch
        eval_time: 25h
        exp_alerts:
          - exp_labels: {severity: info, job: bramble-etcd, instance: pi1}
            exp_annotations:
              summary: "pi1 has written 5.588GiB to its WAL within a day"
              description: "An idle Kubernetes writes about 0.1 GB. bramble registry top shows the most written objects."
  - interval: 1m
    input_series:
      - {series: 'bramble_backup_failing{job="bramble-etcd", instance="pi1"}', values: "1x30"}
      - {series: 'bramble_backup_failing{job="bramble-etcd", instance="pi2"}', values: "1x5 0x25"}
      - {series: 'bramble_backup_age_seconds{job="bramble-etcd", instance="pi1"}', values: "7200+60x30"}
      - {series: 'bramble_backup_age_seconds{job="bramble-etcd", instance="pi2"}', values: "3600+60x30"}
      - {series: 'bramble_backup_interval_seconds{job="bramble-etcd", instance="pi1"}', values: "3600x30"}
      - {series: 'bramble_backup_interval_seconds{job="bramble-etcd", instance="pi2"}', values: "3600x30"}
      - {series: 'bramble_backup_unsaved_seconds{job="bramble-etcd", instance="pi1"}', values: "0+60x30"}
      - {series: 'bramble_backup_unsaved_seconds{job="bramble-etcd", instance="pi2"}', values: "0+60x30"}
      - {series: 'bramble_backup_log_interval_seconds{job="bramble-etcd", instance="pi1"}', values: "10x30"}
    alert_rule_test:
      - alertname: BrambleBackupFailing
        eval_time: 20m
        exp_alerts:
          - exp_labels: {severity: warning, job: bramble-etcd, instance: pi1}
            exp_annotations: {summary: "Scheduled backups of pi1 fail", description: "bramble status names the cause."}
      - alertname: BrambleBackupLogBehind
        eval_time: 20m
        exp_alerts:
          - exp_labels: {severity: warning, job: bramble-etcd, instance: pi1}
            exp_annotations: {summary: "The backup log of pi1 is behind"}
      - alertname: BrambleBackupStale
        eval_time: 20m
        exp_alerts:
          - exp_labels: {severity: critical, job: bramble-etcd, instance: pi1}
            exp_annotations: {summary: "pi1 has had no good backup for 2h 20m 0s"}
  - interval: 1m
    input_series:
      - {series: 'bramble_certificate_expiry_timestamp_seconds{job="bramble-etcd", instance="pi1", file="a.crt"}', values: "2000000x30"}
      - {series: 'bramble_certificate_expiry_timestamp_seconds{job="bramble-etcd", instance="pi1", file="b.crt"}', values: "3000000x30"}
    alert_rule_test:
      - alertname: BrambleCertificateExpiring
        eval_time: 20m
        exp_alerts:
          - exp_labels: {severity: warning, job: bramble-etcd, instance: pi1, file: a.crt}
            exp_annotations: {summary: "a.crt on pi1 expires within 30 days"}
  - interval: 1m
    input_series:
      - {series: 'bramble_rejected_requests_total{job="bramble-etcd", instance="pi1", reason="open_calls"}', values: "0x5 8x30"}
      - {series: 'bramble_rejected_requests_total{job="bramble-etcd", instance="pi1", reason="locks"}', values: "0x36"}
      - {series: 'bramble_evicted_connections_total{job="bramble-etcd", instance="pi1", reason="stalled"}', values: "0x5 1x30"}
      - {series: 'bramble_evicted_connections_total{job="bramble-etcd", instance="pi2", reason="stalled"}', values: "3x36"}
    alert_rule_test:
      - alertname: BrambleRejectsRequests
        eval_time: 10m
        exp_alerts:
          - exp_labels: {severity: warning, job: bramble-etcd, instance: pi1, reason: open_calls}
            exp_annotations:
              summary: 'pi1 rejects requests with "too many requests": open_calls'
              description: "The log names the cause and the remedy."
      - alertname: BrambleRejectsRequests
        eval_time: 30m
        exp_alerts: []
      - alertname: BrambleEvictsConnections
        eval_time: 10m
        exp_alerts:
          - exp_labels: {severity: warning, job: bramble-etcd, instance: pi1, reason: stalled}
            exp_annotations:
              summary: "pi1 closes client connections to free memory: stalled"
              description: "The log names the cause and the remedy."
  - interval: 1m
    input_series:
      - {series: 'bramble_corruptions_total{job="bramble-etcd", instance="pi1"}', values: "2x1500"}
      - {series: 'bramble_corruption_last_found_timestamp_seconds{job="bramble-etcd", instance="pi1"}', values: "60x1500"}
      - {series: 'bramble_corruption_unrepaired{job="bramble-etcd", instance="pi1"}', values: "1x40 0x10"}
      - {series: 'bramble_corruptions_total{job="bramble-etcd", instance="pi2"}', values: "0x1500"}
      - {series: 'bramble_corruption_last_found_timestamp_seconds{job="bramble-etcd", instance="pi2"}', values: "0x1500"}
      - {series: 'bramble_corruption_unrepaired{job="bramble-etcd", instance="pi2"}', values: "0x50"}
    alert_rule_test:
      - alertname: BrambleCorruptionFound
        eval_time: 10m
        exp_alerts:
          - exp_labels: {severity: warning, job: bramble-etcd, instance: pi1}
            exp_annotations:
              summary: "pi1 has found corrupt data, 2 times so far"
              description: "bramble status names the cause and the repair. If it happens again, replace the card."
      - alertname: BrambleCorruptionFound
        eval_time: 1450m
        exp_alerts: []
      - alertname: BrambleCorruptionUnrepaired
        eval_time: 35m
        exp_alerts:
          - exp_labels: {severity: critical, job: bramble-etcd, instance: pi1}
            exp_annotations:
              summary: "pi1 has corrupt data that it cannot repair"
              description: "bramble status names the cause. See docs/recovery.md."
      - alertname: BrambleCorruptionUnrepaired
        eval_time: 45m
        exp_alerts: []
  - interval: 1m
    input_series:
      - {series: 'bramble_wal_sync_pending_seconds{job="bramble-etcd", instance="pi1"}', values: "0 20 80 0"}
      - {series: 'bramble_wal_sync_pending_seconds{job="bramble-etcd", instance="pi2"}', values: "0 2 3 2"}
      - {series: 'etcd_debugging_server_alarms{job="bramble-etcd", instance="pi1", alarm_type="CORRUPT", server_id="a"}', values: "_ 1 1 stale"}
      - {series: 'etcd_debugging_server_alarms{job="bramble-etcd", instance="pi2", alarm_type="CORRUPT", server_id="a"}', values: "_ 1 1 stale"}
      - {series: 'etcd_debugging_server_alarms{job="bramble-etcd", instance="pi1", alarm_type="NOSPACE", server_id="a"}', values: "1x3"}
    alert_rule_test:
      - alertname: BrambleDiskHung
        eval_time: 2m
        exp_alerts:
          - exp_labels: {severity: critical, job: bramble-etcd, instance: pi1}
            exp_annotations:
              summary: "The disk of pi1 has completed no write for 1m 20s"
              description: "Check the power supply and the card (dmesg), and reboot the board."
      - alertname: BrambleDiskHung
        eval_time: 3m
        exp_alerts: []
      - alertname: BrambleCorruptAlarm
        eval_time: 2m
        exp_alerts:
          - exp_labels: {severity: critical, job: bramble-etcd}
            exp_annotations:
              summary: "The CORRUPT alarm is raised in bramble-etcd, so requests fail"
              description: "The members' data differs. Compare them with bramble endpoint hashkv --cluster. See docs/recovery.md."
      - alertname: BrambleCorruptAlarm
        eval_time: 3m
        exp_alerts: []
  - interval: 1m
    input_series:
      - {series: 'bramble_health_findings{job="bramble-etcd", instance="pi1", id="disk-space", severity="critical"}', values: "1x20 stale"}
      - {series: 'bramble_health_findings{job="bramble-etcd", instance="pi1", id="a-future-finding", severity="warning"}', values: "1x20 stale"}
      - {series: 'bramble_health_findings{job="bramble-etcd", instance="pi1", id="backups-off", severity="note"}', values: "1x20 stale"}
      - {series: 'bramble_health_status{job="bramble-etcd", instance="pi1"}', values: "0 2 0 1 0 2 0x20"}
      - {series: 'bramble_health_status{job="bramble-etcd", instance="pi2"}', values: "0 2x20"}
      - {series: 'bramble_failure_tolerance{job="bramble-etcd", instance="pi1"}', values: "1 0x15 1x5"}
      - {series: 'bramble_failure_tolerance{job="bramble-etcd", instance="alone"}', values: "0x22"}
    alert_rule_test:
      - alertname: BrambleFindingCritical
        eval_time: 0m
        exp_alerts: []
      - alertname: BrambleFindingCritical
        eval_time: 20m
        exp_alerts:
          - exp_labels: {severity: critical, job: bramble-etcd, instance: pi1, id: disk-space}
            exp_annotations:
              summary: "pi1 reports disk-space"
              description: "On the board, bramble status names the cause and the remedy. See docs/status.md."
      - alertname: BrambleFindingCritical
        eval_time: 21m
        exp_alerts: []
      - alertname: BrambleFindingWarning
        eval_time: 4m
        exp_alerts: []
      - alertname: BrambleFindingWarning
        eval_time: 20m
        exp_alerts:
          - exp_labels: {severity: warning, job: bramble-etcd, instance: pi1, id: a-future-finding}
            exp_annotations:
              summary: "pi1 reports a-future-finding"
              description: "On the board, bramble status names the cause and the remedy. See docs/status.md."
      - alertname: BrambleFindingWarning
        eval_time: 21m
        exp_alerts: []
      - alertname: BrambleFindingNote
        eval_time: 14m
        exp_alerts: []
      - alertname: BrambleFindingNote
        eval_time: 20m
        exp_alerts:
          - exp_labels: {severity: info, job: bramble-etcd, instance: pi1, id: backups-off}
            exp_annotations:
              summary: "pi1 reports backups-off"
              description: "On the board, bramble status names the cause and the remedy. See docs/status.md."
      - alertname: BrambleFindingNote
        eval_time: 21m
        exp_alerts: []
      - alertname: BrambleHealthFlapping
        eval_time: 5m
        exp_alerts: []
      - alertname: BrambleHealthFlapping
        eval_time: 10m
        exp_alerts:
          - exp_labels: {severity: warning, job: bramble-etcd, instance: pi1}
            exp_annotations:
              summary: "The health of pi1 has changed 6 times within an hour"
              description: "The dashboard's Findings panel shows the cause."
      - alertname: BrambleFailureToleranceLost
        eval_time: 10m
        exp_alerts: []
      - alertname: BrambleFailureToleranceLost
        eval_time: 12m
        exp_alerts:
          - exp_labels: {severity: warning, job: bramble-etcd, instance: pi1}
            exp_annotations:
              summary: "The cluster of pi1 cannot survive another failure"
              description: "bramble status names the members that are down or failing."
      - alertname: BrambleFailureToleranceLost
        eval_time: 18m
        exp_alerts: []
