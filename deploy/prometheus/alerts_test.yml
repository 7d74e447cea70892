# Unit tests for alerts.yml: promtool test rules alerts_test.yml
# Every alert needs a case in which it fires. The instance "ok" is close to the condition and must not fire.
rule_files: [alerts.yml]
evaluation_interval: 1m

tests:
  - name: LeasemqDown
    interval: 1m
    input_series:
      - {series: 'up{job="leasemq",instance="bad"}', values: 1 1 0x10}
      - {series: 'up{job="leasemq",instance="never-up"}', values: _ _ 0x10}
      - {series: 'up{job="leasemq",instance="ok"}', values: 1 1 0 1x10}
      - {series: 'up{job="leasemq-groups",instance="bad"}', values: 1 1 0x10}
      - {series: 'up{job="node",instance="bad"}', values: 0x12}
    alert_rule_test:
      - {alertname: LeasemqDown, eval_time: 2m, exp_alerts: []}
      - alertname: LeasemqDown
        eval_time: 3m
        exp_alerts:
          - exp_labels: {severity: critical, job: leasemq, instance: bad}
            exp_annotations:
              summary: Prometheus cannot scrape bad. The broker is down, or its HTTP port is unreachable.
              command: leasemq health
              runbook: docs/storage.md#when-the-broker-does-not-start
          - exp_labels: {severity: critical, job: leasemq, instance: never-up}
            exp_annotations:
              summary: Prometheus cannot scrape never-up. The broker is down, or its HTTP port is unreachable.
              command: leasemq health
              runbook: docs/storage.md#when-the-broker-does-not-start

  - name: LeasemqDown under another job name
    interval: 1m
    input_series:
      - {series: 'up{job="pods",instance="bad"}', values: 1 1 0x60}
      - {series: 'leasemq_build_info{job="pods",instance="bad",version="v1",goversion="go1"}', values: 1 1 stale}
      - {series: 'up{job="pods",instance="ok"}', values: 1 1 0x60}
    alert_rule_test:
      - {alertname: LeasemqDown, eval_time: 2m, exp_alerts: []}
      - alertname: LeasemqDown
        eval_time: 1h
        exp_alerts:
          - exp_labels: {severity: critical, job: pods, instance: bad}
            exp_annotations:
              summary: Prometheus cannot scrape bad. The broker is down, or its HTTP port is unreachable.
              command: leasemq health
              runbook: docs/storage.md#when-the-broker-does-not-start

  - name: LeasemqAbsent
    interval: 1m
    input_series:
      - {series: 'up{job="leasemq",instance="bad"}', values: 1 1 stale}
    alert_rule_test:
      - {alertname: LeasemqAbsent, eval_time: 6m, exp_alerts: []}
      - alertname: LeasemqAbsent
        eval_time: 7m
        exp_alerts:
          - exp_labels: {severity: critical, job: leasemq}
            exp_annotations:
              summary: Prometheus has no target in the job leasemq and no metrics of any broker.
              command: leasemq health
              runbook: docs/monitoring.md#prometheus

  - name: LeasemqAbsent under another job name
    interval: 1m
    input_series:
      - {series: 'leasemq_build_info{job="pods",instance="ok",version="v1",goversion="go1"}', values: 1x20}
    alert_rule_test:
      - {alertname: LeasemqAbsent, eval_time: 20m, exp_alerts: []}

  - name: LeasemqReleaseAbsent
    interval: 1m
    input_series:
      - {series: 'up{job="leasemq",instance="shop/bad-0"}', values: 1 1 stale}
      - {series: 'up{job="leasemq",instance="shop/shrunk-0"}', values: 1x20}
      - {series: 'up{job="leasemq",instance="shop/shrunk-4"}', values: 1 1 stale}
      - {series: 'up{job="leasemq",instance="shop/restarted-0"}', values: 1 1 stale _ 1x20}
      - {series: 'up{job="leasemq",instance="10.0.0.1:7652"}', values: 1 1 stale}
    alert_rule_test:
      - {alertname: LeasemqReleaseAbsent, eval_time: 6m, exp_alerts: []}
      - alertname: LeasemqReleaseAbsent
        eval_time: 15m
        exp_alerts:
          - exp_labels: {severity: critical, statefulset: shop/bad}
            exp_annotations:
              summary: The StatefulSet shop/bad has no running pod, so its clients have no broker.
              command: leasemq health
              runbook: docs/kubernetes.md#monitor

  - name: LeasemqGroupMetricsDown
    interval: 1m
    input_series:
      - {series: 'up{job="leasemq",instance="bad"}', values: 1x10}
      - {series: 'up{job="leasemq-groups",instance="bad"}', values: 0x10}
      - {series: 'up{job="leasemq",instance="down"}', values: 0x10}
      - {series: 'up{job="leasemq-groups",instance="down"}', values: 0x10}
    alert_rule_test:
      - {alertname: LeasemqGroupMetricsDown, eval_time: 4m, exp_alerts: []}
      - alertname: LeasemqGroupMetricsDown
        eval_time: 5m
        exp_alerts:
          - exp_labels: {severity: warning, job: leasemq-groups, instance: bad}
            exp_annotations:
              summary: Prometheus cannot scrape /metrics/groups of bad, so alerts on groups cannot fire.
              command: leasemq group list
              runbook: docs/monitoring.md#prometheus

  - name: LeasemqNotReady
    interval: 1m
    input_series:
      - {series: 'leasemq_state{instance="bad",state="ready"}', values: 0x10}
      - {series: 'leasemq_state{instance="ok",state="ready"}', values: 0x3 1x10}
      - {series: 'leasemq_state{instance="ok",state="failed"}', values: 0x10}
    alert_rule_test:
      - {alertname: LeasemqNotReady, eval_time: 4m, exp_alerts: []}
      - alertname: LeasemqNotReady
        eval_time: 5m
        exp_alerts:
          - exp_labels: {severity: critical, instance: bad, state: ready}
            exp_annotations:
              summary: The broker does not accept all requests; leasemq_state and /readyz say why.
              command: leasemq stats
              runbook: docs/monitoring.md#health-checks

  - name: LeasemqDiskFillsUp
    interval: 1m
    input_series:
      - {series: 'leasemq_disk_left_bytes{instance="bad"}', values: 1000-1x90}
      - {series: 'leasemq_disk_left_bytes{instance="ok"}', values: 2000-1x90}
    alert_rule_test:
      - {alertname: LeasemqDiskFillsUp, eval_time: 59m, exp_alerts: []}
      - alertname: LeasemqDiskFillsUp
        eval_time: 70m
        exp_alerts:
          - exp_labels: {severity: warning, instance: bad}
            exp_annotations:
              summary: At the current rate, the disk will be full within a day, and the broker will delete finished messages early or refuse sends.
              command: leasemq group list
              runbook: docs/storage.md#when-the-disk-is-full

  - name: LeasemqJobsHeldForMemory
    interval: 1m
    input_series:
      - {series: 'leasemq_pops_held_for_memory_total{instance="bad"}', values: 0 0 5x20}
      - {series: 'leasemq_pops_held_for_memory_total{instance="ok"}', values: 5x22}
    alert_rule_test:
      - {alertname: LeasemqJobsHeldForMemory, eval_time: 15m, exp_alerts: []}
      - alertname: LeasemqJobsHeldForMemory
        eval_time: 3m
        exp_alerts:
          - exp_labels: {severity: warning, instance: bad}
            exp_annotations:
              summary: bad holds new jobs back, because the retrying jobs or waiting keys of a group fill their share of its memory.
              command: leasemq top
              runbook: docs/monitoring.md#the-broker-is-short-of-memory

  - name: LeasemqStateLarge
    interval: 1m
    input_series:
      - {series: 'leasemq_state_memory_bytes{instance="bad"}', values: 101x10}
      - {series: 'leasemq_state_memory_budget_bytes{instance="bad"}', values: 100x10}
      - {series: 'leasemq_state_memory_bytes{instance="ok"}', values: 99x10}
      - {series: 'leasemq_state_memory_budget_bytes{instance="ok"}', values: 100x10}
      - {series: 'leasemq_state_memory_bytes{instance="unknown"}', values: 99x10}
      - {series: 'leasemq_state_memory_budget_bytes{instance="unknown"}', values: 0x10}
    alert_rule_test:
      - {alertname: LeasemqStateLarge, eval_time: 4m, exp_alerts: []}
      - alertname: LeasemqStateLarge
        eval_time: 6m
        exp_alerts:
          - exp_labels: {severity: warning, instance: bad}
            exp_annotations:
              summary: The state of bad exceeds its memory budget, so the broker may run out of memory.
              command: leasemq stats
              runbook: docs/monitoring.md#the-broker-is-short-of-memory

  - name: LeasemqCertificateExpires
    interval: 1m
    input_series:
      - {series: 'leasemq_tls_certificate_expiration_timestamp_seconds{instance="bad"}', values: 522000x70}
      - {series: 'leasemq_tls_certificate_expiration_timestamp_seconds{instance="ok"}', values: 691200x70}
    alert_rule_test:
      - {alertname: LeasemqCertificateExpires, eval_time: 59m, exp_alerts: []}
      - alertname: LeasemqCertificateExpires
        eval_time: 1h
        exp_alerts:
          - exp_labels: {severity: warning, instance: bad}
            exp_annotations:
              summary: The broker's TLS certificate expires in 6d 0h 0m 0s.
                Replace it, or clients will fail to connect.
              command: leasemq stats
              runbook: docs/security.md#renew-a-certificate

  - name: LeasemqBehind
    interval: 1m
    input_series:
      - {series: 'leasemq_messages_ready_oldest_seconds{instance="bad"}', values: 660x20}
      - {series: 'leasemq_messages_ready_oldest_seconds{instance="ok"}', values: 600x20}
    alert_rule_test:
      - {alertname: LeasemqBehind, eval_time: 9m, exp_alerts: []}
      - alertname: LeasemqBehind
        eval_time: 10m
        exp_alerts:
          - exp_labels: {severity: warning, instance: bad}
            exp_annotations:
              summary: The oldest ready message has waited for a consumer for 11m 0s.
              command: leasemq group list
              runbook: docs/monitoring.md#a-backlog-grows

  - name: LeasemqGroupWithoutConsumers
    interval: 1m
    input_series:
      - {series: 'leasemq_group_messages_ready{group="bad",topic="mails"}', values: 5x20}
      - {series: 'leasemq_group_messages_ready{group="served",topic="mails"}', values: 5x20}
      - {series: 'leasemq_group_messages_ready{group="paused",topic="mails"}', values: 5x20}
      - {series: 'leasemq_group_messages_ready{group="empty",topic="mails"}', values: 0x20}
      - {series: 'leasemq_group_sessions{group="bad",topic="mails"}', values: 0x20}
      - {series: 'leasemq_group_sessions{group="served",topic="mails"}', values: 1x20}
      - {series: 'leasemq_group_sessions{group="paused",topic="mails"}', values: 0x20}
      - {series: 'leasemq_group_sessions{group="empty",topic="mails"}', values: 0x20}
      - {series: 'leasemq_group_paused{group="bad",topic="mails"}', values: 0x20}
      - {series: 'leasemq_group_paused{group="served",topic="mails"}', values: 0x20}
      - {series: 'leasemq_group_paused{group="paused",topic="mails"}', values: 1x20}
      - {series: 'leasemq_group_paused{group="empty",topic="mails"}', values: 0x20}
    alert_rule_test:
      - {alertname: LeasemqGroupWithoutConsumers, eval_time: 9m, exp_alerts: []}
      - alertname: LeasemqGroupWithoutConsumers
        eval_time: 10m
        exp_alerts:
          - exp_labels: {severity: warning, group: bad, topic: mails}
            exp_annotations:
              summary: bad has ready messages of mails and no consumers.
              command: leasemq group show bad
              runbook: docs/monitoring.md#a-backlog-grows

  - name: LeasemqAttemptsFail
    interval: 1m
    input_series:
      - {series: 'leasemq_attempts_failed_total{instance="bad"}', values: 0+600x20}
      - {series: 'leasemq_messages_acked_total{instance="bad"}', values: 7x20}
      - {series: 'leasemq_attempts_failed_total{instance="ok"}', values: 0+50x20}
      - {series: 'leasemq_messages_acked_total{instance="ok"}', values: 0+60x20}
      - {series: 'leasemq_attempts_failed_total{instance="few"}', values: 0 1 2 3x17}
      - {series: 'leasemq_messages_acked_total{instance="few"}', values: 0x20}
    alert_rule_test:
      - {alertname: LeasemqAttemptsFail, eval_time: 5m, exp_alerts: []}
      - alertname: LeasemqAttemptsFail
        eval_time: 10m
        exp_alerts:
          - exp_labels: {severity: critical, instance: bad}
            exp_annotations:
              summary: More than half of all attempts fail.
              command: leasemq group list
              runbook: docs/monitoring.md#jobs-fail-or-run-twice

  - name: LeasemqGroupAttemptsFail
    interval: 1m
    input_series:
      - {series: 'leasemq_group_attempts_failed_total{group="bad"}', values: 0+600x20}
      - {series: 'leasemq_group_messages_settled_total{group="bad",topic="mails"}', values: 7x20}
      - {series: 'leasemq_group_attempts_failed_total{group="ok"}', values: 0+50x20}
      - {series: 'leasemq_group_messages_settled_total{group="ok",topic="mails"}', values: 0+30x20}
      - {series: 'leasemq_group_messages_settled_total{group="ok",topic="orders"}', values: 0+30x20}
    alert_rule_test:
      - {alertname: LeasemqGroupAttemptsFail, eval_time: 5m, exp_alerts: []}
      - alertname: LeasemqGroupAttemptsFail
        eval_time: 10m
        exp_alerts:
          - exp_labels: {severity: critical, group: bad}
            exp_annotations:
              summary: More than half of the attempts of bad fail.
              command: leasemq top --group bad
              runbook: docs/monitoring.md#jobs-fail-or-run-twice

  - name: LeasemqJobsRetrying
    interval: 1m
    input_series:
      - {series: 'leasemq_group_messages_backing_off{group="bad",topic="mails"}', values: 600x60}
      - {series: 'leasemq_group_messages_settled_total{group="bad",topic="mails"}', values: 7x60}
      - {series: 'leasemq_group_attempts_failed_total{group="bad"}', values: 0 600x59}
      - {series: 'leasemq_group_messages_backing_off{group="ok",topic="mails"}', values: 600x60}
      - {series: 'leasemq_group_messages_settled_total{group="ok",topic="mails"}', values: 0+1x60}
      - {series: 'leasemq_group_attempts_failed_total{group="ok"}', values: 0 600x59}
      - {series: 'leasemq_group_messages_backing_off{group="postpones",topic="mails"}', values: 600x60}
      - {series: 'leasemq_group_messages_settled_total{group="postpones",topic="mails"}', values: 7x60}
      - {series: 'leasemq_group_attempts_failed_total{group="postpones"}', values: 0x60}
    alert_rule_test:
      - {alertname: LeasemqJobsRetrying, eval_time: 14m, exp_alerts: []}
      - alertname: LeasemqJobsRetrying
        eval_time: 1h
        exp_alerts:
          - exp_labels: {severity: warning, group: bad, topic: mails}
            exp_annotations:
              summary: 600 jobs of bad on mails are retrying, and none succeeds.
              command: leasemq group show bad
              runbook: docs/monitoring.md#jobs-fail-or-run-twice

  - name: LeasemqGroupFillsDisk
    interval: 1m
    input_series:
      - {series: 'leasemq_log_kept_bytes{instance="bad",group="old",topic="orders"}', values: 600x20}
      - {series: 'leasemq_disk_left_bytes{instance="bad"}', values: 400x20}
      - {series: 'leasemq_log_kept_bytes{instance="ok",group="old",topic="orders"}', values: 300x20}
      - {series: 'leasemq_disk_left_bytes{instance="ok"}', values: 700x20}
    alert_rule_test:
      - {alertname: LeasemqGroupFillsDisk, eval_time: 14m, exp_alerts: []}
      - alertname: LeasemqGroupFillsDisk
        eval_time: 15m
        exp_alerts:
          - exp_labels: {severity: warning, instance: bad, group: old, topic: orders}
            exp_annotations:
              summary: The jobs of old in orders fill the disk. Run them, or drop them with the command.
              command: leasemq group unsubscribe old --topic orders
              runbook: docs/storage.md#a-forgotten-topic-or-group

  - name: LeasemqTopicFillsDisk
    interval: 1m
    input_series:
      - {series: 'leasemq_log_kept_bytes{instance="bad",topic="typo"}', values: 600x20}
      - {series: 'leasemq_disk_left_bytes{instance="bad"}', values: 400x20}
      - {series: 'leasemq_log_kept_bytes{instance="ok",topic="typo"}', values: 300x20}
      - {series: 'leasemq_disk_left_bytes{instance="ok"}', values: 700x20}
    alert_rule_test:
      - {alertname: LeasemqTopicFillsDisk, eval_time: 14m, exp_alerts: []}
      - alertname: LeasemqTopicFillsDisk
        eval_time: 15m
        exp_alerts:
          - exp_labels: {severity: warning, instance: bad, topic: typo}
            exp_annotations:
              summary: No group reads typo, whose messages fill the disk. Start its worker, or delete them with the command.
              command: leasemq topic purge typo
              runbook: docs/storage.md#a-forgotten-topic-or-group

  - name: LeasemqResultsFillDisk
    interval: 1m
    input_series:
      - {series: 'leasemq_log_kept_for_results_bytes{instance="bad",group="reports"}', values: 600x10}
      - {series: 'leasemq_disk_left_bytes{instance="bad"}', values: 400x10}
      - {series: 'leasemq_log_kept_for_results_bytes{instance="ok",group="reports"}', values: 300x10}
      - {series: 'leasemq_disk_left_bytes{instance="ok"}', values: 700x10}
    alert_rule_test:
      - {alertname: LeasemqResultsFillDisk, eval_time: 4m, exp_alerts: []}
      - alertname: LeasemqResultsFillDisk
        eval_time: 5m
        exp_alerts:
          - exp_labels: {severity: warning, instance: bad, group: reports}
            exp_annotations:
              summary: The results of reports fill the disk. Add disk space, or lower the rule keep-results of that group.
              command: leasemq group update reports --keep-results 1h
              runbook: docs/storage.md#a-forgotten-topic-or-group

  - name: LeasemqTopicUnread
    interval: 1m
    input_series:
      - {series: 'leasemq_messages_unread{instance="bad"}', values: 100x60}
      - {series: 'leasemq_messages_unread{instance="ok"}', values: 100x50 0x10}
    alert_rule_test:
      - {alertname: LeasemqTopicUnread, eval_time: 59m, exp_alerts: []}
      - alertname: LeasemqTopicUnread
        eval_time: 1h
        exp_alerts:
          - exp_labels: {severity: warning, instance: bad}
            exp_annotations:
              summary: 100 messages are in topics that no group reads. They take disk space until a group does.
              command: leasemq topic list
              runbook: docs/storage.md#retention

  - name: LeasemqMessagesDeletedUnread
    interval: 1m
    input_series:
      - {series: 'leasemq_messages_deleted_unread_total{instance="bad"}', values: 0 0 100x5}
      - {series: 'leasemq_messages_deleted_unread_total{instance="ok"}', values: 100x7}
    alert_rule_test:
      - {alertname: LeasemqMessagesDeletedUnread, eval_time: 1m, exp_alerts: []}
      - alertname: LeasemqMessagesDeletedUnread
        eval_time: 2m
        exp_alerts:
          - exp_labels: {severity: critical, instance: bad}
            exp_annotations:
              summary: A limit has deleted messages from a topic that no group reads. The broker's log names the topic.
              command: leasemq topic list
              runbook: docs/storage.md#retention

  - name: LeasemqQueuesWithoutOwner
    interval: 1m
    input_series:
      - {series: 'leasemq_group_queues_unowned{group="bad",topic="mails"}', values: 4x5}
      - {series: 'leasemq_group_queues_unowned{group="gone",topic="mails"}', values: 4x5}
      - {series: 'leasemq_group_queues_unowned{group="owned",topic="mails"}', values: 0x5}
      - {series: 'leasemq_group_sessions{group="bad",topic="mails"}', values: 2x5}
      - {series: 'leasemq_group_sessions{group="gone",topic="mails"}', values: 0x5}
      - {series: 'leasemq_group_sessions{group="owned",topic="mails"}', values: 2x5}
    alert_rule_test:
      - {alertname: LeasemqQueuesWithoutOwner, eval_time: 0m, exp_alerts: []}
      - alertname: LeasemqQueuesWithoutOwner
        eval_time: 1m
        exp_alerts:
          - exp_labels: {severity: warning, group: bad, topic: mails}
            exp_annotations:
              summary: bad has consumers, but no owner for 4 of the queues of mails.
              command: leasemq group offsets bad
              runbook: docs/monitoring.md#an-assigned-queue-lags

  - name: LeasemqDeadLetters
    interval: 1m
    input_series:
      - {series: 'leasemq_dead_letters_made_total{instance="bad"}', values: 0x4 1x90}
      - {series: 'leasemq_dead_letters_made_total{instance="ok"}', values: 0x4 1x90}
      - {series: 'leasemq_dead_letters{instance="bad"}', values: 0x4 1x90}
      - {series: 'leasemq_dead_letters{instance="ok"}', values: 0x90}
      - {series: 'leasemq_dead_letters_made_total{instance="named"}', values: 0x4 1x90}
      - {series: 'leasemq_dead_letters{instance="named"}', values: 0x4 1x90}
      - {series: 'leasemq_group_dead_letters_made_total{instance="named",group="mail"}', values: 0x4 1x90}
      - {series: 'leasemq_group_dead_letters_made_total{instance="named",group="old"}', values: 3x90}
      - {series: 'leasemq_group_dead_letters{instance="named",group="mail",topic="t"}', values: 0x4 1x90}
      - {series: 'leasemq_group_dead_letters{instance="named",group="old",topic="t"}', values: 3x90}
    alert_rule_test:
      - {alertname: LeasemqDeadLetters, eval_time: 4m, exp_alerts: []}
      - {alertname: LeasemqDeadLetters, eval_time: 21m, exp_alerts: []}
      - alertname: LeasemqDeadLetters
        eval_time: 5m
        exp_alerts:
          - exp_labels: {severity: warning, instance: bad}
            exp_annotations:
              summary: New messages have become dead letters.
              command: leasemq group list
              runbook: docs/monitoring.md#jobs-fail-or-run-twice
          - exp_labels: {severity: warning, instance: named, group: mail}
            exp_annotations:
              summary: New messages of mail have become dead letters.
              command: leasemq group list
              runbook: docs/monitoring.md#jobs-fail-or-run-twice

  # The group "idle" has had no consumer before its first job dies. The group "new" is created between two scrapes.
  - name: LeasemqDeadLetters of one group do not hide those of another
    interval: 1m
    input_series:
      - {series: 'leasemq_dead_letters_made_total{job="leasemq",instance="a"}', values: 0x19 1x4 2x30}
      - {series: 'leasemq_dead_letters{job="leasemq",instance="a"}', values: 0x19 1x4 2x30}
      - {series: 'leasemq_group_dead_letters_made_total{job="leasemq-groups",instance="a",group="idle"}', values: 0x19 1x35}
      - {series: 'leasemq_group_dead_letters{job="leasemq-groups",instance="a",group="idle",topic="t"}', values: 0x19 1x35}
      - {series: 'leasemq_group_dead_letters_made_total{job="leasemq-groups",instance="a",group="new"}', values: _x25 1x30}
      - {series: 'leasemq_group_dead_letters{job="leasemq-groups",instance="a",group="new",topic="t"}', values: _x25 1x30}
    alert_rule_test:
      - alertname: LeasemqDeadLetters
        eval_time: 24m
        exp_alerts:
          - &idleGroup
            exp_labels: {severity: warning, job: leasemq-groups, instance: a, group: idle}
            exp_annotations:
              summary: New messages of idle have become dead letters.
              command: leasemq group list
              runbook: docs/monitoring.md#jobs-fail-or-run-twice
      - alertname: LeasemqDeadLetters
        eval_time: 27m
        exp_alerts:
          - *idleGroup
          - &noGroup
            exp_labels: {severity: warning, job: leasemq, instance: a}
            exp_annotations:
              summary: New messages have become dead letters.
              command: leasemq group list
              runbook: docs/monitoring.md#jobs-fail-or-run-twice
      - {alertname: LeasemqDeadLetters, eval_time: 41m, exp_alerts: []}

  # The groups' job sees the dead letters at 20m one scrape later than the broker's job. The broker restarts at 25m, and a job
  # of a group that is not scraped dies at 28m.
  - name: LeasemqDeadLetters has no second alert for a group that is scraped at other times
    interval: 15s
    input_series:
      - {series: 'leasemq_dead_letters_made_total{job="leasemq",instance="a"}', values: 0x78 1 2 1000x18 0x11 1x20}
      - {series: 'leasemq_dead_letters{job="leasemq",instance="a"}', values: 0x78 1 2 1000x30 1001x20}
      - {series: 'leasemq_group_dead_letters_made_total{job="leasemq-groups",instance="a",group="idle"}', values: 0x79 1 2 1000x17 0x32}
      - {series: 'leasemq_group_dead_letters{job="leasemq-groups",instance="a",group="idle",topic="t"}', values: 0x79 1 2 1000x50}
    promql_expr_test:
      - expr: count_over_time(ALERTS{alertname="LeasemqDeadLetters",group=""}[27m])
        eval_time: 27m
        exp_samples: []
    alert_rule_test:
      - {alertname: LeasemqDeadLetters, eval_time: 24m, exp_alerts: [*idleGroup]}
      - {alertname: LeasemqDeadLetters, eval_time: 31m, exp_alerts: [*idleGroup, *noGroup]}

  - name: LeasemqLeasesExpire
    interval: 1m
    input_series:
      - {series: 'leasemq_leases_expired_session_alive_total{instance="bad"}', values: 0x4 1x90}
      - {series: 'leasemq_leases_expired_session_alive_total{instance="ok"}', values: 7x90}
    alert_rule_test:
      - {alertname: LeasemqLeasesExpire, eval_time: 4m, exp_alerts: []}
      - {alertname: LeasemqLeasesExpire, eval_time: 21m, exp_alerts: []}
      - alertname: LeasemqLeasesExpire
        eval_time: 5m
        exp_alerts:
          - exp_labels: {severity: warning, instance: bad}
            exp_annotations:
              summary: Leases expired while their holders were alive, so jobs may run twice. The lease is too short,
                or a worker is stuck.
              command: leasemq group list
              runbook: docs/monitoring.md#jobs-fail-or-run-twice

  - name: LeasemqConsumersStalled
    interval: 1m
    input_series:
      - {series: 'leasemq_sessions_stalled{instance="bad"}', values: 2x5}
      - {series: 'leasemq_sessions_stalled{instance="ok"}', values: 1 0x5}
    alert_rule_test:
      - {alertname: LeasemqConsumersStalled, eval_time: 0m, exp_alerts: []}
      - alertname: LeasemqConsumersStalled
        eval_time: 1m
        exp_alerts:
          - exp_labels: {severity: warning, instance: bad}
            exp_annotations:
              summary: "Stalled consumers: 2. At least one handler of each neither finishes nor reports progress.
                leasemq_group_sessions_stalled names the groups."
              command: leasemq session list
              runbook: docs/monitoring.md#a-worker-is-stuck

  - name: LeasemqLeaseOld
    interval: 1m
    input_series:
      - {series: 'leasemq_group_lease_oldest_seconds{instance="bad",group="g"}', values: 3601+60x10}
      - {series: 'leasemq_group_lease_oldest_seconds{instance="ok",group="g"}', values: 3000+60x10}
      - {series: 'leasemq_group_lease_oldest_seconds{instance="follower",group="g"}', values: 3601+60x10}
      - {series: 'leasemq_cluster_is_leader{instance="follower"}', values: 0x10}
    alert_rule_test:
      - {alertname: LeasemqLeaseOld, eval_time: 4m, exp_alerts: []}
      - alertname: LeasemqLeaseOld
        eval_time: 10m
        exp_alerts:
          - exp_labels: {severity: warning, instance: bad, group: g}
            exp_annotations:
              summary: A job of the group g has been leased for more than an hour. Its handler may hang.
              command: leasemq lease list --group g --sort held
              runbook: docs/monitoring.md#a-worker-is-stuck

  - name: LeasemqAcksNearLeaseEnd
    interval: 1m
    input_series:
      - {series: 'leasemq_acks_near_lease_end_total{instance="bad"}', values: 0+11x30}
      - {series: 'leasemq_acks_near_lease_end_total{instance="ok"}', values: 0+9x30}
      - {series: 'leasemq_messages_acked_total{instance="bad"}', values: 0+1000x30}
      - {series: 'leasemq_messages_acked_total{instance="ok"}', values: 0+1000x30}
    alert_rule_test:
      - {alertname: LeasemqAcksNearLeaseEnd, eval_time: 15m, exp_alerts: []}
      - alertname: LeasemqAcksNearLeaseEnd
        eval_time: 20m
        exp_alerts:
          - exp_labels: {severity: warning, instance: bad}
            exp_annotations:
              summary: More than 1% of the messages are acked after 80% of their lease has passed.
                leasemq_group_acks_near_lease_end_total names the groups.
              command: leasemq group advise GROUP
              runbook: docs/monitoring.md#jobs-fail-or-run-twice

  - name: LeasemqRenewalsRefused
    interval: 1m
    input_series:
      - {series: 'leasemq_lease_renewals_refused_total{instance="bad"}', values: 0+11x30}
      - {series: 'leasemq_lease_renewals_refused_total{instance="ok"}', values: 0+9x30}
      - {series: 'leasemq_lease_renewals_total{instance="bad"}', values: 0+990x30}
      - {series: 'leasemq_lease_renewals_total{instance="ok"}', values: 0+990x30}
    alert_rule_test:
      - {alertname: LeasemqRenewalsRefused, eval_time: 15m, exp_alerts: []}
      - alertname: LeasemqRenewalsRefused
        eval_time: 20m
        exp_alerts:
          - exp_labels: {severity: warning, instance: bad}
            exp_annotations:
              summary: More than 1% of the renewals are refused, so consumers lose jobs in progress.
                leasemq_group_lease_renewals_refused_total names the groups.
              command: leasemq group advise GROUP
              runbook: docs/monitoring.md#jobs-fail-or-run-twice

  - name: LeasemqRenewalsUsedUp
    interval: 1m
    input_series:
      - {series: 'leasemq_lease_renewals_used_up_total{instance="bad"}', values: 0x4 1x90}
      - {series: 'leasemq_lease_renewals_used_up_total{instance="ok"}', values: 7x90}
    alert_rule_test:
      - {alertname: LeasemqRenewalsUsedUp, eval_time: 4m, exp_alerts: []}
      - {alertname: LeasemqRenewalsUsedUp, eval_time: 21m, exp_alerts: []}
      - alertname: LeasemqRenewalsUsedUp
        eval_time: 5m
        exp_alerts:
          - exp_labels: {severity: warning, instance: bad}
            exp_annotations:
              summary: Jobs need more renewals than their group allows.
                leasemq_group_lease_renewals_used_up_total names the groups.
              command: leasemq group advise GROUP
              runbook: docs/monitoring.md#jobs-fail-or-run-twice

  - name: LeasemqHeartbeatsLate
    interval: 1m
    input_series:
      - {series: 'leasemq_heartbeats_near_timeout_total{instance="bad"}', values: 0x4 1x90}
      - {series: 'leasemq_heartbeats_near_timeout_total{instance="ok"}', values: 7x90}
    alert_rule_test:
      - {alertname: LeasemqHeartbeatsLate, eval_time: 4m, exp_alerts: []}
      - {alertname: LeasemqHeartbeatsLate, eval_time: 66m, exp_alerts: []}
      - alertname: LeasemqHeartbeatsLate
        eval_time: 5m
        exp_alerts:
          - exp_labels: {severity: warning, instance: bad}
            exp_annotations:
              summary: Live workers were silent for more than 80% of their session timeout.
                leasemq_group_heartbeats_near_timeout_total names the groups.
              command: leasemq group advise GROUP
              runbook: docs/monitoring.md#jobs-fail-or-run-twice

  - name: LeasemqWorkersLost
    interval: 1m
    input_series:
      - {series: 'leasemq_messages_redelivered_total{instance="bad",cause="session_lost"}', values: 0x4 3x10}
      - {series: 'leasemq_messages_redelivered_total{instance="ok",cause="session_lost"}', values: 7x20}
      - {series: 'leasemq_messages_redelivered_total{instance="ok",cause="expired"}', values: 0+5x20}
    alert_rule_test:
      - {alertname: LeasemqWorkersLost, eval_time: 4m, exp_alerts: []}
      - alertname: LeasemqWorkersLost
        eval_time: 5m
        exp_alerts:
          - exp_labels: {severity: info, instance: bad, cause: session_lost}
            exp_annotations:
              summary: Jobs were redelivered because workers disappeared without closing their sessions.
              command: leasemq group list
              runbook: docs/monitoring.md#jobs-fail-or-run-twice

  - name: LeasemqRedeliveries
    interval: 1m
    input_series:
      - {series: 'leasemq_messages_redelivered_total{instance="bad",cause="expired"}', values: 0+2x1500 3020+20x60}
      - {series: 'leasemq_messages_redelivered_total{instance="ok",cause="expired"}', values: 0+2x1500 3008+8x60}
      - {series: 'leasemq_messages_redelivered_total{instance="few",cause="expired"}', values: 0x1500 0+0.5x60}
    alert_rule_test:
      - {alertname: LeasemqRedeliveries, eval_time: 25h10m, exp_alerts: []}
      - alertname: LeasemqRedeliveries
        eval_time: 25h30m
        exp_alerts:
          - exp_labels: {severity: warning, instance: bad}
            exp_annotations:
              summary: Five times as many messages as usual are redelivered.
              command: leasemq stats
              runbook: docs/monitoring.md#jobs-fail-or-run-twice

  - name: LeasemqDuplicates
    interval: 1m
    input_series:
      - {series: 'leasemq_duplicates_reported_total{instance="bad"}', values: 0x4 2x10}
      - {series: 'leasemq_duplicates_reported_total{instance="ok"}', values: 0x4 1x10}
      - {series: 'leasemq_messages_acked_total{instance="bad"}', values: 0+3000x15}
      - {series: 'leasemq_messages_acked_total{instance="ok"}', values: 0+3000x15}
    alert_rule_test:
      - {alertname: LeasemqDuplicates, eval_time: 4m, exp_alerts: []}
      - alertname: LeasemqDuplicates
        eval_time: 5m
        exp_alerts:
          - exp_labels: {severity: warning, instance: bad}
            exp_annotations:
              summary: Handlers report more than 0.01% of their jobs as duplicates.
              command: leasemq stats
              runbook: docs/monitoring.md#jobs-fail-or-run-twice

  - name: LeasemqRequestsRefused
    interval: 1m
    input_series:
      - {series: 'leasemq_requests_refused_total{instance="bad",type="send"}', values: 0+11x30}
      - {series: 'leasemq_requests_refused_total{instance="ok",type="send"}', values: 0+9x30}
      - {series: 'leasemq_request_duration_seconds_count{instance="bad",type="send"}', values: 0+500x30}
      - {series: 'leasemq_request_duration_seconds_count{instance="ok",type="send"}', values: 0+500x30}
      - {series: 'leasemq_request_duration_seconds_count{instance="bad",type="pop"}', values: 0+500x30}
      - {series: 'leasemq_request_duration_seconds_count{instance="ok",type="pop"}', values: 0+500x30}
    alert_rule_test:
      - {alertname: LeasemqRequestsRefused, eval_time: 10m, exp_alerts: []}
      - alertname: LeasemqRequestsRefused
        eval_time: 15m
        exp_alerts:
          - exp_labels: {severity: warning, instance: bad}
            exp_annotations:
              summary: More than 1% of the requests are refused; leasemq_refusals_total has the reasons.
              command: leasemq stats
              runbook: docs/monitoring.md#the-broker-is-slow-or-refuses-requests

  - name: LeasemqDelayedLate
    interval: 1m
    input_series:
      - {series: 'leasemq_delayed_overdue_seconds{instance="bad"}', values: 11x10}
      - {series: 'leasemq_delayed_overdue_seconds{instance="ok"}', values: 10x10}
    alert_rule_test:
      - {alertname: LeasemqDelayedLate, eval_time: 4m, exp_alerts: []}
      - alertname: LeasemqDelayedLate
        eval_time: 5m
        exp_alerts:
          - exp_labels: {severity: warning, instance: bad}
            exp_annotations:
              summary: Delayed messages are due and not delivered.
              command: leasemq delay stats
              runbook: docs/monitoring.md#the-broker-is-slow-or-refuses-requests

  - name: LeasemqScheduleLate
    interval: 1m
    input_series:
      - {series: 'leasemq_schedule_overdue_seconds{instance="bad"}', values: 11x10}
      - {series: 'leasemq_schedule_overdue_seconds{instance="ok"}', values: 10x10}
    alert_rule_test:
      - {alertname: LeasemqScheduleLate, eval_time: 0m, exp_alerts: []}
      - alertname: LeasemqScheduleLate
        eval_time: 1m
        exp_alerts:
          - exp_labels: {severity: warning, instance: bad}
            exp_annotations:
              summary: A schedule cannot send a due tick, or waits for a clock that was set back.
              command: leasemq schedule list
              runbook: docs/monitoring.md#the-broker-is-slow-or-refuses-requests

  - name: LeasemqFlushesSlow
    interval: 1m
    input_series:
      - {series: 'leasemq_log_flush_duration_seconds_bucket{instance="bad",le="0.25"}', values: 0+980x30}
      - {series: 'leasemq_log_flush_duration_seconds_bucket{instance="ok",le="0.25"}', values: 0+995x30}
      - {series: 'leasemq_log_flush_duration_seconds_bucket{instance="bad",le="1"}', values: 0+1000x30}
      - {series: 'leasemq_log_flush_duration_seconds_bucket{instance="ok",le="1"}', values: 0+1000x30}
      - {series: 'leasemq_log_flush_duration_seconds_bucket{instance="bad",le="+Inf"}', values: 0+1000x30}
      - {series: 'leasemq_log_flush_duration_seconds_bucket{instance="ok",le="+Inf"}', values: 0+1000x30}
    alert_rule_test:
      - {alertname: LeasemqFlushesSlow, eval_time: 10m, exp_alerts: []}
      - alertname: LeasemqFlushesSlow
        eval_time: 15m
        exp_alerts:
          - exp_labels: {severity: warning, instance: bad}
            exp_annotations:
              summary: One in a hundred flushes takes longer than 250 ms, and answers wait for them.
              command: leasemq stats
              runbook: docs/monitoring.md#the-broker-is-slow-or-refuses-requests

  - name: LeasemqMessagesLost
    interval: 1m
    input_series:
      - {series: 'leasemq_messages_dropped_total{instance="bad"}', values: 0x4 1x90}
      - {series: 'leasemq_messages_dropped_total{instance="ok"}', values: 7x90}
      - {series: 'leasemq_messages_unreadable_total{instance="damaged"}', values: 0x4 1x90}
    alert_rule_test:
      - {alertname: LeasemqMessagesLost, eval_time: 4m, exp_alerts: []}
      - {alertname: LeasemqMessagesLost, eval_time: 21m, exp_alerts: []}
      - alertname: LeasemqMessagesLost
        eval_time: 5m
        exp_alerts:
          - exp_labels: {severity: critical, instance: bad}
            exp_annotations:
              summary: Messages are damaged, or were deleted before a group was done with them.
              command: leasemq group list
              runbook: docs/storage.md#retention
          - exp_labels: {severity: critical, instance: damaged}
            exp_annotations:
              summary: Messages are damaged, or were deleted before a group was done with them.
              command: leasemq group list
              runbook: docs/storage.md#retention

  - name: LeasemqLeaseClockStopped
    interval: 30s
    input_series:
      - {series: 'leasemq_lease_clock_stopped_seconds_total{instance="bad"}', values: 0x8 30+30x20}
      - {series: 'leasemq_lease_clock_stopped_seconds_total{instance="ok"}', values: 0x8 10x20}
    alert_rule_test:
      - {alertname: LeasemqLeaseClockStopped, eval_time: 4m, exp_alerts: []}
      - alertname: LeasemqLeaseClockStopped
        eval_time: 6m
        exp_alerts:
          - exp_labels: {severity: critical, instance: bad}
            exp_annotations:
              summary: The lease clock of bad stands still most of the time, so the jobs of dead workers do not return. Its commits are slow, or its process is paused.
              command: leasemq stats
              runbook: docs/monitoring.md#the-broker-is-slow-or-refuses-requests

  - name: LeasemqReadsFail
    interval: 30s
    input_series:
      - {series: 'leasemq_reads_postponed_total{instance="bad"}', values: 0x2 6+6x30}
      - {series: 'leasemq_reads_postponed_total{instance="ok"}', values: 0x2 50x30}
    alert_rule_test:
      - {alertname: LeasemqReadsFail, eval_time: 4m, exp_alerts: []}
      - alertname: LeasemqReadsFail
        eval_time: 8m
        exp_alerts:
          - exp_labels: {severity: critical, instance: bad}
            exp_annotations:
              summary: Some messages cannot be read on bad, and their jobs wait. Its log has the cause.
              command: leasemq stats
              runbook: docs/storage.md#when-reads-fail

  - name: LeasemqReadsFail for a hanging read
    interval: 30s
    input_series:
      - {series: 'leasemq_read_oldest_seconds{instance="bad"}', values: 0x2 30+30x30}
      - {series: 'leasemq_read_oldest_seconds{instance="ok"}', values: 1x32}
    alert_rule_test:
      - alertname: LeasemqReadsFail
        eval_time: 8m
        exp_alerts:
          - exp_labels: {severity: critical, instance: bad}
            exp_annotations:
              summary: Some messages cannot be read on bad, and their jobs wait. Its log has the cause.
              command: leasemq stats
              runbook: docs/storage.md#when-reads-fail

  - name: LeasemqDataDamaged
    interval: 1m
    input_series:
      - {series: 'leasemq_scrub_damage_total{instance="bad"}', values: 0x4 1x90}
      - {series: 'leasemq_scrub_damage_total{instance="ok"}', values: 0x90}
    alert_rule_test:
      - {alertname: LeasemqDataDamaged, eval_time: 4m, exp_alerts: []}
      - alertname: LeasemqDataDamaged
        eval_time: 80m
        exp_alerts:
          - exp_labels: {severity: warning, instance: bad}
            exp_annotations:
              summary: The background check has found damaged data on bad. Its disk may be failing, and its log says what was repaired.
              command: leasemq log verify
              runbook: docs/storage.md#when-reads-fail

  - name: LeasemqSnapshotsFail
    interval: 1m
    input_series:
      - {series: 'leasemq_snapshots_failed_total{instance="bad"}', values: 0x4 1x90}
      - {series: 'leasemq_snapshots_failed_total{instance="ok"}', values: 7x90}
    alert_rule_test:
      - {alertname: LeasemqSnapshotsFail, eval_time: 4m, exp_alerts: []}
      - {alertname: LeasemqSnapshotsFail, eval_time: 66m, exp_alerts: []}
      - alertname: LeasemqSnapshotsFail
        eval_time: 5m
        exp_alerts:
          - exp_labels: {severity: warning, instance: bad}
            exp_annotations:
              summary: Snapshots fail, so old log files are kept and the next start takes longer.
              command: leasemq stats
              runbook: docs/monitoring.md#the-broker-is-slow-or-refuses-requests

  - name: LeasemqClusterNoLeader
    interval: 1m
    input_series:
      - {series: 'leasemq_cluster_has_leader{instance="bad"}', values: 1 0x20}
      - {series: 'leasemq_cluster_has_leader{instance="ok"}', values: 1x9 0 1x10}
    alert_rule_test:
      - {alertname: LeasemqClusterNoLeader, eval_time: 1m, exp_alerts: []}
      - alertname: LeasemqClusterNoLeader
        eval_time: 10m
        exp_alerts:
          - exp_labels: {severity: critical, instance: bad}
            exp_annotations:
              summary: The node bad knows no leader. It is cut off, or the cluster has lost its majority.
              command: leasemq health --ready
              runbook: docs/clusters.md#recover-from-a-lost-majority

  - name: LeasemqClusterMemberUnreachable
    interval: 1m
    input_series:
      - {series: 'leasemq_cluster_member_reachable{instance="bad",member="b"}', values: 1 0x20}
      - {series: 'leasemq_cluster_member_reachable{instance="ok",member="b"}', values: 1x7 0x3 1x10}
    alert_rule_test:
      - {alertname: LeasemqClusterMemberUnreachable, eval_time: 1m, exp_alerts: []}
      - alertname: LeasemqClusterMemberUnreachable
        eval_time: 10m
        exp_alerts:
          - exp_labels: {severity: warning, instance: bad, member: b}
            exp_annotations:
              summary: The leader cannot reach node b, so the cluster tolerates one failure less.
              command: leasemq cluster list
              runbook: docs/clusters.md#replace-a-lost-node

  - name: LeasemqClusterTooFewVoters
    interval: 1m
    input_series:
      - {series: 'leasemq_cluster_voters{instance="bad"}', values: 2x70}
      - {series: 'leasemq_cluster_is_leader{instance="bad"}', values: 1x70}
      - {series: 'leasemq_cluster_voters{instance="ok"}', values: 3x70}
      - {series: 'leasemq_cluster_is_leader{instance="ok"}', values: 1x70}
      - {series: 'leasemq_cluster_voters{instance="follower"}', values: 0x70}
      - {series: 'leasemq_cluster_is_leader{instance="follower"}', values: 0x70}
    alert_rule_test:
      - {alertname: LeasemqClusterTooFewVoters, eval_time: 1m, exp_alerts: []}
      - alertname: LeasemqClusterTooFewVoters
        eval_time: 65m
        exp_alerts:
          - exp_labels: {severity: warning, instance: bad}
            exp_annotations:
              summary: The cluster has fewer than three voters, so it stops if any of them fails.
              command: leasemq cluster list
              runbook: docs/clusters.md#replace-a-lost-node

  - name: LeasemqClusterMemberLags
    interval: 1m
    input_series:
      - {series: 'leasemq_cluster_member_lag_seconds{instance="bad",member="b"}', values: 11x20}
      - {series: 'leasemq_cluster_member_reachable{instance="bad",member="b"}', values: 1x20}
      - {series: 'leasemq_cluster_member_voter{instance="bad",member="b"}', values: 1x20}
      - {series: 'leasemq_cluster_member_lag_seconds{instance="ok",member="b"}', values: 10x20}
      - {series: 'leasemq_cluster_member_reachable{instance="ok",member="b"}', values: 1x20}
      - {series: 'leasemq_cluster_member_voter{instance="ok",member="b"}', values: 1x20}
      - {series: 'leasemq_cluster_member_lag_seconds{instance="down",member="b"}', values: 99x20}
      - {series: 'leasemq_cluster_member_reachable{instance="down",member="b"}', values: 0x20}
      - {series: 'leasemq_cluster_member_voter{instance="down",member="b"}', values: 1x20}
      - {series: 'leasemq_cluster_member_lag_seconds{instance="joining",member="b"}', values: 99x20}
      - {series: 'leasemq_cluster_member_reachable{instance="joining",member="b"}', values: 1x20}
      - {series: 'leasemq_cluster_member_voter{instance="joining",member="b"}', values: 0x20}
    alert_rule_test:
      - {alertname: LeasemqClusterMemberLags, eval_time: 1m, exp_alerts: []}
      - alertname: LeasemqClusterMemberLags
        eval_time: 10m
        exp_alerts:
          - exp_labels: {severity: warning, instance: bad, member: b}
            exp_annotations:
              summary: Node b is more than 10 seconds behind the leader. Its disk or network is too slow.
              command: leasemq cluster list
              runbook: docs/clusters.md#disk-problems

  - name: LeasemqClusterMemberDiverged
    interval: 1m
    input_series:
      - {series: 'leasemq_cluster_member_diverged{instance="bad",member="b"}', values: 0x9 1x10}
      - {series: 'leasemq_cluster_member_diverged{instance="ok",member="b"}', values: 0x20}
    alert_rule_test:
      - {alertname: LeasemqClusterMemberDiverged, eval_time: 1m, exp_alerts: []}
      - alertname: LeasemqClusterMemberDiverged
        eval_time: 10m
        exp_alerts:
          - exp_labels: {severity: critical, instance: bad, member: b}
            exp_annotations:
              summary: The state of node b differs from the leader's, which is a bug or a hardware failure.
              command: leasemq cluster list
              runbook: docs/clusters.md#watch-a-cluster

  - name: LeasemqClusterSettingsDiffer
    interval: 1m
    input_series:
      - {series: 'leasemq_cluster_nodes_with_other_settings{instance="bad"}', values: 1x30}
      - {series: 'leasemq_cluster_nodes_with_other_settings{instance="rolling"}', values: 0x9 2x5 1x5 0x10}
    alert_rule_test:
      - {alertname: LeasemqClusterSettingsDiffer, eval_time: 10m, exp_alerts: []}
      - alertname: LeasemqClusterSettingsDiffer
        eval_time: 20m
        exp_alerts:
          - exp_labels: {severity: warning, instance: bad}
            exp_annotations:
              summary: A node has another retention or other limits than the leader, which will apply if that node is elected.
              command: leasemq cluster list
              runbook: docs/clusters.md#watch-a-cluster

  - name: LeasemqClusterFrequentElections
    interval: 1m
    input_series:
      - {series: 'leasemq_cluster_leader_changes_total{instance="bad"}', values: 1+1x20}
      - {series: 'leasemq_cluster_leader_changes_total{instance="ok"}', values: 1 1 2 2 3 3 4x14}
    alert_rule_test:
      - {alertname: LeasemqClusterFrequentElections, eval_time: 1m, exp_alerts: []}
      - alertname: LeasemqClusterFrequentElections
        eval_time: 10m
        exp_alerts:
          - exp_labels: {severity: warning, instance: bad}
            exp_annotations:
              summary: The leader has changed more than five times in 15 minutes. Check the disks, the network and the CPU load of the nodes.
              command: leasemq cluster list
              runbook: docs/clusters.md#watch-a-cluster

  - name: LeasemqClusterClockSkew
    interval: 1m
    input_series:
      - {series: 'leasemq_cluster_member_clock_skew_seconds{instance="bad",member="b"}', values: -0.6x20}
      - {series: 'leasemq_cluster_member_reachable{instance="bad",member="b"}', values: 1x20}
      - {series: 'leasemq_cluster_member_clock_skew_seconds{instance="ok",member="b"}', values: 0.4x20}
      - {series: 'leasemq_cluster_member_reachable{instance="ok",member="b"}', values: 1x20}
      - {series: 'leasemq_cluster_member_clock_skew_seconds{instance="down",member="b"}', values: 9x20}
      - {series: 'leasemq_cluster_member_reachable{instance="down",member="b"}', values: 0x20}
    alert_rule_test:
      - {alertname: LeasemqClusterClockSkew, eval_time: 1m, exp_alerts: []}
      - alertname: LeasemqClusterClockSkew
        eval_time: 10m
        exp_alerts:
          - exp_labels: {severity: warning, instance: bad, member: b}
            exp_annotations:
              summary: The clock of node b differs from the leader's, so messages with a calendar time may come early or late.
              command: leasemq cluster list
              runbook: docs/clusters.md#what-a-failover-guarantees

  - name: LeasemqClusterRecordsRestored
    interval: 1m
    input_series:
      - {series: 'leasemq_log_records_restored_total{instance="bad"}', values: 0x5 1x15}
      - {series: 'leasemq_log_records_restored_total{instance="ok"}', values: 0x20}
    alert_rule_test:
      - {alertname: LeasemqClusterRecordsRestored, eval_time: 1m, exp_alerts: []}
      - alertname: LeasemqClusterRecordsRestored
        eval_time: 10m
        exp_alerts:
          - exp_labels: {severity: warning, instance: bad}
            exp_annotations:
              summary: The node bad has repaired damaged records from another node. Nothing is lost, but its disk may be failing.
              command: leasemq stats
              runbook: docs/clusters.md#disk-problems

  - name: LeasemqTaskFailing
    interval: 1m
    input_series:
      - {series: 'leasemq_task_attempts_total{instance="a",group="g",task="bad",outcome="failed"}', values: 0+2x30}
      - {series: 'leasemq_task_attempts_total{instance="a",group="g",task="bad",outcome="lost"}', values: 0+2x30}
      - {series: 'leasemq_task_attempts_total{instance="a",group="g",task="bad",outcome="done"}', values: 0+3x30}
      - {series: 'leasemq_task_attempts_total{instance="healthy",group="g",task="bad",outcome="failed"}', values: 0x30}
      - {series: 'leasemq_task_attempts_total{instance="healthy",group="g",task="bad",outcome="done"}', values: 0+100x30}
      - {series: 'leasemq_task_attempts_total{instance="a",group="g",task="ok",outcome="failed"}', values: 0+2x30}
      - {series: 'leasemq_task_attempts_total{instance="a",group="g",task="ok",outcome="postponed"}', values: 0+9x30}
      - {series: 'leasemq_task_attempts_total{instance="a",group="g",task="ok",outcome="done"}', values: 0+3x30}
    alert_rule_test:
      - {alertname: LeasemqTaskFailing, eval_time: 9m, exp_alerts: []}
      - alertname: LeasemqTaskFailing
        eval_time: 20m
        exp_alerts:
          - exp_labels: {severity: warning, instance: a, group: g, task: bad}
            exp_annotations:
              summary: More than half of the attempts of the task bad in g fail.
              command: leasemq task list --group g
              runbook: docs/monitoring.md#jobs-fail-or-run-twice

  - name: LeasemqTagWithoutWorker
    interval: 1m
    input_series:
      - {series: 'leasemq_task_without_worker{group="g",task="refund"}', values: 1x30}
      - {series: 'leasemq_task_without_worker{group="g"}', values: 1x30}
      - {series: 'leasemq_task_without_worker{group="deployed",task="refund"}', values: 1x10 stale}
    alert_rule_test:
      - {alertname: LeasemqTagWithoutWorker, eval_time: 10m, exp_alerts: []}
      - alertname: LeasemqTagWithoutWorker
        eval_time: 20m
        exp_alerts:
          - exp_labels: {severity: warning, group: g, task: refund}
            exp_annotations:
              summary: No running worker of g has the tag refund. Those jobs wait, and can block their order keys.
              command: leasemq group show g
              runbook: docs/monitoring.md#a-backlog-grows
          - exp_labels: {severity: warning, group: g}
            exp_annotations:
              summary: No running worker of g has the tag of some jobs. Those jobs wait, and can block their order keys.
              command: leasemq group show g
              runbook: docs/monitoring.md#a-backlog-grows

  - name: LeasemqTaskFailing keeps firing through a fail-over
    interval: 1m
    input_series:
      - {series: 'leasemq_task_attempts_total{instance="a",group="g",task="bad",outcome="failed"}', values: 0+2x20 stale}
      - {series: 'leasemq_task_attempts_total{instance="a",group="g",task="bad",outcome="done"}', values: 0x20 stale}
      - {series: 'leasemq_task_attempts_total{instance="b",group="g",task="bad",outcome="failed"}', values: _x21 0+2x20}
      - {series: 'leasemq_task_attempts_total{instance="b",group="g",task="bad",outcome="done"}', values: _x21 0x20}
    alert_rule_test:
      - alertname: LeasemqTaskFailing
        eval_time: 32m
        exp_alerts:
          - exp_labels: {severity: warning, instance: a, group: g, task: bad}
            exp_annotations:
              summary: More than half of the attempts of the task bad in g fail.
              command: leasemq task list --group g
              runbook: docs/monitoring.md#jobs-fail-or-run-twice
          - exp_labels: {severity: warning, instance: b, group: g, task: bad}
            exp_annotations:
              summary: More than half of the attempts of the task bad in g fail.
              command: leasemq task list --group g
              runbook: docs/monitoring.md#jobs-fail-or-run-twice

  # A test begins at the time 0, so -93000 is 25 hours and 50 minutes ago.
  - name: LeasemqBackupsStopped
    interval: 1m
    input_series:
      - {series: 'leasemq_backup_last_success_timestamp_seconds{instance="stopped"}', values: -93000x30}
      - {series: 'leasemq_backup_last_success_timestamp_seconds{instance="resumed"}', values: -93000x20 1200x10}
      - {series: 'leasemq_backup_last_success_timestamp_seconds{instance="follower"}', values: -93000x30}
      - {series: 'leasemq_cluster_is_leader{instance="follower"}', values: 0x30}
    alert_rule_test:
      - {alertname: LeasemqBackupsStopped, eval_time: 20m, exp_alerts: []}
      - alertname: LeasemqBackupsStopped
        eval_time: 30m
        exp_alerts:
          - exp_labels: {severity: warning, instance: stopped}
            exp_annotations:
              summary: The last complete backup is more than 26 hours old. Check the job that makes the backups.
              command: leasemq actions
              runbook: docs/storage.md#back-up-and-restore

  - name: The alerts on the backlog leave out followers
    interval: 1m
    input_series:
      - {series: 'leasemq_cluster_is_leader{instance="f"}', values: 0x70}
      - {series: 'leasemq_messages_ready_oldest_seconds{instance="f"}', values: 999x70}
      - {series: 'leasemq_messages_unread{instance="f"}', values: 1x70}
      - {series: 'leasemq_sessions_stalled{instance="f"}', values: 1x70}
      - {series: 'leasemq_delayed_overdue_seconds{instance="f"}', values: 99x70}
      - {series: 'leasemq_group_messages_ready{instance="f",group="g",topic="t"}', values: 1x70}
      - {series: 'leasemq_group_sessions{instance="f",group="g",topic="t"}', values: 0x70}
      - {series: 'leasemq_group_paused{instance="f",group="g",topic="t"}', values: 0x70}
      - {series: 'leasemq_group_messages_backing_off{instance="f",group="g",topic="t"}', values: 10x70}
      - {series: 'leasemq_group_messages_settled_total{instance="f",group="g",topic="t"}', values: 0x70}
      - {series: 'leasemq_group_queues_unowned{instance="f",group="h",topic="t"}', values: 1x70}
      - {series: 'leasemq_group_sessions{instance="f",group="h",topic="t"}', values: 1x70}
      - {series: 'leasemq_group_attempts_failed_total{instance="f",group="g"}', values: 0 1x70}
    alert_rule_test:
      - {alertname: LeasemqBehind, eval_time: 65m, exp_alerts: []}
      - {alertname: LeasemqTopicUnread, eval_time: 65m, exp_alerts: []}
      - {alertname: LeasemqConsumersStalled, eval_time: 65m, exp_alerts: []}
      - {alertname: LeasemqDelayedLate, eval_time: 65m, exp_alerts: []}
      - {alertname: LeasemqGroupWithoutConsumers, eval_time: 65m, exp_alerts: []}
      - {alertname: LeasemqQueuesWithoutOwner, eval_time: 65m, exp_alerts: []}
      - {alertname: LeasemqJobsRetrying, eval_time: 65m, exp_alerts: []}

  - name: LeasemqRedeliveries leaves out a new leader
    interval: 1m
    input_series:
      - {series: 'leasemq_cluster_leader_changes_total{instance="new"}', values: 1x60 2x30}
      - {series: 'leasemq_messages_redelivered_total{instance="new",cause="failed"}', values: 0x60 0+5x30}
    alert_rule_test:
      - {alertname: LeasemqRedeliveries, eval_time: 82m, exp_alerts: []}
