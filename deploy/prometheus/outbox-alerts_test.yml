# Unit tests for outbox-alerts.yml: promtool test rules outbox-alerts_test.yml
rule_files: [outbox-alerts.yml]
evaluation_interval: 1m

tests:
  - name: one database has lost its relays
    interval: 1m
    input_series:
      - {series: 'leasemq_outbox_relay_active{job="bad",instance="a"}', values: 1 1 stale}
      - {series: 'leasemq_outbox_relay_active{job="ok",instance="a"}', values: 1 1 stale}
      - {series: 'leasemq_outbox_relay_active{job="ok",instance="b"}', values: 0 0 0 1x10}
    alert_rule_test:
      - {alertname: LeasemqOutboxRelayAbsent, eval_time: 3m, exp_alerts: []}
      - alertname: LeasemqOutboxRelayAbsent
        eval_time: 5m
        exp_alerts:
          - exp_labels: {severity: critical, job: bad}
            exp_annotations: &absent
              summary: No relay can do its work, so the rows of the outbox wait. If a relay is running, its log says why.
              runbook: docs/outbox.md#run-the-relay

  - name: no relay has ever run
    interval: 1m
    input_series: []
    alert_rule_test:
      - alertname: LeasemqOutboxRelayAbsent
        eval_time: 5m
        exp_alerts: [{exp_labels: {severity: critical}, exp_annotations: *absent}]

  - name: rows wait or are invalid
    interval: 1m
    input_series:
      - {series: 'leasemq_outbox_oldest_row_seconds{job="shop",instance="a",topic="bad"}', values: 0+60x10}
      - {series: 'leasemq_outbox_oldest_row_seconds{job="shop",instance="b",topic="bad"}', values: 0+60x10}
      - {series: 'leasemq_outbox_oldest_row_seconds{job="shop",instance="a",topic="ok"}', values: 59x10}
      - {series: 'leasemq_outbox_rows_invalid{job="shop",instance="a"}', values: 0 1x10}
      - {series: 'leasemq_outbox_rows_invalid{job="ok",instance="a"}', values: 0x10}
    alert_rule_test:
      - alertname: LeasemqOutboxBehind
        eval_time: 5m
        exp_alerts:
          - exp_labels: {severity: warning, job: shop, topic: bad}
            exp_annotations:
              summary: A row for the topic bad has waited for over a minute. The relay's log says why.
              runbook: docs/outbox.md#run-the-relay
      - alertname: LeasemqOutboxInvalidRows
        eval_time: 1m
        exp_alerts:
          - exp_labels: {severity: warning, job: shop}
            exp_annotations:
              summary: The outbox has rows that cannot be sent. Their column error says why.
              runbook: docs/outbox.md#run-the-relay
