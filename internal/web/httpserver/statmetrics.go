package httpserver

import "strings"

// statMetric maps a value of "leasemq stats" to a Prometheus metric. The metric is a counter if its name ends in
// _total, and a gauge otherwise.
type statMetric struct {
	stat, metric string
	help         string
	per          float64 // the divisor from the stat's unit to the metric's; 0 means 1
	label, value string  // distinguish the stats that share one metric
}

func (f *statMetric) counter() bool { return strings.HasSuffix(f.metric, "_total") }

const (
	msPerSecond = 1e3
	usPerSecond = 1e6
)

// statMetrics are the metrics that come directly from "leasemq stats". Counters restart at 0 when the broker starts.
var statMetrics = []statMetric{
	{stat: "messages_sent", metric: "leasemq_messages_sent_total",
		help: "Messages that producers sent and the broker stored."},
	{stat: "messages_popped", metric: "leasemq_messages_popped_total",
		help: "Messages delivered to consumers under a lease, including redeliveries."},
	{stat: "messages_acked", metric: "leasemq_messages_acked_total", help: "Messages that consumers acked."},
	{stat: "messages_pulled", metric: "leasemq_messages_pulled_total",
		help: "Messages read by consumers of assigned groups."},
	{stat: "messages_stored_in_blocks", metric: "leasemq_messages_stored_in_blocks_total",
		help: "Sent messages that were stored as members of blocks."},
	{stat: "messages_delivered_in_blocks", metric: "leasemq_messages_delivered_in_blocks_total",
		help: "Deliveries of messages whose block travelled whole."},
	{stat: "blocks_expanded", metric: "leasemq_blocks_expanded_total",
		help: "Blocks that the broker has read and decompressed to get single members."},
	{stat: "messages_committed", metric: "leasemq_messages_committed_total",
		help: "Messages covered by the committed offsets of assigned groups."},
	{stat: "commits_refused", metric: "leasemq_commits_refused_total",
		help: "Offset commits refused because the queue had moved to another consumer or was reset."},
	{stat: "acks_near_lease_end", metric: "leasemq_acks_near_lease_end_total",
		help: "Messages acked in the last 20% of a lease that was never renewed."},
	{stat: "attempts_failed", metric: "leasemq_attempts_failed_total",
		help: "Attempts that a consumer reported as failed."},
	{stat: "messages_cancelled", metric: "leasemq_messages_cancelled_total", help: "Messages cancelled for a group."},
	{stat: "messages_dropped", metric: "leasemq_messages_dropped_total",
		help: "Unfinished messages deleted by retention or by the limits of their topic."},
	{stat: "messages_deleted_unread", metric: "leasemq_messages_deleted_unread_total",
		help: "Messages that --retention-hard-size or a topic's limits deleted while they waited for the first group of their topic."},
	{stat: "messages_unreadable", metric: "leasemq_messages_unreadable_total",
		help: "Messages that pops skipped because their stored data is damaged."},
	{stat: "reads_postponed", metric: "leasemq_reads_postponed_total",
		help: "Reads of stored messages that failed without proving a loss, and that must be tried again."},
	{stat: "read_oldest_ms", metric: "leasemq_read_oldest_seconds", per: msPerSecond,
		help: "Time for which the oldest pending read of a stored message has been waiting for the disk."},
	{stat: "lease_clock_stopped_ms", metric: "leasemq_lease_clock_stopped_seconds_total", per: msPerSecond,
		help: "Time in which no lease or session could expire, because commits were slow or the process was paused."},
	redelivered("expired"), redelivered("session_lost"), redelivered("failed"), redelivered("postponed"),
	redelivered("released"), redelivered("unseen"), redelivered("other"),
	{stat: "sends_repeated", metric: "leasemq_sends_repeated_total",
		help: "Duplicate sends that the broker detected and did not store again."},
	{stat: "duplicates_reported", metric: "leasemq_duplicates_reported_total",
		help: "Acks in which the consumer reported that the job had already been done."},
	{stat: "messages", metric: "leasemq_messages_stored", help: "Messages in the log."},
	{stat: "leases", metric: "leasemq_messages_leased", help: "Leased messages in all groups."},
	{stat: "delay_pending", metric: "leasemq_messages_delayed", help: "Delayed messages that are not ready yet."},

	{stat: "log_records_restored", metric: "leasemq_log_records_restored_total",
		help: "Damaged records that this node of a cluster has repaired with a copy from another node."},
	{stat: "cluster_has_leader", metric: "leasemq_cluster_has_leader",
		help: "1 if this node of a cluster knows a leader, and 0 otherwise."},
	{stat: "cluster_is_leader", metric: "leasemq_cluster_is_leader",
		help: "1 if this node of a cluster is the leader, and 0 otherwise."},
	{stat: "cluster_term", metric: "leasemq_cluster_term", help: "The election term of this node of a cluster."},
	{stat: "cluster_unreachable", metric: "leasemq_cluster_nodes_unreachable",
		help: "Nodes of a cluster that do not answer the leader. It is 0 on followers."},
	{stat: "cluster_other_settings", metric: "leasemq_cluster_nodes_with_other_settings",
		help: "Nodes of a cluster whose retention or limits differ from the leader's. It is 0 on followers."},
	{stat: "cluster_lag_bytes", metric: "leasemq_cluster_lag_bytes",
		help: "How far the slowest node of a cluster is behind the leader's log. It is 0 on followers."},
	{stat: "cluster_voters", metric: "leasemq_cluster_voters",
		help: "Nodes of a cluster that count towards the majority. It is 0 on followers."},
	{stat: "cluster_leader_changes", metric: "leasemq_cluster_leader_changes_total",
		help: "New leaders that this node of a cluster has seen, including the first one."},
	{stat: "cluster_reopens", metric: "leasemq_cluster_reopens_total",
		help: "Times that this node of a cluster has reloaded its state from disk, for example after losing the lead."},
	{stat: "cluster_commits", metric: "leasemq_cluster_commits_total",
		help: "Log entries that this node proposed as the leader, and that a majority has stored."},
	{stat: "cluster_commit_us_total", metric: "leasemq_cluster_commit_seconds_total", per: usPerSecond,
		help: "Total time from proposing those entries to their commit. Divide by the commits for the mean."},

	{stat: "dead_letters", metric: "leasemq_dead_letters", help: "Dead letters in all groups."},
	{stat: "dead_letters_made", metric: "leasemq_dead_letters_made_total", help: "Messages that became dead letters."},
	{stat: "dead_letters_retried", metric: "leasemq_dead_letters_retried_total",
		help: "Dead letters that were retried."},
	{stat: "dead_letters_dropped", metric: "leasemq_dead_letters_dropped_total",
		help: "Dead letters that were dropped."},

	{stat: "lease_renewals", metric: "leasemq_lease_renewals_total", help: "Successful lease renewals."},
	{stat: "lease_renewals_refused", metric: "leasemq_lease_renewals_refused_total",
		help: "Renewals refused because the lease was lost or the group's rules allow no more."},
	{stat: "lease_renewals_used_up", metric: "leasemq_lease_renewals_used_up_total",
		help: "Renewals refused because the group's rules allow no more."},
	{stat: "lease_releases", metric: "leasemq_lease_releases_total", help: "Leases that their consumers released."},
	{stat: "lease_changes_refused", metric: "leasemq_lease_changes_refused_total",
		help: "Refused renewals and releases, counted per message."},
	{stat: "leases_expired", metric: "leasemq_leases_expired_total", help: "Leases that expired."},
	{stat: "leases_expired_session_alive", metric: "leasemq_leases_expired_session_alive_total",
		help: "Leases that expired while the consumer's session was alive."},
	{stat: "leases_reclaimed", metric: "leasemq_leases_reclaimed_total",
		help: "Leases that consumers reclaimed after they registered again."},
	{stat: "leases_given_back_unseen", metric: "leasemq_leases_given_back_unseen_total",
		help: "Leases released because the pop response never reached the consumer."},
	{stat: "acks_late", metric: "leasemq_acks_late_total", help: "Acks that were accepted after the lease had ended."},
	{stat: "acks_refused", metric: "leasemq_acks_refused_total",
		help: "Acks refused because the consumer had lost the lease, counted per message."},

	{stat: "sessions", metric: "leasemq_sessions", help: "Live consumer sessions."},
	{stat: "sessions_died", metric: "leasemq_sessions_died_total",
		help: "Ended sessions whose process had died, according to its will. Other expired sessions fell silent."},
	{stat: "wills", metric: "leasemq_wills", help: "Clients that have a will. Each will has a connection of its own."},
	{stat: "sessions_stalled", metric: "leasemq_sessions_stalled",
		help: "Sessions that have leases but neither finish a job nor report progress."},
	{stat: "sessions_found_stalled", metric: "leasemq_sessions_found_stalled_total",
		help: "Times that a session was marked as stalled."},
	ended("expired"), ended("fenced"), ended("left"),
	{stat: "heartbeats_near_timeout", metric: "leasemq_heartbeats_near_timeout_total",
		help: "Heartbeats that arrived in the last 20% of the session timeout."},
	{stat: "heartbeats_too_early", metric: "leasemq_heartbeats_too_early_total",
		help: "Heartbeats that arrived in the first 20% of the heartbeat interval."},
	{stat: "heartbeats", metric: "leasemq_heartbeats_total", help: "Heartbeats received."},
	{stat: "pops_parked", metric: "leasemq_pops_waiting", help: "Pops that are waiting for a message."},
	{stat: "pops_repeated", metric: "leasemq_pops_repeated_total",
		help: "Pops that a client repeated because the response was lost."},

	{stat: "waits_parked", metric: "leasemq_waits", help: "Requests that are waiting for the end or the output of a job."},
	{stat: "results_kept", metric: "leasemq_results", help: "Results that the broker remembers, of at most 4,194,304."},
	{stat: "messages_suspended", metric: "leasemq_messages_suspended", help: "Jobs in all groups that sleep, or wait for a signal or for their children."},
	{stat: "steps", metric: "leasemq_steps", help: "Steps, children and signals of all unfinished jobs."},
	{stat: "suspensions", metric: "leasemq_suspensions_total", help: "Times that a job was suspended to wait for one of its steps."},
	{stat: "steps_added", metric: "leasemq_steps_added_total", help: "Steps and children that jobs have stored."},
	{stat: "signals", metric: "leasemq_signals_total", help: "Signals that were stored for jobs."},
	{stat: "signals_unread", metric: "leasemq_signals_unread_total", help: "Signals that their job had not read when it finished, and mistyped ones that a signal without their key has replaced."},
	{stat: "steps_finished", metric: "leasemq_steps_finished", help: "Steps of finished jobs that can still be listed."},
	{stat: "results_stored", metric: "leasemq_results_stored_total", help: "Results that were stored with an ack."},
	{stat: "results_discarded", metric: "leasemq_results_discarded_total",
		help: "Jobs that were acked, but whose result could not be stored."},
	{stat: "state_memory_bytes", metric: "leasemq_state_memory_bytes", help: "Estimated memory of the state of jobs, keys and producers."},
	{stat: "state_memory_budget_bytes", metric: "leasemq_state_memory_budget_bytes",
		help: "Memory that the state should not exceed, or 0 if the size of the memory is unknown."},
	{stat: "pops_held_for_disk", metric: "leasemq_pops_held_for_disk_total",
		help: "Pops that were refused because their group's attempts keep failing on a nearly full disk."},
	{stat: "pops_held_for_memory", metric: "leasemq_pops_held_for_memory_total",
		help: "Times that a pop got no new jobs because its group's retrying jobs or waiting keys fill their share of the memory."},
	{stat: "output_bytes", metric: "leasemq_output_bytes", help: "Memory that holds the live output of jobs."},
	{stat: "output_refused", metric: "leasemq_output_refused_total", help: "Times that a job's output was refused at a limit."},

	{stat: "delay_delivered", metric: "leasemq_delayed_delivered_total", help: "Delayed messages that became ready."},
	{stat: "delay_recalled", metric: "leasemq_delayed_recalled_total", help: "Delayed messages that were recalled."},
	{stat: "delay_dropped", metric: "leasemq_delayed_dropped_total",
		help: "Delayed messages that were deleted with their topic."},
	{stat: "delay_store_full", metric: "leasemq_delayed_held_up_total",
		help: "Deliveries of delayed messages that had to wait for disk space."},
	{stat: "delay_overdue_ms", metric: "leasemq_delayed_overdue_seconds", per: msPerSecond,
		help: "Time since the oldest delayed message that is not ready yet was due, or 0 if none is overdue."},
	{stat: "delay_loops_live", metric: "leasemq_delay_loops",
		help: "Running loops that deliver delayed messages. Any value other than 1 is a failure."},

	{stat: "schedules", metric: "leasemq_schedules", help: "Schedules."},
	{stat: "schedule_ticks_sent", metric: "leasemq_schedule_ticks_sent_total", help: "Ticks that sent a message."},
	{stat: "schedule_ticks_skipped", metric: "leasemq_schedule_ticks_skipped_total",
		help: "Ticks that were skipped because the schedule's previous job was still open."},
	{stat: "schedule_ticks_missed", metric: "leasemq_schedule_ticks_missed_total",
		help: "Ticks that were not sent because a later tick was already due, for example after downtime."},
	{stat: "schedule_overdue_ms", metric: "leasemq_schedule_overdue_seconds", per: msPerSecond,
		help: "Time since the oldest tick that the broker cannot send was due, or by which a schedule is ahead of " +
			"a clock that was set back; otherwise 0."},

	{stat: "topics", metric: "leasemq_topics", help: "Topics."},
	{stat: "groups", metric: "leasemq_groups", help: "Consumer groups."},
	{stat: "users", metric: "leasemq_users", help: "Users. If there are none, clients do not have to log in."},
	{stat: "logins", metric: "leasemq_logins_total", help: "Successful logins."},
	{stat: "logins_failed", metric: "leasemq_logins_failed_total", help: "Failed logins."},
	{stat: "logins_limited", metric: "leasemq_logins_limited_total",
		help: "Passwords and metrics tokens that were refused unchecked, because their address had tried too many wrong ones."},
	{stat: "metrics_tokens_wrong", metric: "leasemq_metrics_tokens_wrong_total", help: "Requests for metrics with a wrong token."},
	userLimit("requests"), userLimit("bytes"), userLimit("under-way"), userLimit("connections"), userLimit("topics"),
	{stat: "producers", metric: "leasemq_producers",
		help: "Producers that the broker tracks to detect duplicate sends."},
	{stat: "producer_sequences_forgotten", metric: "leasemq_producer_sequences_forgotten_total",
		help: "Sent messages for which the broker can no longer detect a duplicate."},
	{stat: "unique_keys", metric: "leasemq_unique_keys", help: "Unique keys that the broker remembers, in all topics."},

	{stat: "actions_logged", metric: "leasemq_actions_logged_total", help: "Entries written to the action log."},
	{stat: "actions_lost", metric: "leasemq_actions_lost_total",
		help: "Entries of the action log that were lost because they could not be written."},

	{stat: "connections", metric: "leasemq_connections", help: "Open connections."},
	{stat: "connections_accepted", metric: "leasemq_connections_accepted_total",
		help: "Connections that were accepted."},
	{stat: "connections_refused", metric: "leasemq_connections_refused_total",
		help: "Connections refused at the connection limit or during a shutdown."},
	{stat: "connections_cut_unread", metric: "leasemq_connections_cut_unread_total",
		help: "Connections closed because the client did not read its responses."},
	{stat: "accepts_failed", metric: "leasemq_accepts_failed_total",
		help: "Failures to accept a connection, for example for lack of file descriptors or memory."},
	{stat: "unread_bytes", metric: "leasemq_unread_bytes",
		help: "Memory used by unread responses and partly received requests."},

	{stat: "connections_tls", metric: "leasemq_connections_tls", help: "Open TLS connections."},
	{stat: "tls_handshakes", metric: "leasemq_tls_handshakes_total", help: "TLS handshakes that succeeded."},
	handshakeFailed("timeout"), handshakeFailed("not_tls"), handshakeFailed("version"), handshakeFailed("client_certificate"),
	handshakeFailed("refused_by_client"), handshakeFailed("closed"), handshakeFailed("other"),
	{stat: "tls_certificate_expires", metric: "leasemq_tls_certificate_expiration_timestamp_seconds",
		help: "When the broker's certificate expires, in Unix time."},

	{stat: "disk_free", metric: "leasemq_disk_free_bytes", help: "Free space on the disk of the data directory."},
	{stat: "disk_left", metric: "leasemq_disk_left_bytes",
		help: "Disk space that can still be used before the broker refuses sends."},
	{stat: "disk_total", metric: "leasemq_disk_size_bytes", help: "Size of the disk of the data directory."},
	{stat: "disk_reserve_bytes", metric: "leasemq_disk_reserve_bytes",
		help: "Disk space reserved for acks and snapshots on a full disk."},

	{stat: "log_appended", metric: "leasemq_log_appended_bytes_total",
		help: "Bytes appended to the log since the data directory was created."},
	{stat: "log_segments", metric: "leasemq_log_segments", help: "Segment files in the log."},
	{stat: "log_segments_removed", metric: "leasemq_log_segments_removed_total",
		help: "Segment files that were deleted."},
	{stat: "log_unsynced", metric: "leasemq_log_unsynced_bytes",
		help: "Bytes of the log that are written but not flushed yet."},
	{stat: "log_unsynced_age_ms", metric: "leasemq_log_unsynced_seconds", per: msPerSecond,
		help: "Age of the oldest write to the log that is not flushed yet."},
	{stat: "log_disk_full", metric: "leasemq_log_disk_full",
		help: "1 while the next segment file cannot be allocated, otherwise 0."},
	{stat: "records_misfit", metric: "leasemq_records_misfit_total",
		help: "Log records that contradicted the broker's state. Any value above 0 is a bug."},
	{stat: "index_entries_mended", metric: "leasemq_index_entries_mended_total",
		help: "Queue index entries that were rebuilt from the log."},
	{stat: "scrub_passes", metric: "leasemq_scrub_passes_total",
		help: "Background checks of the whole log and the queue index that have finished."},
	{stat: "scrub_damage", metric: "leasemq_scrub_damage_total",
		help: "Damaged places that the background check has found, whether or not it could repair them."},

	{stat: "backup_completed_at_ms", metric: "leasemq_backup_last_success_timestamp_seconds", per: msPerSecond,
		help: "Unix time at which the last complete backup ended, or 0 if none is recorded."},
	{stat: "snapshots_taken", metric: "leasemq_snapshots_taken_total", help: "Snapshots that were written."},
	{stat: "snapshots_failed", metric: "leasemq_snapshots_failed_total", help: "Snapshots that failed."},
	{stat: "snapshot_bytes", metric: "leasemq_snapshot_bytes", help: "Size of the newest snapshot."},
	{stat: "snapshot_us", metric: "leasemq_snapshot_duration_seconds", per: usPerSecond,
		help: "How long the newest snapshot took."},
}

func redelivered(cause string) statMetric {
	return statMetric{stat: "messages_redelivered_" + cause, metric: "leasemq_messages_redelivered_total", label: "cause", value: cause,
		help: "Messages delivered again, by the reason why the previous lease ended."}
}

func userLimit(name string) statMetric {
	return statMetric{
		stat: "user_limit_refusals_" + strings.ReplaceAll(name, "-", "_"), metric: "leasemq_user_limit_refusals_total", label: "limit", value: name,
		help: "Requests refused because the user exceeded a limit.",
	}
}

func handshakeFailed(reason string) statMetric {
	return statMetric{stat: "tls_handshakes_failed_" + reason, metric: "leasemq_tls_handshakes_failed_total", label: "reason", value: reason,
		help: "TLS handshakes that failed, by reason."}
}

func ended(cause string) statMetric {
	return statMetric{stat: "sessions_ended_" + cause, metric: "leasemq_sessions_ended_total", label: "cause", value: cause,
		help: "Ended sessions, by cause: expired (timed out), fenced (replaced or ended by an operator) or left."}
}

// distribution maps an entry of Broker.Distributions to a Prometheus histogram.
type distribution struct {
	name, metric string
	help         string
	per          float64 // the divisor from the distribution's unit to the metric's
}

var distributions = []distribution{
	{"lease_work_ms", "leasemq_lease_work_seconds", "Time from the delivery of a message to its ack.", msPerSecond},
	{"lease_renewals_before_ack", "leasemq_lease_renewals_before_ack",
		"Number of times that a lease was renewed before its message was acked.", 1},
	{"lease_expiry_late_ms", "leasemq_lease_expiry_lateness_seconds",
		"Time from a lease's deadline until the broker expired it.", msPerSecond},
	{"heartbeat_late_ms", "leasemq_heartbeat_lateness_seconds",
		"Delay of heartbeats beyond their interval, caused by pauses of workers or the network.", msPerSecond},
	{"delay_late_ms", "leasemq_delayed_lateness_seconds",
		"Time from when a delayed message was due until it became ready.", msPerSecond},
	{"log_flush_us", "leasemq_log_flush_duration_seconds", "Duration of log flushes.", usPerSecond},
	{"log_flush_bytes", "leasemq_log_flush_size_bytes", "Bytes written per log flush.", 1},
}
