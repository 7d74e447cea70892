# Alerts for a leasemq broker that is started with --http. The annotation "command" names a command that shows more.
# The thresholds suit most installations. Adjust LeasemqBehind and LeasemqFlushesSlow to your workload.
# To test a change: promtool test rules alerts_test.yml
# The annotation "runbook" names a section of the manual, which the packages install in /usr/share/doc/leasemq.
# The followers of a cluster report a copy of the backlog, so the alerts on it leave them out.
groups:
  - name: leasemq
    rules:
      # The second part finds a broker that is scraped under another job name, for a day after its last scrape.
      - alert: LeasemqDown
        expr: |
          up{job="leasemq"} == 0
            or (up == 0 and on (job, instance) last_over_time(leasemq_build_info[1d]))
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: Prometheus cannot scrape {{ $labels.instance }}. The broker is down, or its HTTP port is unreachable.
          command: leasemq health
          runbook: docs/storage.md#when-the-broker-does-not-start
      # Service discovery removes the target of a deleted pod, and its "up" series with it.
      - alert: LeasemqAbsent
        expr: absent(up{job="leasemq"}) and on () absent(leasemq_build_info)
        for: 5m
        labels: {severity: critical}
        annotations:
          summary: Prometheus has no target in the job leasemq and no metrics of any broker.
          command: leasemq health
          runbook: docs/monitoring.md#prometheus
      # The chart names an instance NAMESPACE/POD. This names a release without any pod for a day, even if others run.
      - alert: LeasemqReleaseAbsent
        expr: |
          count by (statefulset) (
            label_replace(last_over_time(up{job="leasemq",instance=~".+/.+-[0-9]"}[1d]), "statefulset", "$1", "instance", "(.+)-[0-9]"))
          unless on (statefulset) label_replace(up{job="leasemq"}, "statefulset", "$1", "instance", "(.+)-[0-9]")
        for: 5m
        labels: {severity: critical}
        annotations:
          summary: The StatefulSet {{ $labels.statefulset }} has no running pod, so its clients have no broker.
          command: leasemq health
          runbook: docs/kubernetes.md#monitor
      - alert: LeasemqGroupMetricsDown
        expr: up{job="leasemq-groups"} == 0 unless on (instance) up{job="leasemq"} == 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: Prometheus cannot scrape /metrics/groups of {{ $labels.instance }}, so alerts on groups cannot fire.
          command: leasemq group list
          runbook: docs/monitoring.md#prometheus
      - alert: LeasemqNotReady
        expr: leasemq_state{state="ready"} == 0
        for: 5m
        labels: {severity: critical}
        annotations:
          summary: The broker does not accept all requests; leasemq_state and /readyz say why.
          command: leasemq stats
          runbook: docs/monitoring.md#health-checks
      - alert: LeasemqDiskFillsUp
        expr: predict_linear(leasemq_disk_left_bytes[6h], 86400) < 0
        for: 1h
        labels: {severity: warning}
        annotations:
          summary: At the current rate, the disk will be full within a day, and the broker will delete finished messages early or refuse sends.
          command: leasemq group list
          runbook: docs/storage.md#when-the-disk-is-full
      # These three fire when one backlog keeps more log than the disk has left.
      - alert: LeasemqGroupFillsDisk
        expr: leasemq_log_kept_bytes{group!=""} > ignoring (group, topic) group_left leasemq_disk_left_bytes
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: The jobs of {{ $labels.group }} in {{ $labels.topic }} fill the disk. Run them, or drop them with the command.
          command: leasemq group unsubscribe {{ $labels.group }} --topic {{ $labels.topic }}
          runbook: docs/storage.md#a-forgotten-topic-or-group
      - alert: LeasemqTopicFillsDisk
        expr: leasemq_log_kept_bytes{group="",topic!=""} > ignoring (group, topic) group_left leasemq_disk_left_bytes
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: No group reads {{ $labels.topic }}, whose messages fill the disk. Start its worker, or delete them with the command.
          command: leasemq topic purge {{ $labels.topic }}
          runbook: docs/storage.md#a-forgotten-topic-or-group
      - alert: LeasemqResultsFillDisk
        expr: leasemq_log_kept_for_results_bytes{group!=""} > ignoring (group) group_left leasemq_disk_left_bytes
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: The results of {{ $labels.group }} fill the disk. Add disk space, or lower the rule keep-results of that group.
          command: leasemq group update {{ $labels.group }} --keep-results 1h
          runbook: docs/storage.md#a-forgotten-topic-or-group
      - alert: LeasemqJobsHeldForMemory
        expr: increase(leasemq_pops_held_for_memory_total[10m]) > 0
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} holds new jobs back, because the retrying jobs or waiting keys of a group fill their share of its memory."
          command: leasemq top
          runbook: docs/monitoring.md#the-broker-is-short-of-memory
      - alert: LeasemqStateLarge
        expr: leasemq_state_memory_bytes > (leasemq_state_memory_budget_bytes > 0)
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "The state of {{ $labels.instance }} exceeds its memory budget, so the broker may run out of memory."
          command: leasemq stats
          runbook: docs/monitoring.md#the-broker-is-short-of-memory
      - alert: LeasemqCertificateExpires
        expr: leasemq_tls_certificate_expiration_timestamp_seconds - time() < 7 * 86400
        for: 1h
        labels: {severity: warning}
        annotations:
          summary: The broker's TLS certificate expires in {{ $value | humanizeDuration }}. Replace it, or clients will fail to connect.
          command: leasemq stats
          runbook: docs/security.md#renew-a-certificate
      - alert: LeasemqBehind
        expr: leasemq_messages_ready_oldest_seconds > 600 unless on (instance) leasemq_cluster_is_leader == 0
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: The oldest ready message has waited for a consumer for {{ $value | humanizeDuration }}.
          command: leasemq group list
          runbook: docs/monitoring.md#a-backlog-grows
      - alert: LeasemqGroupWithoutConsumers
        expr: |
          leasemq_group_messages_ready > 0 and leasemq_group_sessions == 0 and leasemq_group_paused == 0
          unless on (instance) leasemq_cluster_is_leader == 0
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.group }} has ready messages of {{ $labels.topic }} and no consumers."
          command: leasemq group show {{ $labels.group }}
          runbook: docs/monitoring.md#a-backlog-grows
      - alert: LeasemqQueuesWithoutOwner
        expr: |
          leasemq_group_queues_unowned > 0 and leasemq_group_sessions > 0
          unless on (instance) leasemq_cluster_is_leader == 0
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.group }} has consumers, but no owner for {{ $value }} of the queues of {{ $labels.topic }}."
          command: leasemq group offsets {{ $labels.group }}
          runbook: docs/monitoring.md#an-assigned-queue-lags
      # The second part reports the dead letters that no group's counter explains, because the group is not scraped or is
      # newer than the previous scrape. The two jobs are scraped at different times, so the broker's count from 15 to 2
      # minutes ago is compared with the groups' count in a longer period. "increase" would extrapolate the two unequally.
      # While scraped groups keep making dead letters, this part therefore needs more than they make in 3 minutes.
      - alert: LeasemqDeadLetters
        expr: |
          increase(leasemq_group_dead_letters_made_total[15m]) > 0 and ignoring (topic) leasemq_group_dead_letters > 0
          or (
            increase(leasemq_dead_letters_made_total[15m]) > 0 and leasemq_dead_letters > 0
            unless min_over_time(leasemq_dead_letters_made_total[2m]) - min_over_time(leasemq_dead_letters_made_total[15m])
              <= on (instance) group_left () sum by (instance) (
                leasemq_group_dead_letters_made_total - min_over_time(leasemq_group_dead_letters_made_total[16m])
              )
          )
        labels: {severity: warning}
        annotations:
          summary: New messages {{ with $labels.group }}of {{ . }} {{ end }}have become dead letters.
          command: leasemq group list
          runbook: docs/monitoring.md#jobs-fail-or-run-twice
      - alert: LeasemqAttemptsFail
        expr: |
          increase(leasemq_attempts_failed_total[15m]) > increase(leasemq_messages_acked_total[15m])
          and increase(leasemq_attempts_failed_total[15m]) >= 10
        for: 5m
        labels: {severity: critical}
        annotations:
          summary: More than half of all attempts fail.
          command: leasemq group list
          runbook: docs/monitoring.md#jobs-fail-or-run-twice
      - alert: LeasemqGroupAttemptsFail
        expr: |
          increase(leasemq_group_attempts_failed_total[15m])
            > sum without (topic) (increase(leasemq_group_messages_settled_total[15m]))
          and increase(leasemq_group_attempts_failed_total[15m]) >= 10
        for: 5m
        labels: {severity: critical}
        annotations:
          summary: More than half of the attempts of {{ $labels.group }} fail.
          command: leasemq top --group {{ $labels.group }}
          runbook: docs/monitoring.md#jobs-fail-or-run-twice
      # One task can fail while its group looks healthy. After a fail-over, the former leader's rates keep the alert
      # firing until the new leader's do.
      - alert: LeasemqTaskFailing
        expr: |
          sum without (topic, outcome) (rate(leasemq_task_attempts_total{task!="",outcome=~"failed|expired|lost"}[15m]))
          > sum without (topic, outcome) (rate(leasemq_task_attempts_total{task!="",outcome="done"}[15m]))
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: More than half of the attempts of the task {{ $labels.task }} in {{ $labels.group }} fail.
          command: leasemq task list --group {{ $labels.group }}
          runbook: docs/monitoring.md#jobs-fail-or-run-twice
      # The label task is empty for a name that only a sender has used.
      - alert: LeasemqTagWithoutWorker
        expr: leasemq_task_without_worker > 0
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "No running worker of {{ $labels.group }} has {{ with $labels.task }}the tag {{ . }}{{ else }}the tag of some jobs{{ end }}. Those jobs wait, and can block their order keys."
          command: leasemq group show {{ $labels.group }}
          runbook: docs/monitoring.md#a-backlog-grows
      # With a long back-off, failures can be too rare for the alerts above. The last condition leaves out groups
      # that only postpone their jobs.
      - alert: LeasemqJobsRetrying
        expr: |
          leasemq_group_messages_backing_off >= 10
          and increase(leasemq_group_messages_settled_total[15m]) == 0
          and ignoring (topic) increase(leasemq_group_attempts_failed_total[6h]) > 0
          unless on (instance) leasemq_cluster_is_leader == 0
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "{{ $value }} jobs of {{ $labels.group }} on {{ $labels.topic }} are retrying, and none succeeds."
          command: leasemq group show {{ $labels.group }}
          runbook: docs/monitoring.md#jobs-fail-or-run-twice
      - alert: LeasemqTopicUnread
        expr: leasemq_messages_unread > 0 unless on (instance) leasemq_cluster_is_leader == 0
        for: 1h
        labels: {severity: warning}
        annotations:
          summary: "{{ $value }} messages are in topics that no group reads. They take disk space until a group does."
          command: leasemq topic list
          runbook: docs/storage.md#retention
      - alert: LeasemqMessagesDeletedUnread
        expr: increase(leasemq_messages_deleted_unread_total[15m]) > 0
        labels: {severity: critical}
        annotations:
          summary: A limit has deleted messages from a topic that no group reads. The broker's log names the topic.
          command: leasemq topic list
          runbook: docs/storage.md#retention
      - alert: LeasemqLeasesExpire
        expr: increase(leasemq_leases_expired_session_alive_total[15m]) > 0
        labels: {severity: warning}
        annotations:
          summary: Leases expired while their holders were alive, so jobs may run twice. The lease is too short, or a worker is stuck.
          command: leasemq group list
          runbook: docs/monitoring.md#jobs-fail-or-run-twice
      - alert: LeasemqConsumersStalled
        expr: leasemq_sessions_stalled > 0 unless on (instance) leasemq_cluster_is_leader == 0
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "Stalled consumers: {{ $value }}. At least one handler of each neither finishes nor reports progress. leasemq_group_sessions_stalled names the groups."
          command: leasemq session list
          runbook: docs/monitoring.md#a-worker-is-stuck
      # Raise the threshold for groups whose healthy jobs run longer.
      - alert: LeasemqLeaseOld
        expr: leasemq_group_lease_oldest_seconds > 3600 unless on (instance) leasemq_cluster_is_leader == 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "A job of the group {{ $labels.group }} has been leased for more than an hour. Its handler may hang."
          command: leasemq lease list --group {{ $labels.group }} --sort held
          runbook: docs/monitoring.md#a-worker-is-stuck
      - alert: LeasemqAcksNearLeaseEnd
        expr: increase(leasemq_acks_near_lease_end_total[1h]) > 0.01 * increase(leasemq_messages_acked_total[1h])
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: More than 1% of the messages are acked after 80% of their lease has passed. leasemq_group_acks_near_lease_end_total names the groups.
          command: leasemq group advise GROUP
          runbook: docs/monitoring.md#jobs-fail-or-run-twice
      - alert: LeasemqRenewalsRefused
        expr: |
          increase(leasemq_lease_renewals_refused_total[15m])
            > 0.01 * (increase(leasemq_lease_renewals_refused_total[15m]) + increase(leasemq_lease_renewals_total[15m]))
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: More than 1% of the renewals are refused, so consumers lose jobs in progress. leasemq_group_lease_renewals_refused_total names the groups.
          command: leasemq group advise GROUP
          runbook: docs/monitoring.md#jobs-fail-or-run-twice
      - alert: LeasemqRenewalsUsedUp
        expr: increase(leasemq_lease_renewals_used_up_total[15m]) > 0
        labels: {severity: warning}
        annotations:
          summary: Jobs need more renewals than their group allows. leasemq_group_lease_renewals_used_up_total names the groups.
          command: leasemq group advise GROUP
          runbook: docs/monitoring.md#jobs-fail-or-run-twice
      - alert: LeasemqHeartbeatsLate
        expr: increase(leasemq_heartbeats_near_timeout_total[1h]) > 0
        labels: {severity: warning}
        annotations:
          summary: Live workers were silent for more than 80% of their session timeout. leasemq_group_heartbeats_near_timeout_total names the groups.
          command: leasemq group advise GROUP
          runbook: docs/monitoring.md#jobs-fail-or-run-twice
      - alert: LeasemqWorkersLost
        expr: increase(leasemq_messages_redelivered_total{cause="session_lost"}[1d]) > 1
        labels: {severity: info}
        annotations:
          summary: Jobs were redelivered because workers disappeared without closing their sessions.
          command: leasemq group list
          runbook: docs/monitoring.md#jobs-fail-or-run-twice
      # A new leader has no usual rate to compare with.
      - alert: LeasemqRedeliveries
        expr: |
          sum without (cause) (rate(leasemq_messages_redelivered_total[15m]))
            > 5 * sum without (cause) (rate(leasemq_messages_redelivered_total[1d] offset 15m))
          and sum without (cause) (increase(leasemq_messages_redelivered_total[15m])) > 10
          unless on (instance) increase(leasemq_cluster_leader_changes_total[1d]) > 0
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: Five times as many messages as usual are redelivered.
          command: leasemq stats
          runbook: docs/monitoring.md#jobs-fail-or-run-twice
      - alert: LeasemqDuplicates
        expr: increase(leasemq_duplicates_reported_total[1h]) > 0.0001 * increase(leasemq_messages_acked_total[1h])
        labels: {severity: warning}
        annotations:
          summary: Handlers report more than 0.01% of their jobs as duplicates.
          command: leasemq stats
          runbook: docs/monitoring.md#jobs-fail-or-run-twice
      - alert: LeasemqRequestsRefused
        expr: |
          sum without (type) (rate(leasemq_requests_refused_total[10m]))
            > 0.01 * sum without (type) (rate(leasemq_request_duration_seconds_count[10m]))
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: More than 1% of the requests are refused; leasemq_refusals_total has the reasons.
          command: leasemq stats
          runbook: docs/monitoring.md#the-broker-is-slow-or-refuses-requests
      - alert: LeasemqDelayedLate
        expr: leasemq_delayed_overdue_seconds > 10 unless on (instance) leasemq_cluster_is_leader == 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: Delayed messages are due and not delivered.
          command: leasemq delay stats
          runbook: docs/monitoring.md#the-broker-is-slow-or-refuses-requests
      - alert: LeasemqScheduleLate
        expr: leasemq_schedule_overdue_seconds > 10
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: A schedule cannot send a due tick, or waits for a clock that was set back.
          command: leasemq schedule list
          runbook: docs/monitoring.md#the-broker-is-slow-or-refuses-requests
      - alert: LeasemqFlushesSlow
        expr: histogram_quantile(0.99, rate(leasemq_log_flush_duration_seconds_bucket[10m])) > 0.25
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: One in a hundred flushes takes longer than 250 ms, and answers wait for them.
          command: leasemq stats
          runbook: docs/monitoring.md#the-broker-is-slow-or-refuses-requests
      - alert: LeasemqLeaseClockStopped
        expr: rate(leasemq_lease_clock_stopped_seconds_total[2m]) > 0.5
        labels: {severity: critical}
        annotations:
          summary: The lease clock of {{ $labels.instance }} stands still most of the time, so the jobs of dead workers do not return. Its commits are slow, or its process is paused.
          command: leasemq stats
          runbook: docs/monitoring.md#the-broker-is-slow-or-refuses-requests
      - alert: LeasemqReadsFail
        expr: increase(leasemq_reads_postponed_total[2m]) > 0 or leasemq_read_oldest_seconds > 10
        for: 5m
        labels: {severity: critical}
        annotations:
          summary: Some messages cannot be read on {{ $labels.instance }}, and their jobs wait. Its log has the cause.
          command: leasemq stats
          runbook: docs/storage.md#when-reads-fail
      - alert: LeasemqMessagesLost
        expr: increase(leasemq_messages_dropped_total[15m]) > 0 or increase(leasemq_messages_unreadable_total[15m]) > 0
        labels: {severity: critical}
        annotations:
          summary: Messages are damaged, or were deleted before a group was done with them.
          command: leasemq group list
          runbook: docs/storage.md#retention
      - alert: LeasemqDataDamaged
        expr: increase(leasemq_scrub_damage_total[1d]) > 0
        labels: {severity: warning}
        annotations:
          summary: The background check has found damaged data on {{ $labels.instance }}. Its disk may be failing, and its log says what was repaired.
          command: leasemq log verify
          runbook: docs/storage.md#when-reads-fail
      # The threshold suits daily backups. A broker that has never been backed up reports 0.
      - alert: LeasemqBackupsStopped
        expr: |
          time() - (leasemq_backup_last_success_timestamp_seconds != 0) > 26 * 3600
            unless on (instance) leasemq_cluster_is_leader == 0
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: The last complete backup is more than 26 hours old. Check the job that makes the backups.
          command: leasemq actions
          runbook: docs/storage.md#back-up-and-restore
      - alert: LeasemqSnapshotsFail
        expr: increase(leasemq_snapshots_failed_total[1h]) > 0
        labels: {severity: warning}
        annotations:
          summary: Snapshots fail, so old log files are kept and the next start takes longer.
          command: leasemq stats
          runbook: docs/monitoring.md#the-broker-is-slow-or-refuses-requests

  - name: leasemq-cluster
    rules:
      - alert: LeasemqClusterNoLeader
        expr: leasemq_cluster_has_leader == 0
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: The node {{ $labels.instance }} knows no leader. It is cut off, or the cluster has lost its majority.
          command: leasemq health --ready
          runbook: docs/clusters.md#recover-from-a-lost-majority
      - alert: LeasemqClusterMemberUnreachable
        expr: leasemq_cluster_member_reachable == 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: The leader cannot reach node {{ $labels.member }}, so the cluster tolerates one failure less.
          command: leasemq cluster list
          runbook: docs/clusters.md#replace-a-lost-node
      - alert: LeasemqClusterTooFewVoters
        expr: leasemq_cluster_voters < 3 and leasemq_cluster_is_leader == 1
        for: 1h
        labels: {severity: warning}
        annotations:
          summary: The cluster has fewer than three voters, so it stops if any of them fails.
          command: leasemq cluster list
          runbook: docs/clusters.md#replace-a-lost-node
      - alert: LeasemqClusterMemberLags
        expr: |
          leasemq_cluster_member_lag_seconds > 10
          and leasemq_cluster_member_reachable == 1 and leasemq_cluster_member_voter == 1
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: Node {{ $labels.member }} is more than 10 seconds behind the leader. Its disk or network is too slow.
          command: leasemq cluster list
          runbook: docs/clusters.md#disk-problems
      - alert: LeasemqClusterMemberDiverged
        expr: leasemq_cluster_member_diverged == 1
        labels: {severity: critical}
        annotations:
          summary: The state of node {{ $labels.member }} differs from the leader's, which is a bug or a hardware failure.
          command: leasemq cluster list
          runbook: docs/clusters.md#watch-a-cluster
      - alert: LeasemqClusterSettingsDiffer
        expr: leasemq_cluster_nodes_with_other_settings > 0
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: A node has another retention or other limits than the leader, which will apply if that node is elected.
          command: leasemq cluster list
          runbook: docs/clusters.md#watch-a-cluster
      - alert: LeasemqClusterFrequentElections
        expr: increase(leasemq_cluster_leader_changes_total[15m]) > 5
        labels: {severity: warning}
        annotations:
          summary: The leader has changed more than five times in 15 minutes. Check the disks, the network and the CPU load of the nodes.
          command: leasemq cluster list
          runbook: docs/clusters.md#watch-a-cluster
      - alert: LeasemqClusterClockSkew
        expr: abs(leasemq_cluster_member_clock_skew_seconds) > 0.5 and leasemq_cluster_member_reachable == 1
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: The clock of node {{ $labels.member }} differs from the leader's, so messages with a calendar time may come early or late.
          command: leasemq cluster list
          runbook: docs/clusters.md#what-a-failover-guarantees
      - alert: LeasemqClusterRecordsRestored
        expr: increase(leasemq_log_records_restored_total[1h]) > 0
        labels: {severity: warning}
        annotations:
          summary: The node {{ $labels.instance }} has repaired damaged records from another node. Nothing is lost, but its disk may be failing.
          command: leasemq stats
          runbook: docs/clusters.md#disk-problems
