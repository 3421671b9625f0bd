# Alert rules for Prometheus. Load them with `rule_files` and scrape /metrics of every member under one job for each
# cluster. `ios doctor --endpoints HOST:PORT` judges by the same limits and says the next step; any member's client
# address will do. The test `alerts_and_dashboard_use_metrics_that_exist` checks the names.
groups:
  - name: ios
    rules:
      - alert: IosNoAnswer
        expr: absent(ios_members)
        for: 2m
        labels: { severity: critical }
        annotations:
          summary: No member answers Prometheus.
          command: ios doctor

      - alert: IosNoLeader
        expr: ios_has_leader == 0
        for: 1m
        labels: { severity: critical }
        annotations:
          summary: "{{ $labels.instance }} has known no leader for a minute: it serves no reads and no writes."
          command: ios doctor

      - alert: IosMemberDown
        expr: ios_peers_connected < ios_members - 1
        for: 2m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} is connected to {{ $value }} other members, which are not all."
          command: ios doctor

      - alert: IosNoCommits
        expr: (ios_last_log_index > ios_commit_index or ios_requests_queued > 0) and delta(ios_commit_index[2m]) == 0
        for: 1m
        labels: { severity: critical }
        annotations:
          summary: "Writes wait at {{ $labels.instance }}, and nothing has been committed for two minutes."
          command: ios doctor

      - alert: IosMemberBehind
        expr: max by (job) (ios_commit_index) - on (job) group_right () ios_applied_index > 4096
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} is {{ $value }} log entries behind."
          command: ios doctor

      - alert: IosDiskNearlyFull
        expr: ios_disk_free_bytes / ios_disk_size_bytes < 0.1 and ios_disk_free_bytes < 10 * 1024 * 1024 * 1024
        for: 5m
        labels: { severity: critical }
        annotations:
          summary: "The disk of {{ $labels.instance }} is nearly full. Without space a member takes no writes."
          command: ios doctor

      - alert: IosSlowSyncs
        expr: histogram_quantile(0.99, rate(ios_disk_sync_duration_seconds_bucket[5m])) > 0.025
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: "One of a hundred syncs at {{ $labels.instance }} takes {{ $value | humanizeDuration }} or longer."
          command: ios doctor

      - alert: IosSlowWrites
        expr: histogram_quantile(0.99, sum by (job, le) (rate(ios_request_duration_seconds_bucket{kind="write"}[5m]))) > 1
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "One of a hundred writes to {{ $labels.job }} takes {{ $value | humanizeDuration }} or longer."
          command: ios doctor

      - alert: IosLogIncomplete
        expr: ios_log_incomplete == 1 or ios_log_entries_missing > 0
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: "The disk of {{ $labels.instance }} lost log entries, and they are not repaired yet."
          command: ios doctor

      - alert: IosClockOff
        expr: abs(ios_time_seconds - timestamp(ios_time_seconds)) > 1
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "The clock of {{ $labels.instance }} is off by {{ $value | humanizeDuration }}."
          command: ios doctor

      - alert: IosManyElections
        expr: increase(ios_unplanned_elections_total[10m]) >= 5
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} took part in {{ $value | humanize }} unplanned elections within ten minutes."
          command: ios doctor

      - alert: IosRestarts
        expr: changes(ios_member_starts_total[15m]) > 2
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} starts again and again. Its log says why."
          command: ios doctor

      - alert: IosClientsRefused
        expr: increase(ios_client_connections_refused_total[5m]) > 0
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} refuses clients: there are more connections than it may have."
          command: ios doctor
