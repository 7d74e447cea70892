# Alerts for a leasemq broker that is started with --http. The annotation "command" says what shows more.
# The thresholds suit most; set those of LeasemqBehind and LeasemqFlushesSlow to what your work needs.
groups:
  - name: leasemq
    rules:
      - alert: LeasemqNotReady
        expr: leasemq_state{state="ready"} == 0
        for: 5m
        labels: {severity: critical}
        annotations:
          summary: The broker does not take all requests; leasemq_state and /readyz say why.
          command: leasemq stats
      - alert: LeasemqDiskFillsUp
        expr: predict_linear(leasemq_disk_left_bytes[6h], 86400) < 0
        for: 1h
        labels: {severity: warning}
        annotations:
          summary: Within a day there will be no room for messages.
          command: leasemq group list
      - alert: LeasemqCertificateExpires
        expr: leasemq_tls_certificate_expiration_timestamp_seconds - time() < 7 * 86400
        for: 1h
        labels: {severity: warning}
        annotations:
          summary: The broker's TLS certificate expires in {{ $value | humanizeDuration }}; from then on clients do not connect. Replace its file.
          command: leasemq stats
      - alert: LeasemqBehind
        expr: leasemq_messages_ready_oldest_seconds > 600
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: A message has been waiting for a consumer for {{ $value | humanizeDuration }}.
          command: leasemq group list
      - alert: LeasemqGroupWithoutConsumers
        expr: leasemq_group_messages_ready > 0 and leasemq_group_sessions == 0 and leasemq_group_paused == 0
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.group }} has messages of {{ $labels.topic }} and nobody who takes them."
          command: leasemq group show {{ $labels.group }}
      - alert: LeasemqQueuesWithoutOwner
        expr: leasemq_group_queues_unowned > 0 and leasemq_group_sessions > 0
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.group }} has consumers, and none of them has {{ $value }} of the queues of {{ $labels.topic }}."
          command: leasemq group offsets {{ $labels.group }}
      - alert: LeasemqDeadLetters
        expr: increase(leasemq_dead_letters_made_total[15m]) > 0 and leasemq_dead_letters > 0
        labels: {severity: warning}
        annotations:
          summary: Messages have failed for good.
          command: leasemq group list
      - alert: LeasemqLeasesExpire
        expr: increase(leasemq_leases_expired_session_alive_total[15m]) > 0
        labels: {severity: warning}
        annotations:
          summary: Leases have ended while their holders lived; others may do the same work. The lease is too short, or a worker is stuck.
          command: leasemq group list
      - alert: LeasemqConsumersStalled
        expr: leasemq_sessions_stalled > 0
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "Consumers that are stuck: {{ $value }}. They hold messages, finish none and tell of no progress. leasemq_group_sessions_stalled has the groups."
          command: leasemq session list
      - alert: LeasemqAcksNearLeaseEnd
        expr: increase(leasemq_acks_near_lease_end_total[1h]) > 0.01 * increase(leasemq_messages_acked_total[1h])
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: More than 1 % of the messages are acked when over 0.8 of their lease is gone. leasemq_group_acks_near_lease_end_total has the groups.
          command: leasemq group advise GROUP
      - alert: LeasemqRenewalsRefused
        expr: |
          increase(leasemq_lease_renewals_refused_total[15m])
            > 0.01 * (increase(leasemq_lease_renewals_refused_total[15m]) + increase(leasemq_lease_renewals_total[15m]))
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: Less than 99 % of the renewals succeed; consumers lose messages that they work on. leasemq_group_lease_renewals_refused_total has the groups.
          command: leasemq group advise GROUP
      - alert: LeasemqRenewalsUsedUp
        expr: increase(leasemq_lease_renewals_used_up_total[15m]) > 0
        labels: {severity: warning}
        annotations:
          summary: Work takes longer than the renewals that its group allows. leasemq_group_lease_renewals_used_up_total has the groups.
          command: leasemq group advise GROUP
      - alert: LeasemqHeartbeatsLate
        expr: increase(leasemq_heartbeats_near_timeout_total[1h]) > 0
        labels: {severity: warning}
        annotations:
          summary: Workers were silent for more than 0.8 of their session timeout, and lived. leasemq_group_heartbeats_near_timeout_total has the groups.
          command: leasemq group advise GROUP
      - alert: LeasemqWorkersLost
        expr: increase(leasemq_messages_redelivered_total{cause="session_lost"}[1d]) > 1
        labels: {severity: info}
        annotations:
          summary: Work has passed to others since workers were gone without leaving.
          command: leasemq group list
      - alert: LeasemqRedeliveries
        expr: |
          sum without (cause) (rate(leasemq_messages_redelivered_total[15m]))
            > 5 * sum without (cause) (rate(leasemq_messages_redelivered_total[1d] offset 15m))
          and sum without (cause) (increase(leasemq_messages_redelivered_total[15m])) > 10
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: Five times as many messages as usual are given out again.
          command: leasemq stats
      - alert: LeasemqDuplicates
        expr: increase(leasemq_duplicates_reported_total[1h]) > 0.0001 * increase(leasemq_messages_acked_total[1h])
        labels: {severity: warning}
        annotations:
          summary: Handlers find more than 0.01 % of the work done already.
          command: leasemq stats
      - alert: LeasemqRequestsRefused
        expr: |
          sum without (type) (rate(leasemq_requests_refused_total[10m]))
            > 0.01 * sum without (type) (rate(leasemq_request_duration_seconds_count[10m]))
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: More than 1 % of the requests are refused; leasemq_refusals_total has the reasons.
          command: leasemq stats
      - alert: LeasemqDelayedLate
        expr: leasemq_delayed_overdue_seconds > 10
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: Delayed messages are due and not delivered.
          command: leasemq delay stats
      - alert: LeasemqFlushesSlow
        expr: histogram_quantile(0.99, rate(leasemq_log_flush_duration_seconds_bucket[10m])) > 0.25
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: One in a hundred flushes takes longer than 250 ms, and answers wait for them.
          command: leasemq stats
      - alert: LeasemqMessagesLost
        expr: increase(leasemq_messages_dropped_total[15m]) > 0 or increase(leasemq_messages_unreadable_total[15m]) > 0
        labels: {severity: critical}
        annotations:
          summary: Messages were removed before a group had settled them, or are damaged.
          command: leasemq group list
      - alert: LeasemqSnapshotsFail
        expr: increase(leasemq_snapshots_failed_total[1h]) > 0
        labels: {severity: warning}
        annotations:
          summary: No snapshot can be taken, so old log stays and the next start takes longer.
          command: leasemq stats
