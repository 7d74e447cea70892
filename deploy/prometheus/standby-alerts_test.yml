# Unit tests for standby-alerts.yml: promtool test rules standby-alerts_test.yml
rule_files: [standby-alerts.yml]
evaluation_interval: 1m

tests:
  - name: one standby has stopped
    interval: 1m
    input_series:
      - {series: 'leasemq_standby_following{instance="stopped"}', values: 1 1 stale}
      - {series: 'leasemq_standby_following{instance="ok"}', values: 1x10}
    alert_rule_test:
      - {alertname: LeasemqStandbyAbsent, eval_time: 3m, exp_alerts: []}
      - alertname: LeasemqStandbyAbsent
        eval_time: 5m
        exp_alerts:
          - exp_labels: {severity: critical, instance: stopped}
            exp_annotations: &absent
              summary: A standby is not running, so its copy grows stale. Its log says why.
              runbook: docs/standby.md#if-the-standby-stops

  - name: no standby has ever run
    interval: 1m
    input_series: []
    alert_rule_test:
      - alertname: LeasemqStandbyAbsent
        eval_time: 5m
        exp_alerts: [{exp_labels: {severity: critical}, exp_annotations: *absent}]

  - name: a link is cut, and another one recovers
    interval: 1m
    input_series:
      - {series: 'leasemq_standby_lag_seconds{instance="cut"}', values: 0+60x10}
      - {series: 'leasemq_standby_lag_seconds{instance="recovered"}', values: 0 60 0.4x8}
    alert_rule_test:
      - alertname: LeasemqStandbyBehind
        eval_time: 4m
        exp_alerts:
          - exp_labels: {severity: critical, instance: cut}
            exp_annotations:
              summary: The standby on cut is over 30 seconds behind, or still makes its first copy. Check its log and its link.
              runbook: docs/standby.md#watch-the-lag

  - name: one copy stays damaged, and another one is repaired
    interval: 1m
    input_series:
      - {series: 'leasemq_standby_damaged{instance="damaged"}', values: 0 1x9}
      - {series: 'leasemq_standby_damaged{instance="repaired"}', values: 0 1 0x8}
    alert_rule_test:
      - alertname: LeasemqStandbyDamaged
        eval_time: 4m
        exp_alerts:
          - exp_labels: {severity: critical, instance: damaged}
            exp_annotations:
              summary: The copy on damaged is damaged, and the standby cannot repair it. Check its log and its disk.
              runbook: docs/standby.md#if-the-copy-is-damaged
