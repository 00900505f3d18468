# Tests alerts.yml: promtool test rules deploy/alerts.test.yml
rule_files: [alerts.yml]
evaluation_interval: 5m
tests:
  - name: each problem of a node raises its alert
    interval: 5m
    input_series:
      - {series: 'up{job="peerage", instance="a"}', values: 1x24}
      - {series: 'up{job="peerage", instance="b"}', values: 0x24}
      - {series: 'peerage_members_failed{job="peerage", instance="a"}', values: 1x24}
      - {series: 'peerage_settings_conflicts{job="peerage", instance="a"}', values: 2x24}
      - {series: 'peerage_notices{instance="a", kind="disk"}', values: 1x24}
      - {series: 'peerage_notices{instance="a", kind="clock"}', values: 0x24}
      - {series: 'peerage_certificate_expiry_seconds{name="short"}', values: 86400x24}
      - {series: 'peerage_certificate_expiry_seconds{name="long"}', values: 864000x24}
    promql_expr_test:
      - expr: count by (alertname, instance, kind, name) (ALERTS{alertstate="firing"})
        eval_time: 2h
        exp_samples:
          - {labels: '{alertname="PeerageNodeUnreachable", instance="b"}', value: 1}
          - {labels: '{alertname="PeerageMemberDown"}', value: 1}
          - {labels: '{alertname="PeerageSettingsConflict"}', value: 1}
          - {labels: '{alertname="PeerageNotice", instance="a", kind="disk"}', value: 1}
          - {labels: '{alertname="PeerageCertificateExpiring", name="short"}', value: 1}

  - name: only the guest with problems raises alerts, each after its delay
    interval: 5m
    input_series:
      - {series: 'peerage_guest_crashed{guest="web"}', values: 0x2400}
      - {series: 'peerage_guest_backup_state{guest="web"}', values: 0x2400}
      - {series: 'peerage_guest_backup_protected{guest="web"}', values: 1x2400}
      - {series: 'peerage_guest_backup_time_seconds{guest="web"}', values: 0+300x2400}
      - {series: 'peerage_guest_backup_seen_time_seconds{guest="web"}', values: 0+300x2400}
      - {series: 'peerage_guest_crashed{guest="db"}', values: 1x2400}
      - {series: 'peerage_guest_backup_state{guest="db"}', values: 4x12 6x2388}
      - {series: 'peerage_guest_backup_protected{guest="db"}', values: 0x2400}
      - {series: 'peerage_guest_backup_time_seconds{guest="db"}', values: 0x2400}
      - {series: 'peerage_guest_backup_seen_time_seconds{guest="db"}', values: 0x2400}
    promql_expr_test:
      - expr: count by (alertname, guest) (ALERTS{alertstate="firing"})
        eval_time: 1h
        exp_samples:
          - {labels: '{alertname="PeerageGuestCrashed", guest="db"}', value: 1}
      - expr: count by (alertname, guest) (ALERTS{alertstate="firing"})
        eval_time: 8d1h
        exp_samples:
          - {labels: '{alertname="PeerageGuestCrashed", guest="db"}', value: 1}
          - {labels: '{alertname="PeerageBackupFailing", guest="db"}', value: 1}
          - {labels: '{alertname="PeerageGuestUnprotected", guest="db"}', value: 1}
          - {labels: '{alertname="PeerageBackupOld", guest="db"}', value: 1}
          - {labels: '{alertname="PeerageBackupNotSeen", guest="db"}', value: 1}
    alert_rule_test:
      - alertname: PeerageGuestCrashed
        eval_time: 1h
        exp_alerts:
          - exp_labels: {guest: db, severity: critical}
            exp_annotations: {summary: db has crashed.}

  - name: only a replica that stays late raises its alert
    interval: 5m
    input_series:
      - {series: 'peerage_guest_replica_late{instance="b", guest="web"}', values: 0 0 1 0}
      - {series: 'peerage_guest_replica_late{instance="b", guest="db"}', values: 0 1 1 1}
    alert_rule_test:
      - alertname: PeerageReplicaLate
        eval_time: 10m
        exp_alerts:
          - exp_labels: {instance: b, guest: db, severity: warning}
            exp_annotations: {summary: 'The replica of db on b is late; `peerage guest replicate` shows why.'}
