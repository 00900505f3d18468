# Alert rules for peerage's metrics. List this file under `rule_files` in Prometheus' configuration.
#
# The limits suit jobs that run at least weekly, and certificates that last longer than a week.
groups:
  - name: peerage
    rules:
      - alert: PeerageNodeUnreachable
        expr: up{job="peerage"} == 0
        for: 5m
        labels: {severity: critical}
        annotations:
          summary: 'Prometheus cannot scrape {{ $labels.instance }}.'
      - alert: PeerageMemberDown
        expr: max by (job) (peerage_members_failed) > 0
        for: 5m
        labels: {severity: critical}
        annotations:
          summary: 'A member is offline and not in maintenance; `peerage node list` shows which.'
      - alert: PeerageNotice
        expr: peerage_notices > 0
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: '{{ $labels.instance }} has the notice {{ $labels.kind }}; `peerage doctor` explains it.'
      - alert: PeerageSettingsConflict
        expr: max by (job) (peerage_settings_conflicts) > 0
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: 'The settings have a conflict; `peerage settings conflicts` lists it.'
      - alert: PeerageCertificateExpiring
        expr: peerage_certificate_expiry_seconds - time() < 2 * 86400
        for: 1h
        labels: {severity: warning}
        annotations:
          summary: 'A certificate of {{ $labels.instance }} expires within two days.'
      - alert: PeerageGuestCrashed
        expr: peerage_guest_crashed == 1
        for: 5m
        labels: {severity: critical}
        annotations:
          summary: '{{ $labels.guest }} has crashed.'
      - alert: PeerageBackupFailing
        expr: peerage_guest_backup_state >= 5
        for: 15m
        labels: {severity: critical}
        annotations:
          summary: 'The backup of {{ $labels.guest }} is overdue, missing or failed; `peerage guest backup status` shows why.'
      - alert: PeerageGuestUnprotected
        expr: peerage_guest_backup_protected == 0
        for: 1d
        labels: {severity: warning}
        annotations:
          summary: '{{ $labels.guest }} has no backup that would outlast the loss of its disks.'
      - alert: PeerageBackupOld
        expr: time() - peerage_guest_backup_time_seconds > 8 * 86400
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: 'The newest good backup of {{ $labels.guest }} is more than eight days old.'
      - alert: PeerageBackupNotSeen
        expr: time() - peerage_guest_backup_seen_time_seconds > 6 * 3600
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: 'No node has seen the backup of {{ $labels.guest }} for six hours; check its storage.'
      - alert: PeerageReplicaLate
        expr: peerage_guest_replica_late == 1
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: 'The replica of {{ $labels.guest }} on {{ $labels.instance }} is late; `peerage guest replicate` shows why.'
