# Alerts for "leasemq outbox relay --health HOST:PORT". Load this file only if you run a relay, and scrape the relays of
# each database under a job name of their own.
# To test a change: promtool test rules outbox-alerts_test.yml
groups:
  - name: leasemq-outbox
    rules:
      # The first part names a job for a day after its last scrape. The second fires if no job has any relay.
      - alert: LeasemqOutboxRelayAbsent
        expr: |
          (max by (job) (last_over_time(leasemq_outbox_relay_active[1d])) unless on (job) leasemq_outbox_relay_active == 1)
            or on () absent(leasemq_outbox_relay_active)
        for: 2m
        labels: {severity: critical}
        annotations:
          summary: No relay can do its work, so the rows of the outbox wait. If a relay is running, its log says why.
          runbook: docs/outbox.md#run-the-relay
      - alert: LeasemqOutboxBehind
        expr: max by (job, topic) (leasemq_outbox_oldest_row_seconds) > 60
        for: 2m
        labels: {severity: warning}
        annotations:
          summary: A row for the topic {{ $labels.topic }} has waited for over a minute. The relay's log says why.
          runbook: docs/outbox.md#run-the-relay
      - alert: LeasemqOutboxInvalidRows
        expr: max by (job) (leasemq_outbox_rows_invalid) > 0
        labels: {severity: warning}
        annotations:
          summary: The outbox has rows that cannot be sent. Their column error says why.
          runbook: docs/outbox.md#run-the-relay
