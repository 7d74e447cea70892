# Alerts for "leasemq standby --http HOST:PORT". Load this file only if you run a standby, and scrape it under a job name
# of its own, such as leasemq-standby.
# To test a change: promtool test rules standby-alerts_test.yml
groups:
  - name: leasemq-standby
    rules:
      # The first part names a standby for a day after its last scrape. The second fires if there is no standby at all.
      - alert: LeasemqStandbyAbsent
        expr: |
          (max by (instance) (last_over_time(leasemq_standby_following[1d])) unless on (instance) leasemq_standby_following)
            or on () absent(leasemq_standby_following)
        for: 2m
        labels: {severity: critical}
        annotations:
          summary: A standby is not running, so its copy grows stale. Its log says why.
          runbook: docs/standby.md#if-the-standby-stops
      - alert: LeasemqStandbyBehind
        expr: max by (instance) (leasemq_standby_lag_seconds) > 30
        for: 2m
        labels: {severity: critical}
        annotations:
          summary: The standby on {{ $labels.instance }} is over 30 seconds behind, or still makes its first copy. Check its log and its link.
          runbook: docs/standby.md#watch-the-lag
      - alert: LeasemqStandbyDamaged
        expr: max by (instance) (leasemq_standby_damaged) == 1
        for: 2m
        labels: {severity: critical}
        annotations:
          summary: The copy on {{ $labels.instance }} is damaged, and the standby cannot repair it. Check its log and its disk.
          runbook: docs/standby.md#if-the-copy-is-damaged
